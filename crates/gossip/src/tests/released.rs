//! The last release's messages to other members are fixed here, byte for byte, because members of
//! two releases must understand each other during an upgrade. tests/fixtures/released/README.md
//! describes the files.

use crate::datagram::{self, ClusterTag, DatagramHeader, DatagramKind};
use crate::gossip;
use crate::keyring::Keyring;
use crate::parts::{Assembler, split};
use std::collections::HashSet;
use tidegate_runtime::secret::Secret;
use tidegate_tier::admission::{DemandReport, TopSource};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::members::codec::{decode, decode_query, encode, encode_query};
use tidegate_tier::members::counts::KnownLists;
use tidegate_tier::members::peer::{PoolFacts, ReportedHealth, SourceUsage};
use tidegate_tier::members::record::{
    ExtraSections, Heartbeat, MemberPhase, MemberTag, MemberUpdate, PoolRecord, SinceLastHeard,
};
use tidegate_tier::members::replay::ReplayWindow;
use tidegate_tier::members::table::MemberQuery;
use tidegate_tier::orders::{Order, OrderContent};

const DATAGRAMS: &str = include_str!("../../../../tests/fixtures/released/datagrams.txt");

const EVERY_VALUE: &str = include_str!("../../../../tests/fixtures/released/every-value.txt");

/// The message of every test that fails here.
const RULE: &str = "RECORD FORMAT 1 IS RELEASED, and this change breaks it: while a tier is rolled over, members of both releases \
    would not understand each other. Leave the layout as it was, and put what is new into a section with a number of its own \
    (`extra` in crates/tier/src/members/codec.rs): other releases skip it and pass it on.";

const SENT_MS: u64 = 1_800_000_000_000;

/// 32 bytes of 7, as in a keys file.
const KEY: &str = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";

fn endpoint(text: &str) -> EndpointId {
    EndpointId(text.parse().unwrap())
}

/// A push with everything that a member can send about a pool, and operators' orders.
fn push() -> MemberUpdate {
    let order = |kind, subject: &str, value, until_ms| Order {
        kind,
        subject: subject.into(),
        word: OrderContent {
            stamp_ms: SENT_MS - 1000,
            by: "lb-2".into(),
            on: until_ms != Some(1),
            until_ms,
            reason: "disk full".into(),
            value,
        },
    };
    let reported_health = [
        ReportedHealth::Unproven,
        ReportedHealth::Down,
        ReportedHealth::Ejected,
        ReportedHealth::Evacuating,
        ReportedHealth::Full,
        ReportedHealth::Vanished,
        ReportedHealth::Failing,
    ];
    let v4 = |last: u32| endpoint(&format!("10.0.0.{last}:1883"));
    let counts = (1..=8).map(|last| (v4(last), last * 100));
    let top_source = |source, amount| TopSource { source, amount };
    let report = |demand| DemandReport { demand, given: 3.25, allows: 90.0 };
    let facts = PoolFacts {
        counts: counts.chain([(endpoint("[2001:db8::1]:8883"), 7)]).collect(),
        rate: 12.5,
        reported_health: (2..).map(v4).zip(reported_health).collect(),
        demand: Some(report(180.5)),
        handshakes: Some(report(20.0)),
        source_usage: SourceUsage {
            connect_rate: vec![top_source(u64::MAX, 7.5), top_source(3, 1.0)],
            connections: vec![top_source(5, 2000.0)],
            ..SourceUsage::default()
        },
        ..PoolFacts::default()
    };
    let record = PoolRecord {
        version: 4_999_000,
        fingerprint: 0x0123_4567_89ab_cdef,
        facts,
        sections: vec![(900, b"of a later release".to_vec())],
    };
    MemberUpdate {
        phase: MemberPhase::Leaving,
        complete: true,
        follows_us: Some(4_000_000),
        pools: vec![("emqx".into(), record)],
        orders: vec![
            order(1, "10.0.0.1:1883 emqx", 0, None),
            order(2, "10.0.0.2:1883 emqx", 5, Some(SENT_MS + 60_000)),
            order(3, "[2001:db8::1]:8883 emqx", 1000, Some(1)),
            order(4, "192.0.2.0/24", 0, None),
            order(5, "2001:db8:1::/48", 0, Some(SENT_MS + 1)),
            order(900, "a kind of a later release", 1, None),
        ],
        sections: vec![(901, vec![1, 2, 3])],
        ..bare()
    }
}

fn bare() -> MemberUpdate {
    MemberUpdate {
        id: "lb-1".into(),
        generation: 1_799_999_999_000_000_000,
        addr: ([10, 1, 0, 1], 7946).into(),
        release: "0.1.0".into(),
        commit: String::new(),
        phase: MemberPhase::Serving,
        complete: false,
        sent_us: 5_000_000,
        follows_us: None,
        pools: Vec::new(),
        orders: Vec::new(),
        heartbeat: None,
        answers: Vec::new(),
        sections: ExtraSections::new(),
    }
}

fn heartbeat() -> MemberUpdate {
    MemberUpdate {
        heartbeat: Some(Heartbeat {
            published_us: 4_500_000,
            orders: u64::MAX,
            silences: vec![
                (MemberTag::of("lb-1"), SinceLastHeard(1)),
                (MemberTag(u32::MAX), SinceLastHeard(255)),
            ],
        }),
        ..bare()
    }
}

fn goodbye() -> MemberUpdate {
    MemberUpdate {
        addr: "[2001:db8::9]:7946".parse().unwrap(),
        phase: MemberPhase::Gone,
        complete: true,
        follows_us: Some(0),
        ..bare()
    }
}

/// What today's code writes for each line of [`EVERY_VALUE`], in the same order.
fn today() -> Vec<(&'static str, DatagramKind, Vec<u8>)> {
    let query = |text: &[u8]| [&7u64.to_le_bytes(), text].concat();
    vec![
        ("push", DatagramKind::Push, encode(&push(), true).unwrap()),
        ("push-by-list", DatagramKind::Push, encode(&push(), false).unwrap()),
        ("beat", DatagramKind::Heartbeat, encode(&heartbeat(), false).unwrap()),
        ("answer", DatagramKind::Response, encode(&goodbye(), true).unwrap()),
        ("ask-record", DatagramKind::Query, encode_query(MemberQuery::Record(MemberTag(9)))),
        ("ask-orders", DatagramKind::Query, encode_query(MemberQuery::Orders)),
        ("inquiry", DatagramKind::Inquiry, query(b"/api/v1/status")),
        ("reply-in-parts", DatagramKind::Reply, query(&[b'x'; 1200])),
    ]
}

fn keyring() -> Keyring {
    Keyring::new(&[Secret::new(KEY.into())]).unwrap()
}

/// The messages of `today`, sealed as the last release did.
fn sealed_today() -> Vec<(String, Vec<u8>)> {
    let mut datagrams = Vec::new();
    for (name, kind, message) in today() {
        let bodies = split(&message).unwrap();
        let parts = u8::try_from(bodies.len()).unwrap();
        for (part, body) in (0..).zip(bodies) {
            let header = DatagramHeader {
                kind,
                part,
                parts,
                session: *b"a random session",
                counter: u64::try_from(datagrams.len()).unwrap() + 1,
                unix_ms: SENT_MS,
            };
            let sealed = datagram::seal(&keyring(), &tier(), &header, body).unwrap();
            datagrams.push((name.to_owned(), sealed));
        }
    }
    datagrams
}

fn tier() -> ClusterTag {
    ClusterTag::new("released")
}

fn released(fixture: &str) -> Vec<(String, Vec<u8>)> {
    let lines = fixture.lines().map(|line| {
        let (name, digits) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        (name.to_owned(), (0..digits.len()).step_by(2).map(byte).collect())
    });
    lines.collect()
}

/// The messages of the fixture, opened by today's code.
fn released_messages(fixture: &str) -> Vec<(String, DatagramKind, Vec<u8>)> {
    let now = tokio::time::Instant::now().into_std();
    let (mut replay, mut assembler) = (ReplayWindow::default(), Assembler::default());
    let mut messages = Vec::new();
    for (name, mut datagram) in released(fixture) {
        let sent_ms = u64::from_le_bytes(datagram[16..24].try_into().unwrap());
        let opened = datagram::open(&keyring(), &tier(), &mut replay, sent_ms, now, &mut datagram);
        let (header, body) = opened.unwrap_or_else(|reason| panic!("{name}: {reason:?}. {RULE}"));
        let message = assembler.add(&header, body, now);
        let message = message.unwrap_or_else(|reason| panic!("{name}: {reason:?}. {RULE}"));
        messages.extend(message.map(|message| (name, header.kind, message)));
    }
    messages
}

#[test]
fn today_every_value_of_the_last_release_is_understood() {
    let mut lists = KnownLists::default();
    let mut read = 0;
    for (name, kind, message) in released_messages(EVERY_VALUE) {
        let mut update = || decode(&message, &mut lists).map(|decoded| decoded.update);
        let is_understood = match name.as_str() {
            "push" | "push-by-list" => kind == DatagramKind::Push && update() == Ok(push()),
            "beat" => kind == DatagramKind::Heartbeat && update() == Ok(heartbeat()),
            "answer" => kind == DatagramKind::Response && update() == Ok(goodbye()),
            "ask-record" => decode_query(&message) == Ok(MemberQuery::Record(MemberTag(9))),
            "ask-orders" => decode_query(&message) == Ok(MemberQuery::Orders),
            "inquiry" => kind == DatagramKind::Inquiry && message.ends_with(b"/api/v1/status"),
            "reply-in-parts" => kind == DatagramKind::Reply && message.len() == 8 + 1200,
            _ => false,
        };
        assert!(is_understood, "{name} of the last release is read otherwise. {RULE}");
        read += 1;
    }
    assert_eq!(read, 8, "the fixture has a line of each kind");
}

#[test]
fn what_is_sent_today_is_byte_for_byte_what_the_last_release_sent() {
    for ((name, today), (of, released)) in sealed_today().into_iter().zip(released(EVERY_VALUE)) {
        assert_eq!(name, of);
        assert!(today == released, "{name} is sent otherwise than by the last release. {RULE}");
    }
}

#[test]
fn what_the_binary_of_the_last_release_sent_is_read_and_passed_on_whole() {
    let mut lists = KnownLists::default();
    let mut kinds = HashSet::new();
    let mut updates = Vec::new();
    for (name, kind, message) in released_messages(DATAGRAMS) {
        let is_same = match kind {
            DatagramKind::Push | DatagramKind::Heartbeat | DatagramKind::Response => {
                let update = decode(&message, &mut lists).expect(RULE).update;
                let today = [true, false].map(|with_lists| encode(&update, with_lists).unwrap());
                let again = decode(&today[0], &mut lists).expect(RULE).update;
                // 0.9.0 sends a section of two bytes for no claims, which is not passed on. The next
                // release can delete this.
                let idle = update.pools.iter().filter(|(_, pool)| pool.facts.claims.is_empty());
                let length = message.len() - 2 * idle.count();
                // A section that is only passed on may change its place.
                let is_same = again == update && today.iter().any(|one| one.len() == length);
                updates.push(update);
                is_same
            }
            DatagramKind::Query => encode_query(decode_query(&message).expect(RULE)) == message,
            DatagramKind::Gossip => gossip::reencode(&message) == Some(message),
            DatagramKind::Inquiry | DatagramKind::Reply => str::from_utf8(&message[8..]).is_ok(),
        };
        assert!(is_same, "{name} of the last release is read otherwise. {RULE}");
        kinds.insert(kind);
    }
    assert_eq!(kinds.len(), 7, "the fixture has a line of each kind");
    assert!(updates.iter().all(|update| update.id == "lb-1" && update.release == "0.9.0"));
    assert!(updates.iter().any(|update| update.commit == "8aab0d6e"));
    let mut records = updates.iter().flat_map(|update| &update.pools);
    assert!(records.any(|(_, record)| record.facts.will_keys.as_bytes().is_some()), "{RULE}");
}
