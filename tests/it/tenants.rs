//! A tenant's pool is reached only under the tenant's CA, and under the name of the certificate.

use crate::rig::Rig;
use crate::support::certs::{Authority, Folder, authority_params};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use tidegate::config::System;
use tidegate_tls::{OutboundSettings, OutboundTls, PairSettings, TlsReport};

/// Certificates for `mqtt.example` and for the tenant's `*.b.example`, and a CA for the clients of
/// each.
struct Files {
    folder: Folder,
    ours: Authority,
    theirs: Authority,
}

impl Files {
    fn new() -> Self {
        let folder = Folder::new();
        let [ours, theirs] = ["ours", "theirs"].map(|name| Authority::root(authority_params(name)));
        for (file, name) in [("server", "mqtt.example"), ("tenant", "*.b.example")] {
            let identity = ours.listener(&[name]);
            folder.write(file, &(identity.cert_pem + &identity.key_pem));
        }
        folder.write("ours", &ours.cert_pem);
        folder.write("theirs", &theirs.cert_pem);
        Self { folder, ours, theirs }
    }

    /// In `keys`, `DIR` stands for the folder.
    fn listener(&self, keys: &str) -> String {
        let text = format!(
            "[[listeners]]\nname = 'edge'\nbind = '127.0.0.1:0'\ntls.cert = 'DIR/server'\ntls.key = 'DIR/server'\n\
             tls.certificates = [{{ cert = 'DIR/tenant', key = 'DIR/tenant', client_ca = 'DIR/theirs' }}]\n{keys}\n"
        );
        text.replace("DIR", self.folder.path().to_str().unwrap())
    }
}

#[test]
fn a_pool_that_is_reached_with_and_without_a_ca_is_an_error() {
    let files = Files::new();
    let rule = |sni: &str| format!("rules = [{{ sni = '{sni}', pool = 'tenant' }}]");
    let open = |pool| Some(format!("reach pool {pool} without a certificate"));
    for (keys, of_main, expected) in [
        (String::new(), "", open("main")),
        ("tls.client_auth = 'optional'".to_owned(), "", None),
        ("tls.client_ca = 'DIR/ours'".to_owned(), "", None),
        (rule("*.b.example"), "", None),
        (rule("x.b.example"), "", None),
        (rule("*.example"), "", open("tenant")),
        (rule("*.b.example"), "fallback = 'tenant'", open("tenant")),
        ("rules = [{ client_id = 'b-*', pool = 'tenant' }]".to_owned(), "", open("tenant")),
        (rule("*.b.example") + "\ntls.client_ca = 'DIR/ours'", "", None),
        (
            rule("*.example") + "\ntls.client_ca = 'DIR/ours'",
            "",
            Some("under the listener's".into()),
        ),
        (rule("c.example") + "\ntls.client_ca = 'DIR/ours'", "", Some("matches no client".into())),
    ] {
        let listener = files.listener(&format!("pool = 'main'\n{keys}"));
        let text = format!(
            "{listener}[pools.main]\nendpoints = ['127.0.0.1:1']\n{of_main}\n[pools.tenant]\nendpoints = ['127.0.0.1:2']"
        );
        let errors = tidegate::config::load(&files.folder.write("tidegate.toml", &text)).err();
        match (errors.map(|errors| errors.to_string()), expected) {
            (Some(errors), Some(part)) => assert!(errors.contains(&part), "{keys}: {errors}"),
            (errors, expected) => assert_eq!(errors, expected, "{keys}"),
        }
    }
}

#[test]
fn a_tenant_reaches_the_pool_of_another_only_by_a_pattern_of_its_own() {
    let files = Files::new();
    let identity = files.ours.listener(&["*.c.example"]);
    files.folder.write("second", &(identity.cert_pem + &identity.key_pem));
    files.folder.write("of-c", &Authority::root(authority_params("c")).cert_pem);
    files.folder.write("copy", &files.theirs.cert_pem);
    let each = "{ sni = '*.b.example', pool = 'b' }, { sni = '*.c.example', pool = 'c' }";
    let both = "{ sni = '*.?.example', pool = 'b' }";
    for (ca_of_c, rules, of_c, is_error) in [
        ("of-c", each, "", false),
        ("of-c", each, "fallback = 'main'", false),
        ("of-c", each, "fallback = 'b'", true),
        ("of-c", both, "", true),
        ("copy", both, "", false),
        ("of-c", "{ sni = '*.?.example', pool = 'main' }", "", false),
        ("of-c", "{ sni = ['*.b.example', '*.c.example'], pool = 'b' }", "", false),
        ("of-c", &format!("{{ sni = '*.c.example', pool = 'c' }}, {both}"), "", false),
        ("of-c", &format!("{{ sni = '*.b.example', pool = 'b' }}, {both}"), "", true),
        (
            "of-c",
            "{ sni = 'mqtt.example', pool = 'main' }, { sni = '*.b.example', pool = 'b' }, { cn = 'b-*', pool = 'b' }",
            "",
            true,
        ),
    ] {
        let second = format!("{{ cert = 'second', key = 'second', client_ca = '{ca_of_c}' }}");
        let listener = files
            .listener(&format!("pool = 'main'\ntls.client_ca = 'DIR/ours'\nrules = [{rules}]"))
            .replace("certificates = [", &format!("certificates = [{second}, "));
        let text = format!(
            "{listener}[pools.main]\nendpoints = ['127.0.0.1:1']\n[pools.b]\nendpoints = ['127.0.0.1:2']\n\
             [pools.c]\nendpoints = ['127.0.0.1:3']\n{of_c}"
        );
        let errors = tidegate::config::load(&files.folder.write("tidegate.toml", &text)).err();
        let errors = errors.map(|errors| errors.to_string()).unwrap_or_default();
        let expected =
            "*.c.example reach pool b, although a rule gives that pool to names with another";
        assert_eq!(errors.contains(expected), is_error, "{rules} {of_c}: {errors}");
        assert!(is_error || errors.is_empty(), "{rules} {of_c}: {errors}");
    }
}

/// An instance with a broker for the tenant, and one for all others.
struct Site {
    files: Files,
    rig: Rig,
    tenant: FakeBroker,
    _others: FakeBroker,
}

impl Site {
    /// `keys`: of the listener. `pool_keys`: of the tenant's pool.
    async fn start(keys: &str, pool_keys: &str) -> Self {
        let files = Files::new();
        let start = || FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve);
        let others = start().await.unwrap();
        let tenant = start().await.unwrap();
        let listener =
            files.listener(&format!("pool = 'brokers'\ntls.client_ca = 'DIR/ours'\n{keys}"));
        let rest = format!(
            "{listener}[pools.tenant]\nendpoints = ['{}']\nhealth = {{ interval = '1h', fast_interval = '1h' }}\n{pool_keys}",
            tenant.addr()
        );
        let rig = Rig::start_with(&[others.addr()], "", "", &rest);
        rig.wait_eligible(2).await;
        // Only a probe with a PROXY header sends something, and so counts as a connection.
        if pool_keys.contains("proxy_protocol") {
            tenant.wait_probed().await;
        }
        Self { files, rig, tenant, _others: others }
    }

    /// Whether a device reaches the tenant's broker. It accepts any certificate of the listener.
    async fn reaches(&self, ca: &Authority, common_name: &str, sni: &str, client_id: &str) -> bool {
        let identity = ca.client(common_name);
        let file = self.files.folder.write("device", &(identity.cert_pem + &identity.key_pem));
        let pair = PairSettings {
            config_key: String::new(),
            cert: file.clone(),
            key: file,
            client_ca: None,
        };
        let settings =
            OutboundSettings { ca: None, server_name: None, pair: Some(pair), verify: false };
        let files = tidegate::config::files(&System);
        let tls = OutboundTls::load(&settings, &files, &mut TlsReport::default()).unwrap();
        let dialer = Dialer::tls(self.rig.addr("edge"), sni, tls.client_config());
        let before = self.tenant.accepted();
        let _client = Client::connect(&dialer, &Connect::new(Version::V311, client_id)).await;
        self.tenant.accepted() > before
    }
}

#[tokio::test]
async fn a_wildcard_rule_matches_no_name_that_the_tenants_certificate_lacks() {
    let site = Site::start("rules = [{ sni = '*.b.example', pool = 'tenant' }]", "").await;
    let Files { ours, theirs, .. } = &site.files;
    assert!(site.reaches(theirs, "member", "x.b.example", "a").await);
    for sni in ["x.b.example", "x.y.b.example"] {
        assert!(!site.reaches(ours, "stranger", sni, "b").await, "{sni}");
    }
}

#[tokio::test]
async fn a_long_client_id_does_not_pass_for_one_with_another_end() {
    let keys = "mqtt.rewrite.client_id = '{client_id}@{cn}'\nrules = [{ client_id = '*@b', pool = 'tenant' }]";
    let site = Site::start(keys, "").await;
    assert!(site.reaches(&site.files.ours, "b", "mqtt.example", &"x".repeat(254)).await);
    let forged = format!("{}@b", "x".repeat(254));
    assert!(!site.reaches(&site.files.ours, "a", "mqtt.example", &forged).await);
}

#[tokio::test]
async fn a_client_is_refused_if_the_proxy_header_cannot_carry_its_common_name() {
    let site =
        Site::start("rules = [{ client_id = 'b', pool = 'tenant' }]", "proxy_protocol = 'v2'")
            .await;
    for (name, is_served) in
        [("m".repeat(255), true), ("m".repeat(256), false), ("m\r".into(), false)]
    {
        assert_eq!(site.reaches(&site.files.ours, &name, "mqtt.example", "b").await, is_served);
    }
}
