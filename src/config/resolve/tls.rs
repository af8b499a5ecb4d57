//! `listeners.tls` and `admin.tls`: certificates, keys, and what a handshake may negotiate.

use super::ConfigValue;
use super::parse;
use crate::config::environment::files;
use crate::config::key::{
    KeyDefault, KeyReader, TEXT, ValueForm, ValueType, boolean, file, integer, list, one_or_more,
    path, size, word,
};
use crate::config::settings::AdminTls;
use crate::config::table::ConfigTable;
use crate::config::value::unknown_word;
use rustls::CipherSuite;
use serde_json::Value as Json;
use std::path::PathBuf;
use std::sync::Arc;
use tidegate_relay::listener::ListenerProtocol;
use tidegate_tls::{
    self as tls, AcmeSubject, AlpnMismatch, CipherOrder, ClientAuth, ClientSettings, CrlExpired,
    CrlMissing, GROUPS, MinVersion, OnRevoked, PairSettings, ServerSettings, Store, TicketKeys,
    TlsFinding, TlsReport,
};

/// Longest protocol name of ALPN (RFC 7301 §3.1).
const ALPN_BYTES_MAX: usize = 255;

const CLIENT_AUTH: [(&str, ClientAuth); 3] = [
    ("required", ClientAuth::Required),
    ("optional", ClientAuth::Optional),
    ("off", ClientAuth::Off),
];

/// Reads the table, and the files that it names. `None` when it has no certificate, which has been
/// reported.
pub(super) fn tls(table: &ConfigTable<'_>, protocol: ListenerProtocol) -> Option<ServerSettings> {
    let (wants_acme, acme) = acme(table);
    let own = own_pair(table, wants_acme);
    let more = more_pairs(table);
    let cert_dir = table.key(
        "cert_dir",
        path(parse::folder(
            "a directory with certificates and their keys, relative to the directory of the configuration file",
        ))
        .option("\"certs\""),
        "Directory with more certificates and keys, such as NAME.crt with NAME.key, or as certbot and other tools write them \
         (docs/certificates.md).",
    );
    let has_open_names = table.has("cert")
        || wants_acme
        || table.has("cert_dir")
        || more.iter().any(|pair| pair.client_ca.is_none());
    let clients = clients(table, &more, has_open_names);
    let (min_version, ciphers) = version_and_ciphers(table);
    let cipher_order = table.key(
        "cipher_order",
        word(&[("server", CipherOrder::Server), ("client", CipherOrder::Client)])
            .or(CipherOrder::Server),
        "Whose order decides on the cipher suite. \"server\": AES-128-GCM with SHA-256 comes first, which makes a handshake \
         cheaper than AES-256 with SHA-384, the first choice of most clients. \"client\": the client's order, for devices without AES \
         instructions that prefer ChaCha20, or where a policy demands AES-256.",
    );
    let alpn = table.key(
        "alpn",
        list(ValueType::custom(TEXT, alpn)).option("[\"mqtt\"]"),
        "Protocols for ALPN, if a client that offers only others is to be refused. A client without ALPN is accepted. [] confirms no \
         protocol, and accepts all clients. Default: all clients are accepted, and \"mqtt\" is confirmed to those that offer it. With \
         protocol = \"mqtt-ws\", that is \"http/1.1\", and with \"tcp\", none.",
    );
    let alpn_mismatch = if alpn.is_some() { AlpnMismatch::Refuse } else { AlpnMismatch::Serve };
    let alpn = alpn.unwrap_or_else(|| default_alpn(protocol));
    let has_pair = acme.is_some() || own.is_some() || !more.is_empty() || cert_dir.is_some();
    let group = |value: &ConfigValue<'_>| word(&GROUPS).parse(value);
    let group = ValueType::shown(word(&GROUPS).form, group, |group| format!("{group:?}"));
    let settings = ServerSettings {
        acme,
        pairs: own.into_iter().chain(more).collect(),
        cert_dir,
        clients,
        min_version,
        cipher_order,
        ciphers,
        groups: table.key(
            "groups",
            list(group)
                .or_empty("[\"X25519\", \"P-256\", \"P-384\", \"P-521\", \"X25519MLKEM768\"]"),
            "Groups for the key exchange. With TLS 1.3, the client's first one with a key share is used, or else its first. \
             With TLS 1.2, it is the first of X25519, P-256, P-384 and P-521 that both sides have. The order of this list does not matter. \
             X25519MLKEM768 protects recorded connections from future quantum computers; a client that prefers it always gets it. \
             Default: all.",
        ),
        alpn,
        alpn_mismatch,
        record_bytes_max: table.key(
            "record_size_max",
            size(512..=16 * 1024).option("\"4KiB\""),
            "Maximum size of the plaintext in one TLS record to a client. Default: 16KiB. Lower it for devices with buffers smaller \
             than a record that do not ask for a limit by max_fragment_length. Mbed TLS needs all server certificates in one record.",
        ),
        // It names a pool: the listener fills it in.
        legacy_pool: None,
        // A setting of the whole instance: `resolve` fills it in.
        tickets: TicketKeys::Local,
    };
    check_files(table, &settings);
    has_pair.then_some(settings)
}

/// Reads `admin.tls`, and the files that it names. `None`: mistakes have been reported.
pub(super) fn admin(table: &ConfigTable<'_>) -> Option<AdminTls> {
    let texts = [
        "PEM file with the certificate of the admin API, followed by its intermediates. It needs the names or addresses by which commands, \
         browsers and Prometheus reach this instance.",
        "PEM file with the private key of cert, without a passphrase. It can be the same file as cert.",
    ];
    let settings = ServerSettings::for_https(pair(table, true, KeyDefault::Required, texts)?);
    check_files(table, &settings);
    let store = Store::load("admin.tls", &settings, &files(table.context().env()));
    let store = store.map_err(|error| {
        // The files may have changed since they were checked.
        if table.context().mistake_count() == 0 {
            table.mistake("cert", error);
        }
    });
    Some(AdminTls { settings: Arc::new(settings), store: Arc::new(store.ok()?) })
}

/// `min_version` and `ciphers`, which need a cipher suite for it.
fn version_and_ciphers(table: &ConfigTable<'_>) -> (MinVersion, Vec<CipherSuite>) {
    let min_version = table.key(
        "min_version",
        word(&[("1.2", MinVersion::Tls12), ("1.3", MinVersion::Tls13)]).or(MinVersion::Tls12),
        "Lowest TLS version that is accepted. Raise it when all clients support TLS 1.3.",
    );
    let ciphers = table.key(
        "ciphers",
        list(ValueType::shown(TEXT, cipher, |suite| format!("{suite:?}").replace("TLS13_", "TLS_")))
            .or_empty("[\"TLS_AES_128_GCM_SHA256\", \"ECDHE-ECDSA-AES128-GCM-SHA256\"]"),
        "Cipher suites by their names in OpenSSL or at IANA, in the server's order. Default: all that are supported, the cheapest first. \
         Set it where a policy allows only some.",
    );
    let is_of_13 = |suite: &CipherSuite| format!("{suite:?}").starts_with("TLS13");
    if min_version == MinVersion::Tls13 && !ciphers.is_empty() && !ciphers.iter().any(is_of_13) {
        let message = "has no cipher suite of TLS 1.3, and min_version allows no other version";
        table.mistake("ciphers", message);
    }
    (min_version, ciphers)
}

/// Whether `acme` is set, and what `[acme]` orders if that table is valid.
fn acme(table: &ConfigTable<'_>) -> (bool, Option<AcmeSubject>) {
    let is_set = table.key(
        "acme",
        boolean().or(false),
        "Serves the certificate of [acme] in place of cert and key. Until the tier has one, the listener refuses connections.",
    );
    if is_set && !table.context().is_written("acme") {
        table.mistake("acme", "needs the table [acme], with names and accept_terms");
    }
    if is_set && (table.has("cert") || table.has("key")) {
        let message =
            "takes the place of cert and key; remove those, or move them into certificates";
        table.mistake("acme", message);
    }
    (is_set, table.context().acme.borrow().clone().filter(|_| is_set))
}

/// `cert` and `key`, which may be missing where there are others.
fn own_pair(table: &ConfigTable<'_>, wants_acme: bool) -> Option<PairSettings> {
    let texts = [
        "PEM file with the server's certificate, followed by its intermediates. `tidegate check` names the sections that are left out. \
         Required unless acme, certificates or cert_dir is set.",
        "PEM file with the private key of cert, without a passphrase: PKCS#8, PKCS#1 or SEC1; RSA with 2048 to 8192 bits, EC on P-256, \
         P-384 or P-521, Ed25519, or ML-DSA. It can be the same file as cert. Required with cert.",
    ];
    let is_needed = !wants_acme && !table.has("certificates") && !table.has("cert_dir");
    pair(table, is_needed, KeyDefault::Example, texts)
}

/// Reads `cert` and `key`, of which none may be missing if the other is there. One that cannot be
/// read has no path.
pub(super) fn pair(
    table: &ConfigTable<'_>,
    is_needed: bool,
    absent: fn(&'static str) -> KeyDefault,
    [cert, key]: [&'static str; 2],
) -> Option<PairSettings> {
    let is_needed = is_needed || table.has("cert") || table.has("key");
    let read = |name, what, reader: KeyReader<'_, Option<PathBuf>>, text| {
        if is_needed && !table.has(name) {
            table.record_missing(name, what);
        }
        table.key(name, reader, text)
    };
    let reader = file().declared(absent("\"server.crt\""));
    let cert = read("cert", "a PEM file, leaf certificate first", reader, cert);
    let reader = path(parse::private_file).declared(absent("\"server.key\""));
    let key = read("key", "a PEM file", reader, key);
    (cert.is_some() || key.is_some()).then(|| PairSettings {
        config_key: String::new(),
        cert: cert.unwrap_or_default(),
        key: key.unwrap_or_default(),
        client_ca: None,
    })
}

/// `certificates`
fn more_pairs(table: &ConfigTable<'_>) -> Vec<PairSettings> {
    let mut shown = Vec::new();
    let read = |value: &ConfigValue<'_>| certificates(value, &mut shown);
    let pairs = table.key(
        "certificates",
        ValueType::shown(ValueForm::List(Box::new(ValueForm::Table)), read, |_| ()).or_empty(
            "[{ cert = \"other.crt\", key = \"other.key\", client_ca = \"other-clients.crt\" }]",
        ),
        "More certificates, each with its key. A client gets the certificate for the server name that it sends (SNI), or else cert, or \
         else the first one.",
    );
    table.show("certificates", shown);
    pairs
}

fn certificates(value: &ConfigValue<'_>, shown: &mut Vec<Json>) -> Option<Vec<PairSettings>> {
    let items = value.items("write an array, [{ cert = \"...\", key = \"...\" }, ...]")?;
    let one = |(index, item): (usize, &ConfigValue<'_>)| {
        let read = |table: &ConfigTable<'_>| {
            let texts = [
                "PEM file with the certificate, followed by its intermediates.",
                "PEM file with its private key.",
            ];
            let client_ca = table.key(
                "client_ca",
                file().option("\"other-clients.crt\""),
                "PEM file with the CAs for clients that send a server name of this certificate. Default: client_ca of the listener.",
            );
            let pair = pair(table, true, KeyDefault::Required, texts)?;
            shown.push(table.shown());
            Some(PairSettings { config_key: format!("certificates[{index}]"), client_ca, ..pair })
        };
        item.table(read).flatten()
    };
    Some(items.iter().enumerate().filter_map(one).collect())
}

/// `has_open_names`: there are certificates without CAs of their own.
fn clients(table: &ConfigTable<'_>, more: &[PairSettings], has_open_names: bool) -> ClientSettings {
    let ca = table.key(
        "client_ca",
        file().option("\"clients.crt\""),
        "Turns on mutual TLS (mTLS): a PEM file with the CAs that sign the clients' certificates (docs/certificates.md). All of its \
         sections must be usable, and CAs can share a name. Default: none, clients need no certificate.",
    );
    let auth = table.key(
        "client_auth",
        word(&CLIENT_AUTH).option("\"required\""),
        "\"required\": clients without a certificate are refused. \"optional\": a certificate is verified if the client sends one. \
         \"off\": no certificate is requested. Needs client_ca. Default: \"required\".",
    );
    let crl = table.key(
        "crl",
        one_or_more(path(parse::readable_crl)).or_empty("\"clients.crl\""),
        "PEM or DER file, or an array of them, with revocation lists for client certificates (docs/access-control.md). Each CA needs one. \
         Default: none.",
    );
    let crl_expired = table.key(
        "crl_expired",
        word(&[("accept", CrlExpired::Accept), ("refuse", CrlExpired::Refuse)])
            .or(CrlExpired::Accept),
        "What happens when a list in crl has expired. \"accept\": it is still used, so that a late CA locks no clients out. \"refuse\": \
         all clients that it applies to are refused.",
    );
    let crl_missing = crl_missing(table);
    let on_revoked = on_revoked(table);
    table.show_default("client_auth", "required");
    let has_ca = table.has("client_ca") || more.iter().any(|pair| pair.client_ca.is_some());
    if !has_ca && auth.is_some_and(|auth| auth != ClientAuth::Off) {
        let message = "needs client_ca, the certificates that clients are verified against";
        table.mistake("client_auth", message);
    }
    // Without the key, such clients may have a pool of their own, which `tenants` checks.
    if has_ca && has_open_names && !table.has("client_ca") && auth == Some(ClientAuth::Required) {
        let message = "missing, and some certificates have no client_ca either: clients that send other server names, or none, get in \
                       without a certificate; write client_ca";
        table.mistake("client_ca", message);
    }
    if table.has("crl") && (!has_ca || auth == Some(ClientAuth::Off)) {
        let message =
            "has no effect, because no client certificates are requested; write client_ca";
        table.mistake("crl", message);
    }
    let (auth, intermediates_max) =
        (auth.unwrap_or(ClientAuth::Required), intermediates_max(table));
    ClientSettings { ca, auth, intermediates_max, crl, crl_expired, crl_missing, on_revoked }
}

fn crl_missing(table: &ConfigTable<'_>) -> CrlMissing {
    table.key(
        "crl_missing",
        word(&[("refuse", CrlMissing::Refuse), ("accept", CrlMissing::Accept)])
            .or(CrlMissing::Refuse),
        "What happens with crl when a CA in a client's chain has no list, or lacks the partition for that chain. \"refuse\": the client is \
         refused, because it may be revoked. \"accept\": a missing list counts as empty. Set it for a CA that publishes no list; a lost \
         list then lets its revoked clients in after a restart.",
    )
}

fn on_revoked(table: &ConfigTable<'_>) -> OnRevoked {
    let on_revoked = table.key(
        "on_revoked",
        word(&[("keep", OnRevoked::Keep), ("close", OnRevoked::Close)]).or(OnRevoked::Close),
        "What happens to a connected client when a list in crl revokes its certificate or its CA. \"keep\": it stays connected, and is \
         refused at its next handshake. \"close\": its connection is closed within seconds, and its will is published.",
    );
    if on_revoked == OnRevoked::Close && table.has("on_revoked") && !table.has("crl") {
        table.warning("on_revoked", "has no effect without a revocation list; write crl");
    }
    on_revoked
}

/// Whether client certificates are required or optional.
pub(super) fn verifies_clients(tls: Option<&ServerSettings>) -> bool {
    tls.is_some_and(|tls| {
        let mut own = tls.pairs.iter();
        let has_ca = tls.clients.ca.is_some() || own.any(|pair| pair.client_ca.is_some());
        has_ca && tls.clients.auth != ClientAuth::Off
    })
}

fn intermediates_max(table: &ConfigTable<'_>) -> Option<u8> {
    table.key(
        "client_intermediates_max",
        integer(0..=6_u8).option("1"),
        "Maximum number of intermediate certificates between a client's certificate and a CA in client_ca, like ssl_verify_depth in \
         NGINX. Default: 6. Lower it to refuse clients of further CAs that an intermediate has signed.",
    )
}

fn check_files(table: &ConfigTable<'_>, settings: &ServerSettings) {
    let env = table.context().env();
    let (names, report) = tls::check_listener(settings, &files(env), env.now());
    record_findings(table, &report);
    table.context().served_names.borrow_mut().insert(table.path().to_owned(), names);
    // Key files that the configuration names were checked when their paths were read.
    for key in tls::keys_in_folder(settings, &files(env)) {
        if let Some(message) = parse::exposure_warning(env, &key) {
            table.warning("cert_dir", message);
        }
    }
}

/// Records the findings in the files at the keys that name them.
pub(super) fn record_findings(table: &ConfigTable<'_>, report: &TlsReport) {
    // An unreadable file has been reported already, when its path was read.
    let is_readable = |finding: &&TlsFinding| !finding.path.as_os_str().is_empty();
    for mistake in report.mistakes.iter().filter(is_readable) {
        table.mistake(&mistake.key, mistake);
    }
    for lockout in report.lockouts.iter().filter(is_readable) {
        table.context().lockout_at(&table.path_of(&lockout.key), lockout);
    }
    for warning in report.warnings.iter().filter(is_readable) {
        table.warning(&warning.key, warning);
    }
    for note in report.notes.iter().filter(is_readable) {
        table.context().note_at(&table.path_of(&note.key), note);
    }
}

/// `tcp` may carry any protocol, so none is confirmed.
fn default_alpn(protocol: ListenerProtocol) -> Vec<String> {
    match protocol {
        ListenerProtocol::Mqtt => vec!["mqtt".to_owned()],
        ListenerProtocol::MqttWs => vec!["http/1.1".to_owned()],
        ListenerProtocol::Tcp => Vec::new(),
    }
}

fn alpn(value: &ConfigValue<'_>) -> Option<String> {
    let protocol = parse::text(value)?;
    if protocol.len() > ALPN_BYTES_MAX {
        return value.wrong("too long", format_args!("1 to {ALPN_BYTES_MAX} bytes"));
    }
    Some(protocol)
}

/// By the name of `OpenSSL` or of IANA.
fn cipher(value: &ConfigValue<'_>) -> Option<CipherSuite> {
    let known = tls::ciphers();
    let text =
        value.text("write the name of a cipher suite, such as \"TLS_AES_128_GCM_SHA256\"")?;
    let mut suites = known.iter();
    let found = suites.find(|(openssl, iana, _)| *openssl == text || *iana == text);
    found.map(|(_, _, suite)| *suite).or_else(|| {
        let names: Vec<_> = known.iter().map(|(openssl, ..)| *openssl).collect();
        unknown_word(value, &text, &names)
    })
}
