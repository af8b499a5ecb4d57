//! Limits per source of clients, over the whole tier.

use crate::bans::{broker, connect, wait_admits};
use crate::cluster::Tier;
use crate::rig::Rig;
use crate::support::client::{Client, ConnectError, Dialer};
use crate::support::packet::{Connect, Version};
use crate::support::wait;

fn tier_with(source: &str, pool: &str) -> Tier {
    let mut tier = Tier::new(pool);
    for index in 0..2 {
        let limits = format!("source = {source}\nprotocol");
        tier.spawn(index, |text| *text = text.replace("protocol", &limits));
    }
    tier
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn the_connection_limit_of_an_address_holds_for_the_whole_tier() {
    let broker = broker().await;
    let pool = format!("endpoints = [\"{}\"]", broker.addr());
    let tier = tier_with("{ concurrent = 4 }", &pool);
    for index in 0..2 {
        tier.wait_eligible(index, 1).await;
    }
    tier.wait_members(0, 2).await;
    let mut held = Vec::new();
    while let Some(client) = connect(&tier, 0, "127.7.0.5").await {
        held.push(client);
        assert!(held.len() <= 4);
    }
    assert_eq!(held.len(), 4);
    // The other instance gets the count within 100 to 200 ms.
    let mut late = Vec::new();
    while let Some(client) = connect(&tier, 1, "127.7.0.5").await {
        late.push(client);
        assert!(late.len() <= 4, "its own limit holds at least");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert!(late.len() < 4, "{}", late.len());
    assert!(connect(&tier, 1, "127.7.0.6").await.is_some());
    drop((held, late));
    let is_admitted = async || connect(&tier, 1, "127.7.0.5").await.is_some();
    wait::until_async("the address is admitted again", is_admitted).await;
}

#[tokio::test]
async fn connections_at_one_instance_use_up_the_limit_of_their_address_at_another() {
    let broker = broker().await;
    let tier = tier_with("{ concurrent = 4 }", &format!("endpoints = [\"{}\"]", broker.addr()));
    for index in 0..2 {
        tier.wait_members(index, 2).await;
    }
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(connect(&tier, 0, "127.7.0.5").await.unwrap());
    }
    wait_admits(&tier, 1, "127.7.0.5", false).await;
    assert!(connect(&tier, 1, "127.7.0.6").await.is_some());
    drop(held);
    wait_admits(&tier, 1, "127.7.0.5", true).await;
}

#[tokio::test]
async fn a_client_id_over_its_connect_rate_is_refused_except_in_shadow_mode() {
    let broker = broker().await;
    for (shadow, second) in [(false, Some(0x9f)), (true, None)] {
        let limits =
            format!("source = {{ client_id_connects_per_second = 0.01, shadow = {shadow} }}");
        let rig = Rig::start_limited(&[broker.addr()], &limits);
        rig.wait_eligible(1).await;
        let connect = || async {
            let connect = Connect::new(Version::V5, "loop");
            match Client::connect(&Dialer::plain(rig.addr("limited")), &connect).await {
                Ok(_) => None,
                Err(ConnectError::Refused(code)) => Some(code),
                Err(error) => panic!("{error:?}"),
            }
        };
        assert_eq!(connect().await, None);
        assert_eq!(connect().await, second);
        let metrics = rig.get("/metrics").await.1;
        let line =
            format!("tidegate_pool_source_excused_total{{pool=\"brokers\"}} {}", i32::from(shadow));
        assert!(metrics.contains(&line), "{metrics}");
        if !shadow {
            rig.wait_closed("limited", "source_rate", 1.0).await;
        }
    }
}
