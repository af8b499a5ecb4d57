//! What the search for a broker needs from the network. The relay provides it with sockets, and the
//! simulation without.
//!
//! An implementation only sends and receives. Every decision is on the other side of this seam.

use crate::goodbye::Partings;
use std::task::Poll;
use tidegate_brokers::pool::{LateAnswer, Slot};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tidegate_tier::joining::client::ClientEnd;
use tidegate_tier::joining::join::Verdict;
use tidegate_tier::wills::WillKey;
use tokio::time::Instant;

/// Connects one client to brokers.
pub trait Dialer {
    /// A connection to a broker.
    type Link: BrokerLink;

    /// The timer of the client's thread.
    fn sleep_until(&self, at: Instant) -> impl Future<Output = ()>;

    /// Opens TCP and TLS by the `deadline`. It moves that by the time which it spends in a queue of
    /// ours.
    fn reach(
        &self,
        endpoint: EndpointId,
        deadline: &mut Instant,
    ) -> impl Future<Output = Result<Self::Link, ConnectFailure>>;

    /// Opens the WebSocket, in a pool that has one.
    fn upgrade(
        &self,
        link: &mut Self::Link,
        endpoint: EndpointId,
    ) -> impl Future<Output = Result<(), ConnectFailure>>;

    /// Lets the packets that the client has sent so far follow the CONNECT at once. They are kept
    /// for another broker, in case this one closes without reading.
    fn attach_packets(&self, link: &mut Self::Link);

    /// Sends the CONNECT, and reads the answer. Cancel-safe: another call goes on with the same
    /// exchange.
    fn exchange(
        &self,
        link: &mut Self::Link,
    ) -> impl Future<Output = Result<FirstAnswer, AttemptFailure>>;

    /// Relays between the client and a broker that has challenged it. Another call goes on with the
    /// same exchange.
    fn authenticate(
        &self,
        link: &mut Self::Link,
        reads_client: bool,
    ) -> impl Future<Output = AuthenticationEnd>;

    /// Whether the client has sent a message behind its CONNECT so far.
    fn has_published(&self) -> bool;

    /// The order key of a `tcp` client, if its first bytes are a CONNECT with a client id.
    /// `Pending`: too few of them have been read.
    fn tcp_key(&self) -> Poll<Option<WillKey>>;

    /// Reads a `tcp` client until [`Dialer::tcp_key`] is ready. Cancel-safe.
    fn read_tcp_key(&self) -> impl Future<Output = ()>;

    /// Appends the broker's first packet for a `tcp` client to `reply`. Returns whether that accepts
    /// the client. Cancel-safe.
    fn read_connack(
        &self,
        link: &mut Self::Link,
        reply: &mut Vec<u8>,
    ) -> impl Future<Output = bool>;

    /// Passes on what a client that has given up has sent behind its CONNECT.
    fn send_requests(&self, link: &mut Self::Link);

    /// Counts an attempt after the first.
    fn count_retry(&self);
}

/// A connection to a broker that has not answered the CONNECT.
pub trait BrokerLink {
    /// Sends a DISCONNECT. A broker that is only slow accepts the client later, and would publish
    /// its will when the connection ends.
    fn cancel_will(&mut self);

    /// Closes the sending side, unless the broker is to close first.
    fn close_sending(&mut self);

    /// Makes the last close of the connection a reset.
    fn reset_on_close(&mut self);

    /// Stops reading the connection, because its client has left it. If the broker is to close
    /// first, `partings` ends the connection later.
    fn leave(&mut self, partings: &Partings);

    /// Keeps the connection open, even after this is dropped, until the broker answers.
    /// `has_client_ended`: its close is an answer, too.
    fn late_answer(&mut self, has_client_ended: bool) -> LateAnswer;

    /// Whether the broker has closed its side.
    fn has_closed(&self) -> bool;
}

/// A broker's answer to the CONNECT.
#[derive(Debug)]
pub enum FirstAnswer {
    /// The login is over.
    Final(BrokerAnswer),
    /// An AUTH packet, which the link keeps for [`Dialer::authenticate`].
    Challenge,
}

/// Why the relaying of an enhanced authentication has ended.
#[derive(Debug)]
pub enum AuthenticationEnd {
    /// The login is over.
    Connack(BrokerAnswer),
    /// The client has ended, and the broker has been told so.
    ClientEnded(ClientEnd),
    /// No CONNACK will come.
    Broken(BrokenAuthentication),
}

/// An enhanced authentication that has ended without the broker's CONNACK.
#[derive(Debug)]
pub struct BrokenAuthentication {
    /// The close reason of the client.
    pub reason: CloseReason,
    /// The cause, for operators.
    pub cause: &'static str,
    /// The last bytes for the client.
    pub reply: Vec<u8>,
}

/// An answer that ends the search.
#[derive(Debug)]
pub struct BrokerAnswer {
    /// What the broker has decided about the client.
    pub verdict: Verdict,
    /// The bytes of the answer, for the client.
    pub reply: Vec<u8>,
    /// The Server Keep Alive of the CONNACK. `None`: the client's own applies.
    pub keep_alive_s: Option<u16>,
    /// How many of the bytes behind the CONNECT the broker has got already.
    pub attached_bytes: usize,
}

/// A broker that has answered the client.
pub(crate) struct FoundBroker<L> {
    pub(crate) slot: Slot,
    pub(crate) endpoint: EndpointId,
    pub(crate) link: L,
    pub(crate) answer: BrokerAnswer,
}

/// Why one attempt failed.
#[derive(Debug)]
pub struct AttemptFailure {
    /// The cause.
    pub kind: ConnectFailure,
    /// The CONNACK, if there was one.
    pub reply: Vec<u8>,
    /// The broker has read the CONNECT and closed in order, as brokers do with a malformed one
    /// (3.1.1 [MQTT-3.1.4-1]), and some with a wrong password. It has not crashed.
    pub is_orderly_close: bool,
}

impl From<ConnectFailure> for AttemptFailure {
    fn from(kind: ConnectFailure) -> Self {
        Self { kind, reply: Vec::new(), is_orderly_close: false }
    }
}
