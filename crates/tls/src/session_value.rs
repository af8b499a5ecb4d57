//! Decides whether a session may still be resumed, by what rustls stores of it.
//!
//! rustls verifies a client certificate only in the full handshake, and each resumption yields a
//! new ticket, so a device with an expired certificate could resume forever. rustls does not expose
//! the client of a ticket, so the certificate is read from the serialised session
//! (`ServerSessionValue` of rustls 0.23). If that format changes, clients make full handshakes, and
//! the tests of this file fail.

use super::files::facts::end_and_issuer_of;
use std::collections::BTreeMap;
use tidegate_wire::reader::Reader;

/// Whether a session may resume at this time, in seconds since the epoch: the client's certificate
/// and its CAs have to be valid. `authorities` has the expiry of each CA by its canonical name.
pub(super) fn is_valid_at(session: &[u8], now: u64, authorities: &BTreeMap<Vec<u8>, i64>) -> bool {
    let Some(chain) = client_certificates(session) else {
        return false;
    };
    let Some(chain) = chain else {
        return true;
    };
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    let mut chain = Reader::new(chain);
    let mut is_own = true;
    let mut needs_intermediates = false;
    while !chain.is_empty() {
        let Some((end, issuer)) = read_u24_prefixed(&mut chain).and_then(end_and_issuer_of) else {
            return false;
        };
        let is_signed = authorities.get(&issuer).is_none_or(|end| now <= *end);
        // The session does not record which intermediates were on the verified path. So if any has
        // expired, a full handshake has to decide.
        let may_be_needed = is_own || needs_intermediates;
        if !is_signed || (may_be_needed && now > end) {
            return false;
        }
        if is_own {
            // If the client's issuer is in `client_ca`, its intermediates do not matter. A device
            // may send an expired copy of a CA whose renewal is listed there.
            needs_intermediates = !authorities.contains_key(&issuer);
        }
        is_own = false;
    }
    !is_own
}

/// The certificates that the client sent, its own first, if there were any. `None`: this is not a
/// session.
#[expect(clippy::option_option, reason = "no session, and a session without a certificate")]
fn client_certificates(session: &[u8]) -> Option<Option<&[u8]>> {
    const SUITE_BYTES: usize = 2;
    let mut reader = Reader::new(session);
    read_version(&mut reader)?;
    reader.take(SUITE_BYTES)?;
    let secret_bytes = reader.u8()?;
    reader.take(secret_bytes.into())?;
    let _extended_master_secret = read_flag(&mut reader)?;
    if !read_flag(&mut reader)? {
        return Some(None);
    }
    read_u24_prefixed(&mut reader).map(Some)
}

/// Whether the session is one of TLS 1.3. The secret in any other opens the recorded connection.
pub(super) fn is_tls13(session: &[u8]) -> bool {
    read_version(&mut Reader::new(session)) == Some([3, 4])
}

/// Reads the beginning of a session: the server name, and the version.
fn read_version(reader: &mut Reader<'_>) -> Option<[u8; 2]> {
    if read_flag(reader)? {
        let name_bytes = reader.u8()?;
        reader.take(name_bytes.into())?;
    }
    reader.array()
}

fn read_flag(reader: &mut Reader<'_>) -> Option<bool> {
    match reader.u8()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

/// Bytes after their length, which has three bytes.
fn read_u24_prefixed<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let [high, middle, low] = reader.array()?;
    let length = u32::from_be_bytes([0, high, middle, low]);
    reader.take(usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_session_is_not_resumed() {
        let plain = [&[0, 3, 4, 19, 1, 2, 9, 9, 1, 0][..], &[0; 20]].concat();
        let none = BTreeMap::new();
        assert_eq!(client_certificates(&plain), Some(None));
        let empty_chain = [0, 3, 4, 19, 1, 0, 1, 1, 0, 0, 0];
        let no_certificate = [0, 3, 4, 19, 1, 0, 1, 1, 0, 0, 3, 0, 0, 0];
        assert!(!is_valid_at(&no_certificate, 0, &none));
        assert!(!is_valid_at(&empty_chain, 0, &none));
        for other in [&b""[..], b"\x02", &plain[..8], &[0xff; 60]] {
            assert_eq!(client_certificates(other), None, "{other:02x?}");
            assert!(!is_valid_at(other, 0, &none));
        }
    }

    #[test]
    fn a_session_lasts_to_the_last_second_of_the_certificate_and_of_each_ca() {
        use crate::testing::{IN_2027, certificate};
        let prefixed = |bytes: &[u8]| {
            [&u32::try_from(bytes.len()).unwrap().to_be_bytes()[1..], bytes].concat()
        };
        let now = IN_2027.cast_signed();
        // Seconds left: of the client's certificate, its intermediate, and the CA of each.
        for (left, expected) in [
            ([0, 0, 0, 0], true),
            ([-1, 0, 0, 0], false),
            ([0, -1, 0, 0], true),
            ([0, 0, -1, 0], false),
            ([0, 0, 0, -1], false),
        ] {
            let own = certificate("device", now - 100, now + left[0]);
            let sent = certificate("intermediate", now - 100, now + left[1]);
            let chain = [prefixed(&own.der), prefixed(&sent.der)].concat();
            let session = [vec![0, 3, 4, 19, 1, 0, 1, 1], prefixed(&chain)].concat();
            let ends = BTreeMap::from([(own.issuer, now + left[2]), (sent.issuer, now + left[3])]);
            assert_eq!(is_valid_at(&session, IN_2027, &ends), expected, "{left:?}");
            let are_sent_valid = left[0] == 0 && left[1] == 0;
            let unlisted = BTreeMap::new();
            assert_eq!(is_valid_at(&session, IN_2027, &unlisted), are_sent_valid, "{left:?}");
        }
    }
}
