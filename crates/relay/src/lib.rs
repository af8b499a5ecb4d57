//! The data path: from a listening socket to the end of a connection.
//!
//! Begin at [`relay`], which runs one connection. [`listener`] accepts connections and hands them
//! to it, and [`reactor`] wakes it. [`goodbye`] has what goes on after a planned close.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

pub mod goodbye;
pub mod listener;
pub mod reactor;
pub mod relay;

use tokio::sync::mpsc;

/// A queue between the processes of an upgrade. It must lose nothing and block nobody, so it has no
/// limit of its own. Each connection adds only a few entries, and a task of this process reads it.
#[expect(clippy::disallowed_methods, reason = "the limit of connections bounds it")]
fn lossless_queue<T>() -> (mpsc::UnboundedSender<T>, mpsc::UnboundedReceiver<T>) {
    mpsc::unbounded_channel()
}
