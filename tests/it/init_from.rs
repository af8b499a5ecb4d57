//! `tidegate init --from` as a real process. The guide's test runs its tiers with real clients.

use crate::import::{FIXTURES, Host, fixtures};
use crate::init::{init, outcome};
use crate::running::BINARY;
use crate::support::certs::{Authority, Folder};
use serde_json::Value;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use std::{fs, io};
use tidegate::config::Environment;

const TIER: &str = "--tier 192.0.2.5,192.0.2.6,192.0.2.7";
const PLAIN: &str = "listen mqtt\n bind *:1883\n server a 192.0.2.11:1883 check\n";

/// Writes each file that an import reads from [`Host`] into a folder, which takes the place of the
/// root directory and of the fixtures' folder.
struct CopyingHost<'a>(&'a Path);

impl Environment for CopyingHost<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = String::from_utf8(Host.read(path)?).unwrap();
        let inside = path.strip_prefix(FIXTURES).or_else(|_| path.strip_prefix("/"));
        let copy = self.0.join(inside.unwrap_or(path));
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::write(copy, content.replace("/etc/", &format!("{}/etc/", self.0.display()))).unwrap();
        Ok(content.into())
    }

    fn variable(&self, name: &str) -> Option<String> {
        Host.variable(name)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        Host.list(folder)
    }

    fn host_name(&self) -> String {
        Host.host_name()
    }

    fn is_folder(&self, path: &Path) -> bool {
        Host.is_folder(path)
    }

    fn now(&self) -> SystemTime {
        Host.now()
    }

    fn exposed(&self, path: &Path) -> Option<u32> {
        Host.exposed(path)
    }

    fn is_own_address(&self, ip: IpAddr) -> bool {
        Host.is_own_address(ip)
    }

    fn descriptors_max(&self) -> u64 {
        Host.descriptors_max()
    }
}

/// The settings of a file, which `check` has to accept.
fn loaded(file: &Path) -> Value {
    let config = tidegate::config::load(file);
    let text = fs::read_to_string(file).unwrap();
    config.unwrap_or_else(|errors| panic!("{text}\n{errors}")).redacted_json()
}

/// Runs `init --from` for a text, and returns the output and the settings of the second instance.
fn init_from(folder: &Folder, source: &str, options: &str) -> (String, Value) {
    folder.write("source.cfg", source);
    let (code, steps, errors) = init(folder, "tier", &format!("--from source.cfg {options}"));
    assert_eq!(code, Some(0), "{errors}");
    (steps, loaded(&folder.path().join("tier/lb-2.toml")))
}

/// Uncomments the settings that `--emqx` has added, and no listener.
fn with_emqx_settings(text: &str) -> String {
    let keys = "health.routing.topic|health.username|health.password_file|admission.connects_per_second|load.token_file|empty_evacuating_after";
    let setting =
        format!(r#"(?m)^#((?:{keys}) = |max_connections = 500000|proxy_protocol = "v2")"#);
    regex_lite::Regex::new(&setting).unwrap().replace_all(text, "$1").into_owned()
}

#[test]
fn each_fixture_gives_a_valid_tier_or_fails_as_its_import_does() {
    let mut accepted = 0;
    for fixture in fixtures() {
        let folder = Folder::new();
        let names = [fixture.to_str().unwrap().to_owned()];
        tidegate::cli::convert(&names, Path::new(""), true, &CopyingHost(folder.path())).unwrap();
        let name = fixture.file_name().unwrap().to_str().unwrap();
        let mut import = Command::new(BINARY);
        import.current_dir(folder.path()).args(["import", name, "--lists", "."]);
        let (import_code, imported, import_errors) = outcome(&mut import);
        let expected = fs::read_to_string(format!("{}.expected", names[0])).unwrap();
        assert_eq!(
            import_code == Some(0),
            !expected.contains("\n#[[listeners]]"),
            "{name}: {import_errors}"
        );
        accepted += usize::from(import_code == Some(0));
        for (tier, option) in [("plain", ""), ("emqx", " --emqx")] {
            let (code, steps, errors) =
                init(&folder, tier, &format!("--from {name} {TIER}{option}"));
            assert_eq!(code, import_code, "{name}: {errors}");
            let tier = folder.path().join(tier);
            if code != Some(0) {
                assert_eq!((&steps, tier.exists()), (&imported, false), "{name}");
                assert_eq!(errors.lines().next(), import_errors.lines().next(), "{name}");
                continue;
            }
            for file in ["lb-1.toml", "lb-2.toml", "lb-3.toml"].map(|file| tier.join(file)) {
                let (code, _, errors) = outcome(Command::new(BINARY).arg("check").arg(&file));
                assert_eq!(code, Some(0), "{name}: {errors}");
            }
            let text = fs::read_to_string(tier.join("lb-3.toml")).unwrap();
            let todos = text.matches("\n# TODO ").count();
            assert!(steps.contains(&format!("with {todos} TODO")), "{name}: {steps}");
            for comment in imported.lines().skip(2).filter(|line| line.starts_with("# TODO ")) {
                assert!(text.contains(comment), "{name} lacks: {comment}");
            }
            let edited = with_emqx_settings(&text);
            assert_eq!(edited.contains("\nload.token_file"), !option.is_empty(), "{name}");
            fs::write(tier.join("edited.toml"), edited).unwrap();
            loaded(&tier.join("edited.toml"));
        }
    }
    assert!(accepted >= 20, "{accepted}");
}

#[test]
fn only_pools_of_mqtt_without_an_http_check_get_the_check_for_emqx() {
    let login = "101a00044d51545404c2003c0005636865636b00017500046b657931";
    let source = format!(
        "{PLAIN} default-server on-marked-down shutdown-sessions\n\
         listen login\n bind *:1884\n option tcp-check\n tcp-check send-binary {login}\n server a 192.0.2.12:1883 check rise 1 inter 500ms send-proxy\n\
         listen own\n bind *:1885\n option httpchk GET /ready\n server a 192.0.2.13:1883 check port 8080 rise 4\n\
         listen passed\n bind *:8883\n server a 192.0.2.11:8883 check\n\
         listen dashboard\n bind *:18083\n server a 192.0.2.11:18083 check\n\
         listen database\n bind *:5432\n server a 192.0.2.11:5432 check\n"
    );
    let folder = Folder::new();
    let (steps, settings) = init_from(&folder, &source, &format!("--emqx {TIER}"));
    let text = fs::read_to_string(folder.path().join("tier/lb-2.toml")).unwrap();
    let edited = loaded(&folder.write("tier/edited.toml", &with_emqx_settings(&text)));
    for (name, probe, port, has_routing, said) in [
        ("mqtt", "http", 18083, true, "has the health check"),
        ("login", "http", 18083, true, "has the health check"),
        ("own", "http", 8080, true, "keeps the HTTP check"),
        ("passed", "http", 18083, false, "has the health check"),
        ("dashboard", "tcp", 0, false, "shows no sign"),
        ("database", "tcp", 0, false, "shows no sign"),
    ] {
        let pool = &settings["pools"][name];
        assert_eq!(pool["health"]["probe"], probe, "{name}");
        assert!(probe == "tcp" || pool["health"]["port"] == port, "{name}");
        assert_eq!(pool["on_down"], "keep", "{name}");
        let routing = &edited["pools"][name]["health"]["routing"];
        assert_eq!(routing["topic"] == "tidegate/probe", has_routing, "{name}");
        assert!(steps.contains(&format!("Pool {name} {said}")), "{steps}");
    }
    assert_eq!(settings["pools"]["login"]["health"], settings["pools"]["mqtt"]["health"]);
    assert_eq!(settings["pools"]["own"]["health"]["rise"], 4);
    assert_eq!(edited["pools"]["login"]["proxy_protocol"], "v1");

    // Without the option, the login stays, and the file is a secret.
    let folder = Folder::new();
    let (steps, settings) = init_from(&folder, &source, TIER);
    assert!(steps.contains("-g tidegate-keys -m 0640"), "{steps}");
    assert_eq!(settings["pools"]["login"]["health"]["username"], "u");
    let mode = folder.path().join("tier/lb-2.toml").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    // So is one with a query in the path of a check, which may hold a key.
    for (path, is_secret) in [("/up", false), ("/up?key=1", true)] {
        let source = format!(
            "listen mqtt\n  bind :1883\n  option httpchk GET {path}\n  server a 10.0.0.11:1883 check port 8080\n"
        );
        let (steps, _) = init_from(&Folder::new(), &source, TIER);
        assert_eq!(steps.contains("a password, a header or a query"), is_secret, "{steps}");
    }

    let unusual = PLAIN.replace("1883", "4711");
    let (_, settings) = init_from(&Folder::new(), &unusual, &format!("--emqx {TIER}"));
    assert_eq!(settings["pools"]["mqtt"]["health"]["probe"], "http");
}

#[test]
fn the_files_of_the_source_are_named_and_stay_where_they_are() {
    let folder = Folder::new();
    let here = folder.path().canonicalize().unwrap().join("it's ${HOME} \"here\"");
    fs::create_dir(&here).unwrap();
    let identity = Authority::new().listener(&["localhost"]);
    fs::write(here.join("site.pem"), format!("{}{}", identity.cert_pem, identity.key_pem)).unwrap();
    fs::write(here.join("office.lst"), "10.0.0.0/8\n").unwrap();
    let rules = "tcp-request connection reject if { src 10.0.0.1 }\n tcp-request connection reject unless { src -f office.lst }";
    let source = PLAIN.replace("*:1883", &format!("*:8883 ssl crt site.pem\n {rules}"));
    fs::write(here.join("haproxy.cfg"), source).unwrap();
    let tier = folder.path().join("tier");
    let mut command = Command::new(BINARY);
    let (code, steps, errors) =
        outcome(command.current_dir(&here).arg("init").arg(&tier).args(["--from", "haproxy.cfg"]));
    assert_eq!(code, Some(0), "{errors}");
    let listener = &loaded(&tier.join("tidegate.toml"))["listeners"][0];
    assert_eq!(listener["bind"], "0.0.0.0:8883");
    assert_eq!(listener["only_file"], here.join("office.lst").to_str().unwrap());
    assert_eq!(listener["deny_file"], tier.join("mqtt.deny.cidr").to_str().unwrap());
    assert!(steps.contains("outside of /home"), "{steps}");
    let named = steps.lines().skip_while(|line| !line.contains("were not copied")).skip(1);
    let named: Vec<_> = named.take_while(|line| !line.is_empty()).collect();
    let script = format!("printf '%s\\n' {}", named.join(" "));
    let expected = format!("{0}/office.lst\n{0}/site.pem\n", here.display());
    assert_eq!(outcome(Command::new("bash").args(["-c", &script])).1, expected);
    for file in fs::read_dir(&tier).unwrap() {
        assert!(!fs::read_to_string(file.unwrap().path()).unwrap().contains(&identity.key_pem));
    }
}

#[test]
fn the_listeners_move_to_the_addresses_and_ports_of_the_tier() {
    let source = "global\n nbthread 3\nlisten mqtt\n bind 203.0.113.8:1883\n bind 203.0.113.8:9090\n bind 10.9.0.1:1884\n \
                  source 10.9.0.1\n server a 192.0.2.11:1883\n";
    let (steps, settings) =
        init_from(&Folder::new(), source, &format!("--port-offset 10000 {TIER}"));
    let binds = settings["listeners"].as_array().unwrap().iter().map(|listener| &listener["bind"]);
    assert_eq!(binds.collect::<Vec<_>>(), ["192.0.2.6:11883", "192.0.2.6:19090"]);
    assert_eq!(settings["admin"]["bind"], "192.0.2.6:19091");
    assert_eq!(settings["instance"]["workers"], 3);
    assert!(!settings["pools"].to_string().contains("10.9.0.1"), "{settings}");
    for part in [
        "2 listeners and 1 pool, with 2 TODOs",
        "Limits now apply to the whole tier",
        "  11883/tcp",
    ] {
        assert!(steps.contains(part), "{part} in {steps}");
    }
}

#[test]
fn an_inner_listener_does_not_reach_another_network_unnoticed() {
    let inner = PLAIN.replace("mqtt", "inner").replace('*', "10.9.0.1");
    let both = inner.clone() + &PLAIN.replace("*:1883", "10.8.0.1:1884");
    let with_site = inner.clone() + "frontend site\n mode http\n bind 10.8.0.1:80\n";
    for (source, tier, expected, todos) in [
        (&both, "10.8.0.5,10.8.0.6", &["10.9.0.1:1883", "10.8.0.1:1884"][..], "2 TODOs"),
        (&inner, "lb1.example,lb2.example", &["10.9.0.1:1883"], "1 TODO."),
        (&inner, "203.0.113.8,203.0.113.9", &["10.9.0.1:1883"], "1 TODO."),
        (&with_site, "10.8.0.5,10.8.0.6", &["10.9.0.1:1883"], "1 TODO."),
        (&inner, "10.9.0.5,10.9.0.6", &["10.9.0.6:1883"], "0 TODOs"),
    ] {
        let (steps, settings) = init_from(&Folder::new(), source, &format!("--tier {tier}"));
        let binds = settings["listeners"].as_array().unwrap().iter().map(|one| &one["bind"]);
        assert_eq!(binds.map(|bind| bind.as_str().unwrap()).collect::<Vec<_>>(), expected);
        assert!(steps.contains(&format!("with {todos}")), "{steps}");
    }

    // Nor does one that the operator may still enable.
    let source = "http { server { listen 10.9.0.1:80; location / {\n\
                  proxy_set_header Upgrade $http_upgrade; proxy_pass http://192.0.2.11:4711; } } }\n\
                  stream { server { listen 1883; proxy_pass 192.0.2.11:1883; } }\n";
    let folder = Folder::new();
    init_from(&folder, source, TIER);
    let text = fs::read_to_string(folder.path().join("tier/lb-2.toml")).unwrap();
    assert!(text.contains("\n#bind = \"10.9.0.1:80\""), "{text}");
}

#[test]
fn after_an_error_no_directory_is_left() {
    let folder = Folder::new();
    folder.write("plain.cfg", PLAIN);
    folder.write("high.cfg", &PLAIN.replace("*:1883", "*:65000"));
    folder.write("notes.txt", "Dear all,\n");
    folder.write("tls.cfg", &PLAIN.replace("*:1883", "*:8883 ssl crt gone.pem"));
    for (options, part) in [
        ("--from none.cfg", "none.cfg: No such file"),
        ("--from plain.cfg --from notes.txt", "notes.txt: not recognised"),
        ("--from tls.cfg", "cannot read gone.pem"),
        ("--from tls.cfg", "with sudo if only root can read one"),
        ("--from plain.cfg --brokers emqx:1883", "cannot be used with"),
        ("--from plain.cfg --secrets-only", "cannot be used with"),
        ("--from plain.cfg --tier a,a", "a is named twice"),
        ("--from plain.cfg --tier 192.0.2.5,192.0.2.11", "in a loop"),
        ("--from high.cfg --port-offset 1000", "write at most 535"),
    ] {
        let (code, _, errors) = init(&folder, "new/tier", options);
        assert!(code == Some(64) && errors.contains(part), "{options}: {errors}");
        assert!(!folder.path().join("new").exists(), "{options}");
    }
}
