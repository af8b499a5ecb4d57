//! The main loop of the control thread: runs reloads and upgrades one at a time, until the instance
//! ends.

use super::admin_server::AdminServer;
use super::lifecycle::Lifecycle;
use super::listener_set::ListenerSet;
use super::reload::Reloader;
use super::signals::ReceivedSignals;
use super::systemd::notify;
use super::systemd::service::ReloadSocket;
use super::upgrade::replaced::Replaced;
use super::upgrade::upgrader::Upgrader;
use crate::running::active_config::ReloadRequest;
use tidegate_api::orders::ReloadOrder;
use tidegate_relay::relay::records::RecordThread;
use tidegate_runtime::tasks::{TaskThread, Tasks};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

pub(crate) struct ControlLoop {
    pub(crate) changes: ChangeLoop,
    pub(crate) shutdown: Shutdown,
    /// Ends the instance at once.
    pub(crate) stop: CancellationToken,
    /// Ends after the cluster has announced that this instance leaves.
    pub(crate) cluster_tasks: Tasks,
    pub(crate) reload_socket: Option<ReloadSocket>,
    /// `None`: no old process has worked for this one.
    pub(crate) record_thread: Option<RecordThread>,
    pub(crate) _closer_thread: TaskThread,
}

/// Reloads and upgrades, and the servers that both change.
pub(crate) struct ChangeLoop {
    pub(crate) listeners: ListenerSet,
    pub(crate) admin: AdminServer,
    pub(crate) requests: mpsc::Receiver<ReloadRequest>,
    pub(crate) reloader: Reloader,
    pub(crate) upgrader: Upgrader,
}

/// The drain of the instance, and what starts it.
pub(crate) struct Shutdown {
    pub(crate) signals: ReceivedSignals,
    /// `false`: the instance is embedded in another program.
    pub(crate) handles_signals: bool,
    /// Has the effect of SIGTERM.
    pub(crate) drain: CancellationToken,
    pub(crate) lifecycle: Lifecycle,
}

impl ControlLoop {
    pub(crate) async fn serve(mut self) {
        let replaced = tokio::select! {
            () = self.stop.cancelled() => None,
            () = self.shutdown.until_drained() => None,
            replaced = self.changes.run(self.shutdown.signals.clone()) => Some(replaced),
            () = self.shutdown.feed_watchdog(|| true) => None,
        };
        if let Some(replaced) = replaced {
            // The new process has this instance's name, its sockets and the admin API.
            self.cluster_tasks.end.cancel();
            self.serve_remaining(replaced).await;
            self.stop.cancel();
            return;
        }
        // Connections are closed first, because the final message to the cluster reports none.
        self.stop.cancel();
        drop(self.record_thread.take());
        if let Some(cluster) = self.shutdown.lifecycle.tier.cluster() {
            cluster.leave().await;
        }
        self.cluster_tasks.end.cancel();
        self.changes.admin.handle.stop();
    }

    /// Serves the remaining connections. One signal, even before the takeover, has the instance
    /// close them at its rate. A second one closes them at once.
    async fn serve_remaining(&mut self, replaced: Replaced) {
        let Self { changes, shutdown, stop, reload_socket, .. } = self;
        let was_signalled = !shutdown.lifecycle.phase.borrow().is_ready();
        let first_signal = || async {
            if !was_signalled {
                shutdown.requested().await;
            }
        };
        let at_once = async {
            first_signal().await;
            if reload_socket.as_ref().is_some_and(|socket| !socket.is_listening()) {
                // systemd waits for this process to end before it starts another one, and clients
                // wait for that.
                tracing::warn!("the new process has ended: stopping at once for a restart");
                return;
            }
            shutdown.signals.stops(2).await;
        };
        let is_watched = || !reload_socket.as_ref().is_some_and(ReloadSocket::is_replaced);
        shutdown.lifecycle.mark_replaced();
        // Whoever still asks for a reload is told that nobody reads.
        changes.requests.close();
        while changes.requests.try_recv().is_ok() {}
        tokio::select! {
            () = stop.cancelled() => {}
            () = replaced.serve(&changes.listeners, &changes.reloader, first_signal()) => {}
            () = at_once => {}
            () = shutdown.feed_watchdog(is_watched) => {}
        }
    }
}

impl ChangeLoop {
    /// Runs until a new process has taken over. The result moves the connections there.
    async fn run(&mut self, mut signals: ReceivedSignals) -> Replaced {
        let Self { listeners, admin, requests, reloader, upgrader } = self;
        let mut accepts = true;
        let mut certificates = reloader.pools.acme().served.subscribe();
        certificates.mark_changed();
        loop {
            // A failed upgrade may have started another server.
            reloader.files.admin = admin.handle.shared_settings();
            let request = tokio::select! {
                () = signals.hangup() => None,
                // The accept loops keep the sockets open until their queues are empty.
                () = listeners.stopped(), if accepts => {
                    listeners.close_permanently();
                    (upgrader.socket, accepts) = (None, false);
                    continue;
                }
                Ok(()) = certificates.changed() => {
                    listeners.certificate.clone_from(&certificates.borrow());
                    listeners.serve_certificate();
                    listeners.store_in_systemd();
                    continue;
                }
                never = reloader.files.run() => match never {},
                Some(request) = requests.recv() => Some(request),
                stream = upgrader.accept() => {
                    let handed_over = tokio::select! {
                        result = upgrader.hand_over(stream, listeners, admin, &mut reloader.side, requests) => result,
                        never = reloader.files.run() => match never {},
                    };
                    match handed_over {
                        Ok(replaced) => return replaced,
                        Err(error) => tracing::warn!(%error, "the new process has failed; this one continues"),
                    }
                    continue;
                }
            };
            let order = request.as_ref().map_or(ReloadOrder::Take, |request| request.order);
            notify::reloading();
            let view = reloader.reload(order, listeners, admin).await;
            notify::ready();
            if let Some(ReloadRequest { reply, .. }) = request {
                // The requester may have disconnected.
                reply.send(view).ok();
            }
        }
    }
}

impl Shutdown {
    async fn requested(&self) {
        tokio::select! {
            () = self.drain.cancelled() => {}
            () = self.signals.stops(1) => {}
        }
    }

    /// Waits for a signal or `Instance::drain`, then drains. A second signal ends the drain.
    async fn until_drained(&self) {
        self.requested().await;
        if self.handles_signals {
            notify::stopping();
        }
        if let Some(cluster) = self.lifecycle.tier.cluster()
            && let Err(error) = cluster.announce_leaving()
        {
            tracing::warn!(%error, "cannot announce to the other instances that this instance leaves");
        }
        tokio::select! {
            () = self.lifecycle.drain() => {}
            () = self.signals.stops(2) => {
                tracing::warn!(connections = self.lifecycle.open(), "second signal: stopping at once");
            }
        }
        self.lifecycle.stopping();
    }

    /// Runs forever. Does nothing for an instance embedded in another program.
    async fn feed_watchdog(&self, is_watched: impl Fn() -> bool) {
        if !self.handles_signals {
            return std::future::pending().await;
        }
        notify::feed_watchdog(&self.lifecycle.closer.tasks, is_watched).await;
    }
}
