//! Ends an instance: the drain after a signal.
//!
//! After SIGTERM, `control_loop` publishes to the members that this instance is leaving. Then
//! `/readyz` fails, and after a wait the accept loops stop. `closing::drain` closes the
//! connections.

use crate::closing::Closer;
use crate::config::DrainSettings;
use crate::running::active_config::ConfigReceiver;
use crate::running::phase::InstancePhase;
use crate::running::tier::Tier;
use std::sync::Arc;
use std::time::Duration;
use tidegate_relay::goodbye::{Goodbyes, is_just_lost};
use tidegate_relay::relay::ConnectionRegistry;
use tidegate_tier::closing::stop::Stop;
use tidegate_tier::members::view::MemberState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

pub(crate) struct Lifecycle {
    pub(crate) active_config: ConfigReceiver,
    pub(crate) tier: Tier,
    pub(crate) closer: Arc<Closer>,
    pub(crate) goodbyes: Arc<Goodbyes>,
    pub(crate) phase: watch::Sender<InstancePhase>,
    pub(crate) registries: Vec<Arc<ConnectionRegistry>>,
    pub(crate) stop_accepting: CancellationToken,
}

/// How often a process that ends checks for connections.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Lifecycle {
    /// Runs the drain to its end. Readiness changes first, so that load balancers and DNS notice
    /// before connections are refused.
    pub(crate) async fn drain(&self) {
        let settings = self.active_config.borrow().config.drain.clone();
        let deadline = Instant::now() + settings.timeout;
        self.enter(InstancePhase::Leaving);
        let others_serve = || {
            let tier = self.tier.view();
            tier.borrow().counting().any(|member| member.state != MemberState::Leaving)
        };
        warn_of_haste(&self.stop(
            Instant::now() + settings.delay + settings.grace,
            deadline,
            others_serve(),
        ));
        for registry in &self.registries {
            registry.announce_shutdown();
        }
        let _elapsed = timeout_at(deadline, sleep(settings.delay)).await;
        self.enter(InstancePhase::Draining);
        self.stop_accepting.cancel();
        if !others_serve() && self.open() > 0 {
            tracing::info!(
                "no other instance serves: brokers will publish the wills of the clients; a takeover (instance.handover) avoids that"
            );
        }
        // After the deadline, the stop closes the remaining connections.
        let _elapsed = timeout_at(deadline, self.empty(&settings, deadline, others_serve)).await;
    }

    /// A new process has taken over. This one's view of the tier is no longer updated, so it must
    /// not report problems from that view while its connections move, which can take a minute.
    pub(crate) fn mark_replaced(&self) {
        self.enter(InstancePhase::Draining);
        self.stop_accepting.cancel();
    }

    pub(crate) fn stopping(&self) {
        self.enter(InstancePhase::Stopping);
    }

    /// Waits `grace` for connections to end by themselves, then closes them at `rate`, because
    /// closing all at once would cause a reconnect storm at the other members. This includes
    /// connections without a broker. `others_serve`: whether clients can come back somewhere,
    /// which is what wills are held for.
    async fn empty(
        &self,
        settings: &DrainSettings,
        deadline: Instant,
        others_serve: impl Fn() -> bool,
    ) {
        let grace_ends = Instant::now() + settings.grace;
        // Connections that the kernel has just accepted are not counted yet.
        sleep(POLL_INTERVAL * 2).await;
        let mut job = None;
        while self.is_needed(others_serve()) {
            if job.is_none() && Instant::now() >= grace_ends {
                let stop = self.stop(Instant::now(), deadline, others_serve());
                warn_of_haste(&stop);
                job = Some(self.closer.drain(stop, others_serve()));
            }
            self.closer.keepers.ask(false).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The closes of the connections that are open now, if they begin at `start`.
    fn stop(&self, start: Instant, deadline: Instant, others_serve: bool) -> Stop {
        let active = self.active_config.borrow();
        let (rate, hold) = (active.config.drain.rate, active.config.goodbye.hold);
        drop(active);
        Stop {
            connections: self.open(),
            rate,
            time: deadline.duration_since(start),
            hold: if others_serve { hold } else { Duration::ZERO },
        }
    }

    /// Leaves out the connections of an old process that does not answer, which no order closes.
    pub(crate) fn open(&self) -> usize {
        let silent = self.closer.keepers.all().into_iter().filter(|keeper| keeper.is_silent);
        let all: usize = self.registries.iter().map(|registry| registry.open()).sum();
        all.saturating_sub(silent.map(|keeper| keeper.records).sum())
    }

    /// Whether there are connections, or brokers' connections that are held for wills or that their
    /// brokers are about to close. An instance that is about to stop, too, may still take a client
    /// back, and one that has just fallen silent may have done so.
    fn is_needed(&self, others_serve: bool) -> bool {
        let may_be_back = || {
            others_serve
                || self.goodbyes.holds.awaits_verdict()
                || self.tier.view().borrow().members.iter().any(is_just_lost)
        };
        self.open() > 0
            || self.goodbyes.partings.is_any()
            || self.goodbyes.holds.held() > 0 && may_be_back()
    }

    fn enter(&self, phase: InstancePhase) {
        tracing::info!(phase = phase.label(), connections = self.open(), "instance phase");
        self.phase.send_replace(phase);
    }
}

/// Is called at the signal, and again when the closes begin, because clients come and go until
/// then.
fn warn_of_haste(stop: &Stop) {
    if let Some(over) = stop.hurries_over() {
        tracing::warn!(
            connections = stop.connections,
            within_s = over.as_secs(),
            "drain.rate is too slow for drain.timeout, so the connections will be closed faster; raise drain.timeout to avoid that"
        );
    }
}
