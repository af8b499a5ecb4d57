//! The rules of RFC 6455 §5 and §7 on raw frames, split at every position.

use super::*;

const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let length = payload.len();
    let mut frame = vec![first];
    match length {
        0..126 => frame.push(0x80 | u8::try_from(length).unwrap()),
        126..65_536 => {
            frame.push(0xfe);
            frame.extend(u16::try_from(length).unwrap().to_be_bytes());
        }
        _ => {
            frame.push(0xff);
            frame.extend((length as u64).to_be_bytes());
        }
    }
    frame.extend(MASK);
    frame.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

/// Reads in pieces of this size. Returns the application bytes, the frames sent in return, and how
/// the connection ended.
fn receive(wire: &[u8], piece: usize) -> (Vec<u8>, Vec<u8>, PeerCloseState) {
    receive_with_moves(wire, piece, false)
}

/// Like `receive`, but with `moves`, another process reads each piece.
fn receive_with_moves(
    wire: &[u8],
    piece: usize,
    moves: bool,
) -> (Vec<u8>, Vec<u8>, PeerCloseState) {
    let mut frames = Frames::server(1 << 20);
    let (mut plain, mut replies) = (Vec::new(), Vec::new());
    for chunk in wire.chunks(piece.max(1)) {
        if let Some(position) = frames.position().filter(|_| moves) {
            let sent = serde_json::to_vec(position).unwrap();
            frames = Frames::server(1 << 20);
            frames.resume(serde_json::from_slice(&sent).unwrap());
        }
        let mut chunk = chunk.to_vec();
        let opened = frames.open(&mut chunk, &mut replies);
        plain.extend_from_slice(&chunk[opened.plain]);
    }
    (plain, replies, frames.peer_state())
}

#[track_caller]
fn check(wire: &[u8], plain: &[u8], replies: &[u8], peer_state: PeerCloseState) {
    for piece in [wire.len(), 1, 2, 3, 5, 7] {
        for moves in [false, true] {
            let (received, sent_back, end) = receive_with_moves(wire, piece, moves);
            assert_eq!(received, plain, "in pieces of {piece}, {moves}");
            assert_eq!(sent_back, replies, "in pieces of {piece}, {moves}");
            assert_eq!(end, peer_state, "in pieces of {piece}, {moves}");
        }
    }
}

fn close(code: u16, reason: &str) -> Vec<u8> {
    let length = u8::try_from(reason.len() + 2).unwrap();
    [&[0x88, length][..], &code.to_be_bytes(), reason.as_bytes()].concat()
}

#[track_caller]
fn fails(wire: &[u8], violation: FrameViolation, code: u16) {
    let wire = [frame(0x82, b"before"), wire.to_vec(), frame(0x82, b"behind")].concat();
    let close_frame = close(code, &violation.to_string());
    check(&wire, b"before", &close_frame, PeerCloseState::Failed(violation));
}

#[test]
fn bytes_of_messages_come_out_however_they_are_cut() {
    for (frames, plain) in [
        (vec![(0x82, &b"one"[..]), (0x82, b"two")], &b"onetwo"[..]),
        (vec![(0x82, b""), (0x82, b"x"), (0x82, b"")], b"x"),
        (vec![(0x02, b"a"), (0x00, b"b"), (0x80, b"c"), (0x82, b"d")], b"abcd"),
        (vec![(0x02, b""), (0x00, b""), (0x80, b"c")], b"c"),
        (vec![(0x8a, b"a pong that nobody asked for"), (0x82, b"d")], b"d"),
    ] {
        let wire: Vec<u8> =
            frames.iter().flat_map(|(first, payload)| frame(*first, payload)).collect();
        check(&wire, plain, b"", PeerCloseState::Open);
    }
}

#[test]
fn lengths_are_read_and_written_in_all_forms() {
    for length in [0, 1, 125, 126, 127, 128, 255, 256, 257, 65_535, 65_536, 65_537] {
        let payload: Vec<u8> = (0..length).map(|at| u8::try_from(at % 251).unwrap()).collect();
        for piece in [usize::MAX, 4093] {
            let (plain, _, _) = receive(&frame(0x82, &payload), piece);
            assert_eq!(plain, payload, "{length}");
        }
        let mut broker = Frames::client(fastrand::Rng::with_seed(7));
        let mut masked = payload.clone();
        let header = broker.wrap(&mut masked);
        assert!(length < 8 || masked != payload);
        let (plain, _, _) = receive(&[&header, &masked[..]].concat(), usize::MAX);
        assert_eq!(plain, payload, "{length}");
        let mut ours = payload.clone();
        let header = Frames::server(0).wrap(&mut ours);
        let mut wire = [&header, &ours[..]].concat();
        let opened = broker.open(&mut wire, &mut Vec::new());
        assert_eq!(wire[opened.plain], payload, "{length}");
    }
}

#[test]
fn a_ping_is_answered_inside_of_a_message_as_well() {
    let long = [7; 125];
    let wire =
        [frame(0x02, b"a"), frame(0x89, b"there?"), frame(0x89, &long), frame(0x80, b"b")].concat();
    let replies = [&b"\x8a\x06there?\x8a\x7d"[..], &long].concat();
    check(&wire, b"ab", &replies, PeerCloseState::Open);
}

#[test]
fn a_close_is_echoed_with_its_code_and_later_frames_are_ignored() {
    let accepted = [
        1000, 1001, 1002, 1003, 1007, 1008, 1009, 1010, 1011, 1012, 1013, 1014, 3000, 3999, 4000,
        4999,
    ];
    for code in 0..=u16::MAX {
        let payload = [&code.to_be_bytes()[..], "gr\u{fc}n".as_bytes()].concat();
        let wire = [frame(0x88, &payload), frame(0x82, b"behind")].concat();
        let (plain, replies, peer_state) = receive(&wire, usize::MAX);
        assert!(plain.is_empty());
        if accepted.contains(&code) || (3000..5000).contains(&code) {
            assert_eq!(replies, close(code, ""), "{code}");
            assert_eq!(peer_state, PeerCloseState::Closed(CloseCode::received(code)), "{code}");
        } else {
            assert_eq!(
                peer_state,
                PeerCloseState::Failed(FrameViolation::CloseCode(code)),
                "{code}"
            );
        }
    }
    check(&frame(0x88, b""), b"", &[0x88, 0], PeerCloseState::Closed(None));
}

#[test]
fn a_violation_gets_a_close_frame_with_its_code_and_reason() {
    let long = [0; 126];
    for (wire, violation, code) in [
        (frame(0xc2, b"x"), FrameViolation::ReservedBits, 1002),
        (frame(0xa2, b"x"), FrameViolation::ReservedBits, 1002),
        (frame(0x92, b"x"), FrameViolation::ReservedBits, 1002),
        (frame(0xc9, b""), FrameViolation::ReservedBits, 1002),
        (frame(0x83, b"x"), FrameViolation::ReservedOpcode(3), 1002),
        (frame(0x87, b""), FrameViolation::ReservedOpcode(7), 1002),
        (frame(0x8b, b""), FrameViolation::ReservedOpcode(11), 1002),
        (frame(0x8f, b"x"), FrameViolation::ReservedOpcode(15), 1002),
        (frame(0x09, b""), FrameViolation::FragmentedControl, 1002),
        (frame(0x08, b""), FrameViolation::FragmentedControl, 1002),
        (frame(0x89, &long), FrameViolation::LongControl, 1002),
        (frame(0x88, &long), FrameViolation::LongControl, 1002),
        (b"\x82\x01x".to_vec(), FrameViolation::Unmasked, 1002),
        (b"\x8a\x01x".to_vec(), FrameViolation::Unmasked, 1002),
        (b"\x88\x00".to_vec(), FrameViolation::Unmasked, 1002),
        (b"\x89\x00".to_vec(), FrameViolation::Unmasked, 1002),
        (frame(0x80, b"x"), FrameViolation::NothingToContinue, 1002),
        (frame(0x00, b"x"), FrameViolation::NothingToContinue, 1002),
        (frame(0x81, b"text"), FrameViolation::Text, 1003),
        (frame(0x01, b"text"), FrameViolation::Text, 1003),
        (frame(0x88, b"\x03"), FrameViolation::HalfCloseCode, 1002),
        (frame(0x88, b"\x03\xe8\xff\xfe"), FrameViolation::CloseReason, 1007),
        (b"\x82\xfe\x00\x05\0\0\0\0".to_vec(), FrameViolation::LengthForm, 1002),
        (b"\x82\xff\0\0\0\0\0\0\xff\xff\0\0\0\0".to_vec(), FrameViolation::LengthForm, 1002),
        (b"\x82\xff\x80\0\0\0\0\0\0\0\0\0\0\0".to_vec(), FrameViolation::LengthForm, 1002),
        (b"\x82\xff\0\0\0\0\0\x10\0\x01\0\0\0\0".to_vec(), FrameViolation::TooBig, 1009),
    ] {
        fails(&wire, violation, code);
    }
}

#[test]
fn a_message_is_as_long_as_all_of_its_frames() {
    let half = vec![0; 1 << 19];
    let whole = [frame(0x02, &half), frame(0x80, &half)].concat();
    let (plain, replies, peer_state) = receive(&whole, 9999);
    assert_eq!((plain.len(), replies.len(), peer_state), (1 << 20, 0, PeerCloseState::Open));
    let more = [frame(0x02, &half), frame(0x00, &half), frame(0x80, b"x")].concat();
    let (plain, _, peer_state) = receive(&more, 9999);
    assert_eq!(
        (plain.len(), peer_state),
        (1 << 20, PeerCloseState::Failed(FrameViolation::TooBig))
    );
    let interleaved = [frame(0x02, b"a"), frame(0x82, b"b")].concat();
    let (plain, _, peer_state) = receive(&interleaved, 3);
    assert_eq!(
        (&plain[..], peer_state),
        (&b"a"[..], PeerCloseState::Failed(FrameViolation::Interleaved))
    );
}

#[test]
fn a_broker_does_not_mask_and_is_answered_with_masks() {
    let mut frames = Frames::client(fastrand::Rng::with_seed(1));
    let mut replies = Vec::new();
    let mut wire = b"\x89\x02hi\x82\x01x".to_vec();
    let opened = frames.open(&mut wire, &mut replies);
    assert_eq!((&wire[opened.plain], opened.frames, opened.pings), (&b"x"[..], 2, 1));
    let mut client = Frames::server(10);
    assert_eq!((replies[0], replies[1]), (0x8a, 0x82));
    assert_eq!(client.open(&mut replies, &mut Vec::new()).frames, 1);
    let mut masked = frame(0x82, b"x");
    frames.open(&mut masked, &mut Vec::new());
    assert_eq!(frames.peer_state(), PeerCloseState::Failed(FrameViolation::Masked));
}

#[test]
fn no_second_ping_is_sent_to_a_silent_peer() {
    let mut frames = Frames::server(10);
    let mut out = Vec::new();
    assert!(frames.position().is_some_and(FramePosition::is_between) && frames.ping(&mut out));
    assert_eq!(out, [0x89, 0]);
    frames.open(&mut frame(0x8a, b""), &mut out);
    assert!(frames.ping(&mut out) && !frames.ping(&mut out));
    assert_eq!(out.len(), 4);
    frames.close(Some(CloseCode::GOING_AWAY), "", &mut out);
    frames.close(Some(CloseCode::NORMAL), "", &mut out);
    assert_eq!(&out[4..], [0x88, 2, 0x03, 0xe9]);
    assert!(frames.position().is_none(), "a closed one stays where it is");
}
