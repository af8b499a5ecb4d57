//! Tests of the answer.

use crate::name::answer::*;
use crate::name::reach::ReachChecks;
use proptest::prelude::*;
use std::net::SocketAddr;

/// Ready members that gain clients, at 192.0.2.0 and following.
fn tier(connections: &[u64]) -> Vec<NameMember> {
    let member = |(index, connections): (u8, &u64)| NameMember {
        id: format!("lb-{index}").into(),
        state: MemberState::Alive,
        connections: *connections,
        report: Some(NameReport {
            addresses: vec![[192, 0, 2, index].into()],
            ports: vec![(false, 1883), (false, 8883)],
            is_ready: true,
            arrivals: 16,
            ..NameReport::default()
        }),
        fitness: Fitness::Serves,
    };
    (0..).zip(connections).map(member).collect()
}

fn report(member: &mut NameMember) -> &mut NameReport {
    member.report.as_mut().unwrap()
}

fn leave(member: &mut NameMember) {
    member.state = MemberState::Leaving;
    member.fitness = Fitness::Unfit;
}

/// The last byte of each address.
fn listed(members: &[NameMember]) -> Vec<u8> {
    let last = |address| match address {
        IpAddr::V4(address) => address.octets()[3],
        IpAddr::V6(address) => address.octets()[15],
    };
    NameAnswer::decide(0, Duration::from_secs(10), members)
        .addresses()
        .into_iter()
        .map(last)
        .collect()
}

/// Every member checks all others.
fn check(members: &mut [NameMember], reaches: impl Fn(usize, SocketAddr) -> bool) {
    let sockets: Vec<Vec<_>> =
        members.iter_mut().map(|member| report(member).sockets().collect()).collect();
    for (index, member) in members.iter_mut().enumerate() {
        let others = sockets.iter().enumerate().filter(|(other, _)| *other != index);
        let mut checks = ReachChecks::default();
        checks.record(
            others.flat_map(|(_, all)| all).map(|socket| (*socket, reaches(index, *socket))),
        );
        report(member).reach = checks.report();
    }
}

#[test]
fn clearly_fuller_members_are_left_out_down_to_two_or_half() {
    for (connections, expected) in [
        (&[104, 100, 96][..], &[0, 1, 2][..]),
        (&[4, 1, 1], &[0, 1, 2]),
        (&[98, 0, 0], &[1, 2]),
        (&[150, 160, 0], &[0, 2]),
        (&[100, 0], &[0, 1]),
        (&[90, 91, 92, 93, 0, 0], &[0, 4, 5]),
    ] {
        assert_eq!(listed(&tier(connections)), expected, "{connections:?}");
    }
}

#[test]
fn no_member_is_left_out_in_favour_of_one_that_gains_no_clients() {
    for (arrivals, expected) in [(0, &[0, 1, 2][..]), (1, &[0, 1, 2]), (2, &[1, 2])] {
        let mut members = tier(&[160, 150, 0]);
        report(&mut members[2]).arrivals = arrivals;
        assert_eq!(listed(&members), expected, "{arrivals}");
    }
}

#[test]
fn a_lead_that_the_arrivals_of_one_ttl_would_overturn_leaves_nobody_out() {
    // Up to 128 clients in 30 s at each of three members are 64 in 10 s for each of two.
    for (lead, ttl_s, expected) in [(63, 10, 3), (65, 10, 2), (65, 30, 3), (200, 30, 2)] {
        let mut members = tier(&[100 + lead, 100, 100]);
        for member in &mut members {
            report(member).arrivals = 64;
        }
        let answer = NameAnswer::decide(0, Duration::from_secs(ttl_s), &members);
        assert_eq!(answer.addresses().len(), expected, "{lead}, {ttl_s} s");
    }
}

#[test]
fn no_member_is_left_out_in_favour_of_one_whose_load_is_unknown() {
    let mut members = tier(&[900, 0, 0, 0]);
    members[3].state = MemberState::Lost;
    members[3].fitness = Fitness::Replies;
    assert_eq!(listed(&members), [0, 1, 2, 3]);
}

#[test]
fn all_living_members_are_listed_when_none_is_ready() {
    let mut members = tier(&[0; 7]);
    report(&mut members[1]).is_levelling = true;
    report(&mut members[2]).is_ready = false;
    members[2].fitness = Fitness::Unfit;
    leave(&mut members[3]);
    members[4].state = MemberState::Lost;
    members[4].report = None;
    report(&mut members[5]).zone = 1;
    members[6].report = None;
    let lists = [0, 1, 2, 3, 4].map(|first| listed(&members[first..]));
    assert_eq!(lists, [vec![0], vec![1], vec![2, 3], vec![3], vec![]]);
}

#[test]
fn each_family_has_its_own_floor() {
    let mut members = tier(&[900, 0, 0]);
    for index in [0, 1] {
        report(&mut members[usize::from(index)]).addresses.push([10 + index; 16].into());
    }
    assert_eq!(listed(&members), [1, 2, 10, 11]);
    leave(&mut members[0]);
    leave(&mut members[1]);
    assert_eq!(listed(&members), [2], "clients with both families use the one that works");
}

#[test]
fn a_port_that_works_elsewhere_and_there_for_no_member_is_unreachable() {
    let at = |socket: SocketAddr, last: u8| socket.ip() == IpAddr::from([192, 0, 2, last]);
    let listed_if = |count, reaches: &dyn Fn(usize, SocketAddr) -> bool| {
        let mut members = tier(&vec![0; count]);
        check(&mut members, reaches);
        listed(&members)
    };
    assert_eq!(listed_if(3, &|_, socket| !at(socket, 1)), [0, 2]);
    assert_eq!(listed_if(2, &|_, socket| !at(socket, 1)), [0]);
    assert_eq!(listed_if(3, &|_, socket| !at(socket, 1) || socket.port() == 1883), [0, 2]);
    assert_eq!(listed_if(3, &|_, socket| !at(socket, 1) && socket.port() == 8883), [0, 2]);
    assert_eq!(listed_if(3, &|from, socket| !at(socket, 1) || from == 0), [0, 1, 2]);
    assert_eq!(listed_if(3, &|from, _| from != 0), [0, 1, 2], "the checker is cut off");
    assert_eq!(listed_if(3, &|_, _| false), [0, 1, 2]);
    let one_port_each = |_, socket| at(socket, 0) == (socket.port() == 1883);
    assert_eq!(listed_if(3, &one_port_each), [0, 1, 2]);
}

#[test]
fn a_member_that_only_its_peers_reach_does_not_displace_those_behind_nat() {
    for (connections, expected) in
        [(&[0, 0, 0][..], &[0, 1, 2][..]), (&[1, 900], &[0, 1]), (&[800, 900], &[0])]
    {
        let mut members = tier(connections);
        check(&mut members, |_, socket| socket.ip() == IpAddr::from([192, 0, 2, 0]));
        assert_eq!(listed(&members), expected, "{connections:?}");
    }
}

#[test]
fn a_new_member_does_not_displace_those_whose_checks_all_fail() {
    let mut members = tier(&[0; 4]);
    check(&mut members[..3], |_, _| false);
    assert_eq!(listed(&members), [0, 1, 2, 3]);
}

proptest! {
    #[test]
    fn the_answer_keeps_its_floor_and_does_not_depend_on_who_computes_it(
        loads in prop::collection::vec((0..200_u64, 0..64_u32, prop::bool::weighted(0.8)), 1..12),
    ) {
        let mut members = tier(&loads.iter().map(|load| load.0).collect::<Vec<_>>());
        for (member, (_, arrivals, is_ready)) in members.iter_mut().zip(&loads) {
            (report(member).arrivals, report(member).is_ready) = (*arrivals, *is_ready);
            member.fitness = if *is_ready { Fitness::Serves } else { Fitness::Unfit };
        }
        let (answer, ready) = (listed(&members), loads.iter().filter(|load| load.2).count());
        prop_assert!(answer.len() >= ready.min(2).max(ready.div_ceil(2)).max(1));
        prop_assert!(ready == 0 || answer.iter().all(|index| loads[usize::from(*index)].2));
        members.reverse();
        prop_assert_eq!(listed(&members), answer);
    }
}
