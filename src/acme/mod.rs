//! Gets and renews the tier's own certificate by ACME (RFC 8555).
//!
//! `tidegate_tier::acme` decides who orders and when. Reading order:
//! - `rounds` is the loop of one instance, and `attempt` one order. Both work on the `holding`,
//!   which has the `keys`, and which the `keeper` writes to the `stored` file.
//! - `members` exchanges it with the other instances.
//! - `ca` speaks to the CA, through `transport`. `port` answers the CA's challenges.
//!
//! All of this runs on the control thread, except for `port`. Invariant: a private key leaves this
//! module only into the stored file, to the listeners, or sealed to a member that has asked.

mod attempt;
mod ca;
mod holding;
mod keeper;
mod keys;
mod members;
mod port;
mod rounds;
mod stored;
#[cfg(test)]
mod tests;
mod transport;

pub use port::ChallengeBindError;
pub(crate) use port::{ChallengeSocket, prepare};
pub(crate) use stored::certificate_for_start;

use crate::running::acme_exchange::{AcmeCollector, AcmeExchange, AcmeStatus};
use crate::running::active_config::ConfigReceiver;
use crate::running::phase::PhaseReceiver;
use holding::SharedHolding;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tidegate_gossip::Cluster;
use tidegate_runtime::clock::wall_time;
use tidegate_runtime::metrics::Metrics;
use tidegate_runtime::tasks::Tasks;
use tokio::sync::mpsc;
use tokio_util::sync::DropGuard;

/// Queries of members that wait for their reply. Each member has one under way.
const QUERIES_MAX: usize = 256;

/// What the ACME client needs of its instance.
#[derive(Clone)]
pub(crate) struct AcmeSources {
    pub(crate) active_config: ConfigReceiver,
    pub(crate) phase: PhaseReceiver,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) exchange: Arc<AcmeExchange>,
    /// The folder for the state.
    pub(crate) folder: Option<PathBuf>,
}

/// The ACME client of an instance. Without `[acme]` it only says so to members that ask, and waits
/// for a reload.
pub(crate) struct AcmeClient {
    shared: Arc<SharedHolding>,
    sockets: Vec<Arc<ChallengeSocket>>,
    port: Option<DropGuard>,
    tasks: Tasks,
}

impl AcmeClient {
    /// The client has no sockets yet.
    pub(crate) fn start(sources: AcmeSources, metrics: &Metrics, tasks: &Tasks) -> Self {
        let tasks = tasks.group();
        let exchange = Arc::clone(&sources.exchange);
        metrics.collector(Box::new(AcmeCollector(Arc::clone(&exchange))));
        let (sender, queries) = mpsc::channel(QUERIES_MAX);
        exchange.queries.get_or_init(|| sender);
        let shared = Arc::new(SharedHolding::new(exchange));
        tasks.spawn(rounds::run(sources, Arc::clone(&shared), tasks.clone()));
        tasks.spawn(members::answer(queries, Arc::clone(&shared)));
        Self { shared, sockets: Vec::new(), port: None, tasks }
    }

    pub(crate) fn sockets(&self) -> &[Arc<ChallengeSocket>] {
        &self.sockets
    }

    /// Answers challenges on these sockets from now on. After an error, nothing has changed.
    pub(crate) fn serve(&mut self, sockets: Vec<Arc<ChallengeSocket>>) -> io::Result<()> {
        if !sockets.iter().map(Arc::as_ptr).eq(self.sockets.iter().map(Arc::as_ptr)) {
            let start = || port::start(sockets.clone(), Arc::clone(&self.shared.challenges));
            self.port = (!sockets.is_empty()).then(start).transpose()?;
            self.sockets = sockets;
        }
        Ok(())
    }

    /// Stops for good, and leaves the sockets and the stored file to the process that has taken
    /// over.
    pub(crate) fn stop(&mut self) {
        self.tasks.end.cancel();
        (self.port, self.sockets) = (None, Vec::new());
        *self.shared.exchange.status.lock() = AcmeStatus::default();
    }
}

/// Unix seconds.
fn now_s() -> u64 {
    wall_time().as_secs()
}
