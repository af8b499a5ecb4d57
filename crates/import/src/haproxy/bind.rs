//! `bind` lines: addresses and TLS.

use super::Port;
use super::global::Global;
use super::parameters::Parameters;
use super::section::HaproxyLine;
use crate::certificates::{self, pair};
use crate::model::{DraftListener, DraftProtocol, each_port};
use crate::note::Notes;
use crate::sources::FileAccess;
use crate::value::{TomlTable, TomlValue};

/// The listening sockets of one line.
pub(super) struct Bind<'s> {
    pub(super) line: &'s HaproxyLine,
    pub(super) addresses: Vec<String>,
    pub(super) parameters: Parameters,
}

impl<'s> Bind<'s> {
    pub(super) fn read(line: &'s HaproxyLine, notes: &mut Notes) -> Self {
        let mut parameters = Parameters::default();
        parameters.read(line.from(2));
        let mut addresses = Vec::new();
        for text in line.word(1).split(',') {
            match address(text, parameters.has("v6only")) {
                Ok(found) => addresses.extend(found),
                Err(why) => notes.todo(line.pos, text, why),
            }
        }
        Self { line, addresses, parameters }
    }

    pub(super) fn has_tls(&self) -> bool {
        self.parameters.has("ssl")
    }
}

/// `*:1883`, `:::1883`, `10.0.0.5:1883-1885`. IPv6 for all addresses includes IPv4 on Linux, unless `v6only` is set.
fn address(text: &str, is_v6_only: bool) -> Result<Vec<String>, &'static str> {
    let (family, text) = text.split_once('@').unwrap_or(("", text));
    if ["unix", "abns", "abnsz", "fd", "sockpair"].contains(&family) || text.starts_with('/') {
        return Err("not an IP address; tidegate only listens on TCP");
    }
    if family.starts_with("quic") || family.starts_with("udp") {
        return Err("UDP and QUIC are not supported");
    }
    let (host, ports) = text.rsplit_once(':').ok_or("has no port")?;
    let host = host.trim_matches(['[', ']']);
    let hosts: &[&str] = match host {
        "" | "*" if family == "ipv6" => &["[::]"],
        "" | "*" | "0.0.0.0" => &["0.0.0.0"],
        "::" if is_v6_only => &["[::]"],
        "::" => &["0.0.0.0", "[::]"],
        "localhost" => &["127.0.0.1"],
        _ => &[],
    };
    let own = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let hosts = if hosts.is_empty() { vec![&*own] } else { hosts.to_vec() };
    let Some((first, last)) = ports.split_once('-').filter(|_| !ports.starts_with('$')) else {
        return Ok(hosts.iter().map(|host| format!("{host}:{ports}")).collect());
    };
    let range = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
    each_port(&hosts, range.ok_or("not a range of ports")?)
}

/// The keys of `tls`.
pub(super) fn tls(
    port: Port<'_, '_>,
    listener: &mut DraftListener,
    files: &dyn FileAccess,
) -> TomlTable {
    let (bind, global) = (port.bind, &port.context.global);
    let notes = &mut listener.notes;
    let mut tls = TomlTable::default();
    certificate(&mut tls, port, files, notes);
    client_auth(&mut tls, bind, global, notes);
    let parameters = &bind.parameters;
    let own_or_default = |name: &str| {
        let own = parameters.get(name).map(|own| (bind.line.pos, own));
        let default = global.get(&format!("ssl-default-bind-{name}"));
        own.or_else(|| default.map(|line| (line.pos, line.word(1))))
    };
    let (ciphers, suites) = (own_or_default("ciphers"), own_or_default("ciphersuites"));
    certificates::ciphers(&mut tls, notes, ciphers, suites);
    if let Some((pos, curves)) = own_or_default("curves") {
        certificates::groups(&mut tls, notes, pos, curves);
    }
    versions(&mut tls, bind, global, notes);
    if parameters.has("prefer-client-ciphers") {
        tls.set("cipher_order", "client");
    }
    match parameters.get("alpn").filter(|_| listener.protocol != DraftProtocol::MqttWs) {
        Some(names) => tls.set("alpn", names.split(',').collect::<Vec<_>>()),
        // The default refuses clients that only offer another protocol, and HAProxy serves them.
        None if listener.protocol == DraftProtocol::Mqtt => {
            tls.set("alpn", Vec::<TomlValue>::new());
        }
        None => {}
    }
    if parameters.has("strict-sni") {
        let text = "a client with an unknown server name gets the first certificate";
        notes.explain(bind.line.pos, "strict-sni", text);
    }
    tls
}

fn certificate(tls: &mut TomlTable, port: Port<'_, '_>, files: &dyn FileAccess, notes: &mut Notes) {
    let (bind, global) = (port.bind, &port.context.global);
    let mut pairs: Vec<TomlTable> = Vec::new();
    for path in bind.parameters.all("default-crt").chain(bind.parameters.all("crt")) {
        let path = global.certificate(path);
        let name = path.rsplit('/').next().unwrap_or_default();
        let is_folder =
            files.list(&path).is_some() || (!files.exists(&path) && !name.contains('.'));
        if is_folder {
            tls.set("cert_dir", path);
        } else {
            pairs.push(file(&path, files));
        }
    }
    for list in bind.parameters.all("crt-list") {
        match files.read(list) {
            Ok(text) => {
                let lines = text.lines().map(str::trim);
                let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
                pairs.extend(lines.map(|line| crt_list_entry(line, port, files, notes)));
            }
            Err(why) => {
                let text = format!("{list}: {why}; write its certificates into tls.certificates");
                notes.todo(bind.line.pos, "crt-list", text);
                tls.set("certificates", vec![file(list, files)]);
            }
        }
    }
    // If the first certificate has its own CA, it must stay in the list.
    if pairs.first().is_some_and(|first| !first.has("client_ca")) {
        tls.extend(pairs.remove(0));
    }
    if !pairs.is_empty() {
        tls.set("certificates", pairs);
    }
}

/// A file with certificate and key, or with the key in `PATH.key`.
fn file(path: &str, files: &dyn FileAccess) -> TomlTable {
    let beside = format!("{path}.key");
    pair(path, if files.exists(&beside) { &beside } else { path })
}

/// A line of a crt-list: a file, parameters in brackets, and server names.
fn crt_list_entry(
    line: &str,
    port: Port<'_, '_>,
    files: &dyn FileAccess,
    notes: &mut Notes,
) -> TomlTable {
    let global = &port.context.global;
    let (path, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let mut certificate = file(&global.certificate(path), files);
    let rest = rest.trim();
    let bracket = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let (inner, names) = bracket.unwrap_or(("", rest));
    let words: Vec<_> = inner.split_whitespace().map(str::to_owned).collect();
    let mut own = Parameters::default();
    own.read(&words);
    let authority = own.get("ca-file").filter(|_| own.get("verify") != Some("none"));
    certificate.set_some("client_ca", authority.map(|path| global.authority(path)));
    if !names.trim().is_empty() {
        let text = "clients get a certificate by the names in it, not by those in the list";
        notes.explain(port.bind.line.pos, "crt-list", text);
    }
    certificate
}

fn client_auth(tls: &mut TomlTable, bind: &Bind<'_>, global: &Global<'_>, notes: &mut Notes) {
    let parameters = &bind.parameters;
    let verify = parameters.get("verify");
    if !matches!(verify, Some("required" | "optional")) {
        return;
    }
    let authority = parameters.get("ca-file").or_else(|| parameters.get("ca-verify-file"));
    tls.set_some("client_ca", authority.map(|path| global.authority(path)));
    if verify == Some("optional") {
        tls.set("client_auth", "optional");
    }
    tls.set_some("crl", parameters.get("crl-file").map(|path| global.authority(path)));
    for name in ["ca-ignore-err", "crt-ignore-err"] {
        if parameters.has(name) {
            let text = "clients whose certificate cannot be verified are refused, whatever is wrong with it";
            notes.todo(bind.line.pos, name, text);
        }
    }
}

fn versions(tls: &mut TomlTable, bind: &Bind<'_>, global: &Global<'_>, notes: &mut Notes) {
    let mut defaults = Parameters::default();
    let options = global.get("ssl-default-bind-options");
    defaults.read(options.map(|line| line.from(1)).unwrap_or_default());
    let own = bind.parameters.get("ssl-min-ver").map(|version| (bind.line.pos, version));
    let default = options.and_then(|line| Some((line.pos, defaults.get("ssl-min-ver")?)));
    let is_forced = bind.parameters.has("force-tlsv13") || defaults.has("force-tlsv13");
    match own.or(default) {
        _ if is_forced => tls.set("min_version", "1.3"),
        Some((_, "TLSv1.3")) => tls.set("min_version", "1.3"),
        Some((pos, "SSLv3" | "TLSv1.0" | "TLSv1.1")) => {
            certificates::report_old_versions(notes, pos);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_that_haproxy_binds_on_linux() {
        for (text, is_v6_only, expected) in [
            ("*:1883", false, Ok("0.0.0.0:1883")),
            (":1883", false, Ok("0.0.0.0:1883")),
            (":::1883", false, Ok("0.0.0.0:1883 [::]:1883")),
            ("[::]:1883", true, Ok("[::]:1883")),
            ("ipv6@:1883", false, Ok("[::]:1883")),
            ("ipv4@10.0.0.5:1883", false, Ok("10.0.0.5:1883")),
            ("fd00::5:1883", false, Ok("[fd00::5]:1883")),
            ("10.0.0.5:1883-1884", false, Ok("10.0.0.5:1883 10.0.0.5:1884")),
            ("0.0.0.0:${PORT}", false, Ok("0.0.0.0:${PORT}")),
            (":1-65535", false, Err("too many ports; write a listener for each that you need")),
            ("1883", false, Err("has no port")),
            ("unix@/run/a.sock", false, Err("not an IP address; tidegate only listens on TCP")),
            ("quic4@:8883", false, Err("UDP and QUIC are not supported")),
        ] {
            let found = address(text, is_v6_only).map(|found| found.join(" "));
            assert_eq!(found.as_deref().map_err(|why| *why), expected, "{text}");
        }
    }
}
