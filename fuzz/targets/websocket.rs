//! WebSocket: the result does not depend on how reads split the frames, and a request leads to a
//! complete response and complete headers.
//!
//! The first byte selects a request (0), a response (1) or frames. For frames it is also the
//! position of the first split and the size of the following pieces. The same pieces are also
//! written as MQTT, and have to come out unchanged, with each packet in a message of its own.

#![no_main]

use libfuzzer_sys::fuzz_target;
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::{Decoded, FixedHeader, Framer};
use tidegate_wire::websocket::{
    FramePosition, Frames, KeptHeaders, MessageWriter, ParsedRequest, PeerCloseState,
    SourceBacklog, UpgradeRules, empty_lines, forwarded_for, head_length, normal_origin,
    read_request, read_response,
};

const MESSAGE_BYTES_MAX: u64 = 300;

/// The longest incomplete fixed header.
const HEADER_BYTES_MAX: usize = 4;

fuzz_target!(|input: &[u8]| {
    match input.split_first() {
        None => {}
        Some((0, request)) => check_request(request),
        Some((1, answer)) => {
            if let Ok(Some(length)) = read_response(answer, [0; 16]) {
                assert!(length <= answer.len());
            }
        }
        Some((cut, bytes)) => {
            check_frames(usize::from(*cut), bytes);
            check_messages(usize::from(*cut), bytes);
        }
    }
});

fn check_frames(cut: usize, wire: &[u8]) {
    let whole = hear([wire]);
    let (first, rest) = wire.split_at(cut.min(wire.len()));
    assert_eq!(hear([first].into_iter().chain(rest.chunks(cut))), whole);
    let (plain, answers, heard) = whole;
    assert!(plain.len() <= wire.len());
    // Our replies are valid for a client, and end with a close frame if we close.
    let mut client = Frames::client(fastrand::Rng::with_seed(1));
    let mut answers = answers;
    let opened = client.open(&mut answers, &mut Vec::new());
    assert!(opened.plain.is_empty());
    assert_eq!(client.peer_state() == PeerCloseState::Open, heard == PeerCloseState::Open);
    assert!(!matches!(client.peer_state(), PeerCloseState::Failed(_)));
}

/// Returns the application data, the replies and the final state.
fn hear<'w>(reads: impl IntoIterator<Item = &'w [u8]>) -> (Vec<u8>, Vec<u8>, PeerCloseState) {
    let mut frames = Frames::server(MESSAGE_BYTES_MAX);
    let (mut plain, mut answers) = (Vec::new(), Vec::new());
    for read in reads {
        let mut read = read.to_vec();
        let opened = frames.open(&mut read, &mut answers);
        plain.extend_from_slice(&read[opened.plain]);
        assert!(frames.held() <= 256);
    }
    (plain, answers, frames.peer_state())
}

fn check_messages(cut: usize, stream: &[u8]) {
    let mut writer = MessageWriter::at(Framer::begin());
    let mut frames = Frames::client(fastrand::Rng::with_seed(1));
    let (mut wire, mut spare) = (Vec::new(), Vec::new());
    with_scratch(|scratch| {
        for (number, read) in stream.chunks(cut).enumerate() {
            let backlog =
                if number % 3 == 2 { SourceBacklog::Empty } else { SourceBacklog::Waiting };
            scratch.inbound.plain()[..read.len()].copy_from_slice(read);
            let payload = scratch.inbound.payload(0..read.len());
            wire.extend_from_slice(writer.wrap(&mut frames, payload, || backlog, &mut spare));
            assert!(backlog == SourceBacklog::Waiting || writer.carried() <= HEADER_BYTES_MAX);
        }
    });
    writer.append(&mut frames, &[], SourceBacklog::Empty, &mut wire);

    let mut peer = Frames::server(u64::MAX);
    let (mut received, mut message_ends) = (Vec::new(), Vec::new());
    for byte in wire.chunks_mut(1) {
        let opened = peer.open(byte, &mut Vec::new());
        received.extend_from_slice(&byte[opened.plain]);
        if peer.position().is_some_and(FramePosition::is_between) {
            message_ends.push(received.len());
        }
    }
    assert_eq!(received, stream[..stream.len() - writer.carried()]);
    let (mut end, mut message_ends) = (0, message_ends.into_iter());
    while let Ok(Decoded::Complete { value: header, .. }) = FixedHeader::decode(&stream[end..])
        && header.packet_type != 0
        && header.packet_length() <= stream.len() - end
    {
        end += header.packet_length();
        assert_eq!(message_ends.next(), Some(end));
    }
}

fn check_request(bytes: &[u8]) {
    let bytes = &bytes[empty_lines(bytes)..];
    assert!(!bytes.starts_with(b"\r\n"));
    let length = head_length(bytes, 0);
    let Some(length) = length else {
        return;
    };
    let rules = UpgradeRules {
        path: "/mqtt".into(),
        origins: vec!["https://*.a".into()],
        health_path: Some("/h".into()),
    };
    let keep = KeptHeaders {
        headers: &["cookie".to_owned(), "x".to_owned()],
        forwarded: Some("x-forwarded-for"),
    };
    match read_request(&bytes[..length], &rules, keep) {
        Ok(ParsedRequest::Upgrade(upgrade)) => {
            let answer = upgrade.response();
            assert_eq!(head_length(&answer, 0), Some(answer.len()));
            // A client's header cannot inject another one for the broker.
            for line in upgrade.kept.split_terminator("\r\n") {
                assert!(line.starts_with("cookie: ") || line.starts_with("x: "));
                assert!(!line.contains(['\r', '\n', '\0']));
            }
            assert!(upgrade.target.bytes().all(|byte| byte > b' '));
            // The broker always gets the configured path, whatever the client requested.
            let query = upgrade.target.strip_prefix("/mqtt");
            assert!(query.is_some_and(|query| query.is_empty() || query.starts_with('?')));
            if let Some(normal) = upgrade.origin.as_deref().and_then(normal_origin) {
                assert_eq!(normal_origin(&normal), Some(normal));
            }
            let _ = forwarded_for(upgrade.forwarded.iter().map(String::as_str), &[]);
        }
        Ok(ParsedRequest::Health { .. }) => {}
        Err(refusal) => {
            assert!(head_length(&refusal.response(), 0).is_some());
        }
    }
}
