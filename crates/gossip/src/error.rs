//! The errors of the cluster.

use super::keyring::KeyError;
use std::io;
use std::net::SocketAddr;

/// Why the cluster did not start, or refused a command.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The keys are invalid.
    #[error("cluster keys")]
    Keys(#[from] KeyError),
    /// The socket could not be bound.
    #[error("cannot bind {addr}/udp")]
    Bind {
        /// `cluster.bind`
        addr: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The queue of commands is full, or the task has stopped.
    #[error("the cluster's task is busy or has stopped")]
    Busy,
}
