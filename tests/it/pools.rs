//! Clients that go to a pool other than the listener's: by a rule, or because their own pool
//! accepts no clients.

use crate::planned_close::{DISCONNECT, come_back};
use crate::rig::Rig;
use crate::running::reserved;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{ClosedPort, FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::net::SocketAddr;
use std::time::Duration;

/// Probes by TCP, often enough for a test.
const HEALTH: &str = "health = { probe = \"tcp\", interval = \"100ms\", fast_interval = \"100ms\", rise = 1, fall = 1 }";

async fn broker() -> FakeBroker {
    FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap()
}

/// A pool `new` with one broker.
fn new_pool(endpoint: SocketAddr, more: &str) -> String {
    // Without a fallback, probes would only disturb the brokers' counts.
    let health = if more.is_empty() { HEALTH.replace("100ms", "1h") } else { HEALTH.to_owned() };
    format!("[pools.new]\nendpoints = [\"{endpoint}\"]\n{health}\n{more}\n")
}

fn listener(name: &str, pool: &str, more: &str) -> String {
    format!("[[listeners]]\nname = \"{name}\"\nbind = \"127.0.0.1:0\"\npool = \"{pool}\"\n{more}\n")
}

fn as_user(version: Version, client_id: &str, username: &str) -> Connect {
    Connect { username: Some(username.to_owned()), ..Connect::new(version, client_id) }
}

#[tokio::test]
async fn the_first_rule_that_matches_chooses_the_pool_on_every_kind_of_listener() {
    let (own, new) = (broker().await, broker().await);
    let rules = r#"
rules = [
  { client_id = "canary-stays", pool = "brokers" },
  { client_id = ["canary-*", "test-?"], pool = "new" },
  { username = "fleet-b*", pool = "new" },
  { address = "127.0.0.9", pool = "new" },
]"#;
    let web = format!("protocol = \"mqtt-ws\"{rules}");
    let bytes = "protocol = \"tcp\"\nrules = [{ address = [\"127.0.0.9\"], pool = \"new\" }]";
    let more = [
        listener("ruled", "brokers", rules),
        listener("web", "brokers", &web),
        listener("bytes", "brokers", bytes),
        new_pool(new.addr(), ""),
    ];
    let rig = Rig::start_with(&[own.addr()], "", "", &more.concat());
    rig.wait_eligible(2).await;
    let plain = Dialer::plain(rig.addr("ruled"));
    let web = Dialer::plain(rig.addr("web")).websocket("/mqtt", &[]);
    let near = "127.0.0.9".parse().unwrap();
    for (version, dialer) in [(Version::V311, &plain), (Version::V5, &plain), (Version::V5, &web)] {
        for (connect, is_rerouted) in [
            (Connect::new(version, "canary-1"), true),
            (Connect::new(version, "canary-stays"), false),
            (Connect::new(version, "test-12"), false),
            (as_user(version, "a", "fleet-b7"), true),
            (as_user(version, "a", "fleet-a7"), false),
        ] {
            let (before, others) = (new.open(), own.open());
            let client = Client::connect(dialer, &connect).await.unwrap();
            let expected = if is_rerouted { (before + 1, others) } else { (before, others + 1) };
            wait::until("the broker has the client", || (new.open(), own.open()) == expected).await;
            client.disconnect().await.unwrap();
            wait::until("it is gone", || (new.open(), own.open()) == (before, others)).await;
        }
    }
    let client =
        Client::connect(&plain.clone().from(near), &Connect::new(Version::V5, "x")).await.unwrap();
    let rule = "tidegate_rule_clients{listener=\"ruled\",rule=\"address=127.0.0.9\",pool=\"new\"}";
    rig.wait_metric(rule, |clients| clients > 0.5).await;
    let (_, found) = rig.get("/api/v1/clients/x").await;
    assert!(found.contains("\"rule\": \"address=127.0.0.9\""), "{found}");
    assert!(found.contains("\"pool\": \"new\""), "{found}");
    drop(client);
    rig.wait_metric(rule, |clients| clients < 0.5).await;
    let before = new.accepted();
    let _bytes = Dialer::plain(rig.addr("bytes")).from(near).open().await.unwrap();
    wait::until("another protocol is ruled by address", || new.accepted() > before).await;
}

#[tokio::test]
async fn names_of_certificates_and_servers_choose_the_pool() {
    let (own, new) = (broker().await, broker().await);
    let rules =
        "{ cn = \"gateway-*\", pool = \"new\" }, { sni = \"*.eu.example\", pool = \"new\" }";
    let more = format!(
        "tls = {{ cert = \"server.crt\", key = \"server.key\", client_ca = \"ca.crt\", client_auth = \"optional\" }}\nrules = [{rules}]\n"
    );
    let passed = "tls = \"passthrough\"\nrules = [{ sni = \"local*\", pool = \"new\" }]";
    let more = listener("ruled", "brokers", &more)
        + &listener("passed", "brokers", passed)
        + &new_pool(new.addr(), "");
    let rig = Rig::start_with(&[own.addr()], "", "", &more);
    rig.wait_eligible(2).await;
    let before = new.accepted();
    let dialer = Dialer::tls(rig.addr("passed"), "localhost", rig.authority.client_config());
    // This broker gets the ClientHello, and closes.
    assert!(dialer.open().await.is_err());
    assert_eq!(new.accepted(), before + 1);
    wait::until("it has left", || new.open() == 0).await;
    let config_for = |name| rig.authority.client_config_with(&rig.authority.client(name));
    for (config, is_rerouted) in [
        (config_for("gateway-7"), true),
        (config_for("meter-7"), false),
        (rig.authority.client_config(), false),
    ] {
        let (before, others) = (new.open(), own.open());
        let dialer = Dialer::tls(rig.addr("ruled"), "localhost", config);
        let client = Client::connect(&dialer, &Connect::new(Version::V5, "a")).await.unwrap();
        let expected = if is_rerouted { (before + 1, others) } else { (before, others + 1) };
        wait::until("the broker has the client", || (new.open(), own.open()) == expected).await;
        client.disconnect().await.unwrap();
        wait::until("it is gone", || (new.open(), own.open()) == (before, others)).await;
    }
}

#[tokio::test]
async fn clients_of_a_pool_without_brokers_go_to_its_fallback_and_come_back_without_a_false_will() {
    let own = broker().await;
    let port = ClosedPort::new(reserved()).unwrap();
    let addr = port.addr();
    let fallback = "fallback = \"brokers\"\nfallback_after = \"1500ms\"\nfallback_return = \"500ms\"\n\
                    fallback_rate = 100";
    let more = listener("new", "new", "") + &new_pool(addr, fallback);
    let more = format!("{more}\n{}", crate::planned_close::hold("30s"));
    let rig = Rig::start_with(&[own.addr()], "", "", &more);
    rig.wait_eligible(1).await;
    let dialer = Dialer::plain(rig.addr("new"));
    let will = Some(("status".to_owned(), b"offline".to_vec()));
    let connect = Connect { will, ..Connect::new(Version::V5, "meter") };
    // The client connects before the fallback is active, and is still served.
    let mut client = Client::connect(&dialer, &connect).await.unwrap();
    let served = own.accepted() - 1;
    let is_on = "tidegate_pool_fallback{pool=\"new\",fallback=\"brokers\"}";
    assert!(rig.metric(is_on).await > 0.5);
    let (_, found) = rig.get("/api/v1/clients/meter").await;
    assert!(found.contains("\"instead_of\": \"new\""), "{found}");
    let new = port.serve().unwrap();
    assert_eq!(client.closed().await.unwrap(), b"");
    drop(client);
    let back = come_back(&dialer, &connect, &own, served).await;
    wait::until("the own broker has it", || new.open() == 1).await;
    rig.wait_metric(is_on, |is_on| is_on < 0.5).await;
    back.disconnect().await.unwrap();
}

/// All of them would take a minute to come back.
#[tokio::test]
async fn clients_stay_at_the_fallback_if_their_pool_fails_again_while_they_return() {
    let (spare, port) = (broker().await, ClosedPort::new(reserved()).unwrap());
    let addr = port.addr();
    let fallback = "fallback = \"brokers\"\nfallback_after = \"300ms\"\nfallback_return = \"300ms\"\nfallback_rate = 1";
    let more = listener("new", "new", "") + &new_pool(addr, fallback);
    let rig = Rig::start_with(&[spare.addr()], "", "", &more);
    rig.wait_eligible(1).await;
    let (dialer, mut clients) = (Dialer::plain(rig.addr("new")), Vec::new());
    for number in 0..60 {
        clients.push(join(&dialer, &format!("meter-{number}")).await);
    }
    let new = port.serve().unwrap();
    let is_returning = async || rig.get("/api/v1/closing").await.1.contains("\"fallback\"");
    wait::until_async("the return begins", async || {
        drop(join(&dialer, "trial").await);
        is_returning().await
    })
    .await;
    new.stop().await;
    wait::until_async("the return ends", async || !is_returning().await).await;
    assert!(spare.open() > 30, "{} are left", spare.open());
}

#[tokio::test]
async fn brokers_that_are_up_but_never_answer_count_as_an_outage() {
    let (own, new) = (broker().await, broker().await);
    new.set(Script::Mute);
    let fallback = "fallback = \"brokers\"\nfallback_after = \"500ms\"\nfallback_return = \"1h\"";
    let more = listener("new", "new", "") + &new_pool(new.addr(), fallback);
    let rig = Rig::start_with(&[own.addr()], "", "", &more);
    rig.wait_eligible(2).await;
    let dialer = Dialer::plain(rig.addr("new"));
    let clients = ["a", "b", "c"].map(|id| Connect::new(Version::V311, id));
    let clients = clients.each_ref().map(|connect| Client::connect(&dialer, connect));
    for client in futures_util::future::join_all(clients).await {
        client.unwrap();
    }
    assert_eq!(own.open(), 3);
    // The broker may only be slow, and would publish their wills without a DISCONNECT.
    wait::until("the broker hears that they have left", || {
        let received = (0..new.accepted()).map(|number| new.received(number));
        let connects: Vec<_> = received.filter(|received| !received.is_empty()).collect();
        connects.len() >= 3 && connects.iter().all(|received| received.ends_with(DISCONNECT))
    })
    .await;
}

#[tokio::test]
async fn one_bad_client_does_not_activate_the_fallback() {
    let (own, new) = (broker().await, broker().await);
    let fallback = "fallback = \"brokers\"\nfallback_after = \"300ms\"\nfallback_return = \"1h\"";
    let more = listener("new", "new", "") + &new_pool(new.addr(), fallback);
    let rig = Rig::start_with(&[own.addr()], "", "", &more);
    rig.wait_eligible(2).await;
    let dialer = Dialer::plain(rig.addr("new"));
    new.set(Script::CloseAfterConnect);
    let is_on = "tidegate_pool_fallback{pool=\"new\",fallback=\"brokers\"}";
    let begun = tokio::time::Instant::now();
    while begun.elapsed() < Duration::from_secs(1) {
        assert!(Client::connect(&dialer, &Connect::new(Version::V311, "bad")).await.is_err());
        assert!(rig.metric(is_on).await < 0.5);
    }
    // A second client fails in the same way, so the brokers are at fault.
    wait::until_async("the fallback is on", async || {
        drop(Client::connect(&dialer, &Connect::new(Version::V311, "good")).await);
        rig.metric(is_on).await > 0.5
    })
    .await;
    Client::connect(&dialer, &Connect::new(Version::V311, "good")).await.unwrap();
}

/// A listener `new` whose pool falls back to the rig's own after 300 ms.
async fn rig_with_fallback(spare: &FakeBroker, main: &FakeBroker) -> (Rig, Dialer) {
    let fallback = "fallback = \"brokers\"\nfallback_after = \"300ms\"\nfallback_return = \"1h\"";
    let more = listener("new", "new", "") + &new_pool(main.addr(), fallback);
    let rig = Rig::start_with(&[spare.addr()], "", "", &more);
    rig.wait_eligible(2).await;
    let dialer = Dialer::plain(rig.addr("new"));
    (rig, dialer)
}

#[tokio::test]
async fn one_client_does_not_activate_the_fallback_whatever_its_id() {
    let check = async |script: Script, id: fn(u32) -> String| {
        let (spare, main) = (broker().await, broker().await);
        let (_rig, dialer) = rig_with_fallback(&spare, &main).await;
        main.set(script.clone());
        let begun = tokio::time::Instant::now();
        for number in (0..).take_while(|_| begun.elapsed() < Duration::from_millis(1500)) {
            let connect = Connect::new(Version::V311, &id(number));
            let patience = Duration::from_millis(900);
            let tried = tokio::time::timeout(patience, Client::connect(&dialer, &connect)).await;
            assert!(!matches!(tried, Ok(Ok(_))), "the spare has served {connect:?}: {script:?}");
            // As a client pauses before it tries again.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        main.set(Script::Serve);
        let _good = Client::connect(&dialer, &Connect::new(Version::V311, "good")).await.unwrap();
        assert_eq!(spare.open(), 0, "{script:?}");
    };
    tokio::join!(
        check(Script::CloseAfterConnect, |_| String::new()),
        check(Script::CloseAfterConnect, |number| format!("try-{number}")),
        check(Script::Mute, |_| "unanswered".to_owned()),
        check(Script::Mute, |number| format!("try-{number}")),
    );
}

#[tokio::test]
async fn clients_without_ids_from_one_address_activate_the_fallback_in_an_outage() {
    for script in [Script::CloseAfterConnect, Script::Mute] {
        let (spare, main) = (broker().await, broker().await);
        let (_rig, dialer) = rig_with_fallback(&spare, &main).await;
        main.set(script);
        let all = futures_util::future::join_all((0..5).map(|_| join(&dialer, "")));
        let _clients = all.await;
        assert_eq!(spare.open(), 5);
    }
}

/// Connects until a broker accepts the client.
async fn join(dialer: &Dialer, id: &str) -> Client {
    let joining = async {
        loop {
            if let Ok(client) = Client::connect(dialer, &Connect::new(Version::V311, id)).await {
                return Ok(client);
            }
        }
    };
    wait::within("a broker that accepts the client", joining).await.unwrap()
}

#[tokio::test]
async fn clients_at_the_end_of_a_chain_of_fallbacks_return_to_the_pool_in_the_middle() {
    let last = broker().await;
    let [first, middle] = [(); 2].map(|()| ClosedPort::new(reserved()).unwrap());
    let times = "fallback_after = \"100ms\"\nfallback_return = \"200ms\"\nfallback_rate = 100";
    let more = listener("first", "first", "")
        + &new_pool(first.addr(), &format!("fallback = \"new\"\n{times}"))
            .replace("pools.new", "pools.first")
        + &new_pool(middle.addr(), &format!("fallback = \"brokers\"\n{times}"));
    let rig = Rig::start_with(&[last.addr()], "", "", &more);
    rig.wait_eligible(1).await;
    let dialer = Dialer::plain(rig.addr("first"));
    let mut devices = tokio::task::JoinSet::new();
    for id in ["a", "b", "c"] {
        let dialer = dialer.clone();
        devices.spawn(async move {
            drop(join(&dialer, id).await.closed().await);
            join(&dialer, id).await
        });
    }
    last.wait_open(3).await;
    let middle = middle.serve().unwrap();
    last.wait_open(0).await;
    middle.wait_open(3).await;
}
