//! How a broker treats a CONNECT. It can hang, be full, refuse, ignore, be slow and have a queue,
//! all at once.

use super::brokers::{BrokerSide, Brokers, Link, LinkEnd};
use super::incidents::{Admittance, BAD_PASSWORD, Incident};
use super::outages::timeline::PortState;
use super::threads::{Ms, SimulatedThread, now_ms, sleep_ms};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::{oneshot, watch};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// EMQX's answer when its HTTP authenticator has timed out, after the 5 s of `request_timeout`
/// (`emqx_authn_http.erl`).
pub(super) const NOT_AUTHORIZED: u8 = 0x87;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Connack(u8),
    /// After it has read the CONNECT.
    Close,
    /// Without reading it.
    CloseUnread,
}

/// What is wrong with a broker for a while. Percentages of devices are the same devices at every
/// broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Conduct {
    pub(super) during: Range<Ms>,
    /// The broker reads nothing, and then works off all that has come. If that is soon, it is a
    /// stall.
    pub(super) hangs: bool,
    /// The broker takes no more connections than this.
    pub(super) limit: Option<(usize, Refusal)>,
    /// Percent of the devices, as at EMQX's licence (`emqx_license.erl`) or at the quota of a
    /// namespace (`emqx_mt_hookcb.erl`).
    pub(super) refuses_devices: Option<(u8, Refusal)>,
    /// The only device whose password the broker lacks.
    pub(super) denies_device: Option<usize>,
    /// Percent of the CONNECTs, by chance.
    pub(super) refuses_by_chance: Option<(u8, Refusal)>,
    /// Percent of the devices, whose logins it never answers.
    pub(super) ignores: u8,
    /// Each login takes half to one and a half times this, side by side.
    pub(super) login: Ms,
    /// Each login takes this long in one queue, apart from this percentage of the devices, which
    /// need no check.
    pub(super) queue: Option<(Ms, u8)>,
    /// A login that has waited for so long is refused, and still checked.
    pub(super) refuses_after: Option<Ms>,
    /// The broker drops a login whose connection has closed, and does not go on checking it.
    pub(super) drops_abandoned: bool,
}

impl Conduct {
    /// Whether it would now accept a good client at once.
    pub(super) fn is_healthy(&self, connections: usize) -> bool {
        let is_full = self.limit.is_some_and(|(max, _)| connections >= max);
        let refuses_all = self.refuses_devices.is_some_and(|(percent, _)| percent == 100);
        !self.during.contains(&now_ms()) || !(is_full || refuses_all || self.is_slow())
    }

    /// Whether good clients have to wait while it lasts.
    pub(super) const fn is_slow(&self) -> bool {
        self.hangs || self.login > 0 || self.queue.is_some()
    }

    /// Whether it now refuses some clients, or all.
    pub(super) fn refuses(&self, connections: usize) -> bool {
        let is_full = self.limit.is_some_and(|(max, _)| connections >= max);
        self.during.contains(&now_ms())
            && (is_full || self.refuses_devices.is_some() || self.refuses_by_chance.is_some())
    }
}

/// Whether a quota of so many percent hits this device.
pub(super) fn is_over_quota(device: usize, percent: u8) -> bool {
    is_among(device, percent, 0)
}

/// Whether a device is among so many percent. Each `purpose` has other ones.
fn is_among(device: usize, percent: u8, purpose: u64) -> bool {
    xxh3_64_with_seed(&device.to_le_bytes(), purpose) % 100 < percent.into()
}

/// What all brokers have seen of the logins.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoginCounts {
    pub(super) read: u32,
    pub(super) refused: u32,
    /// Logins whose connection had closed: those that a broker dropped, and those that it accepted
    /// all the same.
    pub(super) dropped: u32,
    pub(super) accepted_late: u32,
}

/// The state of one broker's logins.
#[derive(Default)]
pub(super) struct LoginDesk {
    pub(super) conduct: Conduct,
    /// The turn to have a login checked. The mutex is fair, so it acts as a queue.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The kernel's listen queue, from which a broker that wakes takes its connections in order.
    backlog: Arc<tokio::sync::Mutex<()>>,
    /// When CONNECTs have reached the broker, whether it has read them or not.
    pub(super) arrivals: Vec<Ms>,
    /// When it has read a CONNECT, and of which device.
    connects: Vec<(Ms, usize)>,
}

impl LoginDesk {
    /// Whether EMQX's `flapping_detect` would have banned a device: it counts every CONNECT, and 15
    /// in a minute are too many (`emqx_flapping.erl`).
    pub(super) fn has_banned(&self, device: usize) -> bool {
        let own = self.connects.iter().filter(|(_, from)| *from == device);
        let times: Vec<_> = own.map(|(at, _)| *at).collect();
        times.windows(15).any(|times| times[14] - times[0] < 60_000)
    }
}

pub(super) enum Answer {
    Accepted(BrokerSide),
    Refused(Refusal),
}

/// A proxy's side of a connection with a CONNECT. Dropping it closes the connection.
pub(super) struct Login {
    /// How the proxy has ended its sending side, if it has.
    end: watch::Sender<Option<LinkEnd>>,
    answer: oneshot::Receiver<Answer>,
    /// Whether the drop is a reset.
    resets: Arc<AtomicBool>,
}

impl Login {
    /// Sends the CONNECT. `outside` is the brokers' thread.
    pub(super) fn send(
        brokers: &Arc<Mutex<Brokers>>,
        outside: &SimulatedThread,
        link: Link,
    ) -> Self {
        let (end, ended) = watch::channel(None);
        let (reply, answer) = oneshot::channel();
        let brokers = Arc::clone(brokers);
        let thread = outside.clone();
        let resets = Arc::<AtomicBool>::default();
        let sees_reset = Arc::clone(&resets);
        outside.spawn(async move {
            let port = brokers.lock().mqtt_port(link.broker);
            match port {
                PortState::Wrong => return drop(reply.send(Answer::Refused(Refusal::CloseUnread))),
                PortState::Slow(delay) => sleep_ms(delay).await,
                _ => {}
            }
            drop(reply.send(check(&brokers, &thread, link, ended, &sees_reset).await));
        });
        Self { end, answer, resets }
    }

    pub(super) fn reset_on_close(&self) {
        self.resets.store(true, Relaxed);
    }

    /// The first call counts.
    pub(super) fn end(&self, how: LinkEnd) {
        self.end.send_modify(|end| *end = end.or(Some(how)));
    }

    /// Cancel-safe.
    pub(super) async fn answer(&mut self) -> Answer {
        (&mut self.answer).await.unwrap_or(Answer::Refused(Refusal::Close))
    }

    pub(super) fn has_answer(&self) -> bool {
        !self.answer.is_empty()
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        self.end(LinkEnd::Cut);
    }
}

async fn check(
    brokers: &Arc<Mutex<Brokers>>,
    outside: &SimulatedThread,
    link: Link,
    mut ended: watch::Receiver<Option<LinkEnd>>,
    resets: &AtomicBool,
) -> Answer {
    let (conduct, turn, latency) = {
        let mut brokers = brokers.lock();
        let latency = brokers.latency;
        let desk = brokers.desks.entry(link.broker).or_default();
        desk.arrivals.push(now_ms());
        let conduct = desk.conduct.during.contains(&now_ms()).then(|| desk.conduct.clone());
        (conduct.unwrap_or_default(), Arc::clone(&desk.turn), latency)
    };
    if conduct.hangs {
        wait_in_backlog(brokers, link.broker, conduct.during.end).await;
        let is_dropped = ended.has_changed().is_err();
        if is_dropped && resets.load(Relaxed) {
            return Answer::Refused(Refusal::CloseUnread);
        }
    }
    if let Err(refusal) = wait_for_cluster(brokers, &link, &mut ended).await {
        return Answer::Refused(refusal);
    }
    let connections = || brokers.lock().connections(link.broker);
    let at_limit = || conduct.limit.filter(|(max, _)| connections() >= *max).map(|limit| limit.1);
    if at_limit() == Some(Refusal::CloseUnread) {
        return Answer::Refused(Refusal::CloseUnread);
    }
    record_connect(&mut brokers.lock(), &link);
    let checked = check_password(conduct.clone(), link.device, turn);
    // A check that is not dropped goes on, even if the broker has refused its client meanwhile.
    let mut checked: BoxFuture<'_, _> = if conduct.drops_abandoned {
        Box::pin(checked)
    } else if conduct == Conduct::default() {
        Box::pin(async {})
    } else {
        let checked = outside.call(checked);
        Box::pin(async { checked.await.unwrap_or_default() })
    };
    let is_passed = tokio::select! {
        biased;
        () = async { drop(ended.wait_for(Option::is_some).await) }, if conduct.drops_abandoned => {
            brokers.lock().logins.dropped += 1;
            return Answer::Refused(Refusal::Close);
        }
        () = &mut checked => true,
        () = sleep_ms(conduct.refuses_after.unwrap_or_default()), if conduct.refuses_after.is_some() => false,
    };
    drop(checked);
    let is_wrong = brokers.lock().devices[link.device].expires_at <= now_ms()
        || conduct.denies_device == Some(link.device);
    if is_wrong && !brokers.lock().checks_no_password(link.broker) {
        sleep_ms(latency).await;
        return Answer::Refused(Refusal::Connack(BAD_PASSWORD));
    }
    let refusal = [
        (!is_passed).then_some(Refusal::Connack(NOT_AUTHORIZED)),
        conduct
            .refuses_devices
            .filter(|(percent, _)| is_over_quota(link.device, *percent))
            .map(|one| one.1),
        conduct
            .refuses_by_chance
            .filter(|(percent, _)| fastrand::u8(..100) < *percent)
            .map(|one| one.1),
        at_limit(),
    ];
    if let Some(refusal) = refusal.into_iter().flatten().next() {
        brokers.lock().logins.refused += 1;
        sleep_ms(latency).await;
        return Answer::Refused(refusal);
    }
    let end = *ended.borrow();
    accept(brokers, link, end, latency).await
}

async fn wait_in_backlog(brokers: &Mutex<Brokers>, broker: usize, wakes_at: Ms) {
    let backlog = Arc::clone(&brokers.lock().desks[&broker].backlog);
    let _first = backlog.lock().await;
    if now_ms() < wakes_at {
        sleep_ms(wakes_at - now_ms()).await;
    }
}

/// `end`: how the proxy has ended the connection during the login.
async fn accept(
    brokers: &Arc<Mutex<Brokers>>,
    link: Link,
    end: Option<LinkEnd>,
    latency: Ms,
) -> Answer {
    let side = BrokerSide::connect(brokers, link);
    if let Some(how) = end {
        brokers.lock().logins.accepted_late += 1;
        side.end(how);
    }
    sleep_ms(latency).await;
    if side.is_open() || end.is_some() {
        Answer::Accepted(side)
    } else {
        // An older login of the device has taken the session over.
        brokers.lock().logins.refused += 1;
        Answer::Refused(Refusal::Close)
    }
}

fn record_connect(brokers: &mut Brokers, link: &Link) {
    brokers.logins.read += 1;
    brokers.desks.entry(link.broker).or_default().connects.push((now_ms(), link.device));
}

/// What the state of the whole cluster means for a login.
async fn wait_for_cluster(
    brokers: &Mutex<Brokers>,
    link: &Link,
    ended: &mut watch::Receiver<Option<LinkEnd>>,
) -> Result<(), Refusal> {
    let admittance = {
        let brokers = brokers.lock();
        let is_locked = matches!(&brokers.incident, Incident::Split(split) if is_among(link.device, split.locked, 3));
        let session = brokers.last_broker(link.device).filter(|_| is_locked);
        brokers.incident.admittance(link.broker, session, now_ms())
    };
    match admittance {
        Admittance::Refused(code) => Err(Refusal::Connack(code)),
        Admittance::At(at) if at == now_ms() => Ok(()),
        Admittance::At(at) => tokio::select! {
            biased;
            () = async { drop(ended.wait_for(Option::is_some).await) } => Err(Refusal::Close),
            () = sleep_ms(at - now_ms()) => Ok(()),
        },
    }
}

async fn check_password(conduct: Conduct, device: usize, turn: Arc<tokio::sync::Mutex<()>>) {
    if is_among(device, conduct.ignores, 1) {
        std::future::pending::<()>().await;
    }
    if let Some((each, _)) = conduct.queue.filter(|(_, quick)| !is_among(device, *quick, 2)) {
        let _turn = turn.lock().await;
        if now_ms() < conduct.during.end {
            sleep_ms(each).await;
        }
    }
    if conduct.login > 0 {
        sleep_ms(fastrand::u32(conduct.login / 2..=conduct.login * 3 / 2)).await;
    }
}
