//! What goes on after tidegate has closed a client on purpose. It has three parts:
//!
//! - [`Returns`] follows the closed clients until they are back, on any member. `empty` and the
//!   automatic pause of a job rely on that.
//! - [`Holds`] keeps the broker's connection of a client with a will open meanwhile, so that the
//!   will is not published. Only `goodbye.hold` turns that on.
//! - [`Partings`] lets a WebSocket broker be the first to close.
//!
//! They share a thread, because all that brokers send to these connections has to be read. Workers
//! share only the table of [`Returns`] with it, and its lock is never held over a system call.
//!
//! Reading order: `returns`, `holds`, `parting`, `broker_socket` (a connection without its client),
//! `transport` (its layers), `settings`. Connections that wait for a broker use the same table, and
//! `waiting_room` counts them.

mod broker_socket;
mod holds;
mod parting;
mod returns;
mod settings;
#[cfg(test)]
mod testing;
mod transport;
pub(crate) mod waiting_room;

pub use broker_socket::LostMessages;
pub use holds::{HeldConnection, HoldMirror, HoldTicket, Holds, WillCollector};
pub(crate) use parting::PartingConnection;
pub use parting::Partings;
pub(crate) use returns::ListedConnection;
pub use returns::{
    HoldNews, LinkSocket, Membership, PendingRelease, RELEASE_TIMEOUT, Returns, SuccessorLink,
    is_just_lost,
};
pub use settings::{HoldException, Settings};
pub use tidegate_tier::wills::sessions::SessionsAway;
pub use transport::{BoxedPermit, BrokerTransport, HeldSocket, SocketReader};

use arc_swap::ArcSwap;
use parting::PermitSource;
use returns::ClientScan;
use std::sync::Arc;
use std::{fmt, io};
use tidegate_runtime::tasks::Tasks;
use tokio_util::sync::CancellationToken;
use waiting_room::WaitingRoom;

/// What [`Goodbyes`] needs from the rest of the instance.
pub struct GoodbyeHost {
    /// Whether a client waits because the instance is at its limit of connections.
    pub has_waiting_client: Box<dyn Fn() -> bool + Send + Sync>,
    /// Acquires a permit of the limit of connections. `None`: the instance is full.
    pub try_acquire_permit: Box<PermitSource>,
    /// How many more connections that limit allows.
    pub free_places: Box<dyn Fn() -> usize + Send + Sync>,
    /// Visits the keys and the age of each connection that a broker has accepted. May block.
    pub scan_clients: Box<ClientScan>,
}

impl fmt::Debug for GoodbyeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GoodbyeHost").finish_non_exhaustive()
    }
}

/// The parts of one process, and the settings in force.
#[derive(Debug)]
pub struct Goodbyes {
    /// The closed clients that this process waits for.
    pub returns: Arc<Returns>,
    /// The brokers' connections that are held for wills.
    pub holds: Arc<Holds>,
    /// The brokers' connections that wait for their brokers to close.
    pub partings: Partings,
    pub(crate) waiting_room: WaitingRoom,
    settings: ArcSwap<Settings>,
}

impl Goodbyes {
    /// Starts the thread. When `stop` ends it, all held connections end and brokers publish their
    /// wills.
    ///
    /// # Errors
    /// The system has no thread or no descriptors.
    pub fn start(
        settings: Settings,
        host: GoodbyeHost,
        stop: CancellationToken,
    ) -> io::Result<Arc<Self>> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let goodbyes = Self::spawn(settings, host, &Tasks::default().on(runtime.handle().clone()));
        let thread = std::thread::Builder::new().name("tidegate-wills".into());
        thread.spawn(move || runtime.block_on(stop.cancelled()))?;
        Ok(goodbyes)
    }

    /// Starts the tasks on a thread that is there.
    pub fn spawn(settings: Settings, host: GoodbyeHost, tasks: &Tasks) -> Arc<Self> {
        let returns = Returns::spawn(host.scan_clients.into(), tasks);
        Arc::new(Self {
            holds: Holds::spawn(Arc::clone(&returns), host.has_waiting_client),
            returns,
            partings: Partings::new(tasks.clone(), host.try_acquire_permit),
            waiting_room: WaitingRoom::new(host.free_places),
            settings: ArcSwap::from_pointee(settings),
        })
    }

    /// The current settings.
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    /// Whether holds are on. Only then is a new connection prepared for one.
    pub fn holds_wills(&self) -> bool {
        !self.settings.load().hold.is_zero()
    }

    /// Applies the settings of a reload.
    pub fn configure(&self, settings: Settings) {
        self.settings.store(Arc::new(settings));
    }
}
