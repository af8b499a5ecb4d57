//! Names of a client for logs and operators, besides its id and address.

use tidegate_api::client_query::{NAME_BYTES, beginning};
use tidegate_tier::rules::{NameDoubt, NameDoubts};

/// User name, and names from TLS and the WebSocket upgrade. Most clients have one or none, so all
/// share one allocation. The few that have [`NameDoubts`] keep them among the names, as a number.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct ClientNames(pub(super) Option<Box<str>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameField {
    /// From the CONNECT.
    User,
    /// The common name of the client's certificate.
    Certificate,
    /// The server name that the client requested in TLS.
    Server,
    /// The path of the client's WebSocket, without the query, which may contain a token.
    Path,
    /// The `Origin` header.
    Origin,
    /// The `User-Agent` header.
    Agent,
    /// The serial number of the client's certificate.
    Serial = 7,
    /// The common name of a certificate that was refused. Anybody can claim any name that way, so
    /// it is only shown to operators, and decides nothing.
    UnverifiedCertificate,
    /// The serial number of that certificate.
    UnverifiedSerial,
}

/// A client's certificate, for operators. Rules get only the verified common name, in
/// [`tidegate_tier::rules::ClientFacts`].
#[derive(Clone, Copy, Debug)]
pub struct ShownCertificate<'a> {
    /// The common name of a certificate that was verified.
    pub common_name: Option<&'a str>,
    /// The serial number of that certificate.
    pub serial: Option<&'a str>,
    /// The common name of a certificate that was refused.
    pub unverified_common_name: Option<&'a str>,
    /// The serial number of that certificate.
    pub unverified_serial: Option<&'a str>,
}

impl ShownCertificate<'_> {
    /// Whether an operator's text is its common name or its serial number. Tools print the latter
    /// in either case, and some with colons.
    pub fn is_named(&self, text: &str) -> bool {
        let name = Some(beginning(text, NAME_BYTES));
        let digits = text.chars().filter(|c| *c != ':').map(|c| c.to_ascii_uppercase());
        let mut serials = self.serial.into_iter().chain(self.unverified_serial);
        [self.common_name, self.unverified_common_name].contains(&name)
            || serials.any(|serial| serial.chars().eq(digits.clone()))
    }
}

/// Separates the names. Neither MQTT strings (3.1.1 §1.5.3) nor host names contain it.
const SEPARATOR: char = '\0';

/// Longest user agent that is kept. The rest of what browsers send is of little use.
const AGENT_BYTES: usize = 64;

/// The position of the doubts. Positions never change, because a hand-over passes the whole text.
const DOUBTS: usize = 6;

const PARTS: usize = NameField::UnverifiedSerial as usize + 1;

impl ClientNames {
    pub(super) fn set(&mut self, name: NameField, text: &str) {
        let bytes_max = if name == NameField::Agent { AGENT_BYTES } else { NAME_BYTES };
        let kept = beginning(text, bytes_max).replace(SEPARATOR, " ");
        if kept.is_empty() {
            return;
        }
        self.replace(name as usize, &kept);
        let doubt = match name {
            NameField::User => NameDoubt::UsernameCut,
            NameField::Certificate => NameDoubt::CnCut,
            NameField::Server => NameDoubt::SniCut,
            _ => return,
        };
        self.doubt(doubt, text.len() > bytes_max);
    }

    /// Records whether a doubt holds, for the listener's rules.
    pub(super) fn doubt(&mut self, doubt: NameDoubt, holds: bool) {
        let before = self.doubts();
        let after = before.with(doubt, holds);
        if after != before {
            self.replace(DOUBTS, &after.0.to_string());
        }
    }

    pub(super) fn doubts(&self) -> NameDoubts {
        NameDoubts(self.part(DOUBTS).and_then(|number| number.parse().ok()).unwrap_or(0))
    }

    fn replace(&mut self, at: usize, text: &str) {
        let mut parts: [&str; PARTS] = Default::default();
        let held = self.0.as_deref().unwrap_or_default();
        for (slot, part) in parts.iter_mut().zip(held.split(SEPARATOR)) {
            *slot = part;
        }
        parts[at] = text;
        let used = parts.iter().rposition(|part| !part.is_empty()).map_or(0, |last| last + 1);
        self.0 = Some(parts[..used].join(SEPARATOR.encode_utf8(&mut [0; 4])).into());
    }

    pub(super) fn get(&self, name: NameField) -> Option<&str> {
        self.part(name as usize)
    }

    /// The names of the client's certificate.
    pub(super) fn certificate(&self) -> ShownCertificate<'_> {
        ShownCertificate {
            common_name: self.get(NameField::Certificate),
            serial: self.get(NameField::Serial),
            unverified_common_name: self.get(NameField::UnverifiedCertificate),
            unverified_serial: self.get(NameField::UnverifiedSerial),
        }
    }

    fn part(&self, at: usize) -> Option<&str> {
        let text = self.0.as_deref()?.split(SEPARATOR).nth(at)?;
        (!text.is_empty()).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_kept_apart_whatever_is_in_them() {
        let mut identity = ClientNames::default();
        assert_eq!(identity.get(NameField::User), None);
        identity.set(NameField::Server, "mqtt.example");
        identity.set(NameField::Certificate, "meter\x007");
        identity.set(NameField::User, "");
        assert_eq!(identity.get(NameField::User), None);
        identity.set(NameField::User, &"\u{fc}".repeat(100));
        assert_eq!(identity.get(NameField::User), Some(&*"\u{fc}".repeat(64)));
        assert_eq!(identity.get(NameField::Certificate), Some("meter 7"));
        assert_eq!(identity.get(NameField::Server), Some("mqtt.example"));
    }

    #[test]
    fn a_refused_certificate_is_found_by_its_names_and_is_no_verified_one() {
        let mut identity = ClientNames::default();
        identity.set(NameField::UnverifiedCertificate, &"m".repeat(200));
        identity.set(NameField::UnverifiedSerial, "7A5C");
        assert_eq!(identity.get(NameField::Certificate), None);
        assert_eq!(identity.doubts(), NameDoubts::default());
        for (text, expected) in [
            (&*"m".repeat(200), true),
            ("7a:5c", true),
            ("7A5C", true),
            ("7A", false),
            ("m", false),
        ] {
            assert_eq!(identity.certificate().is_named(text), expected, "{text}");
        }
    }

    #[test]
    fn a_name_counts_as_cut_only_if_a_part_of_it_is_missing() {
        let mut identity = ClientNames::default();
        for (bytes, is_cut) in [(NAME_BYTES, false), (NAME_BYTES + 1, true), (1, false)] {
            identity.set(NameField::User, &"x".repeat(bytes));
            identity.set(NameField::Agent, &"x".repeat(1000));
            assert_eq!(
                identity.doubts(),
                NameDoubts::default().with(NameDoubt::UsernameCut, is_cut)
            );
        }
    }
}
