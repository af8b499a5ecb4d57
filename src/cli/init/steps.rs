//! What `init` prints: the commands for each host, the ports and the DNS records. Each command can
//! be pasted into a shell.

use super::acme;
use super::certificate::{ADMIN_VALID_DAYS, VALID_DAYS};
use super::host::HostAddress;
use super::imported::ImportSummary;
use super::plan::{self, PlannedInstance, PortUse, TierPlan};
use crate::cli::counted;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use tidegate_import::EmqxCheck;

const UPGRADE: &str = "To upgrade an instance, start the new binary with the same command while the old one runs.\n\
                       All clients stay connected, those with TLS in the old process.\n";

const OPENING: &str = "The listeners are on 127.0.0.1, like the brokers. To let other hosts in, first make sure that the\n\
                       brokers demand a login, and then write 0.0.0.0 into the bind of each listener.\n";

const LIMITS: &str = "Limits now apply to the whole tier: max_connections of a pool or broker, and source of a listener.\n\
                      If several balancers each had such a limit, write their sum.\n";

const FULL_USE: &str = "see docs/guide/4-haproxy-and-nginx.md#get-even-brokers-and-held-wills";
const UNREAD: &str = "see docs/haproxy.md#ports-that-are-forwarded-unread";

/// The service has `ProtectHome` and `PrivateTmp`.
const SERVICE_FILES: &str = "For the systemd service, these files must lie outside of /home, /root and /tmp, and the group\n\
                             tidegate-keys must be able to read them. If you move one, change its path in each configuration.\n";

const SERVICE_SECRET: &str = "For the systemd service, install the configuration with -g tidegate-keys -m 0640, so that it stays secret.\n";

/// Follows the steps after `--emqx`.
pub(super) const EMQX: &str = "\nThe instances need to reach port 18083 of each EMQX node. The end of each pool has the settings\n\
                               that need a change in EMQX, as comments, and probe.password and emqx.token are their secrets.\n\
                               docs/guide/5-emqx.md explains them.\n\n\
                               From 5.9 on, EMQX forms no cluster without a licence, so use one node, 5.8, or a licence.\n\
                               Nodes that have not joined are up, but exchange no messages. To see them, turn on the\n\
                               routing probe: uncomment health.routing.topic and the two lines after it.";

/// The folder, as words of a shell.
pub(super) struct FolderNames {
    /// From the working directory of `init`.
    here: String,
    /// From any working directory.
    absolute: String,
    /// The path of the folder's copy, from the home directory on another host.
    copy: String,
}

impl FolderNames {
    /// `resolved`: the canonical form of `given`.
    pub(super) fn new(given: &Path, resolved: &Path) -> Self {
        let given: PathBuf = given.components().collect();
        let given = if given.file_name().is_some() { given.as_path() } else { resolved };
        let copy = given.file_name().map_or(given, Path::new);
        Self { here: shell_word(given), absolute: shell_word(resolved), copy: shell_word(copy) }
    }
}

/// Quotes a path where needed. No program takes the result for an option, and scp not for a host.
fn shell_word(path: &Path) -> String {
    let bytes = path.as_os_str().as_bytes();
    let is_ambiguous = path.is_relative() && (bytes.starts_with(b"-") || bytes.contains(&b':'));
    let prefix = if is_ambiguous { "./" } else { "" };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    match path.to_str().filter(|text| !text.contains(char::is_control)) {
        Some(text) if text.chars().all(is_plain) => format!("{prefix}{text}"),
        Some(text) => format!("'{prefix}{}'", text.replace('\'', r"'\''")),
        // Keeps control characters from the terminal (POSIX.1-2024 §2.2.4).
        None => format!("$'{prefix}{}'", bytes.escape_ascii()),
    }
}

/// `name`: the one that clients will connect to.
pub(super) fn next_steps(
    plan: &TierPlan,
    folder: &FolderNames,
    name: Option<&str>,
    imported: Option<&ImportSummary>,
) -> String {
    let parts = [
        Some(written(plan, folder, imported)),
        imported.map(import_report),
        imported.and_then(needed_files),
        imported.filter(|imported| imported.has_secret).map(|_| SERVICE_SECRET.to_owned()),
        imported.filter(|_| plan.acme.is_some()).map(|_| acme::IMPORTED_LISTENERS.to_owned()),
        plan.acme.as_ref().map(|planned| acme::preparations(plan, planned)),
        Some(start(plan, folder)),
        // The certificate is only on the listener that `init` makes itself.
        imported.is_none().then(|| first_client(plan, folder)),
        Some(first_look(plan, folder)),
        Some(UPGRADE.to_owned()),
        Some(ports(plan, imported)),
        plan.instances[0].stays_local.then(|| OPENING.to_owned()),
        records(plan, name),
        name.map(|name| name_server(plan, name)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

fn written(plan: &TierPlan, folder: &FolderNames, imported: Option<&ImportSummary>) -> String {
    let files: Vec<_> = plan.instances.iter().map(PlannedInstance::file).collect();
    let mut out = format!("Written to {}:\n  {}", folder.here, files.join(", "));
    if imported.is_some_and(|imported| imported.has_secret) {
        out.push_str(
            ": only you can read them, because a health check has a password, a header or a query",
        );
    }
    if let Some(imported) = imported.filter(|imported| !imported.lists.is_empty()) {
        write!(out, "\n  {}: the addresses of the access rules", imported.lists.join(", ")).ok();
    }
    let certificate = match imported {
        Some(_) => "and its CA, which no imported listener uses",
        None => "and the CA that clients verify it with",
    };
    if plan.has_admin_tls() {
        write!(
            out,
            "\n  admin.key, admin.crt, admin-ca.crt: TLS for the admin port, for {ADMIN_VALID_DAYS} days, because its address may be public"
        )
        .ok();
    }
    if plan.acme.is_some() {
        return format!(
            "{out}\n  gossip.keys, admin.token, read.token: secrets, which only you can read\n"
        );
    }
    format!(
        "{out}\n  gossip.keys, admin.token, read.token, server.key: secrets, which only you can read\n  \
         server.crt, ca.crt: a test certificate for {VALID_DAYS} days, {certificate}\n"
    )
}

fn import_report(imported: &ImportSummary) -> String {
    let listeners = counted(imported.listeners.len() as u64, "listener");
    let pools = counted(imported.pools.len() as u64, "pool");
    let todos = counted(imported.todos as u64, "TODO");
    let task = if imported.todos > 0 { " Search each file for TODO before you start." } else { "" };
    let mut out = format!("Imported {listeners} and {pools}, with {todos}.{task}\n");
    for port in &imported.left_out {
        writeln!(out, "{port}").ok();
    }
    for name in &imported.hashing_pools {
        writeln!(
            out,
            "Pool {name} has sticky sessions, and does not count connections: {FULL_USE}"
        )
        .ok();
    }
    for name in &imported.unread_listeners {
        writeln!(out, "Listener {name} forwards clients unread, and knows neither their ids nor their sessions: {UNREAD}")
            .ok();
    }
    out.push_str(LIMITS);
    let Some(emqx_pools) = &imported.emqx_pools else { return out };
    for name in &imported.pools {
        let check = match emqx_pools.iter().find(|pool| pool.name == *name).map(|pool| pool.check) {
            Some(EmqxCheck::Replaced) => "has the health check for EMQX",
            Some(EmqxCheck::OwnHttp) => "keeps the HTTP check of the source",
            Some(EmqxCheck::SharedHost) => {
                "keeps the check of the source, because two nodes share a host"
            }
            None => "shows no sign of MQTT, and has no settings for EMQX",
        };
        writeln!(out, "Pool {name} {check}.").ok();
    }
    out
}

fn needed_files(imported: &ImportSummary) -> Option<String> {
    let mut out = "These files were not copied. Each instance has to be able to read them at the same path:\n".to_owned();
    for path in &imported.needed_files {
        writeln!(out, "  {}", shell_word(Path::new(path))).ok();
    }
    (!imported.needed_files.is_empty()).then(|| format!("{out}\n{SERVICE_FILES}"))
}

fn start(plan: &TierPlan, FolderNames { here, copy, .. }: &FolderNames) -> String {
    let mut out = String::new();
    if plan.instances[0].host.is_loopback() {
        out.push_str("Start:\n");
        for instance in &plan.instances {
            writeln!(out, "  tidegate run {here}/{} &", instance.file()).ok();
        }
        return out;
    }
    out.push_str("Copy the directory to each host:\n");
    for PlannedInstance { host, .. } in &plan.instances {
        let quote = if host.is_ipv6() { "'" } else { "" };
        writeln!(out, "  scp -rp {here} {quote}{}:{quote}", host.bracketed()).ok();
    }
    for instance in &plan.instances {
        let (host, file) = (&instance.host, instance.file());
        writeln!(out, "Start on {host}:\n  tidegate run {copy}/{file}").ok();
    }
    out
}

fn first_client(plan: &TierPlan, FolderNames { here, .. }: &FolderNames) -> String {
    let (host, port) = (&plan.instances[0].host, plan.port(PortUse::Tls));
    if let Some(name) = plan.acme.as_ref().and_then(|acme| acme.names.first()) {
        return format!(
            "Port {port} refuses clients until the tier has its certificate. If that takes more than a minute,\n\
             `tidegate top` shows why, and `tidegate renew` tries again. Then connect a client with TLS:\n  \
             mosquitto_sub -d -h {name} -p {port} --tls-use-os-certs -t test\n"
        );
    }
    format!(
        "Connect a client with TLS:\n  mosquitto_sub -d -h {host} -p {port} --cafile {here}/ca.crt -t test\n"
    )
}

fn first_look(plan: &TierPlan, FolderNames { here, absolute, .. }: &FolderNames) -> String {
    let first = &plan.instances[0];
    let scheme = if plan.has_admin_tls() { "https" } else { "http" };
    let url = format!("{scheme}://{}", plan.address(first, PortUse::Admin));
    let quote = if first.host.is_ipv6() { "'" } else { "" };
    let ca_file =
        plan.has_admin_tls().then(|| format!(" TIDEGATE_CA_FILE={absolute}/admin-ca.crt"));
    let ca_file = ca_file.unwrap_or_default();
    let mut out = format!(
        "Open the status page at {url}/ with the token in {here}/admin.token, or use commands:\n  \
         export TIDEGATE_ADMIN={quote}{url}{quote} TIDEGATE_TOKEN_FILE={absolute}/admin.token{ca_file}\n  tidegate top\n\
         Give Prometheus the token in {here}/read.token, which cannot change anything.\n"
    );
    if plan.has_admin_tls() {
        writeln!(out, "Browsers and Prometheus verify the instances with {here}/admin-ca.crt.")
            .ok();
    }
    out
}

fn ports(plan: &TierPlan, imported: Option<&ImportSummary>) -> String {
    let mut out = "Ports:\n".to_owned();
    for (name, bind) in imported.iter().flat_map(|imported| &imported.listeners) {
        let port = bind.rsplit(':').next().unwrap_or_default();
        // The former balancer may well have the port here, which is no obstacle on other hosts.
        let is_here = plan.instances[0].host.is_loopback();
        let is_in_use =
            is_here && bind.parse().is_ok_and(|bind| plan::is_in_use(PortUse::Mqtt, bind));
        let taken = if is_in_use { " (taken; stop that program first)" } else { "" };
        writeln!(out, "  {port}/tcp  listener {name} at {bind}, from clients{taken}").ok();
    }
    for purpose in PortUse::ALL {
        let what = match purpose {
            PortUse::Mqtt | PortUse::Tls if imported.is_some() => continue,
            PortUse::Mqtt => "tcp  MQTT, from clients",
            PortUse::Tls => "tcp  MQTT with TLS, from clients",
            PortUse::Admin if plan.has_admin_tls() => {
                "tcp  status page, commands and metrics, with TLS"
            }
            PortUse::Admin => "tcp  status page, commands and metrics; no TLS, so keep it private",
            PortUse::Gossip => "udp  gossip, only between the instances",
        };
        let (port, default) = (plan.port(purpose), plan.preferred_port(purpose));
        let moved = (port != default).then(|| format!(" ({default} is taken)"));
        writeln!(out, "  {port}/{what}{}", moved.unwrap_or_default()).ok();
    }
    if plan.acme.is_some() {
        writeln!(out, "  {}/tcp  the CA's challenges, from anywhere", plan.challenge_port()).ok();
    }
    out
}

/// `None`: one instance, whose address is not known here.
fn records(plan: &TierPlan, name: Option<&str>) -> Option<String> {
    plan.instances[0].name.as_ref()?;
    let mut out = match name {
        Some(_) => "DNS records for the clients:\n",
        None => "DNS records for the clients, with a name of yours (--name adds it to the certificate):\n",
    }
    .to_owned();
    let names = match &plan.acme {
        Some(acme) => acme.names.iter().map(String::as_str).collect(),
        None => vec![name.unwrap_or("mqtt.example.com")],
    };
    for name in names {
        for PlannedInstance { host, .. } in &plan.instances {
            let kind = if host.is_ipv6() { "AAAA" } else { "A" };
            writeln!(out, "  {name}.  30  IN  {kind}  {}", address_of(host)).ok();
        }
    }
    if plan.acme.is_some() && plan.instances.iter().any(|instance| instance.host.is_private()) {
        out.push_str("The CA cannot reach a private address. Write the public address that leads to it instead.\n");
    }
    Some(out)
}

fn address_of(host: &HostAddress) -> String {
    match host {
        HostAddress::Ip(ip) => ip.to_string(),
        HostAddress::Name(host) => format!("<the IPv4 address of {host}>"),
    }
}

/// How the tier answers for its own name. The files do not have the table: port 53 needs a
/// privilege, without which they would not start.
fn name_server(plan: &TierPlan, name: &str) -> String {
    let [first, _, ..] = plan.instances.as_slice() else {
        return format!(
            "Give {name} the address of this instance. Several instances can answer for the name\n\
             themselves, with a [name_server] table: see docs/name.md.\n"
        );
    };
    // Name servers lie outside of their zone, and nobody can add hosts to a top-level domain.
    let parent = name.split_once('.').map(|(_, parent)| parent);
    let domain =
        parent.filter(|parent| parent.contains('.')).unwrap_or("your-other-domain.example");
    let server = |instance: &PlannedInstance| match &instance.host {
        HostAddress::Name(host) if !format!(".{host}").ends_with(&format!(".{name}")) => {
            format!("\"{host}\"")
        }
        _ => format!("\"{}.{domain}\"", instance.name.as_deref().unwrap_or_default()),
    };
    let servers: Vec<_> = plan.instances.iter().map(server).collect();
    format!(
        "With these records, a client that takes the address of a dead instance fails. The instances can\n\
         answer for the name instead, with the addresses that work. They need the right to use port 53.\n\
         Add this to {}, and to each other file with the address of its own instance:\n  \
         [name_server]\n  zone = \"{name}\"\n  addresses = [\"{}\"]\n  name_servers = [{}]\n\
         Then run `tidegate reload --all`. `tidegate name` prints the records that replace those above.\n",
        first.file(),
        address_of(&first.host),
        servers.join(", "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    #[test]
    fn paths_stay_one_word_and_are_no_option_or_host() {
        for (path, word) in [
            (&b"/etc/tier-1"[..], "/etc/tier-1"),
            (b"-r", "./-r"),
            (b"a:b", "'./a:b'"),
            (b"~/it's $HOME", r"'~/it'\''s $HOME'"),
            (b"a\n'\x1b\xff", r"$'a\n\'\x1b\xff'"),
        ] {
            assert_eq!(shell_word(Path::new(OsStr::from_bytes(path))), word);
        }
    }

    #[test]
    fn other_hosts_get_a_copy_a_command_and_a_record() {
        let tier = ["fd00::5", "fd00::6"].map(|host| host.parse().unwrap());
        let plan = TierPlan::new(&tier, &[], &[], 0, |_, addr| addr.port() == 9090).unwrap();
        for (given, here) in [("../tier/", "../tier"), (".", "/srv/tier")] {
            let folder = FolderNames::new(Path::new(given), Path::new("/srv/tier"));
            let text = next_steps(&plan, &folder, Some("mqtt.test"), None);
            for part in [
                &format!("  scp -rp {here} '[fd00::6]:'\n"),
                "Start on fd00::6:\n  tidegate run tier/lb-2.toml\n",
                "TIDEGATE_ADMIN='http://[fd00::5]:9091' TIDEGATE_TOKEN_FILE=/srv/tier/admin.token\n",
                "(9090 is taken)\n",
                "  mqtt.test.  30  IN  AAAA  fd00::6",
            ] {
                assert!(text.contains(part), "{part} in\n{text}");
            }
        }
    }

    #[test]
    fn the_name_servers_are_outside_of_the_zone_and_one_instance_needs_none() {
        for (tier, name, servers) in [
            ("10.0.0.5,10.0.0.6", "mqtt.a.test", Some(r#"["lb-1.a.test", "lb-2.a.test"]"#)),
            ("x.test,y.mqtt.a.test", "mqtt.a.test", Some(r#"["x.test", "lb-2.a.test"]"#)),
            ("x.test,10.0.0.6", "a.test", Some(r#"["x.test", "lb-2.your-other-domain.example"]"#)),
            ("10.0.0.5", "mqtt.a.test", None),
        ] {
            let tier: Vec<_> = tier.split(',').map(|host| host.parse().unwrap()).collect();
            let text = name_server(&TierPlan::new(&tier, &[], &[], 0, |_, _| false).unwrap(), name);
            let lines = text.lines();
            let found: Vec<_> =
                lines.filter_map(|line| line.strip_prefix("  name_servers = ")).collect();
            assert_eq!(found, servers.as_slice());
        }
    }
}
