//! Compares what happened with the guarantees of docs/wills.md, and with a plain proxy, which ends
//! both sides of a connection at once.
//!
//! It reads only the record of the brokers and the list of faults. A fault excuses what the manual
//! says that it may cause, and no more.

use super::brokers::{Brokers, Link, LinkEnd};
use super::devices::{Change, Device};
use super::process::name;
use super::threads::{Ms, ms};
use super::world::{Fault, FaultKind, ProcessEntry, World};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tidegate_relay::goodbye::RELEASE_TIMEOUT;
use tidegate_runtime::close_reason::CloseReason;

/// How long members need to recover from a fault: they find each other within two seconds.
const AFTERMATH: Ms = 3500;

/// By this much a will may come later than `goodbye.hold`, because the members are asked for its
/// client first.
const EXPIRY_SLACK: Ms = 2000;

/// By so much more if one of them does not answer.
const SILENT_MEMBER_SLACK: Ms = 6000;

/// A message that was under way, and the one that ends the hold.
const LOST_MESSAGES_MAX: u32 = 2;

/// The longest wait for `join_rate`.
const PACED_MAX: Ms = 1000;

/// How long a client waits that has the turn of a stopped broker.
const TURN_WAIT: Ms = 3000;

/// For how long after its death a broker can have a turn: 6 s from the first refusal, which may
/// only be that of the third probe.
const TURN_KEPT_FOR: Ms = 6000 + 3500;

/// The promises, and the states that a run has to reach to test them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    /// Guarantee 1.
    MessagesLost,
    /// Guarantee 2.
    WillAfterReturn,
    WillLost,
    WillOverdue,
    /// Guarantee 3.
    ConnectWaited,
    /// A connect would have been in time, but for the workers' queue.
    ConnectQueued,
    /// A connect would have been in time, but for the workers' queue and `join_rate`.
    ConnectPaced,
    ClientLockedOut,
    /// Guarantee 4.
    FalseWill,
    RateExceeded,
    FalseDeath,
    /// Long after the last fault, a member or a broker is still not used.
    NotHealed,
    OrderUnanswered,
    Uneven,
    BudgetMissed,
    SourceLimitMissed,
    /// A will was held, although `goodbye.hold` is 0.
    HeldUnasked,

    /// A will was cancelled by the same CONNECT, by a new client id, or in the old process of an
    /// upgrade.
    Released,
    ReleasedByTopic,
    ReleasedByOldProcess,
    /// A will of a device that stays away was published, also beside a device with its topic or its
    /// id.
    Expired,
    ExpiredOnSharedTopic,
    ExpiredBesideTwin,
    EndedByMessage,
    /// A fault has caused a will for a client that came back.
    ExcusedWill,
    /// Only lost datagrams can have.
    WillOfLostDatagram,
    /// A connect has had the turn of a broker that had just died.
    WaitedForStoppedBroker,
    MemberLost,
    FloorCompared,
    BudgetKept,
}

impl Finding {
    pub(super) fn is_broken_promise(self) -> bool {
        self < Self::Released
    }
}

/// How often each was found, with the first example.
#[derive(Debug, Default)]
pub(super) struct Verdict(pub(super) BTreeMap<Finding, (usize, String)>);

impl Verdict {
    pub(super) fn add(&mut self, finding: Finding, example: impl FnOnce() -> String) {
        self.0.entry(finding).or_insert_with(|| (0, example())).0 += 1;
    }

    pub(super) fn broken(&self) -> Vec<String> {
        let broken = self.0.iter().filter(|(finding, _)| finding.is_broken_promise());
        broken
            .map(|(finding, (count, example))| format!("{count} × {finding:?}, such as {example}"))
            .collect()
    }
}

struct Judge<'w> {
    brokers: &'w Brokers,
    processes: &'w [ProcessEntry],
    faults: &'w [Fault],
    is_lossy: bool,
    hold: Ms,
    /// The pool's `max_wait`, if it has `admission`.
    admission_wait: Ms,
    verdict: Verdict,
}

/// Call it when the world has settled.
pub(super) fn judge(world: &World) -> Verdict {
    let config = world.running(None)[0].lifecycle.active_config.borrow().config.clone();
    let admission = world.running(None)[0].pool().settings().admission;
    let (brokers, processes, faults) =
        (world.brokers.lock(), world.processes.lock(), world.faults.lock());
    let mut judge = Judge {
        brokers: &brokers,
        processes: &processes,
        faults: &faults,
        is_lossy: world.setup.loss > 0.0,
        hold: ms(config.goodbye.hold),
        admission_wait: admission.map_or(0, |admission| ms(admission.max_wait)),
        verdict: Verdict::default(),
    };
    brokers.links.iter().for_each(|link| judge.judge_link(link));
    judge.judge_lost_wills();
    judge.judge_lost_datagrams(world.setup.loss);
    judge.judge_rate(config.drain.rate as usize, world.setup.instances);
    for loss in world.losses.lock().iter() {
        let explains = |kind| match kind {
            FaultKind::Kill(instance) | FaultKind::Stall(instance) => {
                loss.member.starts_with(&name(instance))
            }
            FaultKind::Partition => true,
            FaultKind::BrokerDeath => false,
        };
        // An observer that has stalled notices a death later.
        let stalled = faults.iter().filter(|fault| fault.kind == FaultKind::Stall(loss.observer));
        let stalled: Ms = stalled.map(|fault| fault.during.end() - fault.during.start()).sum();
        let is_true = judge.had_fault(loss.at.saturating_sub(stalled), loss.at, explains);
        // Its goodbye may have found the socket of a stalled observer full.
        let has_left = processes.iter().any(|entry| {
            loss.member.starts_with(&name(entry.instance))
                && entry
                    .exited_at
                    .is_some_and(|at| at <= loss.at && loss.at <= at + stalled + AFTERMATH)
        });
        let is_true = is_true || has_left && (stalled > 0 || judge.is_lossy);
        judge.verdict.add(if is_true { Finding::MemberLost } else { Finding::FalseDeath }, || {
            format!("{loss:?}")
        });
    }
    let away = world.away.load(Relaxed);
    if away > 0 {
        judge.verdict.add(Finding::ClientLockedOut, || format!("{away} devices"));
    }
    judge.verdict
}

/// The most of these times that lie within one second, and where that begins.
pub(super) fn busiest_second(mut times: Vec<Ms>) -> (usize, Ms) {
    times.sort_unstable();
    let within = |(index, first): (usize, &Ms)| {
        (times.partition_point(|at| *at < first + 1000) - index, *first)
    };
    times.iter().enumerate().map(within).max().unwrap_or_default()
}

impl Judge<'_> {
    fn had_fault(&self, from: Ms, until: Ms, is_meant: impl Fn(FaultKind) -> bool) -> bool {
        self.faults.iter().any(|Fault { kind, during }| {
            is_meant(*kind) && *during.start() <= until && from <= during.end() + AFTERMATH
        })
    }

    fn add(&mut self, finding: Finding, link: &Link) {
        let (device, next) =
            (self.brokers.devices[link.device], link.next.map(|next| &self.brokers.links[next]));
        self.verdict.add(finding, || format!("{device:?}\n  with {link:?}\n  then {next:?}"));
    }

    fn instance(&self, link: &Link) -> usize {
        self.processes[link.process].instance
    }

    fn judge_wait(&mut self, link: &Link) {
        let own_stall = |kind| kind == FaultKind::Stall(self.instance(link));
        let wait_max = ms(RELEASE_TIMEOUT + Duration::from_millis(50)) + self.admission_wait;
        if link.waited <= wait_max || self.had_fault(link.began_at, link.accepted_at, own_stall) {
            return;
        }
        let may_have_turn = self.faults.iter().any(|Fault { kind, during }| {
            *kind == FaultKind::BrokerDeath
                && *during.start() <= link.accepted_at
                && link.began_at <= during.start() + TURN_KEPT_FOR
        });
        let turn = TURN_WAIT..=TURN_WAIT + wait_max + link.queued + link.paced.min(PACED_MAX);
        let finding = match (link.waited - link.queued).saturating_sub(wait_max) {
            _ if may_have_turn && turn.contains(&link.waited) => Finding::WaitedForStoppedBroker,
            0 => Finding::ConnectQueued,
            excess if excess <= link.paced.min(PACED_MAX) => Finding::ConnectPaced,
            _ => Finding::ConnectWaited,
        };
        self.add(finding, link);
    }

    fn judge_link(&mut self, link: &Link) {
        let device = self.brokers.devices[link.device];
        self.judge_wait(link);
        if link.was_held && self.hold == 0 {
            self.add(Finding::HeldUnasked, link);
        }
        let Some(left_at) =
            link.left_at.filter(|_| link.close.is_some_and(|(_, reason)| reason.is_planned()))
        else {
            return;
        };
        let ended_at = link.end.map_or(Ms::MAX / 2, |(at, _)| at);
        let holder = self.instance(link);
        if link.lost_messages > LOST_MESSAGES_MAX
            && !self.had_fault(left_at, ended_at, |kind| kind == FaultKind::Stall(holder))
        {
            self.add(Finding::MessagesLost, link);
        } else if link.lost_messages > 0 {
            self.add(Finding::EndedByMessage, link);
        }
        if device.will.is_none() || matches!(link.end, Some((_, LinkEnd::BrokerDied))) {
            return;
        }
        let mut slack = EXPIRY_SLACK;
        if self.is_lossy || self.had_fault(left_at, ended_at, |_| true) {
            // After each stall, the holder first reads what has waited.
            let stalls = self.faults.iter().filter(|fault| fault.kind == FaultKind::Stall(holder));
            let stalled = stalls.map(|fault| fault.during.end() - fault.during.start() + 1000);
            slack += SILENT_MEMBER_SLACK + stalled.sum::<Ms>();
        }
        if link.end.is_none() || ended_at > left_at + self.hold + slack {
            self.add(Finding::WillOverdue, link);
        }
        match link.next {
            Some(next) => self.judge_return(&device, link, &self.brokers.links[next]),
            None if link.will_at.is_none() || !link.was_held => {}
            None if device.has_twin => self.add(Finding::ExpiredBesideTwin, link),
            None if device.will.is_some_and(|will| will.topic != device.id) => {
                self.add(Finding::ExpiredOnSharedTopic, link);
            }
            None => self.add(Finding::Expired, link),
        }
    }

    fn judge_return(&mut self, device: &Device, link: &Link, next: &Link) {
        let ((closed_at, _), left_at) = (link.close.unwrap(), link.left_at.unwrap());
        let Some(will_at) = link.will_at else {
            let is_old = self.processes[link.process].signal.is_none()
                && link.close.unwrap().1 == CloseReason::Drained;
            return match device.change {
                _ if is_old => self.add(Finding::ReleasedByOldProcess, link),
                Change::ClientId => self.add(Finding::ReleasedByTopic, link),
                _ => self.add(Finding::Released, link),
            };
        };
        let (holder, receiver) = (self.instance(link), self.instance(next));
        let plain_will_at = left_at + 1000 * Ms::from(device.will.unwrap().delay_s);
        let links = &self.brokers.links;
        let is_connected = std::iter::successors(Some(next), |link| Some(&links[link.next?]))
            .any(|link| link.accepted_at < will_at && link.left_at.is_none_or(|at| will_at < at));
        if is_connected && plain_will_at <= next.accepted_at {
            let is_cut_off = |kind| {
                kind == FaultKind::Partition
                    || kind == FaultKind::Kill(receiver)
                    || kind == FaultKind::Kill(holder)
            };
            let is_excused = self.had_fault(closed_at, will_at, is_cut_off);
            return self.add(
                if is_excused { Finding::ExcusedWill } else { Finding::WillAfterReturn },
                link,
            );
        }
        let is_promised = device.change != Change::Password
            && device.feed.is_none()
            && !device.has_twin
            && next.accepted_at < left_at + self.hold
            && self.processes[link.process].exited_at.is_none_or(|at| next.accepted_at + 50 < at);
        if is_promised {
            let is_concerned = |kind| match kind {
                FaultKind::Kill(instance) | FaultKind::Stall(instance) => {
                    instance == holder || instance == receiver
                }
                FaultKind::Partition => true,
                FaultKind::BrokerDeath => false,
            };
            let finding = if self.had_fault(closed_at, next.accepted_at, is_concerned) {
                Finding::ExcusedWill
            } else if self.is_lossy {
                Finding::WillOfLostDatagram
            } else {
                Finding::FalseWill
            };
            self.add(finding, link);
        }
    }

    /// A report of a return is repeated, so a will needs more than one lost datagram. One for each
    /// that is lost would be too many.
    fn judge_lost_datagrams(&mut self, loss: f64) {
        let found = |finding| self.verdict.0.get(&finding).map_or(0, |(count, _)| *count);
        let wills = found(Finding::WillOfLostDatagram);
        let released = found(Finding::Released) + found(Finding::ReleasedByTopic);
        if wills as f64 > 1.0 + released as f64 * loss / 2.0 {
            self.verdict
                .add(Finding::FalseWill, || format!("{wills} beside {released} released ones"));
        }
    }

    /// A will is lost if it was cancelled for a device that stayed away. Where devices share a
    /// topic, each connection that has cancelled no will of its own may cancel one of another
    /// device.
    fn judge_lost_wills(&mut self) {
        let Brokers { links, devices, .. } = self.brokers;
        let topic =
            |link: &Link| Some((devices[link.device].tenant, devices[link.device].will?.topic));
        let is_cancelled = |link: &Link| matches!(link.end, Some((_, LinkEnd::InOrder)));
        let mut lost = BTreeMap::<_, Vec<_>>::new();
        for link in links.iter().filter(|link| is_cancelled(link) && link.next.is_none()) {
            lost.entry(topic(link)).or_default().push(link);
        }
        for (of_topic, lost) in lost {
            let on_topic = || links.iter().filter(|link| topic(link) == of_topic);
            let first_close = on_topic().filter_map(|link| Some(link.close?.0)).min();
            let arrivals: Vec<_> =
                on_topic().filter(|link| Some(link.accepted_at) >= first_close).collect();
            let cancelled = on_topic().filter(|link| is_cancelled(link)).count();
            // "It can cancel more than one if an instance was unreachable at that moment."
            let is_unreachable = |kind| kind != FaultKind::BrokerDeath;
            let is_excused = arrivals.iter().any(|link| {
                self.is_lossy
                    || self.had_fault(
                        link.began_at,
                        link.accepted_at + ms(RELEASE_TIMEOUT),
                        is_unreachable,
                    )
            });
            if cancelled > arrivals.len() && !is_excused {
                self.add(Finding::WillLost, lost[0]);
            }
        }
    }

    /// A stop may exceed the rate, to meet its deadline.
    fn judge_rate(&mut self, rate: usize, instances: usize) {
        let closes = self.brokers.links.iter().filter_map(|link| link.close);
        let times = closes.filter(|(_, reason)| *reason != CloseReason::Drained).map(|(at, _)| at);
        let splits = |kind| matches!(kind, FaultKind::Partition | FaultKind::Stall(_));
        let (most, at) =
            busiest_second(times.filter(|at| !self.had_fault(*at, *at, splits)).collect());
        // A second may contain eleven steps, and a member that has finished leaves its part to the
        // others.
        if most > rate * 5 / 4 + 2 * instances {
            self.verdict.add(Finding::RateExceeded, || format!("{most} closes from {at} ms on"));
        }
    }
}
