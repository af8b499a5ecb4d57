//! What resolvers demand of a name server.

use super::*;
use hickory_proto::op::{Edns, Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::{DNSClass, Name, RecordType};
use std::collections::BTreeSet;
use std::net::IpAddr;

fn name(text: &str) -> Name {
    absolute_name(text).unwrap()
}

fn zone(addresses: u8) -> DnsZone {
    let apex = name("mqtt.example");
    let long = format!("long TXT {0} {0} {0}", "x".repeat(250));
    let lines =
        ["_acme-challenge.eu CNAME acme.example.net", "@ CAA 0 issue \"ca.example\"", &long];
    DnsZone {
        records: lines.map(|line| ZoneRecord::parse(line, &apex, &[]).unwrap()).to_vec(),
        apex,
        name_servers: vec![name("lb-2.example"), name("lb-1.example")],
        ttl_s: 10,
        addresses: Some((0..addresses).map(|last| IpAddr::from([192, 0, 2, last])).collect()),
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(format!("{name}.")).unwrap(), kind));
    query
}

fn send(zone: &DnsZone, bytes: &[u8], transport: DnsTransport) -> Option<Vec<u8>> {
    reply(zone, bytes, transport, &mut fastrand::Rng::with_seed(1)).bytes
}

fn ask(zone: &DnsZone, query: &Message, transport: DnsTransport) -> Message {
    Message::from_vec(&send(zone, &query.to_vec().unwrap(), transport).unwrap()).unwrap()
}

#[test]
fn each_question_has_its_code_and_its_records() {
    use RecordType::{A, AAAA, ANY, AXFR, CAA, CNAME, HINFO, HTTPS, NS, SOA, TXT, Unknown};
    use ResponseCode::{NXDomain, NoError, Refused};
    for (name, kind, code, answers) in [
        ("mqtt.example", A, NoError, &[A, A][..]),
        ("mqtt.example", NS, NoError, &[NS, NS]),
        ("mqtt.example", SOA, NoError, &[SOA]),
        ("mqtt.example", CAA, NoError, &[CAA]),
        ("mqtt.example", ANY, NoError, &[HINFO]),
        ("mqtt.example", AAAA, NoError, &[]),
        ("mqtt.example", HTTPS, NoError, &[]),
        ("mqtt.example", Unknown(1000), NoError, &[]),
        ("_acme-challenge.eu.mqtt.example", TXT, NoError, &[CNAME]),
        ("eu.mqtt.example", A, NoError, &[]),
        ("us.mqtt.example", A, NXDomain, &[]),
        ("mqtt.example", AXFR, Refused, &[]),
        ("example", NS, Refused, &[]),
        ("xmqtt.example", A, Refused, &[]),
    ] {
        let reply = ask(&zone(2), &query(name, kind), DnsTransport::Udp);
        let kinds: Vec<_> = reply.answers.iter().map(|record| record.data.record_type()).collect();
        assert_eq!((reply.metadata.response_code, &kinds[..]), (code, answers), "{name} {kind}");
        assert_eq!(reply.metadata.authoritative, code != Refused, "{name} {kind}");
        let is_negative = code != Refused && answers.is_empty();
        assert_eq!(reply.authorities.len(), usize::from(is_negative), "{name} {kind}");
        assert!(!reply.metadata.recursion_available && reply.edns.is_none());
    }
}

#[test]
fn the_question_comes_back_byte_for_byte() {
    let query = query("mQtT.eXamPle", RecordType::A).to_vec().unwrap();
    let reply = send(&zone(2), &query, DnsTransport::Udp).unwrap();
    assert_eq!(reply[12..query.len()], query[12..]);
    assert_eq!(reply.len(), query.len() + 2 * 16, "two records with compressed names");
}

#[test]
fn unknown_parts_of_edns_are_left_out_and_a_later_version_is_refused() {
    for (version, code, answers) in [(0, 0, 2), (1, 16, 0)] {
        let mut edns = Edns::new();
        edns.set_version(version).set_dnssec_ok(true).flags_mut().z = 0x40;
        edns.options_mut().insert(EdnsOption::Unknown(100, vec![1]));
        let mut query = query("mqtt.example", RecordType::A);
        query.set_edns(edns);
        let reply = ask(&zone(2), &query, DnsTransport::Udp);
        assert_eq!((u16::from(reply.metadata.response_code), reply.answers.len()), (code, answers));
        let edns = reply.edns.unwrap();
        assert_eq!((edns.version(), edns.max_payload(), edns.flags().z), (0, 1232, 0));
        assert!(edns.flags().dnssec_ok && edns.options().as_ref().is_empty());
    }
}

#[test]
fn a_reply_is_truncated_above_its_size_and_above_the_limit() {
    let (long, short) =
        (query("long.mqtt.example", RecordType::TXT), query("mqtt.example", RecordType::A));
    for (query, transport, is_truncated) in [
        (&long, DnsTransport::Udp, true),
        (&long, DnsTransport::Tcp, false),
        (&short, DnsTransport::UdpOverLimit, true),
    ] {
        let reply = ask(&zone(2), query, transport);
        assert_eq!(reply.metadata.truncation, is_truncated, "{transport:?}");
        assert_eq!(reply.answers.is_empty(), is_truncated, "{transport:?}");
    }
}

#[test]
fn a_reply_has_as_many_addresses_as_fit() {
    let mut zone = zone(100);
    zone.addresses.as_mut().unwrap().extend((0..100).map(|byte| IpAddr::from([byte; 16])));
    for (kind, has_edns, transport, expected) in [
        (RecordType::A, false, DnsTransport::Udp, 30),
        (RecordType::AAAA, false, DnsTransport::Udp, 17),
        (RecordType::A, true, DnsTransport::Udp, 74),
        (RecordType::A, false, DnsTransport::Tcp, 100),
    ] {
        let mut query = query("mqtt.example", kind);
        if has_edns {
            let mut edns = Edns::new();
            edns.set_max_payload(4096);
            query.set_edns(edns);
        }
        let reply = ask(&zone, &query, transport);
        assert_eq!((reply.answers.len(), reply.metadata.truncation), (expected, false));
    }
}

#[test]
fn an_alias_within_the_zone_comes_with_the_records_of_its_target() {
    use RecordType::{A, AAAA, CAA, CNAME};
    use ResponseCode::{NXDomain, NoError};
    let mut zone = zone(2);
    for line in [
        "eu CNAME mqtt.example",
        "de CNAME eu.mqtt.example",
        "old CNAME none.mqtt.example",
        "loop CNAME loop.mqtt.example",
    ] {
        zone.records.push(ZoneRecord::parse(line, &zone.apex, &[]).unwrap());
    }
    for (label, kind, code, answers, authorities) in [
        ("eu", A, NoError, &[CNAME, A, A][..], 0),
        ("de", CAA, NoError, &[CNAME, CNAME, CAA], 0),
        ("de", CNAME, NoError, &[CNAME], 0),
        ("eu", AAAA, NoError, &[CNAME], 1),
        ("old", A, NXDomain, &[CNAME], 1),
        ("loop", A, NoError, &[CNAME; 8], 0),
    ] {
        let reply = ask(&zone, &query(&format!("{label}.mqtt.example"), kind), DnsTransport::Udp);
        let kinds: Vec<_> = reply.answers.iter().map(|record| record.data.record_type()).collect();
        assert_eq!((reply.metadata.response_code, &kinds[..]), (code, answers), "{label} {kind}");
        assert_eq!(reply.authorities.len(), authorities, "{label} {kind}");
    }
}

#[test]
fn a_client_subnet_without_a_family_is_ignored() {
    let mut edns = Edns::new();
    edns.options_mut().insert(EdnsOption::Unknown(8, vec![0; 4]));
    let mut query = query("mqtt.example", RecordType::A);
    query.set_edns(edns);
    let reply = ask(&zone(2), &query, DnsTransport::Udp);
    assert_eq!((reply.answers.len(), reply.edns.is_some()), (2, true));
    assert_eq!(reply.queries, query.queries);
}

#[test]
fn any_authoritative_reply_to_the_query_for_the_state_is_a_sign_of_life() {
    let mut zone = zone(0);
    let state = |zone: &DnsZone, apex, transport, id| {
        state_of(&send(zone, &state_query(&name(apex), 7), transport).unwrap(), id)
    };
    assert_eq!(state(&zone, "mqtt.example", DnsTransport::Udp, 7).as_deref(), Some(""));
    zone.records.extend(state_record(&zone.apex, "ready"));
    assert_eq!(state(&zone, "mqtt.example", DnsTransport::Udp, 7).as_deref(), Some("ready"));
    assert_eq!(state(&zone, "mqtt.example", DnsTransport::UdpOverLimit, 7).as_deref(), Some(""));
    assert_eq!(state(&zone, "mqtt.example", DnsTransport::Udp, 8), None);
    assert_eq!(state(&zone, "other.example", DnsTransport::Udp, 7), None);
    assert_eq!(zone.records.last().unwrap().name, name("_tidegate.mqtt.example"));
}

#[test]
fn of_more_addresses_than_fit_each_one_comes_first() {
    let (zone, mut rng) = (zone(40), fastrand::Rng::with_seed(1));
    let query = query("mqtt.example", RecordType::A).to_vec().unwrap();
    let first = |_| {
        let bytes = reply(&zone, &query, DnsTransport::Udp, &mut rng).bytes.unwrap();
        let answers = Message::from_vec(&bytes).unwrap().answers;
        answers[0].data.ip_addr()
    };
    assert_eq!((0..600).map(first).collect::<BTreeSet<_>>().len(), 40);
}

#[test]
fn a_server_that_does_not_know_the_addresses_fails_only_for_them() {
    let zone = DnsZone { addresses: None, ..zone(0) };
    let code = |kind| ask(&zone, &query("mqtt.example", kind), DnsTransport::Udp).metadata;
    assert_eq!(code(RecordType::A).response_code, ResponseCode::ServFail);
    assert_eq!(code(RecordType::CAA).response_code, ResponseCode::NoError);
}

#[test]
fn what_is_no_ordinary_query_gets_an_error_or_nothing() {
    let code = |change: fn(&mut Vec<u8>)| {
        let mut bytes = query("mqtt.example", RecordType::A).to_vec().unwrap();
        change(&mut bytes);
        let reply = send(&zone(2), &bytes, DnsTransport::Udp)?;
        assert!(reply.len() <= bytes.len());
        Some(Message::from_vec(&reply).unwrap().metadata.response_code)
    };
    assert_eq!(code(|bytes| bytes[2] |= 0x80), None, "a reply");
    assert_eq!(code(|bytes| bytes.truncate(11)), None);
    assert_eq!(code(|bytes| bytes.truncate(20)), Some(ResponseCode::FormErr));
    assert_eq!(code(|bytes| bytes[4..12].fill(0xff)), Some(ResponseCode::FormErr), "counts");
    assert_eq!(code(|bytes| bytes.resize(1233, 0)), Some(ResponseCode::FormErr));
    assert_eq!(code(|bytes| bytes[2] = 15 << 3), Some(ResponseCode::NotImp));

    let mut update = query("mqtt.example", RecordType::SOA);
    update.metadata.op_code = OpCode::Update;
    let mut chaos = query("mqtt.example", RecordType::A);
    chaos.queries[0].query_class = DNSClass::CH;
    for (query, code) in [(update, ResponseCode::NotImp), (chaos, ResponseCode::Refused)] {
        assert_eq!(ask(&zone(2), &query, DnsTransport::Udp).metadata.response_code, code);
    }
}

#[test]
fn records_are_in_the_zone_and_an_alias_stands_alone() {
    let zone = zone(0);
    let parse = |line| ZoneRecord::parse(line, &zone.apex, &zone.records).map(|record| record.name);
    assert_eq!(parse(" A.mqtt.example.  txt \"two words\""), Ok(name("a.mqtt.example")));
    assert_eq!(parse("a.mqtt.example TXT x"), Ok(name("a.mqtt.example")));
    for (line, error) in [
        ("a A 192.0.2.1", ZoneRecordError::Form),
        ("a TXT", ZoneRecordError::Form),
        ("a.example. TXT x", ZoneRecordError::Name),
        ("* TXT x", ZoneRecordError::Name),
        ("@ CNAME a.example.", ZoneRecordError::Alias),
        ("long CNAME a.example.", ZoneRecordError::Alias),
        ("_acme-challenge.eu TXT x", ZoneRecordError::Alias),
    ] {
        assert_eq!(parse(line), Err(error), "{line}");
    }
    assert!(matches!(parse("@ CAA issue"), Err(ZoneRecordError::Value(_))));
}
