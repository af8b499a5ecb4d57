//! `init --acme`: the table `[acme]`, and the steps that come before the first order.
//!
//! Only the operator can accept the CA's terms. Without `--accept-terms`, the files therefore fail
//! `check` until the operator has edited them.

use super::plan::{CHALLENGE_PORT, PlannedAcme, PlannedInstance, PortUse, TierPlan};
use std::net::{Ipv4Addr, SocketAddr};

const TERMS: &str = "https://letsencrypt.org/repository/";

const ACCEPTED: &str = "accept_terms = true";
const NOT_ACCEPTED: &str = "accept_terms = false";

/// Follows the import's report. Devices may trust only the CA of an imported certificate, so `init`
/// replaces none.
pub(super) const IMPORTED_LISTENERS: &str = "The imported listeners keep their certificates. To serve the automatic one, write acme = true in\n\
                                             place of cert and key in the tls of a listener, once its devices trust Let's Encrypt.\n";

/// The table, after an empty line. Empty without `--acme`.
pub(super) fn table(plan: &TierPlan, instance: &PlannedInstance) -> String {
    let Some(acme) = &plan.acme else { return String::new() };
    let names = acme.names.join("\", \"");
    let terms = if acme.accepts_terms {
        format!("{ACCEPTED} # those at {TERMS}")
    } else {
        format!("{NOT_ACCEPTED} # read {TERMS}, and write true if you agree")
    };
    let bind = bind(plan, instance).map(|bind| format!("bind = \"{bind}\"\n")).unwrap_or_default();
    format!(
        "\n[acme] # one certificate from Let's Encrypt for all instances: docs/acme.md\n\
         names = [\"{names}\"]\n{terms}\n{bind}"
    )
}

/// Where an instance answers the CA. `None`: at the default, which is port 80 of all addresses.
fn bind(plan: &TierPlan, instance: &PlannedInstance) -> Option<SocketAddr> {
    // The CA has to reach even an instance whose listeners stay on loopback.
    let ip = if instance.stays_local {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        instance.bind_ip(PortUse::Tls)
    };
    let bind = SocketAddr::new(ip, plan.challenge_port());
    (!bind.ip().is_unspecified() || bind.port() != CHALLENGE_PORT).then_some(bind)
}

/// A file as it will be once the operator has accepted the terms, so that the rest can be checked.
pub(super) fn with_accepted_terms(text: &str) -> String {
    text.replacen(NOT_ACCEPTED, ACCEPTED, 1)
}

/// What the operator has to do before the first start.
pub(super) fn preparations(plan: &TierPlan, acme: &PlannedAcme) -> String {
    let terms = if acme.accepts_terms {
        format!("With --accept-terms, you have accepted the terms of Let's Encrypt: {TERMS}")
    } else {
        format!(
            "Read the terms of Let's Encrypt at {TERMS}\n\
             If you agree, write {ACCEPTED} in each configuration. Until then, no instance starts."
        )
    };
    let names = acme.names.join(", ");
    let forwarding = match plan.challenge_port() {
        CHALLENGE_PORT => "No other program may listen there, and tidegate needs the right to, which the Debian package gives it.".to_owned(),
        port => format!("The CA connects to no other port, so forward port 80 to port {port}."),
    };
    format!(
        "{terms}\n\n\
         Before you start, let the CA reach the tier at {names}:\n  \
         DNS: give each name a public A or AAAA record for every instance, with its address on the Internet.\n    \
         Remove each address without a running instance, also an old AAAA record: the CA may try only that one.\n    \
         If a name or its domain has CAA records, one of them must be: 0 issue \"letsencrypt.org\"\n  \
         Firewall, outgoing: let every instance connect to port 443/tcp on the Internet.\n  \
         Firewall, incoming: open port 80/tcp of every instance, from anywhere.\n    \
         {forwarding}\n\
         For a private network or a wildcard, see docs/acme.md#dns-challenges-with-lego instead.\n"
    )
}
