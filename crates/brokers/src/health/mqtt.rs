//! The mqtt probe: CONNECT, CONNACK, DISCONNECT, as a client would.
//!
//! | CONNACK v5 | v3 | verdict |
//! |---|---|---|
//! | 0x00 | 0 | up |
//! | 0x88 server unavailable, 0x89 busy, 0x97 quota exceeded, 0x9f connection rate exceeded | 3 | full: alive, a later probe may succeed |
//! | 0x9c use another server, 0x9d server moved | - | draining |
//! | 0x85 client id, 0x86 user or password, 0x87 not authorized, 0x8a banned, 0x8c method | 2, 4, 5 | up, with advice |
//! | 0x84 unsupported protocol version | 1 | up, with advice |
//! | everything else | | down |
//!
//! A broker that refuses the probe's identity works, so this is a warning. If it meant down, a
//! probe password changed on all brokers would take down the whole tier. A probe without a login
//! expects the refusal, and gets no warning. Some brokers refuse by closing the connection, which a
//! second connection tells from a broker at its limit. That gets a warning, because a missing PROXY
//! header looks the same.
//!
//! Not supported on purpose: properties, enhanced authentication, subscriptions.

use super::dial::{ConnectOptions, ProbeDeadline};
use super::mqtt_connection::MqttConnection;
use super::outcome::{ProbeError, ProbeOutcome};
use std::time::Duration;
use tidegate_runtime::secret::Secret;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ProbeResult;
use tidegate_tier::health::probe_sharing::endpoint_key;
use tidegate_wire::mqtt::{
    Connect, DISCONNECT, Decoded, FirstReply, Properties, Version, code_description,
    decode_first_reply, encode_connect,
};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const REPLY_BYTES_MAX: usize = 1024;

/// A broker that closes every connection has done so by then, beyond twice the time that it took
/// before.
const CLOSE_TIME: Duration = Duration::from_millis(200);

/// The broker drops a probe that disappeared after 1.5 times this.
const KEEP_ALIVE_S: u16 = 10;

/// The CONNECT of a probe: with clean start, without a will or properties. `level`: 4 (3.1.1) or 5.
pub(super) fn connect<'a>(
    level: u8,
    client_id: &'a str,
    username: Option<&'a str>,
    password: Option<&'a Secret>,
) -> Connect<'a> {
    Connect {
        version: if level == 5 { Version::V5 } else { Version::V311 },
        bridge: false,
        client_id: client_id.as_bytes(),
        clean_start: true,
        keep_alive: KEEP_ALIVE_S,
        username: username.map(str::as_bytes),
        password: password.map(|password| password.expose().as_bytes()),
        will: None,
        properties: Properties::EMPTY,
    }
}

/// The client id of the probe for one endpoint of one pool. Brokers of a cluster share client ids
/// and close the older of two connections with the same one, so no two checkers may share an id:
/// `configured` contains the instance, the suffix the pool and the endpoint.
pub(super) fn client_id(configured: &str, pool: &str, endpoint: EndpointId) -> String {
    let suffix = xxh3_64_with_seed(pool.as_bytes(), endpoint_key(endpoint)) >> 32;
    format!("{configured}-{suffix:08x}")
}

pub(super) async fn probe(
    endpoint: EndpointId,
    connect: &Connect<'_>,
    connect_options: impl Into<ConnectOptions<'_>>,
    deadline: &ProbeDeadline,
) -> Result<ProbeOutcome, ProbeError> {
    let mut packet = Vec::new();
    if encode_connect(connect, &mut packet).is_err() {
        return Err(ProbeError::Local("a field of the probe's CONNECT is too long".to_owned()));
    }
    let connect_options = connect_options.into();
    let mut connection = MqttConnection::open(endpoint.addr(), connect_options, deadline).await?;
    connection.send(&packet, deadline).await?;
    let has_login = connect.username.or(connect.password).is_some();
    let code = match read_code(&mut connection, &mut Vec::new(), connect.version, deadline).await {
        // A reset is a close, too.
        Err(ProbeError::Broken { .. }) if !has_login => None,
        code => code?,
    };
    let Some(code) = code else {
        let took = deadline.elapsed();
        if !has_login && waits_for_connect(endpoint, connect_options, deadline).await {
            let advice =
                "closed before CONNACK: check proxy_protocol and tls, or give the probe a login";
            return Ok(ProbeOutcome::Verdict {
                result: ProbeResult::Up(took),
                advice: Some(advice.to_owned()),
            });
        }
        let result = if has_login { ProbeResult::Down } else { ProbeResult::Silent };
        return Ok(result("closed before CONNACK".to_owned()).into());
    };
    let outcome = match (connect.level(), code) {
        (5, 0x86 | 0x87) | (4, 4 | 5) if !has_login => {
            Ok(ProbeResult::Up(deadline.elapsed()).into())
        }
        (level, _) => classify(level, code, deadline.elapsed()),
    };
    // After a CONNACK with an error the broker closes and reads nothing more [MQTT-3.2.2-7]. After
    // a successful one a DISCONNECT is needed: brokers log a FIN without one as an error, at
    // every probe.
    if code == 0 && connection.send(DISCONNECT, deadline).await.is_err() {
        return outcome;
    }
    connection.close(deadline).await;
    outcome
}

/// Tells a broker that closes to refuse a login from one that closes every connection, as at its
/// limit: the first keeps a connection open on which nothing was sent.
async fn waits_for_connect(
    endpoint: EndpointId,
    connect_options: ConnectOptions<'_>,
    deadline: &ProbeDeadline,
) -> bool {
    let patience = deadline.elapsed() * 2 + CLOSE_TIME;
    let Ok(mut connection) = MqttConnection::open(endpoint.addr(), connect_options, deadline).await
    else {
        return false;
    };
    timeout(patience, connection.read(&mut Vec::new(), 1, "CONNACK", deadline)).await.is_err()
}

/// Reads the CONNACK. `received` keeps the bytes behind it. `None`: the broker has closed the
/// connection.
pub(super) async fn read_code(
    connection: &mut MqttConnection,
    received: &mut Vec<u8>,
    version: Version,
    deadline: &ProbeDeadline,
) -> Result<Option<u8>, ProbeError> {
    loop {
        match decode_first_reply(received, version, REPLY_BYTES_MAX) {
            Ok(Decoded::Complete { value: FirstReply::Connack(connack), consumed }) => {
                let code = connack.code;
                received.drain(..consumed);
                return Ok(Some(code));
            }
            Ok(Decoded::Incomplete { .. }) if received.len() < REPLY_BYTES_MAX => {}
            Ok(Decoded::Incomplete { .. }) => {
                return Err(ProbeError::BadResponse("CONNACK too long".to_owned()));
            }
            // AUTH is invalid too: a probe offers no enhanced authentication.
            Ok(Decoded::Complete { .. }) | Err(_) => {
                return Err(ProbeError::BadResponse(
                    match received.first().copied().unwrap_or_default() {
                        0x20 => "malformed CONNACK".to_owned(),
                        byte => format!("no MQTT: first byte {byte:#04x}"),
                    },
                ));
            }
        }
        let limit = REPLY_BYTES_MAX - received.len();
        if !connection.read(received, limit, "CONNACK", deadline).await? {
            return Ok(None);
        }
    }
}

fn classify(version: u8, code: u8, took: Duration) -> Result<ProbeOutcome, ProbeError> {
    let reason = || format!("CONNACK {code:#04x} {}", code_description(code)).trim_end().to_owned();
    match (version, code) {
        (_, 0) => Ok(ProbeResult::Accepted(took).into()),
        (5, 0x88 | 0x89 | 0x97 | 0x9f) | (4, 3) => Ok(ProbeResult::Full(reason()).into()),
        (5, 0x9c | 0x9d) => Ok(ProbeResult::Draining(reason()).into()),
        // A broker that lacks the probe's version answers with the code of one that it has.
        (_, 0x01 | 0x84) => Ok(ProbeOutcome::Verdict {
            result: ProbeResult::Up(took),
            advice: Some(format!(
                "the broker refuses the probe's version of MQTT: {}; set health.version = {}",
                reason(),
                if version == 5 { 4 } else { 5 }
            )),
        }),
        _ if refuses_identity(version, code) => Ok(ProbeOutcome::Verdict {
            result: ProbeResult::Up(took),
            advice: Some(format!(
                "the broker refuses the probe's identity: {}; {}",
                reason(),
                advice(version, code)
            )),
        }),
        _ => Err(ProbeError::BadResponse(reason())),
    }
}

/// Whether a CONNACK refuses the client id or the login, which only a broker that works can do.
pub(super) const fn refuses_identity(version: u8, code: u8) -> bool {
    matches!((version, code), (5, 0x85 | 0x86 | 0x87 | 0x8a | 0x8c) | (4, 2 | 4 | 5))
}

/// What to do when a working broker refuses the probe. MQTT 3.1.1 has one code for a ban and for
/// missing rights.
const fn advice(version: u8, code: u8) -> &'static str {
    match (version, code) {
        (5, 0x8a) => {
            "the broker has banned the probe, as EMQX does when a client reconnects too often (flapping_detect); raise health.interval, \
             or set probe = \"http\""
        }
        (4, 5) => {
            "check client_id, username and password of the probe, and whether the broker has banned it for frequent reconnects"
        }
        _ => "check client_id, username and password of the probe",
    }
}

#[cfg(test)]
mod tests {
    use super::super::ProxyHeader;
    use super::super::outcome::OutcomeKind;
    use super::super::testing::{FakeEndpoint, closed_port, long_deadline, short_deadline};
    use super::*;
    use std::net::SocketAddr;

    fn plain() -> Connect<'static> {
        connect(5, "probe-1", None, None)
    }

    /// The probe's CONNECT in MQTT 5.0, written by hand from §3.1 of the specification.
    const CONNECT_V5: &[u8] = b"\x10\x14\x00\x04MQTT\x05\x02\x00\x0a\x00\x00\x07probe-1";

    async fn exchange(
        connect: Connect<'_>,
        header: ProxyHeader,
        connect_bytes: usize,
        reply: &[u8],
    ) -> (Vec<u8>, ProbeOutcome) {
        let fake = FakeEndpoint::bind().await;
        let deadline = long_deadline();
        let (received, outcome) = tokio::join!(
            fake.serve(|received| received.len() >= connect_bytes, reply),
            probe(fake.addr().into(), &connect, header, &deadline)
        );
        (received, outcome.into())
    }

    #[track_caller]
    fn down_reason(outcome: ProbeOutcome) -> String {
        match outcome {
            ProbeOutcome::Verdict { result: ProbeResult::Down(reason), .. } => reason,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn a_good_connack_is_up_and_followed_by_disconnect() {
        let (received, outcome) =
            exchange(plain(), ProxyHeader::None, CONNECT_V5.len(), b"\x20\x03\x00\x00\x00").await;
        assert_eq!(OutcomeKind::of(&outcome), OutcomeKind::Up, "{outcome:?}");
        assert_eq!(received, [CONNECT_V5, b"\xe0\x00"].concat());
    }

    #[tokio::test]
    async fn version_4_and_credentials_are_in_the_connect() {
        let password = Secret::new("secret".to_owned());
        let login = connect(4, "probe-1", Some("me"), Some(&password));
        let connect =
            b"\x10\x1f\x00\x04MQTT\x04\xc2\x00\x0a\x00\x07probe-1\x00\x02me\x00\x06secret";
        let (received, outcome) =
            exchange(login, ProxyHeader::None, connect.len(), b"\x20\x02\x00\x00").await;
        assert_eq!(OutcomeKind::of(&outcome), OutcomeKind::Up, "{outcome:?}");
        assert_eq!(received, [connect, &b"\xe0\x00"[..]].concat());
    }

    #[tokio::test]
    async fn the_proxy_header_comes_before_the_connect() {
        // 16 bytes, two IPv4 addresses and two ports; LOCAL: 16 bytes and an empty NOOP.
        for (header, command, length) in
            [(ProxyHeader::V2, 0x21, 28), (ProxyHeader::V2Local, 0x20, 19)]
        {
            let expected = length + CONNECT_V5.len();
            let (received, outcome) =
                exchange(plain(), header, expected, b"\x20\x03\x00\x00\x00").await;
            assert_eq!(OutcomeKind::of(&outcome), OutcomeKind::Up, "{outcome:?}");
            assert_eq!(received[..13], [b"\r\n\r\n\0\r\nQUIT\n", &[command][..]].concat());
            assert_eq!(received[length..expected], *CONNECT_V5, "{header:?}");
        }
    }

    #[tokio::test]
    async fn a_refusal_is_classified_by_its_code() {
        for (reply, expected) in [
            (&b"\x20\x03\x00\x97\x00"[..], OutcomeKind::Full),
            (b"\x20\x03\x00\x9c\x00", OutcomeKind::Draining),
            (b"\x20\x03\x00\x86\x00", OutcomeKind::Up),
            (b"\x20\x03\x00\x80\x00", OutcomeKind::Down),
            (b"\x20\x02\x00\x01", OutcomeKind::Up),
        ] {
            let (received, outcome) =
                exchange(plain(), ProxyHeader::None, CONNECT_V5.len(), reply).await;
            assert_eq!(OutcomeKind::of(&outcome), expected, "{reply:02x?}: {outcome:?}");
            assert_eq!(received, CONNECT_V5, "no DISCONNECT after a refusal");
        }
    }

    #[tokio::test]
    async fn a_broker_that_lacks_the_version_is_up_and_the_advice_names_the_other() {
        for (version, other) in [(5, "health.version = 4"), (4, "health.version = 5")] {
            for reply in [&b"\x20\x02\x00\x01"[..], b"\x20\x03\x00\x84\x00"] {
                let login = connect(version, "probe-1", Some("me"), None);
                let (_, outcome) =
                    exchange(login, ProxyHeader::None, CONNECT_V5.len(), reply).await;
                let ProbeOutcome::Verdict { result: ProbeResult::Up(_), advice } = outcome else {
                    panic!("{version}, {reply:02x?}: {outcome:?}");
                };
                assert!(advice.unwrap().ends_with(other));
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_connack_is_down() {
        let endless = [b'\x20', 0xff, 0xff, 0xff, 0xff].repeat(1000);
        for (reply, expected) in [
            (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "no MQTT: first byte 0x48"),
            (b"\xf0\x02\x18\x00", "no MQTT: first byte 0xf0"),
            (b"\x20\x01\x00", "malformed CONNACK"),
            (&endless, "malformed CONNACK"),
            (b"\x20\x02\x00", "closed before CONNACK"),
            (b"", "closed before CONNACK"),
        ] {
            let login = connect(5, "probe-1", Some("me"), None);
            let (_, outcome) =
                exchange(login, ProxyHeader::None, CONNECT_V5.len() + 4, reply).await;
            assert_eq!(down_reason(outcome), expected);
        }
    }

    /// Probes a broker without a login. It closes each connection after `bytes` bytes, with a reset
    /// if more have arrived.
    async fn probe_closing_after(bytes: usize) -> ProbeOutcome {
        use tokio::io::AsyncReadExt as _;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (endpoint, connect) = (listener.local_addr().unwrap().into(), plain());
        let deadline = long_deadline();
        let broker = async {
            loop {
                listener.accept().await.unwrap().0.read_exact(&mut vec![0; bytes]).await.ok();
            }
        };
        tokio::select! {
            outcome = probe(endpoint, &connect, ProxyHeader::None, &deadline) => outcome.into(),
            () = broker => unreachable!(),
        }
    }

    #[tokio::test]
    async fn a_broker_that_refuses_a_probe_without_a_login_by_a_close_or_a_reset_is_up() {
        for bytes in [CONNECT_V5.len(), 1] {
            let outcome = probe_closing_after(bytes).await;
            let is_up = matches!(
                outcome,
                ProbeOutcome::Verdict { result: ProbeResult::Up(_), advice: Some(_) }
            );
            assert!(is_up, "{bytes}: {outcome:?}");
        }
    }

    #[tokio::test]
    async fn a_broker_that_closes_every_connection_is_not_up() {
        let outcome = probe_closing_after(0).await;
        let is_up = matches!(outcome, ProbeOutcome::Verdict { result: ProbeResult::Up(_), .. });
        assert!(!is_up, "{outcome:?}");
    }

    #[tokio::test]
    async fn a_refused_login_is_a_warning_only_if_the_probe_has_one() {
        for (username, bytes) in [(None, CONNECT_V5.len()), (Some("me"), CONNECT_V5.len() + 4)] {
            let login = connect(5, "probe-1", username, None);
            let (_, outcome) =
                exchange(login, ProxyHeader::None, bytes, b"\x20\x03\x00\x87\x00").await;
            let ProbeOutcome::Verdict { result: ProbeResult::Up(_), advice } = outcome else {
                panic!("{outcome:?}");
            };
            assert_eq!(advice.is_some(), username.is_some());
        }
    }

    #[tokio::test]
    async fn a_silent_broker_is_down_at_the_deadline() {
        let fake = FakeEndpoint::bind().await;
        let (deadline, connect) = (short_deadline(), plain());
        let (_, outcome) = tokio::join!(
            fake.serve(|_| false, b""),
            probe(fake.addr().into(), &connect, ProxyHeader::None, &deadline)
        );
        let silent = ProbeResult::Silent("CONNACK timed out after 50ms".to_owned());
        let outcome = outcome.map_or_else(ProbeOutcome::from, Into::into);
        assert!(
            matches!(&outcome, ProbeOutcome::Verdict { result, .. } if *result == silent),
            "{outcome:?}"
        );
    }

    #[tokio::test]
    async fn a_closed_port_is_refused() {
        let deadline = long_deadline();
        let outcome = probe(closed_port().into(), &plain(), ProxyHeader::None, &deadline).await;
        let outcome = ProbeOutcome::from(outcome);
        assert!(
            matches!(outcome, ProbeOutcome::Verdict { result: ProbeResult::Refused, .. }),
            "{outcome:?}"
        );
    }

    #[test]
    fn the_advice_for_a_banned_probe_names_flapping_and_not_the_password() {
        let advice_for = |version, code| match classify(version, code, Duration::ZERO).unwrap() {
            ProbeOutcome::Verdict { advice: Some(advice), .. } => advice,
            other => panic!("{other:?}"),
        };
        let banned = advice_for(5, 0x8a);
        assert!(banned.contains("interval") && !banned.contains("password"), "{banned}");
        assert!(advice_for(4, 5).contains("password") && advice_for(4, 5).contains("banned"));
        for (version, code) in [(5, 0x86), (4, 4), (5, 0x85)] {
            assert!(advice_for(version, code).ends_with("username and password of the probe"));
        }
    }

    #[test]
    fn every_code_has_its_verdict() {
        for code in 0..=u8::MAX {
            let v5 = match code {
                0 | 1 | 0x84..=0x87 | 0x8a | 0x8c => OutcomeKind::Up,
                0x88 | 0x89 | 0x97 | 0x9f => OutcomeKind::Full,
                0x9c | 0x9d => OutcomeKind::Draining,
                _ => OutcomeKind::Down,
            };
            let v4 = match code {
                0..=2 | 4 | 5 | 0x84 => OutcomeKind::Up,
                3 => OutcomeKind::Full,
                _ => OutcomeKind::Down,
            };
            for (version, expected) in [(5, v5), (4, v4)] {
                let outcome = ProbeOutcome::from(classify(version, code, Duration::ZERO));
                assert_eq!(OutcomeKind::of(&outcome), expected, "v{version} {code:#04x}");
                let advice = matches!(&outcome, ProbeOutcome::Verdict { advice: Some(_), .. });
                assert_eq!(
                    advice,
                    expected == OutcomeKind::Up && code != 0,
                    "v{version} {code:#04x}"
                );
            }
        }
        assert_eq!(
            classify(5, 0x80, Duration::ZERO).unwrap_err().to_string(),
            "CONNACK 0x80 unspecified error"
        );
        assert_eq!(classify(4, 0x77, Duration::ZERO).unwrap_err().to_string(), "CONNACK 0x77");
    }

    #[test]
    fn client_ids_differ_by_endpoint_and_pool() {
        let one: EndpointId = SocketAddr::from(([127, 0, 0, 1], 1883)).into();
        let other: EndpointId = SocketAddr::from(([127, 0, 0, 1], 1884)).into();
        let mut ids = vec![
            client_id("tidegate-probe-lb-1", "a", one),
            client_id("tidegate-probe-lb-1", "a", other),
            client_id("tidegate-probe-lb-1", "b", one),
            client_id("tidegate-probe-lb-2", "a", one),
        ];
        assert!(ids[0].starts_with("tidegate-probe-lb-1-"));
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), 4);
    }
}
