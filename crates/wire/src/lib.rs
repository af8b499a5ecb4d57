//! The codecs of tidegate for bytes from untrusted peers: MQTT, WebSocket, the PROXY protocol, TLS,
//! DNS.
//!
//! They work on the caller's buffers, without sockets and clocks, so that the fuzz targets run the
//! same code and build in seconds.

// With `expect`, the compiler reports an exception to a lint that is no longer needed.
#![warn(clippy::allow_attributes)]

pub mod buffers;
pub mod client_hello;
#[cfg(feature = "dns")]
pub mod dns;
pub mod mqtt;
pub mod network;
pub mod proxy_protocol;
pub mod reader;
pub mod server_names;
#[cfg(feature = "tls")]
pub mod tls;
pub mod websocket;
