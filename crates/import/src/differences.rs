//! What tidegate does instead of a setting that both HAProxy and NGINX have, and that is not
//! converted.

pub(crate) const SLOW_START: &str = "not converted: a broker that comes back is the emptiest, and gets all new clients until it has its share. join_rate slows that, but delays a client by 1 s at most; admission is a hard limit";

pub(crate) const RECORD_SIZE: &str = "not converted; if devices need small TLS records, set tls.record_size_max, which applies to the handshake as well";

pub(crate) const SESSION_LIFETIME: &str = "tidegate has no session cache, and changes the keys of its tickets by itself; tls.tickets chooses where sessions resume";

pub(crate) const SOCKET_BUFFERS: &str =
    "not converted; socket_buffer limits the kernel's buffers of a connection";

pub(crate) const NO_STAPLING: &str =
    "tidegate staples no OCSP responses, so clients that demand one fail";

pub(crate) const LEGACY_SUITES: &str = "devices may use cipher suites here that tidegate does not have, such as those with CBC or RSA key exchange. A device that has no other is refused, unless you set legacy_pool in the tls of its listener (docs/certificates.md#old-devices)";

pub(crate) const OTHER_CERTIFICATE: &str = "several certificates serve the same clients, so a device may get another one than before: of RSA and ECDSA, tidegate prefers ECDSA whatever the order of the cipher suites, and then the one that expires last. If devices trust or pin only one of them, remove the others";

pub(crate) const ATTEMPTS: &str =
    "not converted: each attempt goes to another broker, up to attempts_max of the pool";

pub(crate) const BROKER_TLS: &str = "has no counterpart in TLS to the brokers";

pub(crate) const ONLY_IPV6: &str =
    "tidegate prefers IPv4; discover = \"dns+aaaa://NAME:PORT\" asks only for IPv6";

pub(crate) const OTHER_HASH: &str = "tidegate has another hash, so most clients get another broker once, at the switch, and lose their sessions unless the brokers share them";

pub(crate) const NO_STICK_TABLE: &str = "a hash replaces the table, so most clients get another broker once, at the switch, and lose their sessions unless the brokers share them. Unlike the table, the hash also gives known clients to a broker that is added or comes back, and none to a drained one";

pub(crate) const WAITS_FOR_BROKER: &str = "with affinity_strict, the clients of a broker that fails wait some seconds for its restart before they get another one. If the brokers form a cluster, delete affinity and affinity_strict: clients then fail over at once, and are balanced evenly";
