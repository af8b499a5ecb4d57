//! The life of a process after a new one has taken over. It works for its instance until its last
//! connection has ended. Without an instance, nobody would check its clients against lists and
//! bans, so it closes them.

use super::migration::MigrationSender;
use super::succession::with_settings;
use crate::process::listener_set::ListenerSet;
use crate::process::reload::Reloader;
use crate::running::active_config::ActiveConfig;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tidegate_relay::goodbye::SuccessorLink;
use tidegate_relay::listener::AdmittedConnection;
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::keeper::KeeperSettings;
use tidegate_relay::relay::keeping::{Keeping, KeepingEnd, KeepingEvent, KeepingParts};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::log;
use tidegate_runtime::metrics::NamedCounter;
use tidegate_tier::closing::table::STEP;
use tokio::sync::Notify;
use tokio::time::sleep;

/// What a process has after a new one has taken over.
pub(crate) struct Replaced {
    pub(super) sender: MigrationSender,
    pub(super) link: Option<SuccessorLink>,
    /// The socket to the instance, and the counters that it has. `None`: the new process is of
    /// 0.9.0, which serves no old one.
    pub(super) instance: Option<(OwnedFd, Vec<NamedCounter>)>,
    /// How many there are, with this one. Without an instance, they share `drain.rate`.
    pub(super) old_processes: u32,
}

impl Replaced {
    /// Returns when the process may end. `signal`: is ready at its SIGTERM.
    pub(crate) async fn serve(
        mut self,
        listeners: &ListenerSet,
        reloader: &Reloader,
        signal: impl Future<Output = ()>,
    ) {
        let goodbyes = &listeners.goodbyes;
        let drain_rate = || reloader.active_config.borrow().config.drain.rate;
        if let Some((socket, counted)) = self.instance.take() {
            let parts = KeepingParts {
                workers: listeners.workers.slots.clone(),
                inboxes: listeners.workers.inboxes(),
                records: listeners.records().clone(),
                goodbyes: Arc::clone(goodbyes),
                metrics: Arc::clone(&listeners.metrics.listeners),
                counted,
            };
            match Keeping::begin(socket, parts) {
                Ok(keeping) => match self.keep(keeping, listeners, reloader, signal).await {
                    KeepingEnd::Finished => return,
                    KeepingEnd::Exit => return finish_partings(listeners).await,
                    KeepingEnd::Lost => {}
                },
                Err(error) => tracing::error!(%error, "cannot work for the new process"),
            }
            goodbyes.returns.stop_holding();
            self.sender.stop().await;
            return close_all(listeners, drain_rate()).await;
        }
        self.sender.move_all().await;
        let hold_while_linked = async {
            if let Some(link) = &self.link {
                link.ended().await;
            }
            goodbyes.returns.stop_holding();
        };
        tokio::select! {
            () = close_all(listeners, (drain_rate() / self.old_processes).max(1)) => {}
            ((), ()) = async { tokio::join!(self.sender.run(), hold_while_linked) } => {}
        }
    }

    async fn keep(
        &mut self,
        mut keeping: Keeping<AdmittedConnection>,
        listeners: &ListenerSet,
        reloader: &Reloader,
        signal: impl Future<Output = ()>,
    ) -> KeepingEnd {
        let (handle, complete) = (keeping.handle(), Notify::new());
        let on_event = |event| match event {
            KeepingEvent::Settings(settings) => configure(listeners, reloader, settings),
            KeepingEvent::Complete => complete.notify_one(),
            KeepingEvent::Settled => {
                self.link.take().into_iter().for_each(SuccessorLink::close);
                // Probes and discovery are only for logins.
                reloader.pools.load().counted().for_each(|running| running.tasks.end.cancel());
            }
        };
        let migrate = async {
            complete.notified().await;
            self.sender.move_all().await;
            handle.report_swept();
            self.sender.run().await;
        };
        let retire = async {
            signal.await;
            handle.request_retirement();
        };
        tokio::select! {
            end = keeping.run(on_event) => end,
            ((), ()) = async { tokio::join!(migrate, retire) } => unreachable!("connections move for ever"),
        }
    }
}

fn configure(listeners: &ListenerSet, reloader: &Reloader, settings: KeeperSettings) {
    let running = Arc::clone(&reloader.active_config.borrow());
    let config = with_settings(&running.config, settings);
    log::change(&config.log.level, config.log.format);
    reloader.limits.change_buffers(&config);
    listeners.goodbyes.configure(config.goodbye.clone());
    reloader.active_config.send_replace(ActiveConfig::new(&config, running.digest));
}

/// After a stop that has closed all clients in time, their brokers may close first.
async fn finish_partings(listeners: &ListenerSet) {
    let is_empty = listeners.workers.slots.iter().all(|slot| slot.registry.open() == 0);
    while is_empty && listeners.goodbyes.partings.is_any() {
        sleep(STEP).await;
    }
}

/// Closes all connections at this rate, and waits for their brokers and holds.
async fn close_all(listeners: &ListenerSet, rate: u32) {
    let (workers, goodbyes) = (&listeners.workers.slots, &listeners.goodbyes);
    let open = || workers.iter().map(|slot| slot.registry.open()).sum::<usize>();
    if open() > 0 {
        tracing::warn!(
            connections = open(),
            rate,
            "this old process has no instance that serves it: closing its clients"
        );
    }
    let (per_close, mut credit) = (Duration::from_secs(1) / rate, Duration::ZERO);
    loop {
        // Connections that the kernel has just accepted are counted after the first step.
        sleep(STEP).await;
        if open() == 0 && goodbyes.holds.held() == 0 && !goodbyes.partings.is_any() {
            return;
        }
        credit += STEP;
        let due = u32::try_from(credit.as_nanos() / per_close.as_nanos()).unwrap_or(u32::MAX);
        credit -= per_close * due;
        close_some(workers, due as usize);
    }
}

fn close_some(workers: &[WorkerSlot], mut due: usize) {
    for WorkerSlot { registry, .. } in workers {
        let mut from = Some(0);
        while let Some(position) = from.filter(|_| due > 0) {
            let (closed, next) = registry.close_some(position, due, CloseReason::Drained);
            (due, from) = (due - closed, next);
        }
    }
}
