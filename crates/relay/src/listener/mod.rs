//! Listening sockets: bind, accept loop, limits, and the worker threads that run connections.
//!
//! Reading order: `worker` is one thread, `accept` its loop per listener, `socket` binds a port
//! once per worker. `limits` admits clients, by `access`, `connection_limit` and `source`.
//! `refusals` logs refused clients, and `kernel_filter` drops those that keep trying. `dispatch`
//! chooses the worker for a connection.

mod accept;
mod access;
mod connection_limit;
mod dispatch;
pub mod kernel_filter;
mod limits;
#[cfg(test)]
#[path = "../../../../tests/support/machine.rs"]
#[expect(dead_code, unreachable_pub, reason = "shared with the integration tests")]
mod machine;
mod refusals;
mod settings;
mod socket;
mod source;
mod worker;

pub use access::access_list::{
    AccessList, AddressLists, BannedAddresses, ListCollector, ListError, ListFiles, ListKind,
    read_list,
};
pub use access::address_list::{InvalidLines, InvalidList};
pub use access::address_set::AddressSet;
pub use connection_limit::{ConnectionLimit, ConnectionPermit};
pub use dispatch::Contexts;
pub use limits::{AdmittedConnection, ListenerLimits};
pub use settings::{Allowance, LimitSettings, ListenerProtocol, MemoryMax, Settings, SourceLimits};
pub use socket::share_port;
pub use socket::{BindError, bind_all, listen};
pub use worker::Workers;
