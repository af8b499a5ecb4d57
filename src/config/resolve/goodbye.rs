//! `[goodbye]`: connections that are closed on purpose.

use super::ConfigValue;
use super::parse::{MINUTE, s};
use super::rules::patterns;
use crate::config::context::ConfigContext;
use crate::config::key::{ValueForm, ValueType, boolean, duration_or_zero};
use crate::config::settings::Config;
use crate::config::table::ConfigTable;
use tidegate_relay::goodbye::{HoldException, Settings};

pub(super) fn goodbye(table: &ConfigTable<'_>) -> Settings {
    let default = Settings::default();
    Settings {
        hold: table.key(
            "hold",
            duration_or_zero(s(1)..=s(10 * MINUTE)).or(default.hold),
            "Holds back the wills of clients that tidegate closes: how long the connection to the broker is kept for a client with a will, \
             for example \"30s\". The will is published only if the client is not back within this time. Holds can lose wills and \
             messages, so read docs/wills.md first. A reload turns them on only for new connections. 0s: wills are published at once.",
        ),
        disconnect: table.key(
            "disconnect",
            boolean().or(default.disconnect),
            "Send MQTT 5.0 clients a DISCONNECT with the reason before their connection ends. Some libraries do not reconnect after one, \
             such as libmosquitto up to 2.0.14.",
        ),
        except: exceptions(table),
    }
}

/// Warns of keys that are meant for holds, in a file that has none.
pub(super) fn check_unheld(context: &ConfigContext<'_>, config: &Config) {
    if !config.goodbye.hold.is_zero() {
        return;
    }
    if !config.goodbye.except.is_empty() {
        let message = "has no effect, because no will is held; delete it, or set goodbye.hold to hold the wills of the other clients";
        context.warning_at("goodbye.except", message);
    }
    for pool in config.pools.iter().filter(|pool| pool.pool.empty_evacuating_after.is_some()) {
        let message = "moves clients, but their wills are still published, because no will is held; set goodbye.hold (docs/wills.md), or delete this key";
        context.warning_at(&format!("pools.{}.empty_evacuating_after", pool.pool.name), message);
    }
}

fn exceptions(table: &ConfigTable<'_>) -> Vec<HoldException> {
    let mut shown = Vec::new();
    let all = |value: &ConfigValue<'_>| {
        let items = value.items("write an array of tables, [{ will_topic = \"control/*\" }]")?;
        let mut exceptions = Vec::new();
        for item in &items {
            let read = |table: &ConfigTable<'_>| {
                let exception = exception(table);
                if !["will_topic", "client_id", "username"].iter().any(|key| table.has(key)) {
                    item.mistake::<()>("has no condition; write will_topic, client_id or username, or delete hold to hold no wills");
                }
                shown.push(table.shown());
                exception
            };
            exceptions.extend(item.table(read));
        }
        Some(exceptions)
    };
    let form = ValueForm::List(Box::new(ValueForm::Table));
    let exceptions = table.key(
        "except",
        ValueType::shown(form, all, |_: &Vec<HoldException>| ())
            .or_empty("[{ will_topic = \"control/*\" }, { client_id = \"scada-*\" }]"),
        "With hold: clients whose wills are still published at once, those that meet all conditions of an entry. List clients whose \
         absence others must notice, and those that the broker adds to a shared subscription by itself.",
    );
    if exceptions.is_empty() {
        table.hide(&["except"]);
    } else {
        table.show("except", shown);
    }
    exceptions
}

fn exception(table: &ConfigTable<'_>) -> HoldException {
    let exception = HoldException {
        will_topic: patterns(
            table,
            "will_topic",
            "\"control/*\"",
            "Pattern of the will's topic, or an array of patterns. * stands for any text, ? for one byte.",
        ),
        client_id: patterns(
            table,
            "client_id",
            "\"scada-*\"",
            "Pattern of the client id, written as for will_topic.",
        ),
        username: patterns(
            table,
            "username",
            "\"backend\"",
            "Pattern of the user name, or an array of patterns.",
        ),
    };
    if exception.will_topic.iter().any(|pattern| pattern.as_str().contains(['#', '+'])) {
        table.mistake("will_topic", "is a pattern and no topic filter; write * instead of # and +");
    }
    exception
}
