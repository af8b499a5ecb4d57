//! Servers of the `stream` block.

use super::scope::{self, Definitions};
use super::{choice, listen, upstream};
use crate::ledger::{Statement, WordLedger, is_listed};
use crate::model::{DraftConfig, DraftListener, DraftProtocol};
use crate::note::Notes;
use crate::protocol::{self, NO_IDLE_TIMEOUT};
use crate::sources::ImportError;

/// Directives that need no counterpart.
const NO_EFFECT: &str = "js_import js_include js_path js_var mqtt_buffers mqtt_rewrite_buffer_size preread_buffer_size proxy_buffer_size \
    proxy_half_close proxy_protocol_timeout proxy_requests proxy_responses proxy_session_drop server_name";

pub(super) fn server<'t>(
    server: &'t Statement,
    definitions: &Definitions<'t>,
    config: &mut DraftConfig<'_>,
) -> Result<(), ImportError> {
    let mut notes = Notes::default();
    let sockets = listen::sockets(server, None, &mut notes, config)?;
    let has_target =
        server.block.iter().any(|directive| is_listed("proxy_pass include", directive.keyword()));
    if sockets.is_empty() || !has_target {
        listen::leave_out(&sockets, "a server without proxy_pass", config);
        if !has_target {
            notes.explain(server.pos, "server", "has no proxy_pass: not converted");
        } else if notes.is_empty() {
            notes.todo(server.pos, "server", "has no listen: not converted");
        }
    } else {
        listen::add_listeners(sockets, config, |directive, listener, config| {
            let ledger = definitions.ledger(&[server], directive);
            convert(&ledger, definitions, listener, config);
            ledger.finish(&mut config.left_out)
        })?;
    }
    // Each listener's ledger has had all of its directives.
    server.settle();
    config.add_comments(notes);
    Ok(())
}

fn convert(
    ledger: &WordLedger<'_>,
    definitions: &Definitions<'_>,
    listener: &mut DraftListener,
    config: &mut DraftConfig<'_>,
) {
    listen::socket(ledger, definitions, listener, config);
    let has_tls = listener.settings.has("tls");
    let reads_connect = scope::is_on(ledger, "mqtt_preread");
    let rewrites = scope::is_on(ledger, "mqtt");
    let reads_hello = scope::is_on(ledger, "ssl_preread") && !has_tls;
    let settings =
        upstream::settings(ledger, definitions, scope::is_on(ledger, "proxy_ssl"), config);
    let readable = choice::Readable { connect: reads_connect, hello: reads_hello, tls: has_tls };
    choice::UpstreamChooser { ledger, definitions, settings: &settings, readable, config }
        .choose(listener);
    let has_names = reads_hello && listener.rules.iter().any(|rule| rule.has("sni"));
    let known = (reads_connect || rewrites).then_some(DraftProtocol::Mqtt);
    protocol::set(
        listener,
        "listen",
        has_names.then_some(DraftProtocol::Passthrough).or(known),
        config,
    );
    let preface = scope::duration(ledger, "preread_timeout");
    let idle = scope::duration(ledger, "proxy_timeout");
    if listener.protocol == DraftProtocol::Mqtt {
        listener.settings.set_time("preface_timeout", preface);
        if let Some(line) = ledger.last("proxy_timeout") {
            config.notes.explain(line.pos, "proxy_timeout", NO_IDLE_TIMEOUT);
        }
    } else {
        listener.settings.set_time("idle_timeout", idle);
    }
    if rewrites {
        rewrite(ledger, listener);
    }
    for line in ledger.all(&["proxy_download_rate", "proxy_upload_rate"]) {
        line.todo(
            line.keyword(),
            "not converted; mqtt.limits.bytes_per_second limits what clients send",
        );
    }
    listen::access(ledger, definitions, listener, config);
    ledger.ignore(|line| is_listed(NO_EFFECT, line.keyword()));
}

/// `mqtt_set_connect` of NGINX Plus.
fn rewrite(ledger: &WordLedger<'_>, listener: &mut DraftListener) {
    for line in ledger.all(&["mqtt_set_connect"]) {
        let key = match line.word(1) {
            "clientid" => "client_id",
            field => field,
        };
        let template = match line.word(2) {
            "$ssl_client_serial" => "{serial}",
            "$remote_addr" => "{address}",
            "$ssl_server_name" => "{sni}",
            "$mqtt_preread_clientid" => "{client_id}",
            "$mqtt_preread_username" => "{username}",
            value if !value.contains(['$', '{']) => value,
            _ => {
                // Without the rewrite, clients could choose the identity that the brokers trust.
                let text = "mqtt.rewrite has other variables: {cn}, {serial}, {sni}, {address} (docs/configuration.md)";
                line.close("mqtt_set_connect", text);
                continue;
            }
        };
        line.carry(0..3);
        listener.settings.set(&format!("mqtt.rewrite.{key}"), template);
    }
}
