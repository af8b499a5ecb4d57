//! Operators' queries for clients: filters, order and limit.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;
use tidegate_wire::network::Network;

/// Bytes kept of a client id.
pub const ID_BYTES: usize = 256;

/// Bytes kept of a user name, and of names in certificates.
pub const NAME_BYTES: usize = 128;

/// The beginning of a text: at most `bytes_max` bytes, cut between characters.
pub fn beginning(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Selects clients by one argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientSelector {
    /// Clients with an address in this range.
    At(Network),
    /// The client with this address and port, or all clients on the broker with them.
    Socket(SocketAddr),
    /// The client with this id. Only the first [`ID_BYTES`] bytes count.
    Id(String),
}

impl fmt::Display for ClientSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(network) => network.fmt(f),
            Self::Socket(socket) => socket.fmt(f),
            Self::Id(id) => f.write_str(id),
        }
    }
}

impl ClientSelector {
    /// Text that is neither an address nor a range is a client id.
    pub fn of(text: &str) -> Self {
        let socket = text.parse().map(Self::Socket);
        socket.or_else(|_| text.parse().map(Self::At)).unwrap_or_else(|_| Self::id(text))
    }

    /// For text that is known to be a client id, because a client may choose an id that looks like
    /// an address.
    pub fn id(text: &str) -> Self {
        Self::Id(beginning(text, ID_BYTES).to_owned())
    }

    /// Whether this client is selected.
    pub fn matches(
        &self,
        id: Option<&str>,
        client: SocketAddr,
        endpoint: Option<SocketAddr>,
    ) -> bool {
        match self {
            Self::At(network) => network.contains(client.ip()),
            Self::Socket(socket) => client == *socket || endpoint == Some(*socket),
            Self::Id(wanted) => id == Some(wanted),
        }
    }
}

/// The order of the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientSort {
    /// As found, which is cheapest.
    #[default]
    None,
    /// Most bytes first, both directions together.
    Bytes,
    /// Oldest first.
    Age,
    /// Most bytes per second first, in the last seconds.
    Rate,
    /// Not open connections, but the clients that connected most often lately.
    Connects,
}

/// The names of the orders: `bytes|age|rate|connects`.
pub const SORTS: [(&str, ClientSort); 4] = [
    ("bytes", ClientSort::Bytes),
    ("age", ClientSort::Age),
    ("rate", ClientSort::Rate),
    ("connects", ClientSort::Connects),
];

/// Most clients in one response.
pub const LIMIT_MAX: usize = 10_000;

/// A query for clients. All conditions have to hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientQuery {
    /// Clients that this selects, including some that have disconnected.
    pub selector: Option<ClientSelector>,
    /// A client id in `selector` may also be the common name or the serial number of a certificate,
    /// even of one that was refused. Orders have no such query, so those names close nothing.
    pub by_certificate: bool,
    /// Clients on this broker.
    pub endpoint: Option<SocketAddr>,
    /// Clients with an address in this range.
    pub address: Option<Network>,
    /// Clients with this user name.
    pub user: Option<String>,
    /// Clients with this common name in their certificate.
    pub common_name: Option<String>,
    /// Clients of this listener.
    pub listener: Option<String>,
    /// Clients of this pool.
    pub pool: Option<String>,
    /// Clients without traffic for longer than this.
    pub idle_over: Option<Duration>,
    /// The order of the result.
    pub sort: ClientSort,
    /// Most clients to return, 1 to [`LIMIT_MAX`], default 100.
    pub limit: usize,
    /// Where the previous response ended: worker and position.
    pub cursor: (usize, usize),
}

impl Default for ClientQuery {
    fn default() -> Self {
        Self {
            selector: None,
            by_certificate: false,
            endpoint: None,
            address: None,
            user: None,
            common_name: None,
            listener: None,
            pool: None,
            idle_over: None,
            sort: ClientSort::None,
            limit: 100,
            cursor: (0, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::client_query::*;

    #[test]
    fn one_word_is_an_address_a_broker_a_range_or_a_client_id() {
        let client = "10.0.0.5:40000".parse().unwrap();
        assert!(ClientSelector::id("0.0.0.0/0").matches(Some("0.0.0.0/0"), client, None));
        assert!(!ClientSelector::id("0.0.0.0/0").matches(Some("meter-7"), client, None));
        let long = "\u{fc}".repeat(200);
        assert!(ClientSelector::of(&long).matches(Some(&long[..ID_BYTES]), client, None));
        let broker = "10.0.1.1:1883".parse().unwrap();
        for (word, expected) in [
            ("10.0.0.5", true),
            ("10.0.0.5:40000", true),
            ("10.0.0.5:1", false),
            ("10.0.1.1:1883", true),
            ("10.0.1.1", false),
            ("10.0.0.0/24", true),
            ("meter-7", true),
            ("meter", false),
        ] {
            let selector = ClientSelector::of(word);
            assert_eq!(selector.matches(Some("meter-7"), client, Some(broker)), expected, "{word}");
        }
    }
}
