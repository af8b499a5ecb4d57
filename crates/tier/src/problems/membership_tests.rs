//! Incidents in which an instance that should be there is not, or does not receive.

use super::*;

const THIRD: &str = "10.0.1.3:7946";

fn miss_third(tier: &mut Tier) {
    tier.pop();
    for member in tier {
        member.tier.missing.push(MissingSeed { address: THIRD.into(), name: None, for_s: 40 });
    }
}

fn set_second_apart(tier: &mut Tier, for_s: u64) {
    for (observer, other) in [(0, "lb-2"), (1, "lb-1"), (1, "lb-3"), (2, "lb-2")] {
        tier[observer].tier.other_access_control.push((other.into(), for_s));
    }
}

pub(super) const MEMBERSHIP: &[Incident] = &[
    incident(
        "a seed has never answered",
        miss_third,
        &[(C::InstanceMissing, Warn, "instance 10.0.1.3:7946 is missing")],
    ),
    incident(
        "one instance remembers the name of a missing seed",
        |tier| {
            miss_third(tier);
            tier[1].tier.missing[0].name = Some("lb-3".into());
        },
        &[(C::InstanceMissing, Warn, "instance lb-3 at 10.0.1.3:7946 is missing")],
    ),
    incident(
        "one instance has seen the planned stop of a seed, and the other has restarted since",
        |tier| {
            miss_third(tier);
            tier[1].tier.missing.clear();
            tier[1].tier.accounted.push(THIRD.into());
        },
        &[],
    ),
    incident(
        "the only other seed is missing",
        |tier| {
            miss_third(tier);
            tier.truncate(1);
            tier[0].tier.alone_s = Some(40);
        },
        &[(C::InstanceMissing, Warn, "instance 10.0.1.3:7946")],
    ),
    incident(
        "a pod was deleted by force, and one instance has seen that in DNS",
        |tier| {
            lose_third(tier);
            tier[1].tier.removed.push("lb-3".into());
        },
        &[(C::InstanceLost, Warn, "instance lb-3 has ended")],
    ),
    incident(
        "that was a day ago, and nothing has replaced it",
        |tier| {
            tier.pop();
            tier[0].tier.lost.push(("lb-3".into(), 86_400));
            tier[1].tier.removed.push("lb-3".into());
        },
        &[(C::InstanceLost, Warn, "instance lb-3 has ended")],
    ),
    incident(
        "an instance receives nothing",
        |tier| {
            tier.pop();
            tier[0].tier.deaf.push("lb-3".into());
            tier[1].tier.indirect.push("lb-3".into());
        },
        &[(C::InstanceDeaf, Warn, "instance lb-3 receives nothing")],
    ),
    incident("a revocation list is on its way", |tier| set_second_apart(tier, 599), &[]),
    incident(
        "a revocation list has missed one host",
        |tier| set_second_apart(tier, 600),
        &[(C::AccessDiffers, Warn, "instance lb-2 does not let the same clients in as lb-1, lb-3")],
    ),
    incident(
        "two have one name, and both serve",
        |tier| tier[0].tier.is_name_taken = true,
        &[(C::NameTaken, Warn, "instance lb-1 runs twice")],
    ),
];

#[test]
fn an_instance_suspects_its_own_network_only_if_it_receives_no_other() {
    let mut tier = healthy();
    tier[0].tier.lost = vec![("lb-4".into(), 9), ("lb-5".into(), 9)];
    for (has_peers, advice) in [(true, "look at its host"), (false, "no other instance answers")] {
        tier[0].tier.has_peers = has_peers;
        assert!(diagnose(&tier[..1])[0].advice.starts_with(advice));
    }
}
