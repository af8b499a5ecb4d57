//! The admin API with TLS, and the commands that reach it by HTTPS.

use crate::init::{init, outcome};
use crate::running::{BINARY, RunningBinary, free_port};
use crate::support::certs::{Authority, Folder, Identity, authority_params};
use crate::support::client::Dialer;
use std::fs;
use std::process::Command;

/// The exit code and the errors of `tidegate pools`, with the token and these options.
fn pools(folder: &Folder, url: &str, options: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(BINARY);
    command.current_dir(folder.path()).env_remove("TIDEGATE_CA_FILE");
    command.args(["pools", "--admin", url, "--token-file", "admin.token"]).args(options);
    let (code, _, errors) = outcome(&mut command);
    (code, errors)
}

fn install(folder: &Folder, identity: &Identity) {
    folder.write("admin.crt", &identity.cert_pem);
    folder.write("admin.key", &identity.key_pem);
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn commands_verify_the_certificate_which_is_renewed_without_a_reload() {
    let folder = Folder::new();
    let admin = free_port();
    let [old, new] = ["old", "new"].map(|name| Authority::root(authority_params(name)));
    folder.write("old.crt", &old.identity().cert_pem);
    folder.write("new.crt", &new.identity().cert_pem);
    folder.write("admin.token", "the-token\n");
    install(&folder, &old.listener(&["127.0.0.1"]));
    let text = format!(
        r#"
admin = {{ bind = "{admin}", token_file = "admin.token", tls = {{ cert = "admin.crt", key = "admin.key" }} }}
instance = {{ workers = 1 }}
listeners = [{{ bind = "127.0.0.1:0" }}]
pools.brokers.endpoints = ["127.0.0.1:1"]
"#
    );
    let running = RunningBinary::start(&folder.write("tidegate.toml", &text));
    running.wait_logged(1, &format!("https://{admin}/")).await;

    let url = format!("https://{admin}");
    assert_eq!(pools(&folder, &url, &["--ca-file", "old.crt"]), (Some(0), String::new()));
    for (url, ca_file, advice) in [
        (url.clone(), "new.crt", "--ca-file has to name its CA"),
        (url.clone(), "missing.crt", "missing.crt"),
        (format!("http://{admin}"), "old.crt", "write --admin https://"),
    ] {
        let (code, errors) = pools(&folder, &url, &["--ca-file", ca_file]);
        assert!(code == Some(1) && errors.contains(advice), "{errors}");
    }

    for (path, headers, status) in [
        ("/healthz", "", "200"),
        ("/healthz", "Upgrade-Insecure-Requests: 1\r\n", "426"),
        ("/metrics", "", "426"),
    ] {
        use std::io::{Read as _, Write as _};
        let mut plain = std::net::TcpStream::connect(admin.to_string()).unwrap();
        write!(plain, "GET {path} HTTP/1.0\r\n{headers}\r\n").unwrap();
        let mut start = [0; 12];
        plain.read_exact(&mut start).unwrap();
        assert!(start.ends_with(status.as_bytes()), "{path} {headers}");
    }

    install(&folder, &new.listener(&["127.0.0.1"]));
    let code = async || pools(&folder, &url, &["--ca-file", "new.crt"]).0;
    let renewed =
        crate::support::wait::for_watched_file("the renewal", code, |code| *code == Some(0));
    assert_eq!(renewed.await, Some(0));
}

/// The file of an instance whose admin API has TLS. `more`: further lines.
fn config_with_tls(folder: &Folder, bind: &str, more: &str) -> std::path::PathBuf {
    folder.write("admin.token", "the-token\n");
    let text = format!(
        "admin = {{ bind = '{bind}', token_file = 'admin.token', tls = {{ cert = 'admin.crt', key = 'admin.key' }} }}\n\
         instance.workers = 1\nlisteners = [{{ bind = '127.0.0.1:0' }}]\npools.brokers.endpoints = ['127.0.0.1:1']\n{more}"
    );
    folder.write("tidegate.toml", &text)
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn the_certificate_has_the_metrics_of_a_listeners_also_after_a_reload() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let folder = Folder::new();
    let admin = free_port();
    let authority = Authority::new();
    install(&folder, &authority.listener(&["localhost"]));
    let running = RunningBinary::start(&config_with_tls(&folder, &admin.to_string(), ""));
    running.wait_logged(1, "started").await;
    let dialer = Dialer::tls(admin, "localhost", authority.client_config());
    for reloads in 1..=2 {
        let mut stream = dialer.open().await.unwrap();
        let request = "GET /metrics HTTP/1.0\r\nauthorization: Bearer the-token\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let mut metrics = String::new();
        stream.read_to_string(&mut metrics).await.unwrap();
        for name in ["expiry_timestamp_seconds", "not_before_timestamp_seconds", "files_refused"] {
            let series = format!("tidegate_certificate_{name}{{listener=\"admin.tls\"");
            assert!(metrics.contains(&series), "{series}");
        }
        running.signal(rustix::process::Signal::HUP);
        running.wait_logged(reloads, "reloaded").await;
    }
}

#[test]
fn check_says_if_the_certificate_lacks_the_address_of_the_instance() {
    let folder = Folder::new();
    folder.write("gossip.keys", &format!("{}=\n", "A".repeat(43)));
    let cluster = "cluster = { bind = '203.0.113.8:7946', keys_file = 'gossip.keys' }";
    let addresses = &["203.0.113.5", "2001:db8::5", "localhost"][..];
    // The numbers of warnings and of notes.
    for (names, bind, more, expected) in [
        (addresses, "203.0.113.5:9090", "", [0, 0]),
        (addresses, "[2001:db8::5]:9090", "", [0, 0]),
        (addresses, "203.0.113.8:9090", "", [1, 0]),
        (addresses, "0.0.0.0:9090", "", [0, 0]),
        (addresses, "0.0.0.0:9090", cluster, [1, 0]),
        (&["lb-4.example"], "203.0.113.8:9090", "", [0, 1]),
    ] {
        install(&folder, &Authority::new().listener(names));
        let file = config_with_tls(&folder, bind, more);
        let loaded = tidegate::config::load_with(&file, &tidegate::config::System).unwrap();
        let found = [loaded.warnings, loaded.notes].map(|all| {
            all.iter().filter(|one| one.to_string().contains("the certificate lacks")).count()
        });
        assert_eq!(found, expected, "{bind} {more}");
    }
}

#[test]
fn init_turns_tls_on_unless_all_addresses_are_private() {
    for (tier, has_tls) in [
        ("10.0.0.5,10.0.0.6", false),
        ("fd00::5", false),
        ("10.0.0.5,203.0.113.6", true),
        ("2001:db8::5", true),
        ("lb-1.example", true),
    ] {
        let folder = Folder::new();
        let (code, output, errors) =
            init(&folder, "tier", &format!("--brokers 10.0.0.11:1883 --tier {tier}"));
        assert_eq!(code, Some(0), "{errors}");
        let config = tidegate::config::load(&folder.path().join("tier/lb-1.toml")).unwrap();
        assert_eq!(config.admin.tls.is_some(), has_tls, "{tier}");
        assert_eq!(output.contains("http://"), !has_tls, "{output}");
        assert_eq!(output.contains("TIDEGATE_CA_FILE="), has_tls, "{output}");
        assert_eq!(fs::exists(folder.path().join("tier/admin-ca.crt")).unwrap(), has_tls);
    }
}
