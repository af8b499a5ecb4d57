//! Valid and invalid bytes from clients, in pieces of any size.

use crate::handshake_pair::{HandshakePair, sent_by};
use crate::store::Store;
use crate::testing::{Ca, MemoryFolder, pair, settings};
use rustls::crypto::aws_lc_rs;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, ClientConfig, SupportedProtocolVersion};
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use tidegate_wire::buffers::ReadBuffers;
use tidegate_wire::tls::state::*;

fn store() -> Store {
    Store::load("mqtts", &settings(), &MemoryFolder::with(&pair()).files()).unwrap()
}

fn client(version: &'static SupportedProtocolVersion) -> ClientConfig {
    Ca::new("any").client_config("device", version, aws_lc_rs::default_provider())
}

fn established(version: &'static SupportedProtocolVersion) -> HandshakePair {
    let mut peers = HandshakePair::new(&Arc::new(client(version)), &store(), |_| None);
    peers.handshake();
    peers
}

fn received_alert(peers: &mut HandshakePair, output: &[u8]) -> AlertDescription {
    match peers.client_receive(output) {
        Err(rustls::Error::AlertReceived(alert)) => alert,
        other => panic!("{other:?}"),
    }
}

/// A handshake record in plain text.
fn record(body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len()).unwrap().to_be_bytes();
    [&[22, 3, 1][..], &length, body].concat()
}

#[test]
fn a_hello_of_64_kib_in_many_records_is_refused_by_an_alert_and_not_by_a_panic() {
    let mut message = vec![1, 0, 0xff, 0];
    message.resize(4 + 0xff00, b'a');
    for fragment in [16384, 4096, 1000] {
        let wire: Vec<u8> = message.chunks(fragment).flat_map(record).collect();
        let (mut tls, _) = store().begin(Vec::new(), None).unwrap();
        let (mut inbound, mut output) = (ReadBuffers::default(), Vec::new());
        let mut failed = None;
        for part in wire.chunks(1400) {
            tls.read_buffer(&mut inbound)[..part.len()].copy_from_slice(part);
            match tls.open(&mut inbound, part.len(), &mut output) {
                Ok(opened) => assert_eq!(opened, OpenedRecords::default()),
                Err(error) => failed = Some(error),
            }
        }
        assert!(matches!(failed, Some(TlsError::Tls(_))), "{fragment}: {failed:?}");
        // A decode_error or another alert of rustls, and nothing after it.
        assert_eq!(output[..2], [21, 3], "{fragment}");
        assert_eq!(output.len(), 7);
        assert_eq!(tls.held(), 0);
    }
}

#[test]
fn a_message_in_records_that_are_too_small_for_it_is_refused() {
    let mut message = vec![1, 0, 0xff, 0];
    message.resize(4 + 0xff00, b'a');
    let wire: Vec<u8> = message.chunks(1).flat_map(record).collect();
    let (mut tls, _) = store().begin(Vec::new(), None).unwrap();
    let (mut inbound, mut output) = (ReadBuffers::default(), Vec::new());
    let refused = wire.chunks(ReadBuffers::READ_BYTES).find_map(|part| {
        tls.read_buffer(&mut inbound)[..part.len()].copy_from_slice(part);
        tls.open(&mut inbound, part.len(), &mut output).err()
    });
    assert!(matches!(refused, Some(TlsError::TooScattered)), "{refused:?}");
}

#[test]
fn the_client_receives_the_alert_after_a_flight() {
    let mut config = client(&TLS13);
    config.alpn_protocols = vec![b"x-amzn-mqtt-ca".to_vec()];
    let mut peers = HandshakePair::new(&Arc::new(config), &store(), |_| None);
    let (opened, output) = peers.server_receive(&[]);
    assert!(matches!(opened, Err(TlsError::Tls(_))));
    let alert = received_alert(&mut peers, &output);
    assert_eq!(alert, AlertDescription::NoApplicationProtocol);
}

#[test]
fn an_error_after_a_key_update_sends_one_alert() {
    let mut peers = established(&TLS13);
    peers.client.refresh_traffic_keys().unwrap();
    let update = sent_by(&mut peers.client);
    let (opened, output) = peers.server_receive(&update);
    assert_eq!(opened.unwrap().plain, 0);
    assert!(output.is_empty(), "our own comes with what we say next");
    peers.client.writer().write_all(b"ping").unwrap();
    let mut bad = sent_by(&mut peers.client);
    *bad.last_mut().unwrap() ^= 1;
    let (opened, output) = peers.server_receive(&bad);
    assert!(opened.is_err());
    assert_eq!(received_alert(&mut peers, &output), AlertDescription::BadRecordMac);
    // rustls asserts that there is only one fatal alert, so later calls must not reach it.
    let (opened, output) = peers.server_receive(&bad);
    assert_eq!((opened.unwrap(), output.len()), (OpenedRecords::default(), 0));
    let mut goodbye = Vec::new();
    peers.server.send_close_notify(&mut goodbye);
    assert!(goodbye.is_empty());
    assert!(peers.server.seal(b"pong", &mut Vec::new(), 0).is_err());
}

#[test]
fn records_before_an_error_are_decrypted() {
    for version in [&TLS12, &TLS13] {
        let mut peers = established(version);
        peers.client.writer().write_all(b"ping").unwrap();
        let mut wire = sent_by(&mut peers.client);
        peers.client.writer().write_all(b"pong").unwrap();
        wire.extend(sent_by(&mut peers.client));
        *wire.last_mut().unwrap() ^= 1;
        let (opened, output) = peers.server_receive(&wire);
        assert_eq!(opened.unwrap().plain, 4);
        assert_eq!(received_alert(&mut peers, &output), AlertDescription::BadRecordMac);
        let failure = peers.server.take_failure();
        assert!(matches!(failure, Some(TlsError::Tls(_))), "{failure:?}");
        assert!(peers.server.take_failure().is_none());
    }
}

#[test]
fn a_large_handshake_message_behind_the_handshake_is_an_alert() {
    for version in [&TLS12, &TLS13] {
        let mut peers = established(version);
        // Not encrypted, and too long for one message: either is an error here.
        let wire: Vec<u8> = vec![b'a'; 60_000].chunks(16384).flat_map(record).collect();
        let mut received = Vec::new();
        let mut failed = false;
        for part in wire.chunks(16384) {
            let (opened, output) = peers.server_receive(part);
            failed |= opened.is_err();
            received.extend(output);
        }
        assert!(failed);
        received_alert(&mut peers, &received);
    }
}

#[test]
fn the_plaintext_does_not_depend_on_read_sizes() {
    for version in [&TLS12, &TLS13] {
        for piece in [1, 2, 3, 5, 7, 100, 100_000] {
            let mut peers = established(version);
            let sent: Vec<u8> = (0..40_000_u32).map(|n| (n % 251) as u8).collect();
            let mut wire = Vec::new();
            for part in sent.chunks(20_000) {
                peers.client.writer().write_all(part).unwrap();
                wire.extend(sent_by(&mut peers.client));
            }
            peers.client.send_close_notify();
            wire.extend(sent_by(&mut peers.client));
            let mut received = Vec::new();
            for part in wire.chunks(piece.min(ReadBuffers::READ_BYTES)) {
                let mut inbound = ReadBuffers::default();
                peers.server.read_buffer(&mut inbound)[..part.len()].copy_from_slice(part);
                let opened = peers.server.open(&mut inbound, part.len(), &mut Vec::new()).unwrap();
                received.extend_from_slice(inbound.opened(opened.plain));
            }
            assert!(received == sent, "{piece}");
            assert!(peers.server.peer_closed());
            assert_eq!(peers.server.held(), 0);
        }
    }
}

#[test]
fn the_maximum_fragment_length_of_a_client_is_respected() {
    for version in [&TLS12, &TLS13] {
        for (code, bytes_max) in [(1, 512), (4, 4096)] {
            let mut wire = Vec::new();
            let mut peers = HandshakePair::new(&Arc::new(client(version)), &store(), |hello| {
                wire = hello.to_vec();
                None
            });
            let hello = tidegate_wire::client_hello::ClientHello {
                fragment_bytes_max: Some(bytes_max),
                ..Default::default()
            };
            let (server, _) = store().begin(wire, Some(&hello)).unwrap();
            peers.server = server;
            peers.handshake();
            let mut sealed = Vec::new();
            let end = peers.server.seal(&[7; 10_000], &mut sealed, 0).unwrap();
            let mut rest = &sealed[..end];
            let mut records = 0;
            while let [_, _, _, high, low, ..] = rest {
                let length = usize::from(u16::from_be_bytes([*high, *low]));
                assert!(length <= usize::from(bytes_max) + 24, "{code}: {length}");
                rest = &rest[5 + length..];
                records += 1;
            }
            assert!(records >= 10_000 / usize::from(bytes_max));
            peers.client_receive(&sealed[..end]).unwrap();
        }
    }
}

#[test]
fn a_key_at_its_limit_is_updated_in_tls_1_3_and_ends_the_connection_in_tls_1_2() {
    for (version, expected_updates) in [(&TLS13, 4), (&TLS12, 0)] {
        let mut peers = established(version);
        // Ten messages of 100 bytes reach it.
        peers.server.set_key_limit(1300);
        let mut updates = 0;
        for number in 0..50 {
            let mut sealed = Vec::new();
            let end = peers.server.seal(&[number; 100], &mut sealed, 0).unwrap();
            peers.client_receive(&sealed[..end]).unwrap();
            let mut received = [0; 100];
            peers.client.reader().read_exact(&mut received).unwrap();
            assert_eq!(received, [number; 100]);
            // A `KeyUpdate` is a second record, and the client answers it before its next data.
            updates += usize::from(end > 129);
            peers.client.writer().write_all(b"ack").unwrap();
            let answer = sent_by(&mut peers.client);
            assert_eq!(peers.server_receive(&answer).0.unwrap().plain, 3);
            assert_eq!(peers.server.must_close(), version == &TLS12 && number >= 10, "{number}");
        }
        assert_eq!(updates, expected_updates);
    }
}

/// Passes `bytes` to one side. Returns the number of application bytes, and what it sends back.
fn receive(tls: &mut TlsState, bytes: &[u8]) -> (usize, Vec<u8>) {
    let mut inbound = ReadBuffers::default();
    let mut replies = Vec::new();
    tls.read_buffer(&mut inbound)[..bytes.len()].copy_from_slice(bytes);
    let opened = tls.open(&mut inbound, bytes.len(), &mut replies).unwrap();
    (opened.plain, replies)
}

#[test]
fn the_limit_of_a_key_also_applies_towards_a_broker() {
    for (version, expected_updates) in [(&TLS13, 4), (&TLS12, 0)] {
        let name = "localhost".try_into().unwrap();
        let mut tls = TlsState::client(Arc::new(client(version)), name).unwrap();
        let (mut broker, _) = store().begin(Vec::new(), None).unwrap();
        let mut from_broker = Vec::new();
        for _ in 0..4 {
            let (_, flight) = receive(&mut tls, &from_broker);
            (_, from_broker) = receive(&mut broker, &flight);
        }
        // Ten messages of 100 bytes reach it.
        tls.set_key_limit(1300);
        let mut updates = 0;
        for number in 0..50 {
            let mut sealed = Vec::new();
            let end = tls.seal(&[number; 100], &mut sealed, 0).unwrap();
            // A `KeyUpdate` is a second record.
            updates += usize::from(end > 129);
            let (plain, replies) = receive(&mut broker, &sealed[..end]);
            assert_eq!(plain, 100);
            receive(&mut tls, &replies);
            let end = broker.seal(b"ack", &mut sealed, 0).unwrap();
            assert_eq!(receive(&mut tls, &sealed[..end]).0, 3);
            assert_eq!(tls.must_close(), version == &TLS12 && number >= 10, "{number}");
        }
        assert_eq!(updates, expected_updates);
    }
}
