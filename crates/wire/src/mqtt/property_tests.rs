//! Which properties of a block are decoded, and where decoding stops.

use super::*;

/// Every property of table 2-4, as bytes and as a value.
const ALL: [(&[u8], PropertyValue<'static>); 27] = {
    use PropertyValue::{Byte, Bytes, Four, Pair, Two, Variable};
    [
        (b"\x01\x01", Byte(1)),
        (b"\x02\0\0\0\x07", Four(7)),
        (b"\x03\0\x04text", Bytes(b"text")),
        (b"\x08\0\x01t", Bytes(b"t")),
        (b"\x09\0\x01\xff", Bytes(b"\xff")),
        (b"\x0b\x80\x01", Variable(128)),
        (b"\x11\xff\xff\xff\xff", Four(u32::MAX)),
        (b"\x12\0\x02id", Bytes(b"id")),
        (b"\x13\0\x3c", Two(60)),
        (b"\x15\0\x05SCRAM", Bytes(b"SCRAM")),
        (b"\x16\0\x01d", Bytes(b"d")),
        (b"\x17\0", Byte(0)),
        (b"\x18\0\0\0\x05", Four(5)),
        (b"\x19\x01", Byte(1)),
        (b"\x1a\0\x01r", Bytes(b"r")),
        (b"\x1c\0\x06b:1883", Bytes(b"b:1883")),
        (b"\x1f\0\x04busy", Bytes(b"busy")),
        (b"\x21\0\x01", Two(1)),
        (b"\x22\0\0", Two(0)),
        (b"\x23\x01\x02", Two(258)),
        (b"\x24\x02", Byte(2)),
        (b"\x25\0", Byte(0)),
        (b"\x26\0\x01k\0\x01v", Pair(b"k", b"v")),
        (b"\x27\0\0\0\x01", Four(1)),
        (b"\x28\x01", Byte(1)),
        (b"\x29\x01", Byte(1)),
        (b"\x2a\0", Byte(0)),
    ]
};

#[test]
fn table_2_4_every_property_is_read_and_written() {
    for (bytes, value) in ALL {
        let property = Property { id: bytes[0], value };
        let block = Properties::new(bytes);
        assert_eq!(block.iter().collect::<Vec<_>>(), [property]);
        let mut written = Vec::new();
        property.write(&mut written).unwrap();
        assert_eq!(written, bytes);
    }
}

#[test]
fn table_2_4_reading_ends_at_every_other_identifier() {
    let known: Vec<u8> = ALL.iter().map(|(bytes, _)| bytes[0]).collect();
    let mut others = 0;
    for id in (0..=u8::MAX).filter(|id| !known.contains(id)) {
        let block = [b"\x13\0\x3c", &[id][..], b"\x13\0\x3d"].concat();
        assert_eq!(Properties::new(&block).iter().count(), 1, "{id:02x}");
        others += 1;
    }
    assert_eq!(others, 256 - 27);
}

#[test]
fn reading_ends_where_the_block_ends() {
    for (bytes, _) in ALL {
        for end in 0..bytes.len() {
            let block = Properties::new(&bytes[..end]);
            let mut properties = block.iter();
            assert_eq!(properties.next(), None, "{bytes:02x?} cut at {end}");
            assert_eq!(properties.next(), None, "and not taken up again");
        }
    }
}

#[test]
fn a_value_is_found_among_invalid_properties() {
    // A duplicate (the first one counts), one of another packet, and one with a forbidden value.
    let block =
        Properties::new(b"\x24\x02\x17\x09\x13\0\x3c\x13\0\x3d\x1f\0\x01\xff\x12\0\x01i\x7f");
    assert_eq!(block.server_keep_alive(), Some(60));
    assert_eq!(block.assigned_client_identifier(), Some(&b"i"[..]));
    assert_eq!(block.maximum_packet_size(), None);
    let behind = Properties::new(b"\x7f\x13\0\x3c");
    assert_eq!(behind.server_keep_alive(), None, "the length of property 0x7f is unknown");
    assert_eq!(Properties::new(b"\x27\0\0\0\0").maximum_packet_size(), Some(0));
}

#[test]
fn the_length_in_front_has_any_form_and_stays_within_the_packet() {
    let read = |bytes: &'static [u8]| {
        let mut reader = Reader::new(bytes);
        Properties::read(&mut reader).map(|block| (block.as_bytes(), reader.rest()))
    };
    assert_eq!(read(b"\0"), Some((&b""[..], &b""[..])));
    assert_eq!(read(b"\x02\x17\0\xaa"), Some((&b"\x17\0"[..], &b"\xaa"[..])));
    assert_eq!(read(b"\x82\x80\0\x17\0"), Some((&b"\x17\0"[..], &b""[..])));
    for short in [&b""[..], b"\x80", b"\x02\x17", b"\xff\xff\xff\xff\x01"] {
        assert_eq!(read(short), None, "{short:02x?}");
    }
}

#[test]
fn the_available_part_of_a_block_with_a_wrong_length_is_read() {
    let available =
        |bytes: &'static [u8]| Properties::read_available(&mut Reader::new(bytes)).as_bytes();
    assert_eq!(available(b"\x03\x13\0\x3c"), b"\x13\0\x3c");
    assert_eq!(available(b"\x03\x13\0\x3c\xaa"), b"\x13\0\x3c");
    assert_eq!(available(b"\x7f\x13\0\x3c"), b"\x13\0\x3c");
    for nothing in [&b""[..], b"\0", b"\x80", b"\xff\xff\xff\xff\x01"] {
        assert_eq!(available(nothing), b"", "{nothing:02x?}");
    }
}

#[test]
fn an_overlong_value_appends_nothing() {
    let long = vec![b'x'; 65_536];
    let mut out = vec![1];
    for (value, error) in [
        (PropertyValue::Bytes(&long), EncodeError::FieldTooLong(65_536)),
        (PropertyValue::Pair(b"a", &long), EncodeError::FieldTooLong(65_536)),
        (PropertyValue::Variable(1 << 28), EncodeError::IntegerTooLarge(1 << 28)),
    ] {
        let property = Property { id: id::USER_PROPERTY, value };
        assert_eq!(property.write(&mut out), Err(error));
        assert_eq!(out, [1]);
    }
}
