//! The parameters of an instance beside its configuration, and why it may fail to start.

use super::listeners::ListenerError;
use super::upgrade::handover::HandoverError;
use crate::admin;
use crate::local;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

/// Why an instance did not start. Parts that had already started end by themselves.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listener cannot start.
    #[error(transparent)]
    Listener(#[from] ListenerError),
    /// The takeover from a running instance failed.
    #[error(transparent)]
    Handover(#[from] HandoverError),
    /// The admin API's address cannot be bound.
    #[error("admin.bind: cannot bind {addr}{}", local::hint_on_port(.addr, .source))]
    AdminBind {
        /// The address.
        addr: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The cluster's socket or keys cannot be used.
    #[error("cluster")]
    Cluster(#[source] Box<crate::cluster::ClusterError>),
    /// The admin API cannot start.
    #[error("admin")]
    Admin(#[source] admin::AdminStartError),
    /// A thread or runtime cannot start.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
}

/// Whether the instance handles the signals of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Signals {
    /// SIGTERM and SIGINT drain, a second one stops at once, and SIGHUP reloads the file.
    Handle {
        /// The configuration file.
        path: PathBuf,
        /// Digest of its contents at the start.
        digest: u64,
    },
    /// The instance is embedded in another program (demo, tests), and has no file to reload.
    Ignore,
}

impl Signals {
    /// Path and digest of the configuration file.
    pub(crate) fn file(&self) -> (Option<PathBuf>, Option<u64>) {
        match self {
            Self::Handle { path, digest } => (Some(path.clone()), Some(*digest)),
            Self::Ignore => (None, None),
        }
    }
}

pub(crate) fn bind_admin(settings: &admin::Settings) -> Result<TcpListener, StartError> {
    admin::bind(settings).map_err(|source| StartError::AdminBind { addr: settings.bind, source })
}
