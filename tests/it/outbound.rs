//! TLS towards brokers.

use crate::rig::Rig;
use crate::support::brokers::Broker;
use crate::support::certs::{Authority, Folder};
use crate::support::client::{Client, Dialer};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use crate::tls_terminator::TlsTerminator;

async fn assert_round_trips(dialer: &Dialer) {
    let mut client = Client::connect(dialer, &Connect::new(Version::V5, "sealed")).await.unwrap();
    client.subscribe("t", 1).await.unwrap();
    for size in [1, 100_000] {
        client.publish("t", &vec![7; size], 1).await.unwrap();
        assert_eq!(client.receive().await.unwrap().payload.len(), size);
    }
    client.disconnect().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_with_and_without_tls_reach_brokers_that_want_it_and_a_certificate() {
    let broker = Broker::start("127.0.0.1:0".parse().unwrap()).unwrap();
    let [brokers, instances] = [Authority::new(), Authority::new()];
    let own = brokers.listener(&["emqx.internal"]);
    let terminator = TlsTerminator::start(broker.addr(), &own, Some(&instances)).await;
    let folder = Folder::new();
    let own = instances.client("lb-1");
    let paths = [
        folder.write("brokers.crt", &brokers.cert_pem),
        folder.write("own.crt", &own.cert_pem),
        folder.write("own.key", &own.key_pem),
    ];
    let [ca, cert, key] = paths.map(|path| path.display().to_string());
    let tls = format!(
        "tls = {{ ca = \"{ca}\", cert = \"{cert}\", key = \"{key}\", server_name = \"emqx.internal\" }}\n\
         health = {{ probe = \"mqtt\" }}"
    );
    let rig = Rig::start_bare(&[terminator.addr], &tls);
    rig.wait_eligible(1).await;
    assert_round_trips(&rig.plain()).await;
    assert_round_trips(&rig.tls()).await;
    assert!(terminator.resumed() >= 1, "the second one resumes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_an_untrusted_certificate_is_refused_and_its_probe_shows_why() {
    let broker = Broker::start("127.0.0.1:0".parse().unwrap()).unwrap();
    let [brokers, untrusted] = [Authority::new(), Authority::new()];
    let own = untrusted.listener(&["emqx.internal"]);
    let terminator = TlsTerminator::start(broker.addr(), &own, Some(&brokers)).await;
    let folder = Folder::new();
    let ca = folder.write("brokers.crt", &brokers.cert_pem);
    let tls = format!(
        "tls = {{ ca = \"{}\", server_name = \"emqx.internal\" }}\nhealth = {{ probe = \"tcp\", interval = \"100ms\" }}",
        ca.display()
    );
    let rig = Rig::start_bare(&[terminator.addr], &tls);
    let read = async || rig.get("/api/v1/pools").await.1;
    let pools = wait::for_value("a failure", read, |pools| pools.contains("TLS:")).await;
    assert!(pools.contains("TLS: invalid peer certificate"), "{pools}");
    let refused = Client::connect(&rig.plain(), &Connect::new(Version::V5, "sealed")).await;
    assert!(refused.is_err());
    wait::until("no client is connected", || broker.connections_total() == 0).await;
}
