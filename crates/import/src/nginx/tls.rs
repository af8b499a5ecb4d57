//! TLS towards the clients.

use super::scope::{self, Definitions};
use crate::certificates::{self, Negotiable};
use crate::differences::{NO_STAPLING, OTHER_CERTIFICATE, RECORD_SIZE, SESSION_LIFETIME};
use crate::ledger::{Difference, Line, WordLedger, is_listed};
use crate::note::NoteLevel;
use crate::sources::FileAccess;
use crate::value::TomlTable;

/// Directives that need no counterpart, or only refine one that is reported.
const NO_EFFECT: &str = "ssl_dhparam ssl_early_data ssl_session_cache ssl_stapling_*";

const DIFFERENCES: [Difference; 2] = [
    ("ssl_buffer_size", NoteLevel::Todo, RECORD_SIZE),
    ("ssl_session_timeout ssl_session_ticket_key", NoteLevel::Explains, SESSION_LIFETIME),
];

/// The first release whose default of `ssl_protocols` has TLS 1.3.
const TLS13_DEFAULT_SINCE: [u32; 3] = [1, 23, 4];

/// The keys of `tls`, except for `alpn`.
pub(super) fn settings<'a>(
    listen: &'a Line<'a>,
    ledger: &'a WordLedger<'a>,
    definitions: &Definitions<'_>,
    files: &dyn FileAccess,
) -> TomlTable {
    let mut tls = TomlTable::default();
    certificate(&mut tls, ledger, definitions);
    if !tls.has("cert") {
        listen.note(
            NoteLevel::Closes,
            "ssl",
            "this server has no ssl_certificate with a fixed path; write cert and key, or cert_dir",
        );
    }
    client_auth(&mut tls, ledger, definitions);
    let protocols = ledger.last("ssl_protocols");
    let has = |name| protocols.is_some_and(|line| scope::parameter(line, name).is_some());
    let default_has_tls13 = default_has_tls13(ledger, files);
    if let Some(line) = protocols {
        line.carry(0..1);
    } else if default_has_tls13.is_none() {
        let text = "not set, and NGINX has TLS 1.3 by default only since 1.23.4; to offer it, set NGINX_VERSION to the number that nginx -v prints, and import again";
        listen.note(NoteLevel::Todo, "ssl_protocols", text);
    }
    let setting = |name| ledger.last(name).map(|line| (line, line.value()));
    let suites = ledger.last_named("ssl_conf_command", "Ciphersuites");
    let negotiable = Negotiable {
        line: protocols.unwrap_or(listen),
        port: listen,
        has_old_versions: ["SSLv2", "SSLv3", "TLSv1", "TLSv1.1"].map(has).contains(&true),
        has_tls12: has("TLSv1.2") || protocols.is_none(),
        has_tls13: has("TLSv1.3") || (protocols.is_none() && default_has_tls13 == Some(true)),
        tls12_suites: setting("ssl_ciphers"),
        tls13_suites: suites.inspect(|line| line.carry(0..3)).map(|line| (line, line.word(2))),
    };
    negotiable.apply(&mut tls);
    if let Some(curves) = setting("ssl_ecdh_curve") {
        certificates::groups(&mut tls, curves);
    }
    if !scope::is_on(ledger, "ssl_prefer_server_ciphers") {
        tls.set("cipher_order", "client");
    }
    tls.set_time("handshake_timeout", scope::duration(ledger, "ssl_handshake_timeout"));
    if let Some(line) = ledger.last("ssl_password_file") {
        line.todo(
            "ssl_password_file",
            "keys have to be without a passphrase: openssl pkey -in OLD -out NEW",
        );
    }
    if scope::is_on(ledger, "ssl_stapling")
        && let Some(line) = ledger.last("ssl_stapling")
    {
        line.todo("ssl_stapling", NO_STAPLING);
    }
    ledger.report(&DIFFERENCES);
    ledger.ignore(|line| {
        is_listed(NO_EFFECT, line.keyword())
            || (is_listed("ssl_ocsp ssl_reject_handshake", line.keyword()) && line.word(1) == "off")
    });
    tls
}

/// Whether the default of `ssl_protocols` includes TLS 1.3 in this release of NGINX. `None`: the
/// release is unknown. Container images of NGINX name it in `NGINX_VERSION`, and some directives
/// prove a later release.
fn default_has_tls13(ledger: &WordLedger<'_>, files: &dyn FileAccess) -> Option<bool> {
    let has_later_directive = ledger.lines().iter().any(|line| {
        is_listed("http2 http3 proxy_ssl_alpn", line.keyword())
            || line.words == ["proxy_protocol", "v2"]
    });
    if has_later_directive {
        return Some(true);
    }
    let version = files.variable("NGINX_VERSION")?;
    let numbers: Vec<u32> =
        version.split(['.', '-']).take(3).map_while(|part| part.parse().ok()).collect();
    Some(<[u32; 3]>::try_from(numbers).ok()? >= TLS13_DEFAULT_SINCE)
}

/// One pair, or one for each kind of key.
fn certificate(tls: &mut TomlTable, ledger: &WordLedger<'_>, definitions: &Definitions<'_>) {
    let pairs =
        ledger.all(&["ssl_certificate"]).into_iter().zip(ledger.all(&["ssl_certificate_key"]));
    let mut pairs = pairs.filter_map(|(cert, key)| {
        Some(certificates::pair(definitions.path(cert)?, definitions.path(key)?))
    });
    tls.extend(pairs.next().unwrap_or_default());
    tls.append("certificates", pairs.map(Into::into).collect());
    // NGINX chooses among them by the cipher suites, whatever names they have.
    if tls.has("certificates") {
        for line in ledger.all(&["ssl_certificate"]) {
            line.note(NoteLevel::Todo, "ssl_certificate", OTHER_CERTIFICATE);
        }
    }
}

fn client_auth(tls: &mut TomlTable, ledger: &WordLedger<'_>, definitions: &Definitions<'_>) {
    let verify = ledger.last("ssl_verify_client");
    let Some(verify) = verify.filter(|line| line.value() != "off") else {
        let names = "ssl_client_certificate ssl_crl ssl_trusted_certificate ssl_verify_depth";
        return ledger.ignore(|line| is_listed(names, line.keyword()));
    };
    match verify.word(1) {
        "on" | "optional" => {}
        value => verify.note(
            NoteLevel::Closes,
            value,
            "tidegate refuses all clients whose certificate cannot be verified",
        ),
    }
    let path = |name| ledger.last(name).and_then(|line| Some((line, definitions.path(line)?)));
    let (named, trusted) = (path("ssl_client_certificate"), path("ssl_trusted_certificate"));
    if let (Some((_, first)), Some((line, second))) = (&named, &trusted)
        && first != second
    {
        let text = "NGINX trusts the CAs of this file, too; write the CAs of both into the file of client_ca";
        line.note(NoteLevel::Closes, "ssl_trusted_certificate", text);
    }
    match named.or(trusted) {
        Some((_, authority)) => tls.set("client_ca", authority),
        None => {
            verify.note(NoteLevel::Closes, "ssl_verify_client", "there is no CA; write client_ca");
        }
    }
    if verify.word(1) != "on" {
        tls.set("client_auth", "optional");
    }
    let depth = ledger
        .last("ssl_verify_depth")
        .and_then(|line| line.word(1).parse::<u64>().ok().inspect(|_| line.carry(0..2)));
    // 1 is the default of NGINX, and 6 that of tidegate.
    tls.set_some("client_intermediates_max", Some(depth.unwrap_or(1)).filter(|depth| *depth < 6));
    if let Some((_, list)) = path("ssl_crl") {
        certificates::revocation(tls, &list);
    }
}
