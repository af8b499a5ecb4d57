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
