//! Property tests with generated packets: splits, encoding again, and arbitrary bytes.

use super::property::PropertyValue::{Byte, Bytes, Four, Two};
use super::property::id;
use super::*;
use crate::reader::tests::check_prefixes;
use proptest::prelude::*;

const MAX: usize = 1 << 20;

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        4 => proptest::collection::vec(proptest::char::range('\u{1}', '\u{10ffff}'), 0..12)
            .prop_map(String::from_iter),
        1 => proptest::char::range('\u{1}', '\u{7ff}')
            .prop_map(|character| String::from_iter([character; 300])),
    ]
}

fn topic() -> impl Strategy<Value = String> {
    text().prop_map(|text| {
        let topic: String = text.chars().filter(|c| !['+', '#'].contains(c)).collect();
        if topic.is_empty() { "t".to_owned() } else { topic }
    })
}

fn binary() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(any::<u8>(), 0..200)
}

/// A property, which begins with its identifier.
fn property(id: u8, value: PropertyValue<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    Property { id, value }.write(&mut out).unwrap();
    out
}

fn user_property((name, value): (String, String)) -> Vec<u8> {
    property(id::USER_PROPERTY, PropertyValue::Pair(name.as_bytes(), value.as_bytes()))
}

fn pick(ids: &'static [u8]) -> impl Strategy<Value = u8> {
    proptest::sample::select(ids)
}

/// A valid block in any order. Only user properties may be duplicate.
fn block(one: BoxedStrategy<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(one, 0..8).prop_map(|properties| {
        let mut seen = Vec::new();
        let mut out = Vec::new();
        // Authentication data needs a method.
        let method = properties.iter().any(|one| one[0] == id::AUTHENTICATION_METHOD);
        for property in properties {
            let id = property[0];
            let alone = id == 0x16 && !method;
            if alone || (seen.contains(&id) && id != id::USER_PROPERTY) {
                continue;
            }
            seen.push(id);
            out.extend(property);
        }
        out
    })
}

fn connect_property() -> BoxedStrategy<Vec<u8>> {
    prop_oneof![
        (pick(&[0x17, 0x19]), any::<bool>())
            .prop_map(|(id, value)| property(id, Byte(value.into()))),
        (pick(&[0x21, 0x22]), 1..=u16::MAX).prop_map(|(id, value)| property(id, Two(value))),
        (pick(&[0x11, 0x27]), 1..=u32::MAX).prop_map(|(id, value)| property(id, Four(value))),
        (pick(&[0x15]), text()).prop_map(|(id, value)| property(id, Bytes(value.as_bytes()))),
        (pick(&[0x16]), binary()).prop_map(|(id, value)| property(id, Bytes(&value))),
        (text(), text()).prop_map(user_property),
    ]
    .boxed()
}

fn will_property() -> BoxedStrategy<Vec<u8>> {
    prop_oneof![
        any::<bool>().prop_map(|value| property(0x01, Byte(value.into()))),
        (pick(&[0x02, 0x18]), any::<u32>()).prop_map(|(id, value)| property(id, Four(value))),
        text().prop_map(|value| property(0x03, Bytes(value.as_bytes()))),
        topic().prop_map(|value| property(0x08, Bytes(value.as_bytes()))),
        binary().prop_map(|value| property(0x09, Bytes(&value))),
        (text(), text()).prop_map(user_property),
    ]
    .boxed()
}

fn connack_property() -> BoxedStrategy<Vec<u8>> {
    const FLAGS: &[u8] = &[0x24, 0x25, 0x28, 0x29, 0x2a];
    prop_oneof![
        (pick(FLAGS), any::<bool>()).prop_map(|(id, value)| property(id, Byte(value.into()))),
        (pick(&[0x13, 0x21, 0x22]), 1..=u16::MAX).prop_map(|(id, value)| property(id, Two(value))),
        (pick(&[0x11, 0x27]), 1..=u32::MAX).prop_map(|(id, value)| property(id, Four(value))),
        (pick(&[0x12, 0x15, 0x1a, 0x1c, 0x1f]), text())
            .prop_map(|(id, value)| property(id, Bytes(value.as_bytes()))),
        binary().prop_map(|value| property(0x16, Bytes(&value))),
        (text(), text()).prop_map(user_property),
    ]
    .boxed()
}

fn version() -> impl Strategy<Value = Version> {
    proptest::sample::select(&[Version::V31, Version::V311, Version::V5][..])
}

type OwnedWill = (Vec<u8>, Vec<u8>, u8, bool, Vec<u8>);

fn will() -> impl Strategy<Value = OwnedWill> {
    (binary(), binary(), 0..4_u8, any::<bool>(), block(will_property()))
}

prop_compose! {
    /// The bytes of a canonical CONNECT. A broker may reject it.
    fn connect_bytes()(
        version in version(),
        bridge in any::<bool>(),
        client_id in binary(),
        clean_start in any::<bool>(),
        keep_alive in any::<u16>(),
        username in proptest::option::of(binary()),
        password in proptest::option::of(binary()),
        will in proptest::option::of(will()),
        properties in block(connect_property()),
    ) -> Vec<u8> {
        let v5 = version == Version::V5;
        let parse = |bytes| if v5 { Properties::new(bytes) } else { Properties::EMPTY };
        let connect = Connect {
            version,
            bridge,
            client_id: &client_id,
            clean_start,
            keep_alive,
            username: username.as_deref(),
            password: password.as_deref(),
            will: will.as_ref().map(|(topic, payload, bits, retain, properties)| Will {
                topic,
                payload,
                qos: *bits,
                retain: *retain,
                properties: parse(properties),
            }),
            properties: parse(&properties),
        };
        let mut out = Vec::new();
        encode_connect(&connect, &mut out).unwrap();
        let decoded = decode_connect(&out, MAX).unwrap();
        assert_eq!(decoded, Decoded::Complete { value: connect, consumed: out.len() });
        out
    }
}

prop_compose! {
    fn connack_bytes()(
        version in version(),
        flag in 0..2_u8,
        code in any::<u8>(),
        block in block(connack_property()),
    ) -> (Version, Vec<u8>) {
        let properties = match version {
            Version::V5 => Properties::new(&block),
            Version::V31 | Version::V311 => Properties::EMPTY,
        };
        let session_present = flag == 1 && version != Version::V31;
        let mut out = Vec::new();
        Connack { version, session_present, code, properties }.encode(&mut out).unwrap();
        (version, out)
    }
}

fn rewritten(properties: &Properties<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    for property in properties.iter() {
        property.write(&mut out).unwrap();
    }
    out
}

proptest! {
    #[test]
    fn connect_prefixes_are_incomplete(bytes in connect_bytes()) {
        check_prefixes(&bytes, |prefix| decode_connect(prefix, MAX));
    }

    #[test]
    fn connect_encodes_to_what_was_decoded(bytes in connect_bytes(), after in binary()) {
        let stream = [&bytes[..], &after].concat();
        let Decoded::Complete { value, consumed } = decode_connect(&stream, MAX).unwrap() else {
            panic!("incomplete");
        };
        prop_assert_eq!(consumed, bytes.len());
        prop_assert_eq!(rewritten(&value.properties), value.properties.as_bytes());
        if let Some(will) = value.will {
            prop_assert_eq!(rewritten(&will.properties), will.properties.as_bytes());
        }
        let mut again = Vec::new();
        encode_connect(&value, &mut again).unwrap();
        prop_assert_eq!(again, bytes);
    }

    #[test]
    fn a_connect_with_one_changed_byte_reads_the_same_however_it_is_cut(
        bytes in connect_bytes(),
        at in any::<proptest::sample::Index>(),
        to in any::<u8>(),
        limit in 1..300_usize,
    ) {
        let mut bytes = bytes;
        let at = at.index(bytes.len());
        bytes[at] = to;
        for limit in [limit, MAX] {
            let whole = decode_connect(&bytes, limit);
            for end in 0..bytes.len() {
                match decode_connect(&bytes[..end], limit) {
                    // If a prefix is rejected, the whole is rejected with the same error.
                    Err(error) => prop_assert_eq!(whole, Err(error), "at {}", end),
                    Ok(decoded @ Decoded::Complete { .. }) => prop_assert_eq!(whole, Ok(decoded)),
                    Ok(Decoded::Incomplete { need }) => prop_assert!(need > 0),
                }
            }
        }
        // Later bytes never change a value that was already found.
        let limit_of_whole = packet_bytes_max(&bytes);
        let sooner = packet_bytes_max(&bytes[..bytes.len() / 2]);
        prop_assert!(sooner.is_none() || sooner == limit_of_whole);
    }

    /// The code is decoded whatever follows it, and a prefix gives the same result as the whole.
    #[test]
    fn a_reply_with_one_changed_byte_keeps_its_code(
        (version, bytes) in connack_bytes(),
        at in any::<proptest::sample::Index>(),
        to in any::<u8>(),
        limit in 1..300_usize,
    ) {
        let header = FixedHeader::decode(&bytes).unwrap().value().unwrap();
        let code_at = usize::from(header.header_length) + 1;
        let mut bytes = bytes;
        let at = at.index(bytes.len());
        // Do not change the code itself or the bytes that frame it.
        let at = if at < usize::from(header.header_length) || at == code_at { code_at - 1 } else { at };
        bytes[at] = to;
        for limit in [limit, MAX] {
            let decoded = decode_first_reply(&bytes, version, limit).unwrap();
            let Decoded::Complete { value: FirstReply::Connack(connack), consumed } = decoded else {
                panic!("{decoded:?}");
            };
            prop_assert_eq!(connack.code, bytes[code_at]);
            prop_assert!(connack.properties.as_bytes().len() <= consumed);
            for end in 0..consumed {
                let prefix = decode_first_reply(&bytes[..end], version, limit);
                let incomplete = matches!(prefix, Ok(Decoded::Incomplete { .. }));
                prop_assert!(incomplete, "{:?} at {}", prefix, end);
            }
        }
    }

    #[test]
    fn first_reply_prefixes_are_incomplete((version, bytes) in connack_bytes()) {
        check_prefixes(&bytes, |prefix| decode_first_reply(prefix, version, MAX));
    }

    #[test]
    fn connack_encodes_to_what_was_decoded((version, bytes) in connack_bytes()) {
        let decoded = decode_first_reply(&bytes, version, MAX).unwrap();
        let Decoded::Complete { value: FirstReply::Connack(connack), consumed } = decoded else {
            panic!("{decoded:?}");
        };
        prop_assert_eq!(consumed, bytes.len());
        prop_assert_eq!(rewritten(&connack.properties), connack.properties.as_bytes());
        let mut again = Vec::new();
        connack.encode(&mut again).unwrap();
        prop_assert_eq!(again, bytes);
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        mut bytes in binary(),
        version in version(),
        start in proptest::option::of(pick(&[0x10, 0x20, 0xf0])),
    ) {
        if let (Some(start), Some(first)) = (start, bytes.first_mut()) {
            *first = start;
        }
        for end in 0..=bytes.len() {
            if let Ok(Decoded::Complete { consumed, .. }) = decode_connect(&bytes[..end], MAX) {
                prop_assert!(consumed <= end);
            }
            let reply = decode_first_reply(&bytes[..end], version, MAX);
            if let Ok(Decoded::Complete { consumed, .. }) = reply {
                prop_assert!(consumed <= end);
            }
            if let Ok(Decoded::Incomplete { need }) = FixedHeader::decode(&bytes[..end]) {
                prop_assert!(need > 0);
            }
        }
    }
}
