//! The real [`Dialer`]: connects to a broker, sends PROXY header and CONNECT, and reads the answer.

use super::authentication::Authentication;
use super::client_side::{ClientSide, FirstBytes};
use super::dialer::{
    AttemptFailure, AuthenticationEnd, BrokerAnswer, BrokerLink, Dialer, FirstAnswer,
};
use super::handshake::{self, HandshakeError};
use super::pending_client::ConnectInfo;
use crate::goodbye::Partings;
use crate::relay::connection::Connection;
use crate::relay::context::ListenerContext;
use crate::relay::forward::framing::Framing;
use crate::relay::forward::packets::PacketLimiter;
use crate::relay::forward::stream::Stream;
use crate::relay::kernel;
use crate::relay::socket::Socket;
use std::borrow::Cow;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tidegate_brokers::pool::{
    LateAnswer, Lease, PortsUsedUp, ProxyProtocol, Settings as PoolSettings, Transport, WsUpstream,
};
use tidegate_runtime::dual_stack::ATTEMPT_DELAY;
use tidegate_runtime::error_chain::Chain;
use tidegate_runtime::local_addresses;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tidegate_tier::joining::client::SentAhead;
use tidegate_tier::joining::failover::timed_out;
use tidegate_tier::joining::join::Verdict;
use tidegate_tier::ports::used_up::AddressPair;
use tidegate_tier::wills::WillKey;
use tidegate_tls::{OutboundTls, TlsFacts};
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::{DISCONNECT, Decoded, EarlyPacket, FirstReply, decode_first_reply};
use tidegate_wire::proxy_protocol::{Header, TlsInfo, Tlvs, encode_v1, encode_v2};
use tidegate_wire::websocket::{
    DEFAULT_PATH, Upgrade, UpgradeRequest, UpgradeResponseError, read_response,
};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// A broker that closes within this time has not crashed: reading a CONNECT takes microseconds.
const REJECTION_TIME_MAX: Duration = Duration::from_millis(100);

/// A connection to a broker, until that has answered.
pub(crate) struct SocketLink {
    pub(crate) stream: Stream,
    /// The connection's source port, if addresses are leased.
    pub(crate) lease: Option<Lease>,
    /// What the broker has sent so far.
    received: Vec<u8>,
    /// The time of the TCP handshake.
    round_trip: Duration,
    sent_at: Option<Instant>,
    /// How many of the bytes behind the CONNECT go with it.
    attached_bytes: usize,
}

impl BrokerLink for SocketLink {
    fn cancel_will(&mut self) {
        // A broker that has not taken the whole CONNECT knows no will.
        if self.stream.unsent() == 0 {
            let _gone =
                with_scratch(|scratch| self.stream.poll_send_copy(DISCONNECT, &mut scratch.sealed));
        }
    }

    fn close_sending(&mut self) {
        self.stream.close_sending_now();
    }

    fn reset_on_close(&mut self) {
        // After a failure, the connection closes in order.
        let _failed = kernel::reset_on_close(self.stream.socket());
    }

    fn leave(&mut self, partings: &Partings) {
        if self.stream.is_left_to_broker(false) && !self.stream.peer_has_closed() {
            if let Some(permit) = partings.try_acquire_permit()
                && let Ok((socket, layers)) = self.stream.detach()
            {
                return partings.part_unread(socket, Box::new(layers), permit);
            }
            let _best_effort = self.stream.poll_shutdown();
        }
        // The socket may outlive this connection, so it must not wake the worker any more.
        self.stream.socket().unwatch();
    }

    /// A reply counts, and a reset, which a broker sends when it has restarted.
    fn late_answer(&mut self, has_client_ended: bool) -> LateAnswer {
        let socket = self.stream.socket().duplicate();
        Box::pin(async move {
            // Without a descriptor the late answer cannot be watched, so the next clients show
            // whether the broker answers.
            let Ok(stream) = socket.and_then(|socket| TcpStream::from_std(socket.into())) else {
                return false;
            };
            match stream.peek(&mut [0]).await {
                Ok(count) => count > 0 || has_client_ended,
                Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
            }
        })
    }

    fn has_closed(&self) -> bool {
        self.stream.peer_has_closed()
    }
}

/// What the connections of one client to brokers are made from.
pub(crate) struct SocketDialer<'a> {
    pub(crate) connection: &'a Arc<Connection>,
    pub(crate) context: &'a ListenerContext,
    pub(crate) pool: &'a PoolSettings,
    /// `None` on a `tcp` listener.
    pub(crate) connect_info: Option<&'a ConnectInfo>,
    pub(super) client: ClientSide<'a>,
    pub(crate) peer: SocketAddr,
    pub(crate) local: Option<SocketAddr>,
    pub(crate) proxy_tlvs: &'a [u8],
    pub(crate) tls: Option<&'a TlsFacts>,
    pub(crate) upgrade: Option<&'a Upgrade>,
}

impl Dialer for SocketDialer<'_> {
    type Link = SocketLink;

    fn sleep_until(&self, at: Instant) -> impl Future<Output = ()> {
        self.connection.waker.sleep_until(at)
    }

    async fn reach(
        &self,
        endpoint: EndpointId,
        deadline: &mut Instant,
    ) -> Result<SocketLink, ConnectFailure> {
        let started = Instant::now();
        let mut lease = None;
        let mut stream = self.connect(endpoint, started, *deadline, &mut lease).await?;
        let round_trip = started.elapsed();
        let mut received = Vec::new();
        if let Some(outbound) = &self.context.outbound {
            // Boxed because connections to brokers without TLS would be as large.
            received =
                Box::pin(self.tls_handshake(&mut stream, endpoint, outbound, deadline)).await?;
        }
        Ok(SocketLink { stream, lease, received, round_trip, sent_at: None, attached_bytes: 0 })
    }

    async fn upgrade(
        &self,
        link: &mut SocketLink,
        endpoint: EndpointId,
    ) -> Result<(), ConnectFailure> {
        if let Transport::Ws(upstream) = &self.pool.transport {
            let received = std::mem::take(&mut link.received);
            link.received =
                self.upgrade_to_websocket(&mut link.stream, endpoint, upstream, received).await?;
        }
        Ok(())
    }

    fn attach_packets(&self, link: &mut SocketLink) {
        let leftover = &*self.client.lock().leftover;
        let allowed = PacketLimiter::allowed(leftover, &self.context.settings, self.connection);
        let attached =
            if self.connect_info.is_some() { EarlyPacket::whole(allowed) } else { allowed };
        link.attached_bytes = attached.len();
    }

    /// A `tcp` client has no CONNECT, and is joined when its first bytes are sent.
    async fn exchange(&self, link: &mut SocketLink) -> Result<FirstAnswer, AttemptFailure> {
        let sent = self.send_first_bytes(link).await;
        let Some(connect_info) = self.connect_info else {
            sent.map_err(|_error| ConnectFailure::TcpRefused)?;
            let reply = std::mem::take(&mut link.received);
            let (verdict, attached_bytes) = (Verdict::Accepted, link.attached_bytes);
            let answer = BrokerAnswer { verdict, reply, keep_alive_s: None, attached_bytes };
            return Ok(FirstAnswer::Final(answer));
        };
        if sent.is_err() {
            return Err(self.judge_close(link, false).await);
        }
        loop {
            match link.stream.read_into(&mut link.received).await {
                Ok(0) => return Err(self.judge_close(link, link.received.is_empty()).await),
                Err(_) => return Err(self.judge_close(link, false).await),
                Ok(_) => {}
            }
            if let Some(answer) = self.decode_answer(link, connect_info)? {
                return Ok(answer);
            }
        }
    }

    async fn authenticate(&self, link: &mut SocketLink, reads_client: bool) -> AuthenticationEnd {
        let SocketLink { stream: broker, received, attached_bytes: relayed, .. } = link;
        let limiter = PacketLimiter::of(self.client.lock().guard);
        let mut exchange = Authentication { broker, received, relayed, limiter, reads_client };
        poll_fn(|task| exchange.poll(&mut self.client.lock(), task)).await
    }

    fn has_published(&self) -> bool {
        self.client.lock().sent_ahead() == SentAhead::Publish
    }

    fn tcp_key(&self) -> Poll<Option<WillKey>> {
        match self.client.lock().first_bytes {
            FirstBytes::Awaited => Poll::Pending,
            FirstBytes::Connect { key, .. } => Poll::Ready(key),
            FirstBytes::Parsed | FirstBytes::Other => Poll::Ready(None),
        }
    }

    fn read_tcp_key(&self) -> impl Future<Output = ()> {
        poll_fn(|task| self.client.lock().poll_first_bytes(task))
    }

    async fn read_connack(&self, link: &mut SocketLink, reply: &mut Vec<u8>) -> bool {
        let FirstBytes::Connect { version, .. } = self.client.lock().first_bytes else {
            return false;
        };
        loop {
            match decode_first_reply(reply, version, self.context.settings.preface_bytes_max) {
                Ok(Decoded::Complete { value: FirstReply::Connack(connack), .. }) => {
                    return connack.is_accepted();
                }
                Ok(Decoded::Incomplete { .. }) => {}
                _ => return false,
            }
            // The forwarding finds the end again.
            if !link.stream.read_into(reply).await.is_ok_and(|count| count > 0) {
                return false;
            }
        }
    }

    fn send_requests(&self, link: &mut SocketLink) {
        let leftover = std::mem::take(self.client.lock().leftover);
        let allowed = PacketLimiter::allowed(&leftover, &self.context.settings, self.connection);
        // As in `cancel_will`, they must not get in between the bytes of the CONNECT.
        if link.stream.unsent() == 0 {
            let packets = EarlyPacket::whole(allowed);
            let _gone =
                with_scratch(|scratch| link.stream.poll_send_copy(packets, &mut scratch.sealed));
        }
    }

    fn count_retry(&self) {
        self.context.tallies.retries.add(1);
    }
}

impl SocketDialer<'_> {
    /// The CONNECT, which follows the PROXY header. All bytes of a `tcp` client are attached ones.
    pub(crate) fn first_bytes(&self) -> &[u8] {
        self.connect_info.map_or(&[], |connect_info| connect_info.bytes.as_slice())
    }

    /// Whether the client has chosen a part of the request for its broker's WebSocket.
    pub(crate) fn has_own_request(&self) -> bool {
        let (Transport::Ws(upstream), Some(upgrade)) = (&self.pool.transport, self.upgrade) else {
            return false;
        };
        let of_listener = self.context.settings.ws.as_ref().and_then(|own| own.rules.fixed_path());
        upstream.path.is_none() && of_listener != Some(&upgrade.target)
            || upgrade.target.contains('?')
            || upgrade.protocol != "mqtt"
            || !upgrade.lines_named(&upstream.headers).is_empty()
    }

    /// Connects from the least used source address of the pool, and from the next one if its ports
    /// are used up.
    async fn dial(
        &self,
        endpoint: EndpointId,
        to: SocketAddr,
        lease: &mut Option<Lease>,
    ) -> io::Result<Socket> {
        let sources = &self.pool.source_addresses;
        for _ in 0..sources.len().max(1) {
            match self.context.pool.lease(endpoint, to, sources) {
                Ok(leased) => *lease = leased,
                Err(PortsUsedUp) => break,
            }
            let from = lease.as_ref().map(Lease::address);
            match Socket::dial(to, from, self.connection).await {
                Err(error) if local_addresses::is_used_up(&error) => {
                    self.context.pool.record_used_up(AddressPair { endpoint, to, from });
                }
                dialled => return dialled,
            }
        }
        Err(rustix::io::Errno::ADDRNOTAVAIL.into())
    }

    /// Connects to the address at which the broker was reached last. Its others get little time,
    /// because the broker is more likely dead.
    async fn connect(
        &self,
        endpoint: EndpointId,
        started: Instant,
        deadline: Instant,
        lease: &mut Option<Lease>,
    ) -> Result<Stream, ConnectFailure> {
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
    ) -> Result<Stream, ConnectFailure> {
        let timeout = self.pool.connect_timeout;
        let dial = self.dial(endpoint, to, lease);
        let by = deadline.min(started + timeout);
        match self.connection.waker.timeout_at(by, dial).await {
            Ok(Ok(socket)) => Ok(Stream::plain(socket)),
            Ok(Err(error)) => Err(dial_failure(&error)),
            Err(_elapsed) => {
                Err(timed_out(ConnectFailure::DialTimeout, timeout, started.elapsed()))
            }
        }
    }

    /// Sends header and CONNECT in one segment: EMQX waits for the header before it reads on.
    /// Cancel-safe, and sends them once.
    async fn send_first_bytes(&self, link: &mut SocketLink) -> io::Result<()> {
        link.stream.flush().await?;
        if link.sent_at.is_some() {
            return Ok(());
        }
        link.sent_at = Some(Instant::now());
        // With TLS or WebSocket it has been sent already.
        let header = match (&self.context.outbound, &self.pool.transport) {
            (None, Transport::Tcp) => self.proxy_header(),
            _ => Vec::new(),
        };
        let bytes = match link.attached_bytes {
            0 => Cow::Borrowed(self.first_bytes()),
            count => {
                Cow::Owned([self.first_bytes(), &self.client.lock().leftover[..count]].concat())
            }
        };
        send(&mut link.stream, &header, &bytes).await
    }

    /// Finds out whether a broker that has closed had read the CONNECT. A full one closes without
    /// reading, and its kernel answers the CONNECT with a reset. That arrives one round trip
    /// after the CONNECT was sent.
    async fn judge_close(&self, link: &mut SocketLink, is_orderly: bool) -> AttemptFailure {
        let sent_at = link.sent_at.unwrap_or_else(Instant::now);
        // A broker that closes later may have read the CONNECT, even if it resets. A full one
        // closes before TLS or the WebSocket upgrade.
        let mut was_read = sent_at.elapsed() >= REJECTION_TIME_MAX
            || is_orderly && link.stream.plain_socket().is_none();
        if !was_read && is_orderly {
            self.sleep_until(sent_at + (link.round_trip * 2).min(REJECTION_TIME_MAX)).await;
            was_read = link.stream.failure().is_none();
        }
        if was_read {
            AttemptFailure {
                is_orderly_close: is_orderly,
                ..ConnectFailure::ClosedBeforeConnack.into()
            }
        } else {
            ConnectFailure::ClosedUnread.into()
        }
    }

    /// `None`: the answer is not complete.
    fn decode_answer(
        &self,
        link: &mut SocketLink,
        connect_info: &ConnectInfo,
    ) -> Result<Option<FirstAnswer>, AttemptFailure> {
        let received = &mut link.received;
        let bytes_max = self.context.settings.preface_bytes_max;
        let connack = match decode_first_reply(received, connect_info.version, bytes_max) {
            Ok(Decoded::Incomplete { .. }) => return Ok(None),
            Ok(Decoded::Complete { value: FirstReply::Auth, .. }) => {
                return Ok(Some(FirstAnswer::Challenge));
            }
            Ok(Decoded::Complete { value: FirstReply::Connack(connack), .. }) => connack,
            Err(_) => {
                let first = received.first().copied().unwrap_or_default();
                return Err(ConnectFailure::NotMqtt(first).into());
            }
        };
        if connack.is_unavailable() {
            let kind = ConnectFailure::ConnackUnavailable(connack.code);
            return Err(AttemptFailure { reply: std::mem::take(received), ..kind.into() });
        }
        let verdict = self.connection.details().record_connack(&connack);
        let keep_alive_s = connack.properties.server_keep_alive();
        let (reply, attached_bytes) = (std::mem::take(received), link.attached_bytes);
        Ok(Some(FirstAnswer::Final(BrokerAnswer { verdict, reply, keep_alive_s, attached_bytes })))
    }

    /// The TLS handshake with the broker. The PROXY header is for whatever accepts the connection,
    /// so it goes first, unencrypted. The broker has the pool's `answer_time` for each flight.
    /// No CONNECT has been sent, so another broker can be tried after that.
    async fn tls_handshake(
        &self,
        stream: &mut Stream,
        endpoint: EndpointId,
        outbound: &OutboundTls,
        deadline: &mut Instant,
    ) -> Result<Vec<u8>, ConnectFailure> {
        stream.enqueue(self.proxy_header());
        let (waker, timeout) = (&self.connection.waker, self.pool.answer_time());
        let begun = Instant::now();
        let handshaking = async {
            let tls = outbound.begin(endpoint.addr())?;
            handshake::with_broker(stream, tls, waker, timeout, deadline).await
        };
        handshaking.await.map_err(|error| {
            let kind = match error {
                HandshakeError::Silent => {
                    timed_out(ConnectFailure::ConnackTimeout, timeout, begun.elapsed())
                }
                _ => ConnectFailure::TlsFailed,
            };
            let error = Chain(&error);
            tidegate_runtime::debug!(%endpoint, %error, "TLS handshake with broker failed");
            kind
        })
    }

    /// Upgrades the connection to a WebSocket. `received` is what the broker has sent so far.
    /// Returns the payload that came right after its response.
    async fn upgrade_to_websocket(
        &self,
        stream: &mut Stream,
        endpoint: EndpointId,
        upstream: &WsUpstream,
        mut received: Vec<u8>,
    ) -> Result<Vec<u8>, ConnectFailure> {
        let mut key = [0; 16];
        getrandom::fill(&mut key).map_err(|_error| ConnectFailure::Local)?;
        let request = self.upgrade_request(endpoint, upstream, key);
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
                    return Err(ConnectFailure::UpgradeRefused(status));
                }
                Err(UpgradeResponseError::NotWebSocket) => {
                    let first = received.first().copied().unwrap_or_default();
                    return Err(ConnectFailure::NotMqtt(first));
                }
            }
            if stream.read_into(&mut received).await.map_err(closed)? == 0 {
                return Err(ConnectFailure::ClosedBeforeConnack);
            }
        };
        stream.set_framing(Framing::of_broker().map_err(|_error| ConnectFailure::Local)?);
        let leftover = stream.open_early(received.split_off(length));
        leftover.map_err(closed)
    }

    fn upgrade_request(
        &self,
        endpoint: EndpointId,
        upstream: &WsUpstream,
        key: [u8; 16],
    ) -> Vec<u8> {
        let name = self.context.pool.snapshot().borrow().name_of(endpoint);
        let target = self.upgrade.map_or(DEFAULT_PATH, |upgrade| &upgrade.target);
        let tlvs = Tlvs::parse(self.proxy_tlvs).unwrap_or_default();
        let kept = self.upgrade.map(|upgrade| upgrade.lines_named(&upstream.headers));
        UpgradeRequest {
            target,
            path: upstream.path.as_deref(),
            protocol: self.upgrade.map_or("mqtt", |upgrade| upgrade.protocol),
            kept: kept.as_deref().unwrap_or_default(),
            host: endpoint.addr(),
            name: &name,
            client: Some(self.peer),
            is_tls: self.tls.is_some() || tlvs.terminated_tls().is_some(),
        }
        .request(key)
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
        _ => ConnectFailure::TcpRefused,
    }
}

async fn send(stream: &mut Stream, header: &[u8], bytes: &[u8]) -> io::Result<()> {
    if header.is_empty() {
        return stream.send_all(bytes).await;
    }
    stream.send_all(&[header, bytes].concat()).await
}

#[cfg(test)]
mod tests {
    use crate::relay::connect::sockets::*;

    #[test]
    fn a_local_shortage_is_not_the_endpoints_fault() {
        for (errno, expected) in [
            (rustix::io::Errno::ADDRNOTAVAIL, ConnectFailure::Local),
            (rustix::io::Errno::MFILE, ConnectFailure::Local),
            (rustix::io::Errno::CONNREFUSED, ConnectFailure::TcpRefused),
            (rustix::io::Errno::HOSTUNREACH, ConnectFailure::TcpRefused),
            (rustix::io::Errno::TIMEDOUT, ConnectFailure::DialTimeout),
        ] {
            let error = io::Error::from_raw_os_error(errno.raw_os_error());
            assert_eq!(dial_failure(&error), expected, "{errno:?}");
        }
    }
}
