//! Incidents in which one problem must not hide another, because that does not follow from it.

use super::*;

pub(super) const UNRELATED: &[Incident] = &[
    incident(
        "one main broker is dead, the other is back, and the backup has clients",
        |tier| {
            brokers(tier, &[0], dead);
            brokers(tier, &[2], |broker| (broker.priority, broker.connections) = (1, 20));
        },
        &[BROKER_DOWN, (C::ClientsOnBackup, Warn, "20 clients of pool emqx are on a backup")],
    ),
    incident(
        "a dead broker and a full instance",
        |tier| {
            brokers(tier, &[0], dead);
            refusals(tier, "connection_limit", RefusalOrigin::Tier, 50, 9);
        },
        &[BROKER_DOWN, (C::ClientsUnserved, Error, "most clients are refused")],
    ),
    incident(
        "a pool without brokers, and clients that fail in TLS",
        |tier| {
            outage(tier);
            refusals(tier, "tls_failed", RefusalOrigin::Client, 50, 9);
            tier[0].clients.refusals[0].served_before = (0..50).map(|n| n.to_string()).collect();
        },
        &[(C::NoBroker, Error, "pool emqx"), (C::ClientsRefused, Error, "most clients")],
    ),
    incident(
        "one has been off for days, and the others fail all clients",
        |tier| {
            brokers(tier, &[0], |broker| out(broker, Down, "connect timed out"));
            brokers(tier, &[0], |broker| broker.for_s = 200_000);
            brokers(tier, &[1, 2], failing);
        },
        &[
            (C::PoolBlocked, Error, "no client gets through"),
            (C::BrokerDown, Error, "broker 10.0.0.1:1883 is down"),
        ],
    ),
    incident(
        "a hint, and a member without brokers",
        |tier| {
            brokers(tier, &[0], |broker| out(broker, Vanished, ""));
            stating(tier, "brokers are all down");
            tier[2].stated[0].level = Error;
        },
        &[(C::Other, Error, "brokers are all down"), (C::BrokerVanished, Warn, "broker")],
    ),
    incident(
        "the only instance drains, and has no broker",
        |tier| {
            tier.truncate(1);
            outage(tier);
            tier[0].is_ending = true;
        },
        &[(C::NoBroker, Error, "pool emqx")],
    ),
];
