//! Bans by common name, client id and user name.

use crate::lockout::{MTLS, Site};
use crate::support::client::{Client, Dialer};
use crate::support::fake::Script;
use crate::support::packet::{self, Connect, Version};
use crate::support::wait;
use tokio::io::AsyncWriteExt as _;

fn connect(client_id: &str, username: &str) -> Connect {
    Connect { username: Some(username.to_owned()), ..Connect::new(Version::V311, client_id) }
}

async fn login(dialer: &Dialer, client_id: &str, username: &str) -> Client {
    Client::connect(dialer, &connect(client_id, username)).await.unwrap()
}

/// The code of the CONNACK. `None`: the connection is closed without one.
async fn answer(dialer: &Dialer, connect: &Connect) -> Option<u8> {
    let mut stream = dialer.open().await.ok()?;
    stream.write_all(&connect.bytes()).await.ok()?;
    stream.flush().await.ok()?;
    packet::read(&mut stream).await.ok()??.connack_code().ok()
}

/// A worker gets a ban a moment after the command has returned.
async fn wait_answer(dialer: &Dialer, connect: &Connect, code: Option<u8>) {
    let answer = async || answer(dialer, connect).await;
    wait::for_value("the CONNACK", answer, |answer| *answer == code).await;
}

/// Runs a command whose arguments may contain spaces.
async fn run(site: &Site, arguments: &[&str]) -> String {
    let output = site.tier.output(0, arguments).await;
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn each_name_locks_a_device_out_of_another_instance_and_leaves_its_neighbour() {
    let site = Site::start(&[MTLS, MTLS]).await;
    // Its later connections resume the first TLS session.
    let device = site.device(1, 7);
    let other = site.root.client_config_with(&site.root.client("device-2"));
    let other = Dialer::tls(site.tier.mqtt(1), "localhost", other);
    let mut neighbour = login(&other, "meter-2", "user-2").await;
    for option in ["--cn device", "--id meter", "--username user"] {
        let mut open = login(&device, "meter", "user").await;
        let output = site.run(&format!("ban {option} --reason stolen")).await;
        assert!(output.contains(&format!("until `tidegate unban {option}`")), "{output}");
        assert!(output.contains("being closed, on lb-1") && !output.contains("warn"), "{output}");
        open.closed().await.unwrap();
        let resumed = "tidegate_tls_handshakes_total{listener=\"devices\",kind=\"resumed\"}";
        let resumed_before = site.tier.metric(1, resumed).await;
        for (version, code) in [(Version::V311, 5), (Version::V5, 0x8a)] {
            wait_answer(&device, &Connect { version, ..connect("meter", "user") }, Some(code))
                .await;
        }
        assert!(site.tier.metric(1, resumed).await > resumed_before);
        let top = site.try_run("top --once").await.1;
        assert!(top.contains(option), "{top}");
        let why = site.run("why meter").await;
        assert!(why.contains(&format!("`tidegate unban {option}` ends it")), "{why}");
        let by_address = site.run("why 127.0.0.1").await;
        assert!(!by_address.contains("was refused"), "{by_address}");
        let bans = site.run("bans").await;
        assert!(bans.contains(option) && bans.contains("stolen"), "{bans}");
        neighbour.ping().await.unwrap();
        assert!(site.run(&format!("unban {option}")).await.contains("is no longer banned"));
        wait_answer(&device, &connect("meter", "user"), Some(0)).await;
        assert_eq!(site.try_run(&format!("unban {option}")).await.0, 1);
    }
}

#[tokio::test]
async fn a_common_name_is_banned_on_every_protocol_and_blind_listeners_are_named() {
    let site = Site::start(&[MTLS, ""]).await;
    let output = site.run("ban --cn device").await;
    assert!(output.contains("listener devices on lb-1 cannot see that name"), "{output}");
    site.edit("protocol = \"mqtt\"", "protocol = \"mqtt-ws\"");
    site.run("reload").await;
    let websocket = site.device(0, 7).websocket("/mqtt", &[]);
    wait_answer(&websocket, &connect("meter", "user"), Some(5)).await;
    site.edit("protocol = \"mqtt-ws\"", "protocol = \"tcp\"");
    site.run("reload").await;
    assert_eq!(answer(&site.device(0, 7), &connect("meter", "user")).await, None);
    site.run("unban --cn device").await;
    let output = site.run("ban --id meter").await;
    assert!(output.contains("listener devices on lb-0 cannot see that name"), "{output}");
    wait_answer(&site.device(0, 7), &connect("meter", "user"), Some(0)).await;
}

#[tokio::test]
async fn a_ban_takes_any_text_and_never_the_beginning_of_a_longer_name() {
    let site = Site::start(&[""]).await;
    let dialer = site.tier.dialer(0);
    let odd = "-a/../b &id=\u{1b}[31m";
    let output = run(&site, &["ban", &format!("--id={odd}")]).await;
    assert!(output.contains(r"--id=$'-a/../b &id=\033[31m'"), "{output}");
    wait_answer(&dialer, &connect(odd, "user"), Some(5)).await;
    let shown = output + &site.run("bans").await + &site.run("events").await + &site.tier.log(0);
    assert!(!shown.contains('\u{1b}'), "{shown}");
    let (id, user) = ("i".repeat(256), "u".repeat(128));
    let longer = connect(&format!("{id}x"), &format!("{user}x"));
    let mut neighbour = Client::connect(&dialer, &longer).await.unwrap();
    for (option, name, banned) in
        [("--id", &id, connect(&id, "user")), ("--username", &user, connect("meter", &user))]
    {
        assert_eq!(site.try_run(&format!("ban {option} {name}x")).await.0, 64);
        let output = site.run(&format!("ban {option} {name}")).await;
        assert!(output.contains("no matching") && output.contains("only begins like"), "{output}");
        wait_answer(&dialer, &banned, Some(5)).await;
        neighbour.ping().await.unwrap();
    }
    assert_eq!(answer(&dialer, &longer).await, Some(0));
}

#[tokio::test]
async fn a_ban_applies_to_the_rewritten_name() {
    let site = Site::start(&["mqtt.rewrite.client_id = 'plant-{client_id}'"]).await;
    let dialer = site.tier.dialer(0);
    let mut open = login(&dialer, "meter", "user").await;
    assert!(site.run("ban --id plant-meter").await.contains("as mqtt.rewrite has changed it"));
    open.closed().await.unwrap();
    wait_answer(&dialer, &connect("meter", "user"), Some(5)).await;
    assert_eq!(answer(&dialer, &connect("plant-meter", "user")).await, Some(0));
}

#[tokio::test]
async fn a_ban_stops_clients_that_are_on_their_way_to_a_broker() {
    let site = Site::start(&["join_timeout = '1m'"]).await;
    site.broker.set(Script::Mute);
    let bytes = connect("meter", "user").bytes();
    let mut silent = site.tier.dialer(0).open().await.unwrap();
    let mut waiting = site.tier.dialer(0).open().await.unwrap();
    waiting.write_all(&bytes).await.unwrap();
    let clients = async || site.tier.json(0, "/api/v1/clients/meter").await;
    wait::for_value("its CONNECT", clients, |found| found["clients"][0].is_object()).await;
    site.run("ban --id meter").await;
    let is_closed = |found: &serde_json::Value| {
        found["clients"][0]["ended"]["error"] == "its client id is banned"
    };
    wait::for_value("its end", clients, is_closed).await;
    silent.write_all(&bytes).await.unwrap();
    assert_eq!(packet::read(&mut silent).await.unwrap().unwrap().connack_code().unwrap(), 5);
}

#[tokio::test]
async fn a_device_that_keeps_retrying_does_not_get_its_address_banned() {
    let site = Site::start(&[""]).await;
    site.edit("[pools", "[bans]\nrefused_logins = 2\nbad_connects = 2\nflaps = 2\n[pools");
    site.run("ban --id meter").await;
    let dialer = site.tier.dialer(0).from([127, 7, 0, 1].into());
    wait_answer(&site.tier.dialer(0), &connect("meter", "user"), Some(5)).await;
    site.run("reload").await;
    for _ in 0..20 {
        assert_eq!(answer(&dialer, &connect("meter", "user")).await, Some(5));
    }
    assert!(!site.run("bans").await.contains("127.7.0.1"));
    login(&dialer, "neighbour", "user").await;
}

#[tokio::test]
async fn a_ban_outlives_an_upgrade_and_reaches_the_old_process() {
    let site = Site::start(&[MTLS]).await;
    let mut open = login(&site.device(0, 7), "meter", "user").await;
    site.run("ban --id earlier").await;
    let _new = site.upgrade().await;
    let is_counted = |(_, output): &(i32, String)| output.contains("meter");
    wait::for_value("the old process", async || site.try_run("clients").await, is_counted).await;
    assert_eq!(answer(&site.device(0, 8), &connect("earlier", "user")).await, Some(5));
    site.run("ban --cn device").await;
    open.closed().await.unwrap();
}
