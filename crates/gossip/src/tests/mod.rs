//! Whole clusters in one process, over real UDP on loopback and on a paused clock: a pause of the
//! machine is no silence of a member.

mod attack;
mod chains;
mod released;
mod tier;

use super::RejectReason;
use std::time::Duration;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::members::counts::ConnectionCounts;
use tidegate_tier::members::incompatible::Incompatibility;
use tidegate_tier::members::peer::ReportedHealth;
use tidegate_tier::members::view::{ClusterView, MemberState};
use tier::{TestCluster, TestMember, endpoint};

/// The connections of each peer, as an instance sees them.
fn peer_totals(instance: &TestMember) -> Vec<(String, u64)> {
    let view = instance.view();
    view.peer_counts("emqx")
        .into_iter()
        .map(|peer| (peer.id.to_string(), peer.counts.total()))
        .collect()
}

async fn wait_for_totals(instance: &TestMember, expected: &[(&str, u32)]) {
    let expected: Vec<(String, u64)> =
        expected.iter().map(|(id, count)| ((*id).to_owned(), u64::from(*count))).collect();
    instance.until("counts of the peers", |_| peer_totals(instance) == expected).await;
}

#[tokio::test(start_paused = true)]
async fn three_instances_find_each_other_and_see_each_others_counts() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    a.hold(5);
    b.hold(7);
    c.hold(11);
    wait_for_totals(&a, &[("b", 7), ("c", 11)]).await;
    wait_for_totals(&b, &[("a", 5), ("c", 11)]).await;
    wait_for_totals(&c, &[("a", 5), ("b", 7)]).await;
    assert!(!a.view().is_alone());
    let member = &a.view().members[0];
    assert_eq!((&*member.release, &*member.commit), ("test", "0123456789ab"));
    for instance in [&a, &b, &c] {
        assert_eq!(instance.rejected(), 0);
        assert_eq!(instance.restarts(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_without_peers_serves_alone_and_reports_it() {
    let tier = TestCluster::new();
    let a = tier.start("a").await;
    a.until("its own generation", |view| view.own_generation > 0).await;
    assert!(a.view().is_alone());
    assert!(a.cluster.awaits_seeds(), "the seed names only this instance");
    let b = tier.start("b").await;
    b.until_state("a", MemberState::Alive).await;
    assert!(!b.cluster.awaits_seeds());
    a.until("company", |view| !view.is_alone()).await;
    b.kill().await;
    a.until("being alone again", ClusterView::is_alone).await;
}

#[tokio::test(start_paused = true)]
async fn a_killed_instance_is_dropped_and_its_restart_is_counted_once() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    c.hold(4);
    wait_for_totals(&a, &[("b", 0), ("c", 4)]).await;
    let first = a.member("c").generation;
    c.kill().await;
    a.until_state("c", MemberState::Lost).await;
    wait_for_totals(&b, &[("a", 0)]).await;
    let c = tier.start("c").await;
    c.hold(3);
    wait_for_totals(&a, &[("b", 0), ("c", 3)]).await;
    assert!(a.member("c").generation > first);
    assert_eq!(a.view().members.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_restart_before_the_death_is_seen_never_adds_two_generations() {
    let tier = TestCluster::new();
    let [a, _b, c] = tier.start_three().await;
    c.hold(4);
    wait_for_totals(&a, &[("b", 0), ("c", 4)]).await;
    let watch = a.until("its new count", |view| {
        let count: u64 =
            view.records("emqx").map(|(_, held)| held.record.facts.counts.total()).sum();
        assert!(count <= 4, "{count}");
        count == 3
    });
    let restart = async {
        c.kill().await;
        let c = tier.start("c").await;
        c.hold(3);
        c
    };
    let (_c, ()) = tokio::join!(restart, watch);
}

#[tokio::test(start_paused = true)]
async fn a_goodbye_drops_the_counts_at_once_and_leaving_does_not() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    c.hold(4);
    wait_for_totals(&a, &[("b", 0), ("c", 4)]).await;
    c.cluster.announce_leaving().unwrap();
    a.until_state("c", MemberState::Leaving).await;
    wait_for_totals(&a, &[("b", 0), ("c", 4)]).await;
    c.hold(2);
    wait_for_totals(&a, &[("b", 0), ("c", 2)]).await;
    c.cluster.leave().await;
    // It sent a goodbye; without one, the failure detector would mark it as lost.
    a.until_state("c", MemberState::Gone).await;
    b.until_state("c", MemberState::Gone).await;
    wait_for_totals(&a, &[("b", 0)]).await;
    assert!(c.view().is_alone(), "an instance that has left ignores the others");
    c.ended().await;
    c.cluster.leave().await;
    // When b's silence is noticed, which began later, c's would have been noticed, too.
    b.kill().await;
    a.until_state("b", MemberState::Lost).await;
    a.until_state("c", MemberState::Gone).await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_halves_the_tier_and_heals_without_a_restart() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    a.hold(1);
    b.hold(2);
    c.hold(4);
    wait_for_totals(&a, &[("b", 2), ("c", 4)]).await;
    for other in [&a, &b] {
        c.cut_off(other);
        other.cut_off(&c);
    }
    wait_for_totals(&a, &[("b", 2)]).await;
    wait_for_totals(&b, &[("a", 1)]).await;
    c.until("being alone", ClusterView::is_alone).await;
    c.hold(8);
    for instance in [&a, &b, &c] {
        instance.heal();
    }
    wait_for_totals(&a, &[("b", 2), ("c", 8)]).await;
    wait_for_totals(&c, &[("a", 1), ("b", 2)]).await;
    assert_eq!(c.restarts(), 0);
}

#[tokio::test(start_paused = true)]
async fn two_members_connected_only_through_a_third_are_indirect_and_count_each_other() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    a.cut_off(&b);
    b.cut_off(&a);
    a.until_state("b", MemberState::Indirect).await;
    b.until_state("a", MemberState::Indirect).await;
    assert_eq!(c.member("a").state, MemberState::Alive);
    a.hold(5);
    wait_for_totals(&b, &[("a", 5), ("c", 0)]).await;
    a.heal();
    b.heal();
    a.until_state("b", MemberState::Alive).await;
    b.until_state("a", MemberState::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_survives_the_instance_where_it_was_ordered() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    a.drain(1, true);
    a.drain(2, true);
    b.until_drained(&[1, 2]).await;
    c.until_drained(&[1, 2]).await;
    a.kill().await;
    b.until_state("a", MemberState::Lost).await;
    c.drain(2, false);
    b.until_drained(&[1]).await;
    let d = tier.start("d").await;
    d.until_drained(&[1]).await;
    assert_eq!(d.orders.now().of_endpoints[0].word.by, "a");
}

#[tokio::test(start_paused = true)]
async fn keys_are_rotated_without_a_member_leaving() {
    let tier = TestCluster::new();
    let instances = tier.start_three().await;
    let [a, b, c] = &instances;
    let mut count = 0;
    let old = tier.keys()[0].clone();
    let new = super::generate_key().unwrap();
    for keys in [vec![old.clone(), new.clone()], vec![new.clone(), old], vec![new]] {
        for instance in &instances {
            instance.cluster.set_keys(&keys).unwrap();
            // Between any two of these reloads, all members still receive each other.
            count += 1;
            c.hold(count);
            wait_for_totals(a, &[("b", 0), ("c", count)]).await;
            wait_for_totals(b, &[("a", 0), ("c", count)]).await;
            assert!(instances.iter().all(|instance| instance.view().counting().count() == 2));
        }
    }
    for instance in &instances {
        assert_eq!(instance.rejected(), 0);
    }
    assert!(a.cluster.set_keys(&[]).is_err());
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_endpoints_arrive_in_parts() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    let many = (0..=255u8)
        .flat_map(|high| (0..4u8).map(move |low| EndpointId(([10, 1, high, low], 1883).into())));
    let counts: ConnectionCounts = many.zip(1000..).collect();
    let expected = u32::try_from(counts.total()).unwrap();
    a.facts.lock().unwrap().counts = counts;
    a.cluster.inner.changed.raise();
    wait_for_totals(&b, &[("a", expected), ("c", 0)]).await;
    wait_for_totals(&c, &[("a", expected), ("b", 0)]).await;
    let d = tier.start("d").await;
    wait_for_totals(&d, &[("a", expected), ("b", 0), ("c", 0)]).await;
    assert_eq!(b.rejected(), 0);
}

#[tokio::test(start_paused = true)]
async fn health_evacuation_and_differing_configuration_are_seen() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    {
        let mut facts = c.facts.lock().unwrap();
        facts.counts = (1..=2).map(|last| (endpoint(last), 0)).collect();
        facts.reported_health =
            vec![(endpoint(1), ReportedHealth::Down), (endpoint(2), ReportedHealth::Evacuating)];
    }
    c.cluster.inner.changed.raise();
    let verdict = |view: &ClusterView| {
        view.verdicts("emqx").first().map(|verdict| (verdict.down, verdict.seen))
    };
    a.until("c's verdict", |view| verdict(view) == Some((1, 2))).await;
    a.until("c's evacuation", |view| {
        view.verdicts("emqx").last().is_some_and(|verdict| verdict.evacuating == 1)
    })
    .await;
    b.until("c's verdict", |view| verdict(view) == Some((1, 2))).await;
    assert!(a.view().differing.is_empty());
    let d = tier.start_configured("d", tier::FINGERPRINT + 1).await;
    d.until("three that differ", |view| view.differing.len() == 3).await;
    a.until("one that differs", |view| view.differing.len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_third_member_relays_facts_when_there_is_no_direct_path() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    // a and c do not receive each other; b relays.
    a.cut_off(&c);
    c.cut_off(&a);
    c.hold(9);
    wait_for_totals(&b, &[("a", 0), ("c", 9)]).await;
    a.until("c's counts by way of b", |_| peer_totals(&a).contains(&("c".to_owned(), 9))).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_member_is_counted_again_when_only_a_third_one_receives_it() {
    let tier = TestCluster::new();
    let [a, b, c] = tier.start_three().await;
    a.cut_off(&c);
    b.cut_off(&c);
    a.until_state("c", MemberState::Lost).await;
    b.until_state("c", MemberState::Lost).await;
    c.hold(9);
    b.heal();
    wait_for_totals(&a, &[("b", 0), ("c", 9)]).await;
}

#[tokio::test(start_paused = true)]
async fn tasks_end_with_the_token() {
    let tier = TestCluster::new();
    let a = tier.start("a").await;
    a.kill().await;
    let ended = tokio::time::timeout(Duration::from_secs(5), a.ended()).await;
    assert!(ended.is_ok());
    assert!(a.cluster.announce_leaving().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_restart_with_a_clock_that_was_set_back_is_accepted() {
    let tier = TestCluster::new();
    let [a, _b, c] = tier.start_three().await;
    let first = a.member("c").generation;
    c.kill().await;
    let c = tier.start_behind("c", Duration::from_secs(10)).await;
    c.hold(3);
    wait_for_totals(&a, &[("b", 0), ("c", 3)]).await;
    assert!(a.member("c").generation > first);
}

#[tokio::test(start_paused = true)]
async fn an_instance_whose_clock_is_wrong_stays_alone_and_both_sides_report_why() {
    let tier = TestCluster::new();
    let [a, _b, _c] = tier.start_three().await;
    let d = tier.start_behind("d", Duration::from_secs(40)).await;
    attack::wait_for_rejected(&a, RejectReason::Stale, 1).await;
    // Both sides report the other one, and how far its clock is off.
    let clock_of = |other: &TestMember| {
        let addr = other.cluster.addr();
        move |view: &ClusterView| {
            let mut found = view.incompatible.iter().filter(|(of, _)| *of == addr);
            match found.next() {
                Some((_, Incompatibility::Clock { ahead_ms })) => ahead_ms / 1000,
                _ => 0,
            }
        }
    };
    let (of_d, of_a) = (clock_of(&d), clock_of(&a));
    a.until("d's clock", |view| (-40..=-39).contains(&of_d(view))).await;
    d.until("a's clock", |view| (39..=40).contains(&of_a(view))).await;
    assert!(d.view().is_alone());
    assert_eq!(a.view().members.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_too_old_is_named_and_not_counted() {
    let mut tier = TestCluster::new();
    let [a, b, _c] = tier.start_three().await;
    tier.release = "0.8.0";
    let old = tier.start("old").await;
    old.hold(9);
    let refused = [(old.cluster.addr(), Incompatibility::Format)];
    for member in [&a, &b] {
        member.until("the old one", |view| **view.incompatible == refused).await;
        assert_eq!(member.view().counting().count(), 2);
    }
}
