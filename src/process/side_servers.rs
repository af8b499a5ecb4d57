//! The name server and the ACME client, whose sockets outlive reloads and pass to the process that
//! takes over.

use super::handover::{InheritedSockets, OutgoingSockets, SocketRole};
use crate::acme::{self, AcmeClient, AcmeSources, ChallengeBindError, ChallengeSocket};
use crate::config::Config;
use crate::name_server::{self, NameBindError, NameServer, NameSocket, NameSources};
use crate::running::folders::state_folder;
use crate::running::phase::InstancePhase;
use crate::running::pool_set::PoolSet;
use crate::running::pools::PoolDependencies;
use crate::running::tier::Tier;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tidegate_relay::listener::ConnectionLimit;
use tidegate_runtime::metrics::Metrics;
use tokio::sync::watch;

/// An address of the name server, or one for the challenges of a CA, cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum SideBindError {
    /// `name_server.bind`
    #[error(transparent)]
    Names(#[from] NameBindError),
    /// `acme.bind`
    #[error(transparent)]
    Challenges(#[from] ChallengeBindError),
}

#[derive(Clone, Default)]
pub(crate) struct SideSockets {
    pub(crate) names: Vec<Arc<NameSocket>>,
    pub(crate) challenges: Vec<Arc<ChallengeSocket>>,
}

impl SideSockets {
    /// The sockets for a configuration: these, inherited ones, or new ones.
    pub(crate) fn prepare(
        &self,
        config: &Config,
        inherited: &mut InheritedSockets,
    ) -> Result<Self, SideBindError> {
        Ok(Self {
            names: name_server::prepare(config, &self.names, |bind| inherited.name_server(bind))?,
            challenges: acme::prepare(config, &self.challenges, |bind| inherited.admin(bind))?,
        })
    }
}

/// What both servers need of the instance.
pub(crate) struct SideSources<'s> {
    pub(crate) pools: &'s PoolSet,
    pub(crate) pool_deps: &'s PoolDependencies,
    pub(crate) metrics: &'s Metrics,
    pub(crate) phase: &'s watch::Sender<InstancePhase>,
}

impl SideSources<'_> {
    /// Call this before the tier is joined, whose first message needs the addresses.
    pub(crate) fn start_names(
        &self,
        limit: &Arc<ConnectionLimit>,
        sockets: &SideSockets,
    ) -> io::Result<NameServer> {
        let sources = NameSources {
            active_config: self.pool_deps.active_config.clone(),
            pools: self.pools.clone(),
            metrics: self.metrics.clone(),
            connection_limit: Arc::clone(limit),
            phase: self.phase.subscribe(),
        };
        let mut names = NameServer::start(sources, &self.pool_deps.tasks);
        names.serve(sockets.names.clone())?;
        Ok(names)
    }

    /// The client has no sockets yet. `configuration` is the path of the file.
    pub(crate) fn start_acme(&self, tier: &Tier, configuration: Option<&Path>) -> AcmeClient {
        let active_config = self.pool_deps.active_config.clone();
        let folder = state_folder(&active_config.borrow().config, configuration);
        let sources = AcmeSources {
            active_config,
            phase: self.phase.subscribe(),
            cluster: tier.cluster().cloned(),
            exchange: Arc::clone(self.pools.acme()),
            folder,
        };
        AcmeClient::start(sources, self.metrics, &self.pool_deps.tasks)
    }
}

pub(crate) struct SideServers {
    pub(crate) names: NameServer,
    pub(crate) acme: AcmeClient,
}

impl SideServers {
    pub(crate) fn sockets(&self) -> SideSockets {
        let challenges = self.acme.sockets().to_vec();
        SideSockets { names: self.names.sockets().to_vec(), challenges }
    }

    /// Fails only if the system has no thread.
    pub(crate) fn serve(&mut self, sockets: SideSockets) -> io::Result<()> {
        self.names.serve(sockets.names)?;
        self.acme.serve(sockets.challenges)
    }

    pub(crate) fn copy_sockets_to(&self, outgoing: &mut OutgoingSockets) -> io::Result<()> {
        for socket in self.names.sockets() {
            outgoing.add(SocketRole::NameUdp, socket.bind, &socket.udp)?;
            outgoing.add(SocketRole::NameTcp, socket.bind, &socket.tcp)?;
        }
        // The address tells these from the socket of the admin API, which also speaks HTTP.
        for socket in self.acme.sockets() {
            outgoing.add(SocketRole::Admin, socket.bind, &socket.listener)?;
        }
        Ok(())
    }

    /// Stops for good, after a takeover.
    pub(crate) fn stop(&mut self) {
        self.names.stop();
        self.acme.stop();
    }
}
