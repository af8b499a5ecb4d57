//! Generated lives of CAs, played against a store and compared with a model.
//!
//! Each step is an event at a CA. Its two files then reach the instance in either order, and the
//! instance notices each of them by its watch, a reload or a restart. Five invariants hold:
//!
//! 1. A device that a list in the files revokes is out, or `check` or a problem says why not.
//! 2. A reload is only refused if accepting it could let in a device that was out.
//! 3. No device gets back in because the list of its CA has vanished from the file.
//! 4. A device of a trusted CA that nobody has revoked gets in, unless a list is missing.
//! 5. Unless `crl_missing` accepts that, no device gets in without a list of its CA.
//!
//! Revocation fails at such events rather than with ordinary lists. After a change of its rules,
//! play more lives: `PROPTEST_CASES=2000 cargo test -p tidegate-tls ca_life`. `tests/it/lockout.rs`
//! moves and removes real listeners.

use super::*;
use crate::testing::{Ca, CrlOptions, IN_2027, MemoryFolder, pair, params, with_client_ca};
use crate::{ClientAuth, CrlMissing, OnRevoked};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use rcgen::{BasicConstraints, IsCa};
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::time::Duration;

const CAS_MAX: usize = 7;

/// Every CA has a device with this serial number, and one with [`own_serial`].
const COMMON_SERIAL: u64 = 1;

#[derive(Clone, Copy, Debug)]
enum Event {
    AddRoot,
    AddIntermediate,
    /// A new certificate for the same key.
    Renew,
    /// A new CA with the same name and issuer.
    Rekey,
    /// A CA and all below it leave both files.
    Retire,
    /// An intermediate enters or leaves `client_ca`. Its devices send it anyway.
    ToggleListed,
    /// A list vanishes by accident, or is put back.
    ToggleList,
    RevokeDevice,
    /// The CA's latest key revokes a device of an earlier one.
    RevokeByLatestKey,
    RevokeCa,
}

/// How a CA writes its lists.
#[derive(Clone, Copy, Debug)]
enum ListStyle {
    Usual,
    WithoutKeyId,
    Misnamed,
    /// Beside an empty list that was signed in advance.
    WithFutureList,
    /// With `removeFromCRL` for a device.
    WithReleasedDevice,
}

#[derive(Clone, Copy, Debug)]
enum Arrival {
    CasFirst,
    ListsFirst,
    Together,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Notice {
    Watch,
    Reload,
    /// A reload that gives the listener another name, while its devices stay connected.
    Rename,
    Restart,
}

#[derive(Clone, Debug)]
struct Step {
    event: Event,
    ca: Index,
    /// Whether a new intermediate is put into `client_ca`, and which device is revoked.
    choice: bool,
    style: ListStyle,
    arrival: Arrival,
    notices: [Notice; 2],
}

fn step() -> impl Strategy<Value = Step> {
    use {Event as E, ListStyle as S, Notice as N};
    let growth = select(vec![E::AddRoot, E::AddIntermediate, E::AddIntermediate, E::Rekey]);
    let change = select(vec![E::Renew, E::Retire, E::Retire, E::ToggleListed, E::ToggleList]);
    let revocation = select(vec![E::RevokeDevice, E::RevokeByLatestKey, E::RevokeCa]);
    let odd = select(vec![S::WithoutKeyId, S::Misnamed, S::WithFutureList, S::WithReleasedDevice]);
    let notice = prop_oneof![
        4 => Just(N::Watch), 5 => Just(N::Reload), 1 => Just(N::Rename), 1 => Just(N::Restart)
    ];
    (
        prop_oneof![growth, change, revocation],
        any::<Index>(),
        any::<bool>(),
        prop_oneof![Just(S::Usual), odd],
        select(vec![Arrival::CasFirst, Arrival::ListsFirst, Arrival::Together]),
        [notice.clone(), notice],
    )
        .prop_map(|(event, ca, choice, style, arrival, notices)| Step {
            event,
            ca,
            choice,
            style,
            arrival,
            notices,
        })
}

/// What an operator means to revoke. CAs are identified by their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Device { ca: usize, serial: u64 },
    Ca(usize),
}

struct Authority {
    ca: Ca,
    name: String,
    issuer: Option<usize>,
    /// The serial numbers of its own certificates.
    serials: Vec<u64>,
    devices: [(u64, CertificateDer<'static>); 2],
    style: ListStyle,
    is_retired: bool,
    is_listed: bool,
    has_list: bool,
    list: String,
    list_year: i32,
    revokes: BTreeSet<Target>,
}

/// The CAs, and what the operator wants the files to contain.
#[derive(Default)]
struct Pki {
    cas: Vec<Authority>,
    revoked: BTreeSet<Target>,
    /// Gives serial numbers to CAs, and numbers and dates to lists.
    counter: u64,
}

fn own_serial(ca: usize) -> u64 {
    10 + ca as u64
}

impl Pki {
    fn next_serial(&mut self) -> u64 {
        self.counter += 1;
        100 + self.counter
    }

    fn add(&mut self, name: String, issuer: Option<usize>, is_listed: bool, style: ListStyle) {
        let at = self.cas.len();
        if at == CAS_MAX {
            return;
        }
        let serial = self.next_serial();
        let ca = Ca::until(2040, &name, issuer.map(|issuer| (&self.cas[issuer].ca, serial)));
        self.cas.push(Authority {
            devices: [COMMON_SERIAL, own_serial(at)].map(|serial| (serial, ca.client(serial))),
            ca,
            name,
            issuer,
            serials: vec![serial],
            style,
            is_retired: false,
            is_listed,
            has_list: true,
            list: String::new(),
            list_year: 0,
            revokes: BTreeSet::new(),
        });
        self.sign_list(at);
    }

    /// The CA itself, and those above it.
    fn path(&self, ca: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(ca), |ca| self.cas[*ca].issuer)
    }

    fn sign_list(&mut self, at: usize) {
        let number = self.next_serial();
        let own = self.revoked.iter().filter(|target| match target {
            Target::Device { ca, .. } => *ca == at,
            Target::Ca(ca) => self.cas[*ca].issuer == Some(at),
        });
        let revokes: BTreeSet<_> = own.chain(&self.cas[at].revokes).copied().collect();
        let serials = revokes.iter().flat_map(|target| match target {
            Target::Device { serial, .. } => vec![*serial],
            Target::Ca(ca) => self.cas[*ca].serials.clone(),
        });
        let serials: Vec<_> = serials.collect();
        let year = 1990 + i32::try_from(self.counter).unwrap();
        let options = CrlOptions { number, ..CrlOptions::default() };
        let Authority { ca, name, style, .. } = &self.cas[at];
        self.cas[at].list = match style {
            ListStyle::Usual => ca.list_with(year, &serials, &options),
            ListStyle::WithoutKeyId => ca.list_without_key_id(year, &serials),
            ListStyle::Misnamed => {
                ca.renamed(format!("{name} respelt")).list_with(year, &serials, &options)
            }
            ListStyle::WithFutureList => {
                ca.list_with(year, &serials, &options)
                    + &ca.list_with(2048, &[], &CrlOptions::default())
            }
            ListStyle::WithReleasedDevice => {
                let released = (!serials.contains(&COMMON_SERIAL)).then_some(COMMON_SERIAL);
                ca.list_with(year, &serials, &CrlOptions { released, ..options })
            }
        };
        self.cas[at].list_year = year;
        self.cas[at].revokes = revokes;
    }

    fn revoke(&mut self, target: Target, signer: usize) {
        self.revoked.insert(target);
        self.cas[signer].revokes.insert(target);
        self.sign_list(signer);
    }

    fn renew(&mut self, at: usize) {
        let serial = self.next_serial();
        let Authority { ca, name, issuer, .. } = &self.cas[at];
        let mut params = params(name.as_str());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(serial.into());
        let signer = &self.cas[issuer.unwrap_or(at)].ca;
        self.cas[at].ca.certificate = params.signed_by(ca.issuer.key(), &signer.issuer).unwrap();
        self.cas[at].serials.push(serial);
    }

    fn retire(&mut self, at: usize) {
        let stays = |ca: &usize| !self.cas[*ca].is_retired && self.path(*ca).all(|up| up != at);
        let (staying, leaving): (Vec<_>, Vec<_>) = (0..self.cas.len()).partition(stays);
        if staying.is_empty() {
            // All of `client_ca` is replaced at once.
            self.add(format!("root {}.", self.cas.len()), None, true, ListStyle::Usual);
        }
        if leaving.len() < self.cas.len() {
            for ca in leaving {
                self.cas[ca].is_retired = true;
            }
        }
    }

    fn play(&mut self, step: &Step) {
        let living: Vec<_> = (0..self.cas.len()).filter(|at| !self.cas[*at].is_retired).collect();
        let at = *step.ca.get(&living);
        let Authority { name, issuer, is_listed, .. } = &self.cas[at];
        let new = self.cas.len();
        match (step.event, *issuer) {
            (Event::AddRoot, _) => self.add(format!("root {new}."), None, true, step.style),
            (Event::AddIntermediate, _) => {
                self.add(format!("intermediate {new}."), Some(at), step.choice, step.style);
            }
            (Event::Renew, _) if !self.revoked.contains(&Target::Ca(at)) => self.renew(at),
            (Event::Rekey, _) => self.add(name.clone(), *issuer, *is_listed, self.cas[at].style),
            (Event::Retire, _) => self.retire(at),
            (Event::ToggleListed, Some(_)) => self.cas[at].is_listed ^= true,
            (Event::ToggleList, _) => self.cas[at].has_list ^= true,
            (Event::RevokeCa, Some(issuer)) => self.revoke(Target::Ca(at), issuer),
            (Event::RevokeByLatestKey, _) => {
                let latest = living.iter().rfind(|other| self.cas[**other].name == *name);
                self.revoke(Target::Device { ca: at, serial: own_serial(at) }, *latest.unwrap());
            }
            _ => {
                let serial = if step.choice { COMMON_SERIAL } else { own_serial(at) };
                self.revoke(Target::Device { ca: at, serial }, at);
            }
        }
    }

    fn living(&self) -> impl Iterator<Item = (usize, &Authority)> {
        self.cas.iter().enumerate().filter(|(_, ca)| !ca.is_retired)
    }
}

/// A listener, and what its files contain.
struct Instance {
    folder: MemoryFolder,
    settings: ServerSettings,
    store: Arc<Store>,
    /// The store with which the devices have connected.
    first_store: Arc<Store>,
    listed: BTreeSet<usize>,
    lists: BTreeMap<usize, BTreeSet<Target>>,
    list_years: BTreeMap<usize, i32>,
    /// The CAs that this process has seen in `client_ca`.
    known: BTreeSet<usize>,
    /// The devices that the list of their own, known CA has kept out of this process.
    kept_out: BTreeSet<Target>,
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(IN_2027)
}

impl Instance {
    fn start(pki: &Pki, crl_missing: CrlMissing) -> Self {
        let mut folder = MemoryFolder::with(&pair());
        folder.write("ca.crt", &pki.cas[0].ca.pem());
        folder.write("ca.crl", &pki.cas[0].list);
        let mut settings = with_client_ca("ca.crt", ClientAuth::Required);
        settings.clients.crl = vec!["ca.crl".into()];
        settings.clients.crl_missing = crl_missing;
        settings.clients.on_revoked = OnRevoked::Close;
        let store = Arc::new(Store::load("devices", &settings, &folder.files()).unwrap());
        Self {
            folder,
            settings,
            first_store: Arc::clone(&store),
            store,
            listed: [0].into(),
            lists: [(0, BTreeSet::new())].into(),
            list_years: [(0, pki.cas[0].list_year)].into(),
            known: [0].into(),
            kept_out: BTreeSet::new(),
        }
    }

    fn write_cas(&mut self, pki: &Pki) {
        self.listed = pki.living().filter(|(_, ca)| ca.is_listed).map(|(at, _)| at).collect();
        let text: String = self.listed.iter().map(|at| pki.cas[*at].ca.pem()).collect();
        self.folder.write("ca.crt", &text);
    }

    fn write_lists(&mut self, pki: &Pki) {
        let signers = pki.living().filter(|(_, ca)| ca.has_list);
        self.lists = signers.map(|(at, ca)| (at, ca.revokes.clone())).collect();
        self.list_years = self.lists.keys().map(|at| (*at, pki.cas[*at].list_year)).collect();
        let text: String = self.lists.keys().map(|at| pki.cas[*at].list.as_str()).collect();
        self.folder.write("ca.crl", &text);
    }

    fn notice(&mut self, notice: Notice, pki: &Pki) {
        let (_, check) = check_listener(&self.settings, &self.folder.files(), now());
        // Reloads and starts run `check` first, and the watch goes on without them.
        let passes = check.lockouts.is_empty() || notice == Notice::Restart;
        let notice = if check.mistakes.is_empty() && passes { notice } else { Notice::Watch };
        let problems = if notice == Notice::Watch {
            self.watch()
        } else if let Err(refusal) = self.load(notice) {
            self.justify(&refusal.mistakes, pki);
            self.watch()
        } else {
            Vec::new()
        };
        self.known.extend(&self.listed);
        self.justify_check(&check.mistakes, pki);
        for ca in 0..pki.cas.len() {
            for (serial, certificate) in &pki.cas[ca].devices {
                self.try_device(pki, (ca, *serial, certificate), &check, !problems.is_empty());
            }
        }
    }

    fn watch(&self) -> Vec<TlsFinding> {
        let renewal = self.store.renew(&self.settings, &self.folder.files(), now());
        self.store.commit(renewal.prepared.unwrap());
        renewal.mistakes
    }

    fn load(&mut self, notice: Notice) -> Result<(), CertificateError> {
        let files = self.folder.files();
        match notice {
            Notice::Restart => {
                self.store = Arc::new(Store::load("devices", &self.settings, &files)?);
                self.first_store = Arc::clone(&self.store);
                self.known.clear();
                self.kept_out.clear();
            }
            Notice::Rename => {
                let renamed = Arc::new(self.store.renamed("renamed", &self.settings, &files)?);
                self.store.pass_on(Arc::clone(&renamed));
                self.store = renamed;
            }
            _ => self.store.commit(self.store.prepare(&self.settings, &files)?),
        }
        Ok(())
    }

    fn is_trusted(&self, pki: &Pki, ca: usize) -> bool {
        pki.path(ca).any(|up| self.listed.contains(&up))
    }

    /// Whether this process has seen the CA and all above it. Otherwise it cannot know its root.
    fn knows(&self, pki: &Pki, ca: usize) -> bool {
        pki.path(ca).all(|up| self.known.contains(&up))
    }

    /// Invariant 2, for files that pass `check`.
    fn justify(&self, mistakes: &[TlsFinding], pki: &Pki) {
        for TlsFinding { message, .. } in mistakes {
            let mut named = (0..pki.cas.len()).filter(|ca| message.contains(&pki.cas[*ca].name));
            let is_justified = named.any(|ca| {
                let is_open = !self.knows(pki, ca) && !message.contains("can still get in");
                !self.lists.contains_key(&ca) && (self.is_trusted(pki, ca) || is_open)
            });
            assert!(is_justified, "refused in vain: {message}");
        }
    }

    /// Invariant 2, for `check` itself. It may refuse an empty file, and a list that it cannot tell
    /// from a damaged one: without a key identifier, and with the name of another CA that has no
    /// later list.
    fn justify_check(&self, mistakes: &[TlsFinding], pki: &Pki) {
        let looks_damaged = |signer: usize| {
            let Authority { name, style, .. } = &pki.cas[signer];
            let mut namesakes = self.listed.iter().filter(|ca| pki.cas[**ca].name == *name);
            matches!(style, ListStyle::WithoutKeyId)
                && !self.listed.contains(&signer)
                && namesakes.any(|ca| self.list_years.get(ca) < self.list_years.get(&signer))
        };
        let may_refuse = self.lists.is_empty() || self.lists.keys().any(|ca| looks_damaged(*ca));
        assert!(mistakes.is_empty() || may_refuse, "refused in vain: {mistakes:?}");
    }

    /// Invariants 1, 3, 4 and 5.
    fn try_device(
        &mut self,
        pki: &Pki,
        (ca, serial, certificate): (usize, u64, &CertificateDer<'static>),
        check: &TlsReport,
        has_problem: bool,
    ) {
        let device = Target::Device { ca, serial };
        let sent = pki.path(ca).filter(|up| pki.cas[*up].issuer.is_some());
        let mut chain = vec![certificate.clone()];
        chain.extend(sent.map(|up| pki.cas[up].ca.certificate.der().clone()));
        let at = UnixTime::since_unix_epoch(Duration::from_secs(IN_2027));
        let identity = self.store.current.load();
        let verifier = &identity.clients.trusts[0].1.verifier;
        let gets_in = verifier.verify_client_cert(certificate, &chain[1..], at).is_ok();
        if !self.is_trusted(pki, ca) {
            assert!(!gets_in, "{device:?} has no trusted CA");
            self.kept_out.remove(&device);
            return;
        }
        let connected = self.first_store.latest();
        let recheck = connected.clients.recheck.as_ref();
        let is_closed = recheck.is_some_and(|recheck| recheck.revokes(&chain, at));
        if self.settings.clients.crl_missing == CrlMissing::Refuse {
            // With a problem, the lists in force are not those of the file.
            assert!(
                !gets_in || has_problem || self.lists.contains_key(&ca),
                "{device:?} has no list"
            );
            let may_lack_list = has_problem || pki.path(ca).any(|up| !self.lists.contains_key(&up));
            if may_lack_list && !gets_in && !is_closed {
                return;
            }
        }
        assert_eq!(is_closed, !gets_in, "the connection of {device:?}");
        let targets: Vec<_> = pki.path(ca).map(Target::Ca).chain([device]).collect();
        if !gets_in {
            assert!(targets.iter().any(|one| pki.revoked.contains(one)), "{device:?} is refused");
            let is_on_own_list = self.lists.get(&ca).is_some_and(|list| list.contains(&device));
            if is_on_own_list && !has_problem && self.knows(pki, ca) {
                self.kept_out.insert(device);
            }
            return;
        }
        assert!(!self.kept_out.contains(&device), "{device:?} is back in");
        let warns = |ca: usize, words: &str| {
            let mut messages = check.warnings.iter().map(|warning| &warning.message);
            messages.any(|message| message.contains(&pki.cas[ca].name) && message.contains(words))
        };
        for (signer, list) in &self.lists {
            for target in targets.iter().filter(|target| list.contains(target)) {
                let is_explained = match target {
                    Target::Ca(_) => pki.path(ca).any(|up| warns(up, "cannot be revoked")),
                    // `check` cannot know of a key that only the devices send.
                    Target::Device { .. } => {
                        *signer != ca && (warns(ca, "another key") || !self.listed.contains(&ca))
                    }
                };
                assert!(
                    is_explained || has_problem,
                    "{device:?} gets in, although CA {signer} revokes {target:?}: {:?}",
                    check.warnings
                );
            }
        }
    }
}

fn live(style: ListStyle, crl_missing: CrlMissing, steps: &[Step]) {
    let mut pki = Pki::default();
    pki.add("root 0.".to_owned(), None, true, style);
    let mut instance = Instance::start(&pki, crl_missing);
    for step in steps {
        pki.play(step);
        let [first, second] = step.notices;
        match step.arrival {
            Arrival::CasFirst => {
                instance.write_cas(&pki);
                instance.notice(first, &pki);
            }
            Arrival::ListsFirst => {
                instance.write_lists(&pki);
                instance.notice(first, &pki);
            }
            Arrival::Together => {}
        }
        instance.write_cas(&pki);
        instance.write_lists(&pki);
        instance.notice(second, &pki);
    }
}

fn config() -> ProptestConfig {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    // A life takes some hundred handshakes.
    let is_chosen = std::env::var_os("PROPTEST_CASES").is_some();
    ProptestConfig { cases: if is_chosen { config.cases } else { 40 }, ..config }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn revocation_holds_or_is_explained_through_the_life_of_a_ca(
        steps in prop::collection::vec(step(), 1..13),
    ) {
        live(steps[0].style, CrlMissing::Refuse, &steps);
        live(steps[0].style, CrlMissing::Accept, &steps);
    }
}
