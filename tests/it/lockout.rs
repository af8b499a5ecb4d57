//! Throwing a connected device out, and keeping it out: by its address and by its certificate.

use crate::cluster::Tier;
use crate::init::outcome;
use crate::running::{BINARY, RunningBinary, free_port};
use crate::support::certs::{Authority, Identity};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const LISTS: &str = "allow_file = 'allow'\ndeny_file = 'deny'";
pub(crate) const MTLS: &str =
    "tls = { cert = 'server', key = 'server', client_ca = 'ca', crl = 'crl' }";

/// Instances that share their files, each with a listener named "devices".
pub(crate) struct Site {
    pub(crate) tier: Tier,
    pub(crate) root: Authority,
    /// Signs the devices, and is not in `client_ca`.
    issuing: Authority,
    pub(crate) broker: FakeBroker,
}

impl Site {
    /// `listeners`: the keys of each instance's listener.
    pub(crate) async fn start(listeners: &[&str]) -> Self {
        let broker = crate::bans::broker().await;
        let tier = Tier::new(&format!("endpoints = ['{}']", broker.addr()));
        let root = Authority::new();
        let mut site = Self { tier, issuing: root.intermediate("issuing", 1), root, broker };
        let Identity { cert_pem, key_pem } = site.root.listener(&["localhost"]);
        site.write("server", &(cert_pem + &key_pem));
        site.write("ca", &site.root.cert_pem);
        site.write("allow", "127.7.0.9\n");
        site.write("deny", "192.0.2.1\n");
        site.write("other", "192.0.2.2\n");
        site.revoke(&[]);
        for (index, keys) in listeners.iter().enumerate() {
            site.tier.spawn(index, |text| {
                let handover = format!("handover = '{index}.sock', handover_drain = '0s', workers");
                *text = text.replace("workers", &handover);
                *text = text.replace("protocol", &format!("name = 'devices'\n{keys}\nprotocol"));
            });
        }
        for index in 0..listeners.len() {
            site.tier.wait_members(index, listeners.len() as u64).await;
            site.tier.wait_eligible(index, 1).await;
        }
        site
    }

    fn write(&self, name: &str, content: &str) {
        let written = self.tier.folder().write("new", content);
        std::fs::rename(&written, written.with_file_name(name)).unwrap();
    }

    fn revoke(&self, serials: &[u64]) {
        self.write(
            "crl",
            &(self.root.revocation_list(&[]) + &self.issuing.revocation_list(serials)),
        );
    }

    /// Runs a command that succeeds at the first instance, and returns its output.
    pub(crate) async fn run(&self, command: &str) -> String {
        let output = self.tier.output(0, &command.split(' ').collect::<Vec<_>>()).await;
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command at the first instance, and returns its exit code and its output.
    pub(crate) async fn try_run(&self, command: &str) -> (i32, String) {
        let output = self.tier.output(0, &command.split(' ').collect::<Vec<_>>()).await;
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    /// Replaces a text in the file of the first instance.
    pub(crate) fn edit(&self, from: &str, to: &str) {
        let text = std::fs::read_to_string(self.tier.folder().path().join("lb-0.toml")).unwrap();
        assert!(text.contains(from), "{from}");
        self.write("lb-0.toml", &text.replace(from, to));
    }

    async fn rename_listener(&self) {
        self.edit("'devices'", "'renamed'");
        self.run("reload").await;
    }

    /// Renames the listener, and gives its name to a new one that exempts all addresses.
    async fn reuse_name(&self) {
        self.write("other", "0.0.0.0/0\n");
        self.edit("'devices'", "'renamed'");
        let new = "[[listeners]]\nname = 'devices'\nbind = '127.0.0.1:0'\nallow_file = 'other'";
        self.edit("[pools", &format!("{new}\n[pools"));
        self.run("reload").await;
    }

    async fn remove_listener(&self) {
        self.edit(&self.tier.mqtt(0).to_string(), &free_port().to_string());
        self.rename_listener().await;
    }

    /// Starts another process with the file of the first instance.
    pub(crate) async fn upgrade(&self) -> RunningBinary {
        let folder = self.tier.folder().path();
        let new = RunningBinary::start_with_log(&folder.join("lb-0.toml"), &folder.join("new.log"));
        wait::until("the takeover", || self.tier.log(0).contains("new process took over")).await;
        new
    }

    /// Waits until the first instance has a problem with this text, or has none.
    async fn wait_problem(&self, text: &str, is_shown: bool) {
        let problems = async || {
            // An instance collects its facts only once a second.
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            self.tier.json(0, "/api/v1/problems").await.to_string()
        };
        wait::for_watched_file(text, problems, |all| all.contains(text) == is_shown).await;
    }

    /// Waits until `why` shows that the client was closed for its revoked certificate.
    async fn wait_revoked(&self, client_id: &str) {
        let why = async || self.run(&format!("why {client_id}")).await;
        wait::for_value("the reason", why, |why| why.contains("ago: revoked")).await;
    }

    /// A device with this serial number, which sends its issuing CA.
    pub(crate) fn device(&self, index: usize, serial: u64) -> Dialer {
        let identity = self.issuing.numbered_client("device", serial);
        Dialer::tls(self.tier.mqtt(index), "localhost", self.root.client_config_with(&identity))
    }

    fn plain(&self, index: usize, source: &str) -> Dialer {
        self.tier.dialer(index).from(source.parse().unwrap())
    }
}

/// `None`: the client is refused.
async fn login(dialer: &Dialer, client_id: &str) -> Option<Client> {
    Client::connect(dialer, &Connect::new(Version::V311, client_id)).await.ok()
}

#[tokio::test]
async fn a_ban_closes_what_it_counts_whatever_became_of_the_listener() {
    for change in ["denies", "renamed", "reused", "removed", "moved and removed"] {
        let site = Site::start(&[LISTS]).await;
        let mut banned = login(&site.plain(0, "127.7.0.1"), "banned").await.unwrap();
        let mut exempt = login(&site.plain(0, "127.7.0.9"), "exempt").await.unwrap();
        match change {
            "renamed" => site.rename_listener().await,
            "reused" => site.reuse_name().await,
            "removed" => site.remove_listener().await,
            "moved and removed" => {
                let moved = free_port().to_string();
                site.edit(&site.tier.mqtt(0).to_string(), &moved);
                site.run("reload").await;
                site.edit(&moved, &free_port().to_string());
                site.rename_listener().await;
            }
            _ => {
                site.write("other", "127.7.0.1\n");
                site.edit("'deny'", "'other'");
                site.run("reload").await;
            }
        }
        let output = site.run("ban 127.7.0.0/24").await;
        assert!(output.contains("1 connection is being closed"), "{change}: {output}");
        banned.closed().await.expect(change);
        exempt.ping().await.expect(change);
    }
}

#[tokio::test]
async fn a_ban_names_the_allow_files_that_exempt_from_it_and_can_be_repeated_without_them() {
    let site = Site::start(&[LISTS, LISTS]).await;
    let mut exempt = login(&site.plain(1, "127.7.0.9"), "exempt").await.unwrap();
    assert!(!site.run("ban 127.7.0.8").await.contains("allow_file"));
    let output = site.run("ban 127.7.0.9").await;
    assert!(output.contains("listener devices on lb-0, lb-1 still serves"), "{output}");
    assert_eq!(site.run("bans").await.matches("by allow_file of devices").count(), 1);
    exempt.ping().await.unwrap();
    site.write("allow", "\n");
    run_until_loaded(&site, "kick nobody").await;
    exempt.ping().await.unwrap();
    assert!(site.run("ban 127.7.0.9").await.contains("1 connection is being closed"));
    exempt.closed().await.unwrap();
}

#[tokio::test]
async fn a_ban_is_in_force_for_the_first_client_of_a_new_process() {
    let mut site = Site::start(&[""]).await;
    site.run("ban 127.7.0.0/24 --reason stolen").await;
    let orders = site.tier.folder().path().join("lb-0.orders.json");
    let is_stored = || std::fs::read_to_string(&orders).is_ok_and(|text| text.contains("stolen"));
    wait::until("the ban is stored", is_stored).await;
    site.tier.kill(0);
    site.tier.spawn(0, |_| {});
    // The port opens early, so these wait in the kernel's queue while the process joins its tier.
    wait::until_async("an open port", async || site.tier.dialer(0).open().await.is_ok()).await;
    let mut waiting = Vec::new();
    for host in 1..=5 {
        waiting.push(site.plain(0, &format!("127.7.0.{host}")).open().await.unwrap());
    }
    site.tier.wait_eligible(0, 1).await;
    for host in 1..=5 {
        let path = format!("/api/v1/clients/127.7.0.{host}");
        let found = async || site.tier.json(0, &path).await;
        let found =
            wait::for_value("a refusal", found, |found| found["refused"][0].is_object()).await;
        assert!(found["clients"][0].is_null(), "it was accepted, and closed later: {found}");
    }
    assert!(login(&site.plain(0, "127.8.0.1"), "other").await.is_some());
}

#[tokio::test]
async fn a_lost_revocation_list_stays_in_force_and_refuses_an_upgrade() {
    let site = Site::start(&[MTLS]).await;
    site.revoke(&[7]);
    site.run("reload").await;
    site.write("crl", &site.root.revocation_list(&[]));
    site.wait_problem("certificate files of listener devices cannot be used", true).await;
    site.edit("'devices'", "'renamed'");
    assert!(!site.tier.output(0, &["reload"]).await.status.success());
    assert!(login(&site.device(0, 7), "stolen").await.is_none());
    site.write("ca", &format!("{}{}", site.root.cert_pem, site.issuing.cert_pem));
    let file = site.tier.folder().path().join("lb-0.toml");
    for command in ["check", "run"] {
        let (code, _, errors) = outcome(Command::new(BINARY).arg(command).arg(&file));
        assert!(code == Some(64) && errors.contains("no list of CN=issuing"), "{errors}");
    }
    assert!(login(&site.device(0, 8), "good").await.is_some());
}

#[tokio::test]
async fn a_cold_start_without_the_list_of_a_ca_refuses_only_its_devices() {
    let mut site = Site::start(&[]).await;
    site.write("ca", &format!("{}{}", site.root.cert_pem, site.issuing.cert_pem));
    site.write("crl", &site.root.revocation_list(&[]));
    site.tier.spawn(0, |text| {
        *text = text.replace("protocol", &format!("name = 'devices'\n{MTLS}\nprotocol"));
    });
    site.tier.wait_members(0, 1).await;
    site.tier.wait_eligible(0, 1).await;
    site.wait_problem("has no revocation list of CN=issuing", true).await;
    let of_root = site.root.client_config_with(&site.root.client("device"));
    assert!(login(&Dialer::tls(site.tier.mqtt(0), "localhost", of_root), "good").await.is_some());
    assert!(login(&site.device(0, 7), "unknown").await.is_none());
    site.revoke(&[]);
    site.wait_problem("has no revocation list", false).await;
    assert!(login(&site.device(0, 7), "known").await.is_some());
}

#[tokio::test]
async fn a_device_whose_sent_ca_has_no_list_raises_an_error_until_the_list_comes() {
    let site = Site::start(&[MTLS]).await;
    let problem = "has no revocation list of CN=issuing";
    site.write("first.crl", &site.root.revocation_list(&[]));
    site.edit("crl = 'crl'", "crl = 'first.crl'");
    site.run("reload").await;
    assert!(login(&site.device(0, 8), "good").await.is_none());
    site.wait_problem(problem, true).await;
    site.edit("'devices'", "'renamed'");
    site.run("reload").await;
    site.wait_problem(&format!("listener renamed {problem}"), true).await;
    site.write("first.crl", &(site.root.revocation_list(&[]) + &site.issuing.revocation_list(&[])));
    site.wait_problem(problem, false).await;
    assert!(login(&site.device(0, 8), "good").await.is_some());
}

#[tokio::test]
async fn members_shows_an_instance_that_lets_other_clients_in() {
    let site = Site::start(&[MTLS, MTLS]).await;
    let wait_differs = async |what: &str, differs: bool| {
        let members = async || site.tier.json(1, "/api/v1/members").await["members"].take();
        let key = "listeners_fingerprint";
        wait::for_watched_file(what, members, |all| (all[0][key] != all[1][key]) == differs).await;
    };
    let of_root = site.root.revocation_list(&[]);
    site.write("own.crl", &(of_root.clone() + &site.issuing.revocation_list(&[])));
    for (from, to, differs) in [
        ("protocol", "deny_file = 'deny'\nprotocol", true),
        ("deny_file = 'deny'", "only_file = 'deny'", true),
        ("only_file = 'deny'", "", false),
        (", client_ca = 'ca', crl = 'crl' }", "} #", true),
        ("} #", ", client_ca = 'ca', crl = 'own.crl' }", false),
    ] {
        site.edit(from, to);
        site.run("reload").await;
        wait_differs(to, differs).await;
    }
    site.write("own.crl", &(of_root + &site.issuing.revocation_list(&[7])));
    wait_differs("a list on one host", true).await;
    assert!(site.run("members").await.contains("LISTENERS"));
}

/// Runs a command until it does not warn of the listener's files. On a very busy machine, its wait
/// for a file may run out.
async fn run_until_loaded(site: &Site, command: &str) {
    let is_loaded = async || {
        let begun = tokio::time::Instant::now();
        let (code, output) = site.try_run(command).await;
        let warns = output.contains("listener devices") || output.contains("may get in again");
        assert_eq!(code, i32::from(warns && command.starts_with("kick")), "{output}");
        assert!(!warns || begun.elapsed().as_millis() >= 1500, "it has not waited: {output}");
        !warns
    };
    wait::for_watched_file(command, is_loaded, |is_loaded| *is_loaded).await;
}

#[tokio::test]
async fn kick_and_reload_act_on_the_files_as_they_are_now() {
    let keys = format!("{MTLS}\ndeny_file = 'deny'");
    let site = Site::start(&[&keys, &format!("{MTLS}\ndeny_file = 'other'")]).await;
    let from = |index, source: &str| site.device(index, 8).from(source.parse().unwrap());
    let mut stolen = login(&site.device(1, 7), "stolen").await.unwrap();
    site.revoke(&[7]);
    run_until_loaded(&site, "kick stolen").await;
    for index in 0..2 {
        assert!(login(&site.device(index, 7), "stolen").await.is_none(), "at lb-{index}");
    }
    stolen.closed().await.unwrap();
    // Each instance has its own deny_file.
    for (command, index, file) in [("kick nobody", 1, "other"), ("reload", 0, "deny")] {
        let source = "127.7.0.1";
        assert!(login(&from(index, source), "good").await.is_some());
        site.write(file, &format!("{source}\n"));
        run_until_loaded(&site, command).await;
        assert!(login(&from(index, source), "denied").await.is_none(), "{command}");
    }
}

#[tokio::test]
async fn kick_closes_and_fails_if_a_file_is_damaged_or_may_be_cut_off() {
    let site = Site::start(&[&format!("{MTLS}\n{LISTS}")]).await;
    let mut kicked = login(&site.device(0, 7), "kicked").await.unwrap();
    site.write("crl", "<html>");
    site.write("deny", "127.7.0.0/2");
    let (code, output) = site.try_run("kick kicked").await;
    assert_eq!(code, 1, "{output}");
    for part in ["on lb-0: listener devices: a changed file cannot be used", "line feed"] {
        assert!(output.contains(part), "{output}");
    }
    assert!(login(&site.device(0, 8), "good").await.is_some());
    kicked.closed().await.unwrap();
}

#[tokio::test]
async fn kick_and_ban_fail_while_a_list_of_any_instance_is_unusable_but_not_for_a_certificate() {
    let site = Site::start(&["", MTLS]).await;
    let wait_for = async |expected: i32| {
        for command in ["kick nobody", "ban 127.7.0.1"] {
            let run = async || site.try_run(command).await;
            wait::for_watched_file(command, run, |(code, output)| {
                *code == expected && output.contains("on lb-1: listener devices") == (expected == 1)
            })
            .await;
        }
    };
    site.write("crl", "<html>");
    wait_for(1).await;
    assert!(login(&site.plain(0, "127.7.0.1"), "banned").await.is_none());
    site.run("unban 127.7.0.1").await;
    site.revoke(&[7]);
    site.write("server", "<html>");
    wait_for(0).await;
    assert!(login(&site.device(1, 7), "stolen").await.is_none());
    assert!(login(&site.device(1, 8), "good").await.is_some());
}

#[tokio::test]
async fn on_revoked_closes_connected_resumed_and_connecting_devices_and_no_others() {
    let keeping = MTLS.replace(" }", ", on_revoked = 'keep' }");
    let site = Site::start(&[&format!("{keeping}\npreface_timeout = '1m'")]).await;
    let mut good = login(&site.device(0, 8), "good").await.unwrap();
    let mut stolen = Vec::new();
    for version in rustls::ALL_VERSIONS {
        let identity = site.issuing.numbered_client("device", 7);
        let config = site.root.client_config_for(&[version], Some(&identity));
        let dialer = Dialer::tls(site.tier.mqtt(0), "localhost", config);
        for client_id in ["full", "resumed"] {
            stolen.push(login(&dialer, client_id).await.unwrap());
        }
    }
    let resumed = "tidegate_tls_handshakes_total{listener=\"devices\",kind=\"resumed\"}";
    assert_eq!(site.tier.metric(0, resumed).await.to_string(), "2");
    let mut connecting = site.device(0, 7).open().await.unwrap();
    site.revoke(&[7]);
    site.run("reload").await;
    for client in &mut stolen {
        client.ping().await.expect("it is kept");
    }
    connecting.write_all(&Connect::new(Version::V311, "late").bytes()).await.unwrap();
    assert_eq!(connecting.read(&mut [0; 4]).await.unwrap_or(0), 0, "it got a CONNACK");
    drop(connecting);
    site.wait_revoked("late").await;
    site.edit(&keeping, MTLS);
    site.run("reload").await;
    for client in &mut stolen {
        client.closed().await.unwrap();
    }
    site.wait_revoked("resumed").await;
    good.ping().await.unwrap();
}

#[tokio::test]
async fn on_revoked_reaches_removed_listeners_and_the_old_process_without_a_command() {
    let play = async |change: &str| {
        let site = Site::start(&[MTLS]).await;
        let mut good = login(&site.device(0, 8), "good").await.unwrap();
        let mut stolen = login(&site.device(0, 7), "stolen").await.unwrap();
        let mut new_process = None;
        match change {
            "renamed" => site.rename_listener().await,
            "reused" => site.reuse_name().await,
            "removed" => site.remove_listener().await,
            _ => new_process = Some(site.upgrade().await),
        }
        site.revoke(&[7]);
        stolen.closed().await.expect(change);
        good.ping().await.expect(change);
        drop(new_process);
    };
    futures_util::future::join_all(["renamed", "reused", "removed", "upgraded"].map(play)).await;
}

/// The listeners beside the first one of an instance: their ports by their names.
type ListenerPorts = BTreeMap<&'static str, SocketAddr>;

/// The names of listeners for devices, and of one that requests no certificates.
const DEVICE_LISTENERS: [&str; 2] = ["a", "b"];
const PUBLIC_LISTENER: &str = "public";

/// Adds, moves, renames or removes listeners, or lets two swap their ports.
fn change_listeners(listeners: &mut ListenerPorts, rng: &mut fastrand::Rng) {
    let mut names = [DEVICE_LISTENERS[0], DEVICE_LISTENERS[1], PUBLIC_LISTENER];
    rng.shuffle(&mut names);
    let [name, other, _] = names;
    let Some(port) = listeners.remove(name) else {
        listeners.insert(name, free_port());
        return;
    };
    match rng.u8(..4) {
        0 => listeners.extend([(name, free_port())]),
        1 => listeners.extend([(other, port)]),
        2 => {
            let other_port = listeners.insert(other, port).unwrap_or_else(free_port);
            listeners.insert(name, other_port);
        }
        _ => {}
    }
}

impl Site {
    /// Reloads with these listeners behind the `first` lines of the file.
    async fn reload_with(&self, first: &str, listeners: &ListenerPorts) {
        let tables = listeners.iter().map(|(name, port)| {
            let public = "tls = { cert = 'server', key = 'server' }".to_owned();
            let tls = if *name == PUBLIC_LISTENER { public } else { MTLS.to_owned() };
            format!("[[listeners]]\nname = '{name}'\nbind = '{port}'\n{tls}\n")
        });
        self.write("lb-0.toml", &[first.to_owned(), tables.collect()].concat());
        self.run("reload").await;
    }

    async fn login_at(&self, port: SocketAddr, serial: u64, client_id: &str) -> Client {
        let identity = self.issuing.numbered_client("device", serial);
        let dialer = Dialer::tls(port, "localhost", self.root.client_config_with(&identity));
        login(&dialer, client_id).await.unwrap()
    }
}

/// Devices connect only now and then, because a later one could keep the watch alive for the
/// others.
async fn revoke_after_changes_of_listeners(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let site = Site::start(&[""]).await;
    let first = std::fs::read_to_string(site.tier.folder().path().join("lb-0.toml")).unwrap();
    let mut listeners = ListenerPorts::from([(DEVICE_LISTENERS[0], free_port())]);
    let mut devices = Vec::new();
    for step in 0..6 {
        site.reload_with(&first, &listeners).await;
        let port = DEVICE_LISTENERS.iter().find_map(|name| listeners.get(name));
        if let Some(port) = port.filter(|_| step == 0 || rng.u8(..5) == 0) {
            let stolen = site.login_at(*port, 7, &format!("stolen-{step}")).await;
            devices.push((stolen, site.login_at(*port, 8, &format!("good-{step}")).await));
        }
        change_listeners(&mut listeners, &mut rng);
    }
    for _ in 0..2 {
        site.reload_with(&first, &ListenerPorts::new()).await;
    }
    site.revoke(&[7]);
    for (mut stolen, mut good) in devices {
        stolen.closed().await.unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
        good.ping().await.unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
    }
}

/// `LISTENER_SEED` chooses other sequences.
#[tokio::test]
async fn on_revoked_reaches_devices_however_their_listeners_were_moved_renamed_or_removed() {
    let first = std::env::var("LISTENER_SEED").map_or(0, |seed| seed.parse().unwrap());
    futures_util::future::join_all((first..first + 4).map(revoke_after_changes_of_listeners)).await;
}

#[tokio::test]
async fn a_deny_file_that_became_empty_applies_and_is_a_problem_until_a_reload() {
    let site = Site::start(&[LISTS]).await;
    site.write("deny", "127.7.0.1\n");
    run_until_loaded(&site, "reload").await;
    site.write("deny", "# cut off here\n");
    site.wait_problem("deny_file of listener devices has become empty", true).await;
    assert!(login(&site.plain(0, "127.7.0.1"), "denied").await.is_some());
    site.run("reload").await;
    site.wait_problem("has become empty", false).await;
}

#[tokio::test]
async fn an_only_file_is_followed_and_its_last_entries_stay_when_it_is_emptied_or_lost() {
    let site = Site::start(&["only_file = 'allow'", "only_file = 'other'"]).await;
    // A member joins before its listeners are active, so its first record has no access control.
    let members = async || site.tier.json(0, "/api/v1/members").await["members"].take();
    let key = "listeners_fingerprint";
    wait::for_value("equal fingerprints", members, |all| {
        all[0][key].is_string() && all[0][key] == all[1][key]
    })
    .await;
    let (former, listed) = ("127.7.0.9", "127.7.0.1");
    let mut leaving = login(&site.plain(0, former), "leaving").await.unwrap();
    site.write("allow", &format!("{listed}\n"));
    run_until_loaded(&site, "kick leaving").await;
    leaving.closed().await.ok();
    assert!(login(&site.plain(0, former), "leaving").await.is_none());
    let why = async || site.run(&format!("why {former}")).await;
    wait::for_value("the reason", why, |why| why.contains("add it to `only_file`")).await;

    site.write("allow", "# cut off here\n");
    site.wait_problem("only_file of listener devices", true).await;
    for error in ["has no address", "cannot be read"] {
        let reload = site.tier.output(0, &["reload"]).await;
        assert!(!reload.status.success() && format!("{reload:?}").contains(error), "{reload:?}");
        assert!(login(&site.plain(0, former), "outside").await.is_none(), "{error}");
        assert!(login(&site.plain(0, listed), "inside").await.is_some(), "{error}");
        std::fs::remove_file(site.tier.folder().path().join("allow")).ok();
    }
}

#[tokio::test]
async fn an_unusable_token_file_or_ca_of_the_brokers_is_a_problem_until_it_is_mended() {
    let site = Site::start(&[""]).await;
    site.write("token", "a-token\n");
    site.edit("admin = {", "admin = { write_token_file = 'token',");
    site.edit("endpoints", "tls.ca = 'ca'\nendpoints");
    site.run("reload").await;
    for (file, good, problem) in [
        ("token", "another\n", "admin.write_token_file is missing, empty or unusable"),
        ("ca", &site.root.cert_pem, "pool brokers cannot be used"),
    ] {
        for (content, is_problem) in [("", true), (good, false)] {
            site.write(file, content);
            site.wait_problem(problem, is_problem).await;
        }
    }
}

#[tokio::test]
async fn ban_says_when_it_shortens_a_ban() {
    let site = Site::start(&[""]).await;
    for (length, shortens) in
        [("", false), (" --for 2h", true), (" --for 1h", true), (" --for 3h", false), ("", false)]
    {
        let output = site.run(&format!("ban 127.7.0.1{length}")).await;
        assert_eq!(output.contains("warning: this shortens"), shortens, "{length}: {output}");
    }
}

#[tokio::test]
async fn on_revoked_closes_a_device_that_still_waits_for_its_broker() {
    let site = Site::start(&[&format!("{MTLS}\njoin_timeout = '1m'")]).await;
    site.broker.set(Script::Mute);
    let mut waiting = site.device(0, 7).open().await.unwrap();
    waiting.write_all(&Connect::new(Version::V311, "waiting").bytes()).await.unwrap();
    let clients = async || site.tier.json(0, "/api/v1/clients/waiting").await;
    wait::for_value("its CONNECT", clients, |found| found["clients"][0].is_object()).await;
    site.revoke(&[7]);
    site.wait_revoked("waiting").await;
}
