//! Which sessions resume after a reload, with real handshakes in memory.

use super::testing::{Ca, IN_2027, MemoryFolder, connect, pair, settings, with_client_ca};
use super::{ClientAuth, ServerSettings, Store, TicketKeys, session_value};
use rustls::client::{Resumption, Tls12Resumption};
use rustls::crypto::aws_lc_rs;
use rustls::server::StoresServerSessions;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, SupportedProtocolVersion};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tidegate_runtime::secret::Secret;

/// Tickets in both versions, and session ids.
const MODES: [(&SupportedProtocolVersion, Tls12Resumption); 3] = [
    (&TLS13, Tls12Resumption::Disabled),
    (&TLS12, Tls12Resumption::SessionIdOrTickets),
    (&TLS12, Tls12Resumption::SessionIdOnly),
];

type ResumptionMode = (&'static SupportedProtocolVersion, Tls12Resumption);

/// A listener that may request client certificates, and a client that keeps its tickets.
struct Fixture {
    folder: MemoryFolder,
    store: Store,
    settings: ServerSettings,
    client: Arc<ClientConfig>,
}

impl Fixture {
    fn new((version, tls12): ResumptionMode, settings: &ServerSettings) -> Self {
        let devices = Ca::new("devices");
        let mut folder = MemoryFolder::with(&pair());
        folder.write("devices.crt", &devices.pem());
        let store = Store::load("mqtts", settings, &folder.files()).unwrap();
        let provider = aws_lc_rs::default_provider();
        let mut client = devices.client_config("device-1", version, provider);
        client.resumption = Resumption::in_memory_sessions(8).tls12_resumption(tls12);
        Self { folder, store, settings: settings.clone(), client: Arc::new(client) }
    }

    fn reload(&self) {
        self.store.commit(self.store.prepare(&self.settings, &self.folder.files()).unwrap());
    }

    /// Connects once, and returns the kind of handshake.
    fn connect(&self) -> Result<HandshakeKind, rustls::Error> {
        connect(&self.client, &self.store.server_config())
    }
}

#[test]
fn tickets_outlive_a_reload_after_which_the_same_clients_are_accepted() {
    type Change = fn(&mut MemoryFolder);
    let changes: [(&str, Change, bool); 4] = [
        ("unchanged files", |_| {}, true),
        ("a renewed server certificate", |folder| folder.write_pair("server", &pair()), true),
        (
            "a bundle that is written differently and says the same",
            |folder| {
                let bundle = folder.text("devices.crt").to_owned();
                folder.write("devices.crt", &format!("two, the same\n{bundle}{bundle}"));
            },
            true,
        ),
        (
            "another authority beside the first",
            |folder| {
                let bundle = folder.text("devices.crt").to_owned();
                folder.write("devices.crt", &(bundle + &Ca::new("others").pem()));
            },
            false,
        ),
    ];
    for (what, change, resumes) in changes {
        for mode in MODES {
            let mut fixture =
                Fixture::new(mode, &with_client_ca("devices.crt", ClientAuth::Required));
            assert_eq!(fixture.connect(), Ok(HandshakeKind::Full));
            assert_eq!(fixture.connect(), Ok(HandshakeKind::Resumed));
            change(&mut fixture.folder);
            fixture.reload();
            let expected = if resumes { HandshakeKind::Resumed } else { HandshakeKind::Full };
            assert_eq!(fixture.connect(), Ok(expected), "{what} {mode:?}");
        }
    }
}

#[test]
fn a_client_of_a_removed_ca_cannot_resume() {
    for auth in [ClientAuth::Required, ClientAuth::Optional] {
        for mode in MODES {
            let mut fixture = Fixture::new(mode, &with_client_ca("devices.crt", auth));
            assert_eq!(fixture.connect(), Ok(HandshakeKind::Full));
            fixture.folder.write("devices.crt", &Ca::new("others").pem());
            fixture.reload();
            let refused = fixture.connect().unwrap_err();
            let is_about_the_certificate = matches!(refused, rustls::Error::InvalidCertificate(_));
            assert!(is_about_the_certificate, "{auth:?} {mode:?}: {refused}");
        }
    }
}

#[test]
fn a_ticket_of_one_listener_is_invalid_on_another() {
    for mode in MODES {
        let mut fixture = Fixture::new(mode, &settings());
        assert_eq!(fixture.connect(), Ok(HandshakeKind::Full));
        fixture.store = Store::load("other", &settings(), &fixture.folder.files()).unwrap();
        assert_eq!(fixture.connect(), Ok(HandshakeKind::Full));
    }
}

#[test]
fn a_client_resumes_on_another_instance_of_the_tier() {
    let shared = ServerSettings {
        tickets: TicketKeys::Shared(vec![Secret::new("tier".into())]),
        ..with_client_ca("devices.crt", ClientAuth::Required)
    };
    for mode in MODES {
        let mut fixture = Fixture::new(mode, &shared);
        assert_eq!(fixture.connect(), Ok(HandshakeKind::Full));
        fixture.store = Store::load("mqtts", &shared, &fixture.folder.files()).unwrap();
        // Sessions with an id are only known where they began.
        let expected = match mode {
            (_, Tls12Resumption::SessionIdOnly) => HandshakeKind::Full,
            _ => HandshakeKind::Resumed,
        };
        assert_eq!(fixture.connect(), Ok(expected), "{mode:?}");
    }
}

#[test]
fn by_default_only_tls_13_resumes_by_the_secret_of_the_tier() {
    let secrets = vec![Secret::new("tier".into())];
    let default =
        ServerSettings { tickets: TicketKeys::SharedTls13(secrets.clone()), ..settings() };
    let shared = ServerSettings { tickets: TicketKeys::Shared(secrets), ..settings() };
    for mode in MODES {
        let mut fixture = Fixture::new(mode, &default);
        assert_eq!(fixture.connect(), Ok(HandshakeKind::Full));
        assert_eq!(fixture.connect(), Ok(HandshakeKind::Resumed));
        fixture.store = Store::load("mqtts", &shared, &fixture.folder.files()).unwrap();
        let resumes = fixture.connect() == Ok(HandshakeKind::Resumed);
        assert_eq!(resumes, mode.0.version == rustls::ProtocolVersion::TLSv1_3, "{mode:?}");
    }
}

#[test]
fn without_tickets_every_handshake_is_a_full_one() {
    let settings = ServerSettings { tickets: TicketKeys::Off, ..settings() };
    for mode in MODES {
        let fixture = Fixture::new(mode, &settings);
        for _ in 0..2 {
            assert_eq!(fixture.connect(), Ok(HandshakeKind::Full), "{mode:?}");
        }
    }
}

/// Records what rustls stores of a session.
#[derive(Debug, Default)]
struct Spy(Mutex<Vec<Vec<u8>>>);

impl StoresServerSessions for Spy {
    fn put(&self, _key: Vec<u8>, session: Vec<u8>) -> bool {
        self.0.lock().unwrap().push(session);
        true
    }

    fn get(&self, _key: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn take(&self, _key: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn can_cache(&self) -> bool {
        true
    }
}

#[test]
fn a_session_ends_with_the_certificate_of_its_client() {
    // The test certificates are valid from 1975 to 4096.
    let in_5000 = 95_617_584_000;
    for mode in [&TLS12, &TLS13].map(|version| (version, Tls12Resumption::SessionIdOnly)) {
        for (auth, ends) in [(ClientAuth::Required, true), (ClientAuth::Off, false)] {
            let settings =
                ServerSettings { tickets: TicketKeys::Off, ..with_client_ca("devices.crt", auth) };
            let fixture = Fixture::new(mode, &settings);
            let spy = Arc::new(Spy::default());
            let mut config = (*fixture.store.server_config()).clone();
            config.session_storage = Arc::<Spy>::clone(&spy);
            config.send_tls13_tickets = 1;
            assert_eq!(connect(&fixture.client, &config.into()), Ok(HandshakeKind::Full));
            let sessions = spy.0.lock().unwrap();
            let [session] = &sessions[..] else {
                panic!("{} sessions", sessions.len());
            };
            assert!(
                session_value::is_valid_at(session, IN_2027, &BTreeMap::new()),
                "{mode:?} {auth:?}"
            );
            assert_eq!(
                session_value::is_valid_at(session, in_5000, &BTreeMap::new()),
                !ends,
                "{mode:?} {auth:?}"
            );
        }
    }
}
