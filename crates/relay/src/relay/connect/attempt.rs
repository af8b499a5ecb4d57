//! One attempt at one endpoint: connect, send PROXY header and CONNECT, wait for the CONNACK.

use super::comeback::ComebackState;
use super::handshake::{self, HandshakeError};
use super::pending_client::{ConnectInfo, Progress};
use super::retries::Retries;
use super::wait::{BrokerWait, OpenConnect, Request, Unanswered};
use crate::relay::connection::Connection;
use crate::relay::context::ListenerContext;
use crate::relay::forward::framing::Framing;
use crate::relay::forward::stream::Stream;
use crate::relay::socket::Socket;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tidegate_brokers::pool::{
    Lease, ProxyProtocol, Settings as PoolSettings, Slot, Transport, WsUpstream,
};
use tidegate_runtime::dual_stack::ATTEMPT_DELAY;
use tidegate_runtime::error_chain::Chain;
use tidegate_runtime::local_addresses;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tidegate_tls::{OutboundTls, TlsFacts};
use tidegate_wire::mqtt::{Decoded, FirstReply, decode_first_reply};
use tidegate_wire::proxy_protocol::{Header, TlsInfo, Tlvs, encode_v1, encode_v2};
use tidegate_wire::websocket::{
    DEFAULT_PATH, Upgrade, UpgradeRequest, UpgradeResponseError, read_response,
};
use tokio::time::Instant;

pub(crate) enum BrokerVerdict {
    Accepted,
    /// Refused with this code, as any other broker would do.
    Refused(u8),
}

#[derive(Clone, Copy)]
pub(crate) enum KeepAlive {
    /// The broker's if its CONNACK has one, else the client's.
    Server(Option<u16>),
    Unknown,
}

/// A broker's answer; `reply` is forwarded to the client.
pub(crate) struct BrokerAnswer {
    pub(crate) verdict: BrokerVerdict,
    pub(crate) reply: Vec<u8>,
    pub(crate) keep_alive: KeepAlive,
    /// Time spent waiting for the release of a held will, which does not count as the broker's latency.
    pub(crate) waited: Duration,
}

/// Why one attempt failed, and the CONNACK if there was one.
pub(crate) struct AttemptFailure {
    pub(crate) kind: ConnectFailure,
    pub(crate) reply: Vec<u8>,
    /// The broker closed at once and would do so again.
    pub(crate) is_final: bool,
    /// It had read the CONNECT and closed without a reply, as brokers do with a malformed one (3.1.1 [MQTT-3.1.4-1]), and some with a wrong
    /// password.
    pub(crate) is_refusal: bool,
    /// It closed, and may have read the CONNECT.
    pub(crate) was_read: bool,
}

/// A broker that closes within this time has not crashed: reading a CONNECT takes microseconds.
const REJECTION_TIME_MAX: Duration = Duration::from_millis(100);

impl From<ConnectFailure> for AttemptFailure {
    fn from(kind: ConnectFailure) -> Self {
        Self { kind, reply: Vec::new(), is_final: false, is_refusal: false, was_read: false }
    }
}

pub(crate) struct Attempt<'a> {
    pub(crate) connection: &'a Arc<Connection>,
    pub(crate) context: &'a ListenerContext,
    pub(crate) pool: &'a PoolSettings,
    /// `None` on a `tcp` listener.
    pub(crate) connect_info: Option<&'a ConnectInfo>,
    /// What a `tcp` client has sent so far.
    pub(crate) early: &'a [u8],
    pub(crate) peer: SocketAddr,
    pub(crate) local: Option<SocketAddr>,
    pub(crate) proxy_tlvs: &'a [u8],
    pub(crate) tls: Option<&'a TlsFacts>,
    pub(crate) upgrade: Option<&'a Upgrade>,
    pub(crate) progress: &'a Progress,
    pub(crate) comeback: &'a ComebackState,
}

impl Attempt<'_> {
    /// The first bytes for the broker after the PROXY header.
    pub(crate) fn first_bytes(&self) -> &[u8] {
        self.connect_info.map_or(self.early, |connect_info| connect_info.bytes.as_slice())
    }

    pub(crate) fn has_client_ended(&self) -> bool {
        self.progress.has_ended.load(Relaxed)
    }

    /// Connects from the least used source address of the pool, and from the next one if its ports are used up.
    async fn dial(
        &self,
        endpoint: EndpointId,
        to: SocketAddr,
        lease: &mut Option<Lease>,
    ) -> io::Result<Socket> {
        let mut from: Vec<_> =
            local_addresses::for_broker(&self.pool.source_addresses, to).collect();
        loop {
            if !from.is_empty() {
                *lease = self.context.pool.lease(endpoint, from.iter().copied());
            }
            let address = lease.as_ref().map(Lease::address);
            match Socket::dial(to, address, self.connection).await {
                Err(error) if local_addresses::is_used_up(&error) && from.len() > 1 => {
                    from.retain(|other| Some(*other) != address);
                }
                dialled => return dialled,
            }
        }
    }

    /// Connects to the address at which the broker was reached last. Its others get little time, because the broker is more likely dead.
    async fn connect(
        &self,
        endpoint: EndpointId,
        started: Instant,
        deadline: Instant,
        lease: &mut Option<Lease>,
    ) -> Result<Stream, AttemptFailure> {
        let dual_stack = &self.context.pool.dual_stack;
        let current = dual_stack.current(endpoint);
        let failure = match self.connect_to(endpoint, current, started, deadline, lease).await {
            Ok(stream) => return Ok(stream),
            Err(failure) => failure,
        };
        if let Some(addresses) = dual_stack.addresses(endpoint) {
            for other in addresses.except(current) {
                let now = Instant::now();
                let by = deadline.min(now + ATTEMPT_DELAY);
                *lease = None;
                if let Ok(stream) = self.connect_to(endpoint, other, now, by, lease).await {
                    addresses.prefer(other);
                    return Ok(stream);
                }
            }
        }
        Err(failure)
    }

    async fn connect_to(
        &self,
        endpoint: EndpointId,
        to: SocketAddr,
        started: Instant,
        deadline: Instant,
        lease: &mut Option<Lease>,
    ) -> Result<Stream, AttemptFailure> {
        let timeout = self.pool.connect_timeout;
        let dial = self.dial(endpoint, to, lease);
        let by = deadline.min(started + timeout);
        match self.connection.waker.timeout_at(by, dial).await {
            Ok(Ok(socket)) => Ok(Stream::plain(socket)),
            Ok(Err(error)) => Err(dial_failure(&error).into()),
            Err(_elapsed) => {
                Err(timeout_failure(ConnectFailure::DialTimeout, timeout, started).into())
            }
        }
    }

    /// Returns the broker's answer, the stream, and the source port if addresses are leased. `slot` is the client's slot at the endpoint,
    /// and `started` is the start of this attempt.
    pub(crate) async fn run(
        &self,
        endpoint: EndpointId,
        slot: &Slot,
        started: Instant,
        retries: &mut Retries,
    ) -> Result<(Stream, BrokerAnswer, Option<Lease>), AttemptFailure> {
        let pool = self.pool;
        let mut lease = None;
        let mut stream = self.connect(endpoint, started, retries.deadline, &mut lease).await?;
        let round_trip = started.elapsed();
        let mut early = Vec::new();
        if let Some(outbound) = &self.context.outbound {
            // Boxed because connections to brokers without TLS would be as large.
            let deadline = &mut retries.deadline;
            early = Box::pin(self.tls_handshake(&mut stream, endpoint, outbound, deadline)).await?;
        }
        let Self { connection, context, progress, .. } = *self;
        let wait = BrokerWait { connection, context, pool, progress, slot };
        if let Transport::Ws(upstream) = &pool.transport {
            let upgrading = self.upgrade_to_websocket(&mut stream, endpoint, upstream, early);
            let waiting = wait.for_answer(Request::Upgrade, upgrading, Instant::now(), retries);
            early =
                Box::pin(waiting).await.map_err(|Unanswered| ConnectFailure::ConnackTimeout)??;
        }
        let waited = self.comeback.release(self.context, self.connection).await;
        let sent_at = Instant::now();
        let exchange = self.exchange(&mut stream, early, slot, sent_at);
        match wait.for_answer(Request::Connect, exchange, sent_at, retries).await {
            Ok(Ok(answer)) => Ok((stream, BrokerAnswer { waited, ..answer }, lease)),
            Ok(Err(failure)) if failure.kind != ConnectFailure::ClosedBeforeConnack => Err(failure),
            Ok(Err(failure)) => {
                let is_final = sent_at.elapsed() < REJECTION_TIME_MAX;
                // A broker that closes later may have read the CONNECT, even if it resets.
                let was_read = !is_final
                    || failure.is_refusal && self.was_read(&stream, sent_at, round_trip).await;
                let is_refusal = failure.is_refusal && was_read;
                Err(AttemptFailure { is_final, is_refusal, was_read, ..failure })
            }
            Err(Unanswered) => {
                retries.abandon(endpoint, stream, lease);
                let since = self.context.outbound.as_ref().map_or(started, |_| sent_at);
                let late = ConnectFailure::ConnackTimeout;
                Err(timeout_failure(late, pool.connack_timeout, since).into())
            }
        }
    }

    /// Sends the client's first bytes and, for MQTT, reads the answer. `early` is what the broker has sent so far.
    async fn exchange(
        &self,
        stream: &mut Stream,
        early: Vec<u8>,
        slot: &Slot,
        sent_at: Instant,
    ) -> Result<BrokerAnswer, AttemptFailure> {
        // With TLS or WebSocket it has been sent already.
        let header = match (&self.context.outbound, &self.pool.transport) {
            (None, Transport::Tcp) => self.proxy_header(),
            _ => Vec::new(),
        };
        let Some(connect_info) = self.connect_info else {
            send(stream, &header, self.early).await.map_err(|_error| ConnectFailure::Refused)?;
            return Ok(BrokerAnswer {
                verdict: BrokerVerdict::Accepted,
                reply: early,
                keep_alive: KeepAlive::Unknown,
                waited: Duration::ZERO,
            });
        };
        let open = OpenConnect::new(stream, self.progress, slot, sent_at);
        let sent = send(open.stream, &header, &connect_info.bytes).await;
        let answer = match sent {
            Ok(()) => read_reply(open.stream, connect_info, early, self).await,
            Err(_) => Err(ConnectFailure::ClosedBeforeConnack.into()),
        };
        open.answered();
        answer
    }

    /// Whether a broker that closed in order had read the CONNECT. A full one closes without reading, and its kernel answers the CONNECT
    /// with a reset. That arrives one round trip after the CONNECT was sent.
    async fn was_read(&self, stream: &Stream, sent_at: Instant, round_trip: Duration) -> bool {
        if stream.plain_socket().is_none() {
            // A full broker closes before TLS or the WebSocket upgrade.
            return true;
        }
        let answered_by = sent_at + (round_trip * 2).min(REJECTION_TIME_MAX);
        self.connection.waker.sleep_until(answered_by).await;
        stream.failure().is_none()
    }

    /// The TLS handshake with the broker. The PROXY header is for whatever accepts the connection, so it goes first, unencrypted. The
    /// broker has `connack_timeout` for each flight. No CONNECT has been sent, so another broker can be tried after that.
    async fn tls_handshake(
        &self,
        stream: &mut Stream,
        endpoint: EndpointId,
        outbound: &OutboundTls,
        deadline: &mut Instant,
    ) -> Result<Vec<u8>, AttemptFailure> {
        stream.enqueue(self.proxy_header());
        let (waker, timeout) = (&self.connection.waker, self.pool.connack_timeout);
        let begun = Instant::now();
        let handshaking = async {
            let tls = outbound.begin(endpoint.addr())?;
            handshake::with_broker(stream, tls, waker, timeout, deadline).await
        };
        handshaking.await.map_err(|error| {
            let kind = match error {
                HandshakeError::Silent => {
                    timeout_failure(ConnectFailure::ConnackTimeout, timeout, begun)
                }
                _ => ConnectFailure::TlsFailed,
            };
            let error = Chain(&error);
            tidegate_runtime::debug!(%endpoint, %error, "TLS handshake with broker failed");
            kind.into()
        })
    }

    /// Upgrades the connection to a WebSocket. `received` is what the broker has sent so far. Returns the payload that came right after its
    /// response.
    async fn upgrade_to_websocket(
        &self,
        stream: &mut Stream,
        endpoint: EndpointId,
        upstream: &WsUpstream,
        mut received: Vec<u8>,
    ) -> Result<Vec<u8>, AttemptFailure> {
        let mut key = [0; 16];
        getrandom::fill(&mut key).map_err(|_error| ConnectFailure::Local)?;
        let request = self.upgrade_request(endpoint, upstream).request(key);
        let header = match self.context.outbound {
            None => self.proxy_header(),
            Some(_) => Vec::new(),
        };
        let closed = |_error| ConnectFailure::ClosedBeforeConnack;
        send(stream, &header, &request).await.map_err(closed)?;
        let length = loop {
            match read_response(&received, key) {
                Ok(Some(length)) => break length,
                Ok(None) => {}
                Err(UpgradeResponseError::Status(status)) => {
                    return Err(ConnectFailure::UpgradeRefused(status).into());
                }
                Err(UpgradeResponseError::NotWebSocket) => {
                    let first = received.first().copied().unwrap_or_default();
                    return Err(ConnectFailure::NotMqtt(first).into());
                }
            }
            if stream.read_into(&mut received).await.map_err(closed)? == 0 {
                return Err(ConnectFailure::ClosedBeforeConnack.into());
            }
        };
        stream.set_framing(Framing::of_broker().map_err(|_error| ConnectFailure::Local)?);
        let leftover = stream.open_early(received.split_off(length));
        Ok(leftover.map_err(closed)?)
    }

    fn upgrade_request<'w>(
        &'w self,
        endpoint: EndpointId,
        upstream: &'w WsUpstream,
    ) -> UpgradeRequest<'w> {
        let target = self.upgrade.map_or(DEFAULT_PATH, |upgrade| &upgrade.target);
        let tlvs = Tlvs::parse(self.proxy_tlvs).unwrap_or_default();
        UpgradeRequest {
            target,
            path: upstream.path.as_deref(),
            protocol: self.upgrade.map_or("mqtt", |upgrade| upgrade.protocol),
            kept: self.upgrade.map_or("", |upgrade| &upgrade.kept),
            host: endpoint.addr(),
            client: Some(self.peer),
            is_tls: self.tls.is_some() || tlvs.terminated_tls().is_some(),
        }
    }

    fn proxy_header(&self) -> Vec<u8> {
        // `PendingClient` has looked up the address if these settings need a header.
        let (ProxyProtocol::V1 | ProxyProtocol::V2, Some(local)) =
            (self.pool.proxy_protocol, self.local)
        else {
            return Vec::new();
        };
        let incoming = Tlvs::parse(self.proxy_tlvs).unwrap_or_default();
        // If a balancer terminated the client's TLS, the handshake here was the balancer's own.
        let tls = self.tls.filter(|_| incoming.terminated_tls().is_none());
        let tls = tls.map(|facts| TlsInfo {
            version: facts.version,
            cipher: facts.cipher,
            alpn: facts.alpn.as_deref(),
            authority: facts.server_name.as_deref(),
            client_cn: facts.client_common_name.as_deref(),
            client_cert_presented: facts.client_certificate,
            resumed: facts.resumed,
            verified: facts.client_certificate,
        });
        let header = Header { source: self.peer, destination: local, tls, forwarded: incoming };
        match self.pool.proxy_protocol {
            ProxyProtocol::V1 => encode_v1(&header),
            _ => encode_v2(&header),
        }
    }
}

/// A timeout counts against the endpoint only if it had at least half of its time before the client's deadline.
fn timeout_failure(failure: ConnectFailure, timeout: Duration, since: Instant) -> ConnectFailure {
    if since.elapsed() * 2 >= timeout { failure } else { ConnectFailure::Local }
}

/// Only failures that the endpoint can cause count against it.
fn dial_failure(error: &io::Error) -> ConnectFailure {
    use rustix::io::Errno;
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(
            Errno::ADDRNOTAVAIL
            | Errno::MFILE
            | Errno::NFILE
            | Errno::NOBUFS
            | Errno::NOMEM
            // The user's limit of epoll watches.
            | Errno::NOSPC
            | Errno::ACCESS
            | Errno::PERM,
        ) => ConnectFailure::Local,
        Some(Errno::TIMEDOUT) => ConnectFailure::DialTimeout,
        _ => ConnectFailure::Refused,
    }
}

/// Sends header and CONNECT in one segment: EMQX waits for the header before it reads on.
async fn send(stream: &mut Stream, header: &[u8], bytes: &[u8]) -> io::Result<()> {
    if header.is_empty() {
        return stream.send_all(bytes).await;
    }
    stream.send_all(&[header, bytes].concat()).await
}

async fn read_reply(
    stream: &mut Stream,
    connect_info: &ConnectInfo,
    mut reply: Vec<u8>,
    attempt: &Attempt<'_>,
) -> Result<BrokerAnswer, AttemptFailure> {
    let bytes_max = attempt.context.settings.preface_bytes_max;
    loop {
        match stream.read_into(&mut reply).await {
            Ok(0) => {
                return Err(AttemptFailure {
                    is_refusal: reply.is_empty(),
                    ..ConnectFailure::ClosedBeforeConnack.into()
                });
            }
            Err(_) => return Err(ConnectFailure::ClosedBeforeConnack.into()),
            Ok(_) => {}
        }
        let (verdict, keep_alive) =
            match decode_first_reply(&reply, connect_info.version, bytes_max) {
                Ok(Decoded::Incomplete { .. }) => continue,
                // Enhanced authentication (MQTT 5.0 §4.12) continues between client and broker.
                Ok(Decoded::Complete { value: FirstReply::Auth, .. }) => {
                    (BrokerVerdict::Accepted, KeepAlive::Unknown)
                }
                Ok(Decoded::Complete { value: FirstReply::Connack(connack), .. }) => {
                    let keep_alive = KeepAlive::Server(connack.properties.server_keep_alive());
                    if connack.is_unavailable() {
                        let kind = ConnectFailure::ConnackUnavailable(connack.code);
                        return Err(AttemptFailure { reply, ..kind.into() });
                    }
                    if let Some(client_id) = connack.properties.assigned_client_identifier() {
                        let mut details = attempt.connection.details();
                        details.set_client_id(client_id);
                        details.is_name_assigned = true;
                    }
                    if connack.session_present {
                        attempt.connection.details().set_subscribed();
                    }
                    let accepted = connack.is_accepted();
                    (
                        if accepted {
                            BrokerVerdict::Accepted
                        } else {
                            BrokerVerdict::Refused(connack.code)
                        },
                        keep_alive,
                    )
                }
                Err(_) => {
                    let first = reply.first().copied().unwrap_or_default();
                    return Err(ConnectFailure::NotMqtt(first).into());
                }
            };
        return Ok(BrokerAnswer { verdict, reply, keep_alive, waited: Duration::ZERO });
    }
}

#[cfg(test)]
mod tests {
    use crate::relay::connect::attempt::*;

    #[test]
    fn a_local_shortage_is_not_the_endpoints_fault() {
        for (errno, expected) in [
            (rustix::io::Errno::ADDRNOTAVAIL, ConnectFailure::Local),
            (rustix::io::Errno::MFILE, ConnectFailure::Local),
            (rustix::io::Errno::CONNREFUSED, ConnectFailure::Refused),
            (rustix::io::Errno::HOSTUNREACH, ConnectFailure::Refused),
            (rustix::io::Errno::TIMEDOUT, ConnectFailure::DialTimeout),
        ] {
            let error = io::Error::from_raw_os_error(errno.raw_os_error());
            assert_eq!(dial_failure(&error), expected, "{errno:?}");
        }
    }
}
