//! TLS of a `bind` line.

use super::acl;
use super::global::Global;
use super::parameters::{Parameter, Parameters};
use super::store::{self, ACME, ACME_PARAMETERS, FILE_PARAMETERS, NOT_STORED};
use crate::certificates::{self, Negotiable};
use crate::differences::{NO_STAPLING, SESSION_LIFETIME};
use crate::ledger::{Difference, Line, WordLedger, is_listed};
use crate::model::{DraftListener, DraftProtocol};
use crate::note::NoteLevel;
use crate::sources::{FileAccess, read_list};
use crate::value::TomlTable;

/// From the oldest, each with the name that `no-` and `force-` use.
const VERSIONS: [(&str, &str); 5] = [
    ("SSLv3", "sslv3"),
    ("TLSv1.0", "tlsv10"),
    ("TLSv1.1", "tlsv11"),
    ("TLSv1.2", "tlsv12"),
    ("TLSv1.3", "tlsv13"),
];

/// Indices in [`VERSIONS`].
const TLS12: usize = 3;
const TLS13: usize = 4;

const DIFFERENCES: [Difference; 2] = [
    ("tls-ticket-keys", NoteLevel::Explains, SESSION_LIFETIME),
    (
        "no-ca-names",
        NoteLevel::Todo,
        "tidegate sends the names of the CAs in client_ca; a long list may be too much for small devices",
    ),
];

/// Sets the keys of `tls`, except for `alpn`.
pub(super) fn set<'a>(
    listener: &mut DraftListener,
    ledger: &'a WordLedger<'a>,
    own: &Parameters<'a>,
    global: &Global<'_>,
    files: &dyn FileAccess,
) {
    let mut tls = TomlTable::default();
    certificate(&mut tls, ledger, own, global, files);
    client_auth(&mut tls, own, global);
    // The parameters of `bind` come last, so that they prevail.
    let mut all = Parameters::default();
    for line in ledger.all(&["ssl-default-bind-options"]) {
        line.carry(0..1);
        all.read(line, 1);
    }
    all.extend(own);
    let own_or_default = |name: &str| {
        let default =
            ledger.last(&format!("ssl-default-bind-{name}")).map(|line| (line, line.value()));
        own.setting(name).or(default)
    };
    if let Some(line) = ledger.last("bind") {
        let versions = versions(&all);
        let has = |index: usize| versions.get(index) == Some(&true);
        let negotiable = Negotiable {
            line: all.named(&["ssl-min-ver"]).last().map_or(line, |parameter| parameter.line),
            port: line,
            has_old_versions: (0..TLS12).any(has),
            has_tls12: has(TLS12),
            has_tls13: has(TLS13),
            tls12_suites: own_or_default("ciphers"),
            tls13_suites: own_or_default("ciphersuites"),
        };
        negotiable.apply(&mut tls);
    }
    if let Some(curves) = own_or_default("curves").or_else(|| own.setting("ecdhe")) {
        certificates::groups(&mut tls, curves);
    }
    if all.take("prefer-client-ciphers").is_some() {
        tls.set("cipher_order", "client");
    }
    listener.tickets_off =
        all.setting("no-tls-tickets").map(|(line, _)| (line.pos, "no-tls-tickets"));
    all.report_all(&DIFFERENCES);
    all.ignore("allow-0rtt npn");
    all.report(
        "strict-sni",
        NoteLevel::Closes,
        "tidegate gives a client with an unknown server name the first certificate, and serves it",
    );
    listener.settings.set("tls", tls);
}

/// Whether each of [`VERSIONS`] is allowed. HAProxy ignores `no-tlsv12` and the like if there is a
/// minimum or a maximum.
fn versions(parameters: &Parameters<'_>) -> [bool; 5] {
    let (mut min, mut max, mut allowed) = (None, None, [true; 5]);
    for parameter in parameters.iter() {
        let by_value = VERSIONS.iter().position(|(name, _)| *name == parameter.value);
        let (verb, name) = parameter.name.split_once('-').unwrap_or_default();
        match (parameter.name, by_value, VERSIONS.iter().position(|(_, own)| *own == name)) {
            ("ssl-min-ver", Some(_), _) => min = by_value,
            ("ssl-max-ver", Some(_), _) => max = by_value,
            (_, _, Some(index)) if verb == "force" => (min, max) = (Some(index), Some(index)),
            (_, _, Some(index)) if verb == "no" => allowed[index] = false,
            _ => continue,
        }
        parameter.carry();
    }
    let has_bounds = min.or(max).is_some();
    let max = max.unwrap_or(TLS13);
    let min = min.unwrap_or_else(|| max.min(TLS12));
    std::array::from_fn(|index| (min..=max).contains(&index) && (has_bounds || allowed[index]))
}

/// Sets `tls.alpn` of a listener that has its protocol.
pub(super) fn set_alpn(parameters: &Parameters<'_>, listener: &mut DraftListener) {
    if !listener.settings.has("tls") {
        return;
    }
    let last = parameters.last_of(&["alpn", "no-alpn"]).filter(|last| last.name == "alpn");
    match (last, listener.protocol) {
        // The dashboard's listener takes over no `alpn`: HAProxy translated HTTP/2 for the brokers,
        // and tidegate only forwards bytes.
        _ if listener.is_dashboard => {}
        // Like HAProxy, tidegate by default serves clients that only offer other protocols. It
        // confirms HTTP/1.1, which WebSocket needs, or MQTT.
        (None, _) | (_, DraftProtocol::MqttWs) => {}
        (Some(alpn), DraftProtocol::Mqtt) if alpn.value == "mqtt" => {}
        (Some(alpn), _) => {
            listener.settings.set("tls.alpn", alpn.value.split(',').collect::<Vec<_>>());
            let text = "HAProxy also served clients that offer only other protocols; tidegate refuses them, unless you remove alpn";
            alpn.report(NoteLevel::Explains, text);
        }
    }
}

fn certificate<'a>(
    tls: &mut TomlTable,
    ledger: &'a WordLedger<'a>,
    parameters: &Parameters<'_>,
    global: &Global<'_>,
    files: &dyn FileAccess,
) {
    let mut pairs: Vec<TomlTable> = Vec::new();
    let mut default_folder = None;
    for parameter in
        parameters.named(&["default-crt"]).chain(parameters.named(&["crt", "crt-list"]))
    {
        parameter.carry();
        if parameter.name == "crt-list" {
            for name in crt_list(parameter, parameters, files) {
                pairs.extend(find(&name, parameter, global, files));
            }
            continue;
        }
        match global.certificates.path(parameter.value).filter(|path| is_folder(path, files)) {
            None => pairs.extend(find(parameter.value, parameter, global, files)),
            Some(_) if tls.has("cert_dir") => {
                let text = "a listener has one cert_dir; write the certificates of the other directories into certificates";
                parameter.report(NoteLevel::Todo, text);
            }
            Some(folder) => {
                tls.set("cert_dir", folder);
                default_folder = pairs.is_empty().then_some(parameter);
            }
        }
    }
    for line in ledger.all(&["ssl-f-use"]) {
        pairs.extend(of_frontend(line, parameters, global, files));
    }
    if let Some(parameter) = default_folder.filter(|_| !pairs.is_empty()) {
        let text = "clients without a known server name got the first certificate of this directory, and now get cert; write that certificate as cert and key, and move the present one into certificates";
        parameter.report(NoteLevel::Todo, text);
    }
    // HAProxy staples the response that it finds beside a certificate.
    let mut paths = pairs.iter().filter_map(|pair| pair.get("cert")?.text());
    if paths.any(|path| files.exists(&format!("{path}.ocsp"))) {
        parameters.report("crt crt-list", NoteLevel::Todo, NO_STAPLING);
    }
    let mut pairs = pairs.into_iter();
    tls.extend(pairs.next().unwrap_or_default());
    tls.append("certificates", pairs.map(Into::into).collect());
}

/// A path that does not exist here is taken for a folder if its name has no dot.
fn is_folder(path: &str, files: &dyn FileAccess) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    files.list(path).is_some() || !(files.exists(path) || name.contains('.'))
}

fn find(
    name: &str,
    parameter: &Parameter<'_>,
    global: &Global<'_>,
    files: &dyn FileAccess,
) -> Option<TomlTable> {
    let pair = global.certificates.find(name, files);
    if pair.is_none() {
        parameter.report(NoteLevel::Closes, NOT_STORED);
    }
    pair
}

/// The certificate of `ssl-f-use`, which is like a line of a crt-list for each port of the frontend
/// that has TLS.
fn of_frontend<'a>(
    line: &'a Line<'a>,
    bind: &Parameters<'_>,
    global: &Global<'_>,
    files: &dyn FileAccess,
) -> Option<TomlTable> {
    let parameters = store::parameters(line);
    for own in parameters.iter().filter(|own| !is_listed(FILE_PARAMETERS, own.name)) {
        if bind.named(&[own.name]).last().is_some_and(|common| common.value == own.value) {
            own.carry();
        } else {
            let level = if is_listed("alpn no-alpn npn", own.name) {
                NoteLevel::Todo
            } else {
                NoteLevel::Closes
            };
            let text = "applies to one certificate, and a listener has the same settings for all; write it on the bind line, and import again";
            own.report(level, text);
            // The words after an unknown parameter may be its values, which no comment shows.
            if level == NoteLevel::Closes && own.value.is_empty() {
                line.carry_all();
                break;
            }
        }
    }
    let pair = global.certificates.find_or_load(&parameters, files);
    if pair.is_none() {
        line.close("ssl-f-use", NOT_STORED);
    }
    pair
}

/// The certificates of a crt-list. Each line has a file, parameters in brackets, and server names.
fn crt_list(list: &Parameter<'_>, bind: &Parameters<'_>, files: &dyn FileAccess) -> Vec<String> {
    let text = read_list(files, list.value).unwrap_or_else(|why| {
        list.report(
            NoteLevel::Closes,
            &format!("{}: {why}; it may demand client certificates", list.value),
        );
        String::new()
    });
    let entry = |entry: &str| {
        let (path, rest) = entry.split_at(entry.find([' ', '\t', '[']).unwrap_or(entry.len()));
        let (options, names) = rest.split_once(']').unwrap_or(("", rest));
        let options: Vec<_> =
            options.split([' ', '\t', '[']).filter(|word| !word.is_empty()).collect();
        for option in options.chunks(2) {
            let (name, value) = (option.first().unwrap_or(&""), option.get(1).copied());
            let is_same = bind.named(&[name]).last().is_some_and(|own| Some(own.value) == value);
            if is_listed(ACME_PARAMETERS, name) {
                list.report(NoteLevel::Todo, ACME);
            } else if !is_same && !is_listed("alpn npn ocsp-update", name) {
                let text = format!(
                    "{path} has its own `{name}`; tidegate chooses a certificate by the names in it, so settings by the names in this list cannot be carried over"
                );
                list.report(NoteLevel::Closes, &text);
            }
        }
        if names.contains('[') {
            list.report(NoteLevel::Closes, "has a [ without ]");
        } else if !names.trim().is_empty() {
            list.report(
                NoteLevel::Explains,
                "clients get a certificate by the names in it, not by those in the list",
            );
        }
        path.to_owned()
    };
    acl::entries(&text).map(entry).collect()
}

fn client_auth(tls: &mut TomlTable, parameters: &Parameters<'_>, global: &Global<'_>) {
    let Some(verify) = parameters.last_of(&["verify"]).filter(|verify| verify.value != "none")
    else {
        return parameters.ignore("ca-file ca-verify-file crl-file ca-ignore-err crt-ignore-err");
    };
    // tidegate has one file of CAs. If both are set, `ca-verify-file` stays unmarked, which closes
    // the listener.
    let authority = parameters.take("ca-file").or_else(|| parameters.take("ca-verify-file"));
    match authority
        .filter(|path| !path.starts_with('@') && is_listed("required optional", verify.value))
    {
        Some(path) => tls.set("client_ca", global.authority(path)),
        None => verify.report(
            NoteLevel::Closes,
            "needs the value required or optional, and a ca-file with a path; write client_ca",
        ),
    }
    if verify.value == "optional" {
        tls.set("client_auth", "optional");
    }
    if let Some((_, path)) = parameters.setting("crl-file") {
        certificates::revocation(tls, &global.authority(path));
    }
    let text = "tidegate refuses all clients whose certificate cannot be verified";
    parameters.report("ca-ignore-err crt-ignore-err", NoteLevel::Closes, text);
}
