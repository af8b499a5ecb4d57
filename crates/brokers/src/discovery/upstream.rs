//! One name server, or several that are queried at once, with or without EDNS (`discovery::edns`).

use crate::discovery::edns::{EdnsMemory, EdnsOutcome};
use crate::discovery::zone::{self, ZonedConnections};
use hickory_resolver::Resolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use std::net::SocketAddr;
use tokio::time::Instant;

/// How many servers a message names; the others are counted.
const NAMED_MAX: usize = 3;

const DNS_PORT: u16 = 53;

pub(super) struct NameServerGroup {
    with_edns: Resolver<ZonedConnections>,
    without_edns: Resolver<ZonedConnections>,
    memory: Mutex<EdnsMemory>,
    servers: String,
}

impl NameServerGroup {
    pub(super) fn new(servers: &[SocketAddr], options: &ResolverOpts) -> Result<Self, NetError> {
        let client = |edns0| {
            let mut options = options.clone();
            options.edns0 = edns0;
            let servers = servers.iter().copied().map(server).collect();
            Resolver::builder_with_config(
                ResolverConfig::from_name_servers(servers),
                ZonedConnections::default(),
            )
            .with_options(options)
            .build()
        };
        Ok(Self {
            with_edns: client(true)?,
            without_edns: client(false)?,
            memory: Mutex::default(),
            servers: describe(servers),
        })
    }

    pub(super) fn with_reason(mut self, why: &str) -> Self {
        self.servers = format!("{} [{why}]", self.servers);
        self
    }

    pub(super) fn servers(&self) -> &str {
        &self.servers
    }

    pub(super) async fn lookup(&self, name: &Name, kind: RecordType) -> Result<Lookup, NetError> {
        if !self.memory.lock().uses_edns(Instant::now().into_std()) {
            return self.without_edns.lookup(name.clone(), kind).await;
        }
        let first = self.with_edns.lookup(name.clone(), kind).await;
        let again = self.memory.lock().record_with_edns(classify(&first));
        if !again {
            return first;
        }
        let second = self.without_edns.lookup(name.clone(), kind).await;
        self.memory.lock().record_without_edns(classify(&second), Instant::now().into_std());
        match classify(&second) {
            EdnsOutcome::Answered => second,
            // Both failed: the error of the query with EDNS is more useful.
            _ => first,
        }
    }
}

fn classify(outcome: &Result<Lookup, NetError>) -> EdnsOutcome {
    match outcome {
        Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_))) => EdnsOutcome::Answered,
        Err(NetError::Dns(DnsError::ResponseCode(
            ResponseCode::FormErr | ResponseCode::NotImp,
        ))) => EdnsOutcome::NotUnderstood,
        Err(NetError::Dns(DnsError::ResponseCode(ResponseCode::ServFail)) | NetError::Timeout) => {
            EdnsOutcome::Failed
        }
        Err(_) => EdnsOutcome::Other,
    }
}

/// UDP first, TCP for truncated answers.
fn server(addr: SocketAddr) -> NameServerConfig {
    let mut udp = ConnectionConfig::udp();
    let mut tcp = ConnectionConfig::tcp();
    for connection in [&mut udp, &mut tcp] {
        connection.port = addr.port();
        connection.bind_addr = zone::bind_addr_for(addr);
    }
    NameServerConfig::new(addr.ip(), true, vec![udp, tcp])
}

fn describe(servers: &[SocketAddr]) -> String {
    let one = |server: &SocketAddr| match server.port() {
        DNS_PORT => zone::describe(*server),
        _ => server.to_string(),
    };
    let mut names: Vec<_> = servers.iter().take(NAMED_MAX).map(one).collect();
    if let Some(more @ 1..) = servers.len().checked_sub(NAMED_MAX) {
        names.push(format!("{more} more"));
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_named_shortly() {
        let check = |servers: &[&str], expected: &str| {
            let servers: Vec<_> = servers.iter().map(|text| text.parse().unwrap()).collect();
            assert_eq!(describe(&servers), expected);
        };
        check(&["10.0.0.1:53"], "10.0.0.1");
        check(&["10.0.0.1:5353", "[::1]:53"], "10.0.0.1:5353, ::1");
        let five = ["10.0.0.1:53"; 5];
        check(&five, "10.0.0.1, 10.0.0.1, 10.0.0.1, 2 more");
    }
}
