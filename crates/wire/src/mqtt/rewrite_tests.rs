//! Templates, and packets before and after a rewrite.

use super::*;
use crate::mqtt::{Decoded, decode_connect};

fn template(text: &str) -> Template {
    text.parse().unwrap()
}

fn subject() -> SubjectFields {
    let fields = [
        (TemplateField::CommonName, "meter-7"),
        (TemplateField::Uri, "urn:device:7"),
        (TemplateField::Email, "a\nb"),
    ];
    fields.map(|(field, text)| (field, text.to_owned())).into()
}

#[test]
fn templates_are_read_and_written_as_they_were() {
    for text in ["{cn}", "device-{cn}-{serial}", "plain", "", "{{{cn}}}", "a}}b"] {
        assert_eq!(template(text).to_string(), text);
    }
    let error = |text: &str| text.parse::<Template>().unwrap_err();
    assert_eq!(error("{common_name}"), TemplateError::Unknown("common_name".into()));
    for text in ["{cn", "cn}", "{", "a}b"] {
        assert_eq!(error(text), TemplateError::Brace, "{text}");
    }
    let known = error("{x}").to_string();
    assert!(known.starts_with("no field {x}; known are cn, serial,"), "{known}");
}

#[test]
fn a_trusted_field_needs_a_separator_from_client_controlled_ones() {
    for text in [
        "{cn}{client_id}",
        "{username}{cn}",
        "{cn}{serial}:{client_id}",
        "{client_id}:{cn}:{username}",
    ] {
        let error = text.parse::<Template>().unwrap_err();
        assert_eq!(error, TemplateError::Ambiguous("cn"), "{text}");
    }
    for text in ["{cn}{serial}", "{client_id}{username}", "{cn}:{client_id}", "{sni}/{cn}"] {
        template(text);
    }
}

#[test]
fn no_device_takes_the_session_of_another_by_the_id_that_it_chooses() {
    let named = |name: &str| SubjectFields::from([(TemplateField::CommonName, name.to_owned())]);
    for (text, name, is_unambiguous) in [
        ("{cn}:{client_id}", "meter-7", true),
        ("{cn}-{client_id}", "meter", true),
        ("{cn}-{client_id}", "meter-7", false),
        ("{client_id}-{cn}", "7-meter", false),
        ("{client_id}-{cn}", "meter", true),
        // The text that ends the field is found too early.
        ("{cn}--{client_id}", "meter-", false),
        ("{client_id}--{cn}", "-meter", false),
        ("{cn}", "meter-7", true),
    ] {
        let rewrite = Rewrite { client_id: Some(template(text)), ..Rewrite::default() };
        let packet = rewritten(&rewrite, Some(&named(name)));
        assert_eq!(packet.is_ok(), is_unambiguous, "{text} {name}: {packet:?}");
    }
}

#[test]
fn a_refusal_has_no_text_of_the_password() {
    let rewrite = Rewrite { password: Some(template("{cn}er-7{client_id}")), ..Rewrite::default() };
    let error = rewritten(&rewrite, Some(&subject())).unwrap_err().to_string();
    assert!(!error.contains("er-7"), "{error}");
}

/// MQTT 5.0, client id `c`, user name `admin`, user properties `cn` and `site`.
const CONNECT: &[u8] = b"\x10\x2b\x00\x04MQTT\x05\x82\x00\x3c\x16\x26\x00\x02cn\x00\x05admin\x26\x00\x04site\x00\x01x\x00\x01c\x00\x05admin";

fn context(certificate: Option<&SubjectFields>) -> RewriteContext<'_> {
    RewriteContext { certificate, server_name: None, address: "192.0.2.7".parse().unwrap() }
}

fn rewritten(
    rewrite: &Rewrite,
    certificate: Option<&SubjectFields>,
) -> Result<Vec<u8>, RewriteError> {
    let Ok(Decoded::Complete { value: connect, consumed }) = decode_connect(CONNECT, 1000) else {
        panic!("{:?}", decode_connect(CONNECT, 1000));
    };
    assert_eq!(consumed, CONNECT.len());
    rewrite.apply(&connect, &context(certificate), Some(30))
}

#[test]
fn the_certificate_overrides_the_identity_in_the_connect() {
    let subject = subject();
    let rewrite = Rewrite {
        username: Some(template("{cn}")),
        password: Some(template("{address}")),
        client_id: Some(template("{cn}:{client_id}")),
        user_properties: vec![("cn".into(), template("{san_uri}"))],
    };
    let packet = rewritten(&rewrite, Some(&subject)).unwrap();
    let connect = decode_connect(&packet, 1000).unwrap().value().unwrap();
    assert_eq!(connect.username, Some(&b"meter-7"[..]));
    assert_eq!(connect.password, Some(&b"192.0.2.7"[..]));
    assert_eq!(connect.client_id, b"meter-7:c");
    assert_eq!(connect.keep_alive, 30);
    let properties: Vec<_> = connect.properties.iter().map(|one| one.value).collect();
    let expected =
        [PropertyValue::Pair(b"site", b"x"), PropertyValue::Pair(b"cn", b"urn:device:7")];
    assert_eq!(properties, expected, "its own is not there twice");
}

#[test]
fn a_client_without_a_required_field_is_refused() {
    let with = |text| Rewrite { username: Some(template(text)), ..Rewrite::default() };
    let subject = subject();
    for (text, certificate, missing) in [
        ("{cn}", None, "cn"),
        ("{serial}", Some(&subject), "serial"),
        ("x{san_email}", Some(&subject), "san_email"),
        ("{sni}", Some(&subject), "sni"),
    ] {
        let refused = rewritten(&with(text), certificate);
        assert_eq!(refused, Err(RewriteError::Missing(missing)));
    }
    let long = Rewrite { username: Some(template(&"x".repeat(70_000))), ..Rewrite::default() };
    assert!(matches!(rewritten(&long, None), Err(RewriteError::TooLong(_))));
}

#[test]
fn section_3_1_2_9_a_password_alone_is_for_5_0() {
    let rewrite = Rewrite { password: Some(template("{address}")), ..Rewrite::default() };
    for (packet, is_good) in [
        (&b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01c"[..], false),
        (b"\x10\x0e\x00\x04MQTT\x05\x02\x00\x3c\x00\x00\x01c", true),
    ] {
        let connect = decode_connect(packet, 1000).unwrap().value().unwrap();
        let rewritten = rewrite.apply(&connect, &context(None), None);
        assert_eq!(rewritten.is_ok(), is_good, "{rewritten:?}");
    }
}

#[test]
fn properties_that_are_unknown_here_reach_the_broker() {
    let unknown = [0x21, 0, 9, 0x7e, 1, 2, 3];
    let connect = Connect {
        properties: Properties::new(&unknown),
        ..decode_connect(CONNECT, 1000).unwrap().value().unwrap()
    };
    let rewrite =
        Rewrite { user_properties: vec![("cn".into(), template("a"))], ..Rewrite::default() };
    let written = rewrite.properties(&connect, &context(None)).unwrap();
    assert_eq!(written[..3], unknown[..3]);
    assert!(written.ends_with(&unknown[3..]), "{written:?}");
    assert_eq!(Properties::new(&written).iter().count(), 2);
}
