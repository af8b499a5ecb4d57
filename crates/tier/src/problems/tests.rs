//! A table of incidents in a tier of three instances and three brokers, with the problems that each
//! must give.

use super::facts::*;
use super::*;
use crate::health::failure_kind::FailureKind;
use crate::health::snapshot::EndpointState::{
    self, Degraded, Down, Ejected, Unproven, Up, Vanished,
};
use ProblemCause as C;
use Severity::{Error, Warn};
use evidence::EVIDENCE;
use membership::MEMBERSHIP;
use unrelated::UNRELATED;

#[path = "evidence_tests.rs"]
mod evidence;
#[path = "membership_tests.rs"]
mod membership;
#[path = "unrelated_tests.rs"]
mod unrelated;

type Tier = Vec<MemberFacts>;

fn healthy() -> Tier {
    let broker = |number| BrokerCondition {
        address: format!("10.0.0.{number}:1883"),
        state: Some(Up),
        for_s: 600,
        connections: 50,
        answered_ago_ms: Some(300),
        answers: 10,
        connack_ms: 1,
        ..BrokerCondition::default()
    };
    let pool = PoolCondition {
        name: "emqx".into(),
        accepted_ago_ms: Some(9000),
        brokers: (1..=3).map(broker).collect(),
        ..PoolCondition::default()
    };
    let instance = InstanceCondition {
        connections: 50,
        connections_max: 1000,
        configured_s: 600,
        ..InstanceCondition::default()
    };
    let member = |number| MemberFacts {
        name: format!("lb-{number}"),
        pools: vec![pool.clone()],
        instance: instance.clone(),
        ..MemberFacts::default()
    };
    (1..=3).map(member).collect()
}

/// Changes some brokers on all of the members.
fn brokers(members: &mut [MemberFacts], which: &[usize], change: impl Fn(&mut BrokerCondition)) {
    for member in members {
        for index in which {
            change(&mut member.pools[0].brokers[*index]);
        }
    }
}

fn out(broker: &mut BrokerCondition, state: EndpointState, why: &str) {
    (broker.state, broker.why, broker.for_s) = (Some(state), why.into(), 8);
    (broker.answers, broker.answered_ago_ms) = (0, Some(30_000));
}

fn dead(broker: &mut BrokerCondition) {
    out(broker, Down, "connection refused");
    broker.failure = Some(FailureKind::NotListening);
}

fn failing(broker: &mut BrokerCondition) {
    let (last, hint) = ("no CONNACK in time".into(), "do the brokers hang?".into());
    broker.failing = Some(ClientFailures { last, kind: FailureKind::Other, hint, for_s: 12 });
    broker.failures = 9;
    (broker.answers, broker.answered_ago_ms) = (0, Some(30_000));
}

fn hung(broker: &mut BrokerCondition) {
    failing(broker);
    out(broker, Ejected, "5 clients failed");
}

fn refusing(broker: &mut BrokerCondition, clients: u64) {
    let login = |number| RefusedLogin {
        client: format!("app-{number}"),
        code: 0x87,
        ago_ms: 100 * number,
        first_ago_ms: 12_000,
        was_served: true,
    };
    broker.refused = (0..clients).map(login).collect();
}

fn refusals(tier: &mut Tier, reason: &str, origin: RefusalOrigin, count: u64, addresses: u8) {
    let addresses = (0..addresses).map(|last| format!("10.9.0.{last}")).collect();
    let refusal =
        RefusalCount { reason: reason.into(), origin, count, addresses, ..RefusalCount::default() };
    tier[0].clients.refusals.push(refusal);
}

fn outage(members: &mut [MemberFacts]) {
    brokers(members, &[0, 1, 2], dead);
    for member in members {
        member.pools[0].outage_s = Some(8);
    }
}

fn lose_third(tier: &mut Tier) {
    tier.pop();
    for member in tier {
        member.tier.lost.push(("lb-3".into(), 5));
    }
}

/// Makes the third member one that sends only this problem, and no facts.
fn stating(tier: &mut Tier, text: &str) {
    let stated = vec![Problem::new(C::Other, Warn, text.into(), "")];
    tier[2] = MemberFacts { name: "lb-3".into(), stated, ..MemberFacts::default() };
}

struct Incident {
    name: &'static str,
    happen: fn(&mut Tier),
    /// All problems in their order, each with the beginning of its text.
    problems: &'static [(ProblemCause, Severity, &'static str)],
}

const fn incident(
    name: &'static str,
    happen: fn(&mut Tier),
    problems: &'static [(ProblemCause, Severity, &'static str)],
) -> Incident {
    Incident { name, happen, problems }
}

const BROKER_DOWN: (ProblemCause, Severity, &str) =
    (C::BrokerDown, Error, "broker 10.0.0.1:1883 is down: connection refused");
const HUNG: (ProblemCause, Severity, &str) =
    (C::BrokerDown, Error, "broker 10.0.0.1:1883 fails all clients: no CONNACK in time");
const LOST: (ProblemCause, Severity, &str) = (C::InstanceLost, Error, "instance lb-3 is lost");
const LOGINS: (ProblemCause, Severity, &str) =
    (C::LoginsRefused, Error, "the brokers of pool emqx refuse all logins: not authorized");

const HARMLESS: &[Incident] = &[
    incident("nothing", |_| {}, &[]),
    incident("a tier of one", |tier| tier.truncate(1), &[]),
    incident(
        "an instance stalls for a moment",
        |tier| {
            tier.pop();
            tier[0].tier.lost.push(("lb-3".into(), 2));
        },
        &[],
    ),
    incident(
        "one has not yet reported its reload",
        |tier| tier[1].tier.differing.push("lb-1".into()),
        &[],
    ),
    incident(
        "logins work again",
        |tier| {
            brokers(tier, &[0, 1, 2], |broker| refusing(broker, 15));
            tier[2].pools[0].accepted_ago_ms = Some(50);
        },
        &[],
    ),
    incident("an instance has just started", |tier| tier[0].tier.alone_s = Some(2), &[]),
    incident(
        "the old process of an upgrade",
        |tier| {
            let mut old = MemberFacts { is_ending: true, ..tier[1].clone() };
            (old.tier.alone_s, old.instance.file_differs_s) = (Some(70), Some(70));
            tier.push(old);
        },
        &[],
    ),
    incident(
        "a drained broker is stopped",
        |tier| {
            brokers(tier, &[0], |broker| {
                dead(broker);
                broker.is_drained = true;
            });
        },
        &[],
    ),
    incident(
        "a reload is under way",
        |tier| {
            (tier[0].instance.configured_s, tier[1].instance.file_differs_s) = (1, Some(3));
            tier[0].tier.differing.push("lb-2".into());
            tier[1].tier.differing.push("lb-1".into());
        },
        &[],
    ),
    incident(
        "a new pool is being probed",
        |tier| {
            outage(&mut tier[..1]);
            brokers(&mut tier[..1], &[0, 1, 2], |broker| broker.state = Some(Unproven));
        },
        &[],
    ),
    incident(
        "a banned device retries",
        |tier| refusals(tier, "banned", RefusalOrigin::Order, 500, 1),
        &[],
    ),
    incident(
        "one slow login",
        |tier| {
            brokers(&mut tier[..1], &[0], |broker| {
                (broker.answers, broker.connack_ms) = (1, 3000);
            });
        },
        &[],
    ),
    incident(
        "a client was disconnected twice",
        |tier| tier[0].clients.dropped.push(("a".into(), 2)),
        &[],
    ),
];

const OF_BROKERS: &[Incident] = &[
    incident("a broker dies", |tier| brokers(tier, &[0], dead), &[BROKER_DOWN]),
    incident(
        "two die",
        |tier| brokers(tier, &[0, 1], dead),
        &[(C::BrokerDown, Error, "2 brokers are down (10.0.0.1:1883, 10.0.0.2:1883)")],
    ),
    incident(
        "one with a name dies",
        |tier| {
            brokers(tier, &[0], |broker| {
                dead(broker);
                broker.name = "emqx-0".into();
            });
        },
        &[(C::BrokerDown, Error, "broker emqx-0 at 10.0.0.1:1883 is down")],
    ),
    incident(
        "all die",
        |tier| {
            outage(tier);
            refusals(tier, "connect_failed", RefusalOrigin::Tier, 90, 30);
            refusals(tier, "source_rate", RefusalOrigin::Client, 90, 30);
        },
        &[(C::NoBroker, Error, "pool emqx has no working broker: its clients are refused")],
    ),
    incident(
        "all die, with a fallback",
        |tier| {
            outage(tier);
            tier[0].pools[0].fallback = Some("spare".into());
        },
        &[(C::NoBroker, Warn, "pool emqx has no working broker; pool spare serves")],
    ),
    incident(
        "all are back without their passwords",
        |tier| tier[0].pools[0].denies_trial = true,
        &[(C::LoginsRefused, Warn, "the brokers of pool emqx are back, but deny")],
    ),
    incident(
        "one instance reaches none",
        |tier| outage(&mut tier[1..2]),
        &[(C::NoBroker, Error, "instance lb-2 reaches no broker of pool emqx")],
    ),
    incident(
        "one instance misses one",
        |tier| brokers(&mut tier[..1], &[0], dead),
        &[(C::BrokerFails, Warn, "broker 10.0.0.1:1883 fails some clients")],
    ),
    incident(
        "one hangs, and the others wait for it",
        |tier| {
            brokers(tier, &[0], hung);
            brokers(tier, &[1, 2], failing);
            refusals(tier, "connect_failed", RefusalOrigin::Tier, 25, 25);
        },
        &[HUNG],
    ),
    incident(
        "one hangs, and one instance has ejected another",
        |tier| {
            brokers(tier, &[0], hung);
            brokers(&mut tier[..1], &[1], hung);
            brokers(tier, &[2], |broker| broker.connack_ms = 4000);
        },
        &[HUNG],
    ),
    incident(
        "one hangs, and is on trial",
        |tier| {
            brokers(tier, &[0], hung);
            brokers(tier, &[0], |broker| broker.state = Some(EndpointState::HalfOpen));
        },
        &[HUNG],
    ),
    incident(
        "an ejection outlasts its cause",
        |tier| {
            brokers(&mut tier[..1], &[1], |broker| {
                hung(broker);
                broker.failures = 0;
            });
        },
        &[],
    ),
    incident(
        "all hang",
        |tier| brokers(tier, &[0, 1, 2], failing),
        &[(C::PoolBlocked, Error, "no client gets through to a broker of pool emqx: no CONNACK")],
    ),
    incident(
        "all refuse logins",
        |tier| {
            brokers(tier, &[0, 1, 2], |broker| refusing(broker, 50));
            refusals(tier, "connect_refused", RefusalOrigin::Client, 616, 50);
        },
        &[LOGINS],
    ),
    incident(
        "one refuses logins",
        |tier| {
            brokers(tier, &[1], |broker| refusing(broker, 50));
        },
        &[(C::LoginsRefused, Error, "broker 10.0.0.2:1883 refuses all logins")],
    ),
    incident(
        "one device has a wrong password, and no other connects",
        |tier| {
            brokers(tier, &[0, 1, 2], |broker| refusing(broker, 1));
            refusals(tier, "connect_refused", RefusalOrigin::Client, 20, 1);
        },
        &[(C::ClientsRefused, Warn, "some clients are refused")],
    ),
    incident(
        "nine devices had wrong passwords when the last client got in",
        |tier| {
            brokers(tier, &[0, 1, 2], |broker| {
                refusing(broker, 9);
                for login in &mut broker.refused {
                    login.first_ago_ms = 100_000;
                }
            });
            refusals(tier, "connect_refused", RefusalOrigin::Client, 20, 2);
        },
        &[(C::ClientsRefused, Warn, "some clients are refused")],
    ),
    incident(
        "all are full",
        |tier| brokers(tier, &[0, 1, 2], |broker| broker.is_full = true),
        &[(C::PoolFull, Error, "all brokers of pool emqx are at max_connections")],
    ),
    incident(
        "all are slow, with few clients",
        |tier| {
            brokers(tier, &[0, 1, 2], |broker| {
                (broker.answers, broker.connack_ms) = (1, 3000);
            });
        },
        &[(C::BrokerSlow, Warn, "3 brokers are slow")],
    ),
    incident(
        "one has left DNS",
        |tier| brokers(tier, &[0], |broker| out(broker, Vanished, "")),
        &[(C::BrokerVanished, Warn, "broker 10.0.0.1:1883 has left the pool: 50 clients")],
    ),
    incident(
        "DNS has never answered",
        |tier| {
            tier.truncate(1);
            let pool = &mut tier[0].pools[0];
            (pool.outage_s, pool.discovery_error) =
                (Some(1), Some(("emqx.test".into(), "NXDOMAIN".into())));
            pool.brokers.clear();
        },
        &[(C::NoBroker, Error, "pool emqx has no working broker")],
    ),
];

const OF_INSTANCES_AND_CLIENTS: &[Incident] = &[
    incident(
        "an instance dies, and its clients come at once",
        |tier| {
            lose_third(tier);
            tier[0].pools[0].waiting = 400;
        },
        &[LOST],
    ),
    incident(
        "the only other instance dies",
        |tier| {
            lose_third(tier);
            tier.truncate(1);
            tier[0].tier.alone_s = Some(60);
        },
        &[LOST],
    ),
    incident(
        "one restarts with a wrong key",
        |tier| {
            lose_third(tier);
            tier[0].tier.other_keys.push("lb-3".into());
        },
        &[(C::WrongKey, Warn, "instance lb-3 has another cluster key")],
    ),
    incident(
        "no seed answers",
        |tier| tier[0].tier.alone_s = Some(60),
        &[(C::Alone, Warn, "instance lb-1 is alone")],
    ),
    incident(
        "a reload was forgotten",
        |tier| {
            tier[1].instance.file_differs_s = Some(60);
            tier[1].tier.differing.push("lb-1".into());
            tier[0].tier.differing.push("lb-2".into());
        },
        &[(C::FileNotInForce, Warn, "instance lb-2 has a configuration file that is not in force")],
    ),
    incident(
        "two have different pools",
        |tier| {
            tier[0].tier.differing.push("lb-2".into());
            tier[1].tier.differing.push("lb-1".into());
        },
        &[(C::PoolsDiffer, Warn, "the pools are not configured alike")],
    ),
    incident(
        "memory is short",
        |tier| {
            tier[0].instance.is_memory_short = true;
            refusals(tier, "memory_limit", RefusalOrigin::Tier, 50, 9);
        },
        &[(C::InstanceFull, Error, "instance lb-1 is at limits.memory")],
    ),
    incident(
        "subscribers do not read",
        |tier| {
            tier[0].clients.stalled = ["a", "b", "c"].map(String::from).into();
            tier[1].clients.stalled = ["d", "e"].map(String::from).into();
        },
        &[(
            C::StalledSubscriber,
            Warn,
            "5 subscribers do not read their messages (a, b, c and 2 more)",
        )],
    ),
    incident(
        "two clients have one id",
        |tier| {
            tier[0].clients.shared_ids.push("twin".into());
            tier[1].clients.dropped.push(("twin".into(), 10));
        },
        &[(C::SharedClientId, Warn, "client id twin is used by two clients")],
    ),
    incident(
        "the brokers drop a client",
        |tier| {
            tier[0].clients.dropped.push(("a".into(), 2));
            tier[1].clients.dropped.push(("a".into(), 2));
        },
        &[(C::ClientsDropped, Warn, "client a is disconnected by its broker")],
    ),
    incident(
        "certificates expire",
        |tier| {
            let problem = |text: &str| Problem::new(C::CertificateExpires, Warn, text.into(), "");
            for member in tier {
                member.stated = vec![problem("a expires"), problem("b expires")];
            }
        },
        &[(C::CertificateExpires, Warn, "a expires (and 1 more like it)")],
    ),
];

const COMBINED: &[Incident] = &[
    incident(
        "a dead broker, a dead instance and a degraded broker",
        |tier| {
            lose_third(tier);
            brokers(tier, &[0], dead);
            brokers(tier, &[1], |broker| {
                (broker.state, broker.why) = (Some(Degraded), "50 % of its share".into());
            });
        },
        &[BROKER_DOWN, LOST, (C::BrokerSlow, Warn, "broker 10.0.0.2:1883 is slow: 50 %")],
    ),
    incident(
        "refused logins and a dead broker",
        |tier| {
            brokers(tier, &[0], dead);
            brokers(tier, &[1, 2], |broker| refusing(broker, 50));
        },
        &[LOGINS, BROKER_DOWN],
    ),
    incident(
        "a dead instance and a stalled subscriber",
        |tier| {
            tier[0].clients.stalled.push("a".into());
            lose_third(tier);
        },
        &[LOST, (C::StalledSubscriber, Warn, "subscriber a does not read")],
    ),
    incident(
        "a hung broker, and a member that has its own trouble",
        |tier| {
            brokers(tier, &[0], hung);
            stating(tier, "runtime overrides and bans cannot be saved");
        },
        &[HUNG, (C::Other, Warn, "runtime overrides")],
    ),
];

#[test]
fn each_incident_gives_its_causes_in_the_order_of_harm() {
    for incident in
        [HARMLESS, OF_BROKERS, OF_INSTANCES_AND_CLIENTS, COMBINED, UNRELATED, EVIDENCE, MEMBERSHIP]
            .into_iter()
            .flatten()
    {
        let mut tier = healthy();
        (incident.happen)(&mut tier);
        // It does not matter which member asks.
        for _ in 0..tier.len() {
            tier.rotate_left(1);
            let found = diagnose(&tier);
            let is_expected =
                |(problem, (cause, level, text)): (&Problem, &(C, Severity, &str))| {
                    (problem.cause, problem.level) == (*cause, *level)
                        && problem.text.starts_with(text)
                        && !problem.seen_by.is_empty()
                };
            let matches = found.len() == incident.problems.len()
                && found.iter().zip(incident.problems).all(is_expected);
            assert!(matches, "{}: {found:#?}", incident.name);
        }
    }
}

#[test]
fn an_id_that_a_shell_would_interpret_is_in_no_command() {
    let advice = |name: &str| {
        let mut tier = healthy();
        tier[0].clients.stalled.push(shortened(name));
        diagnose(&tier).remove(0).advice
    };
    for name in ["$(reboot)", "a; reboot", "a` b `c", "--force", "", &"a".repeat(65)] {
        assert!(advice(name).ends_with("`tidegate why CLIENT` shows more"), "{name}");
    }
    assert!(advice("meter-7").ends_with("`tidegate why meter-7` shows more"));
}
