//! The protocol between the old and the new process, for a new release or for settings that a
//! reload cannot change.
//!
//! The new process gets the listening sockets themselves, so no client in their queues is lost. The
//! old one stops accepting at that moment, and forwards for its remaining connections until they end. If
//! the new process fails, the old one accepts again.
//!
//! Reading order: `messages`, `kept_state`, `new_process`, `old_process`.

mod kept_state;
mod messages;
mod new_process;
mod old_process;
#[cfg(test)]
mod released_tests;
mod socket_path;

pub(crate) use kept_state::{InheritedListener, KeptState, ListenerKey};
pub(crate) use messages::{
    FDS_PER_MESSAGE, InheritedState, LINE_BYTES_MAX, SocketRole, send_with_fds,
};
pub use new_process::HandoverError;
pub(crate) use new_process::{InheritedSockets, OldProcess, OldProcessEvent};
pub(crate) use old_process::{HandoverSocket, NewProcess, OutgoingSockets};
