//! The parameters of an instance beside its configuration, and why it may fail to start.

use crate::admin;
use crate::process::handover::HandoverError;
use crate::process::listener_set::ListenerError;
use crate::process::side_servers::SideBindError;
use crate::process::signals::SignalHandlers;
use std::io;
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
    /// A takeover would lock out clients that the running instance serves.
    #[error("{}\nnothing was taken over, and the running instance goes on", .0.join("\n"))]
    Lockouts(Vec<String>),
    /// SIGTERM or SIGINT arrived during a takeover. The running instance continues.
    #[error("stopped by a signal")]
    Stopped,
    /// The admin API's address cannot be bound.
    #[error(transparent)]
    AdminBind(#[from] admin::AdminBindError),
    /// An address of the name server, or one for the challenges of a CA, cannot be bound.
    #[error(transparent)]
    SideBind(#[from] SideBindError),
    /// The cluster's socket or keys cannot be used.
    #[error("cluster")]
    Cluster(#[source] Box<tidegate_gossip::ClusterError>),
    /// The admin API cannot start.
    #[error("admin")]
    Admin(#[source] admin::AdminStartError),
    /// A thread or runtime cannot start.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
}

/// Whether the instance handles the signals of its process.
#[derive(Debug)]
pub enum Signals {
    /// SIGTERM and SIGINT drain, a second one stops at once, and SIGHUP reloads the file.
    Handle {
        /// The configuration file.
        path: PathBuf,
        /// Digest of the file's contents at the start.
        digest: u64,
        /// Installed before the file was read.
        handlers: SignalHandlers,
    },
    /// The instance is embedded in another program (demo, tests), and has no file to reload.
    Ignore,
}

impl Signals {
    /// Path and digest of the configuration file, and the handlers.
    pub(crate) fn into_parts(self) -> (Option<(PathBuf, u64)>, Option<SignalHandlers>) {
        match self {
            Self::Handle { path, digest, handlers } => (Some((path, digest)), Some(handlers)),
            Self::Ignore => (None, None),
        }
    }
}
