//! A client that has no broker yet.

use crate::relay::end::ConnectionEnd;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use crate::relay::socket::Socket;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use tidegate_brokers::pool::{Affinity, Pool, ProxyProtocol, Settings as PoolSettings};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::health::served::CredentialsKey;
use tidegate_tls::{ClientCaFile, TlsFacts};
use tidegate_wire::mqtt::{Connect, Decoded, SubjectFields, Version, decode_connect};
use tidegate_wire::proxy_protocol::{Tlvs, carries_name};
use tidegate_wire::websocket::Upgrade;

#[derive(Debug)]
pub(crate) struct PendingClient {
    pub(crate) stream: Stream,
    /// The client's address: the other end of its socket, or as reported by a balancer.
    pub(crate) peer: SocketAddr,
    /// The address that the client connected to, if a PROXY header needs it.
    pub(crate) local: Option<SocketAddr>,
    /// The pool's settings, the same from accept to CONNACK: after a reload in between, a CONNECT
    /// must not go without the header that the new settings require.
    pub(crate) pool: Arc<PoolSettings>,
    /// Extensions of the balancer's PROXY header, for the broker.
    pub(crate) proxy_tlvs: Box<[u8]>,
    /// Set after the TLS handshake. Boxed, because connections that have sent nothing yet would pay
    /// for its size.
    pub(crate) tls: Option<Box<TlsFacts>>,
    /// The CAs against which the handshake verifies the client.
    pub(crate) ca_file: Option<ClientCaFile>,
    /// The subject of the client's certificate, if `mqtt.rewrite` needs it.
    pub(crate) subject: Option<Box<SubjectFields>>,
    pub(crate) upgrade: Option<Box<Upgrade>>,
    /// Set after the CONNECT; never on a `tcp` listener.
    pub(crate) connect_info: Option<ConnectInfo>,
    /// Bytes received beyond the stages parsed so far; after the last stage they go to the broker.
    pub(crate) leftover: Vec<u8>,
}

/// A CONNECT to replay, and what is known about it.
#[derive(Debug)]
pub(crate) struct ConnectInfo {
    pub(crate) bytes: Vec<u8>,
    pub(crate) version: Version,
    pub(crate) keep_alive_s: u16,
    /// The keep-alive was changed here, so the CONNACK must contain it.
    pub(crate) reports_keep_alive: bool,
    /// The client sent no client id, so the CONNACK must contain the one that it was given here.
    pub(crate) reports_client_id: bool,
    pub(crate) has_password: bool,
    /// The client's Maximum Packet Size, if it sent one.
    pub(crate) packet_bytes_max: Option<u32>,
    /// What affinity hashes, if the pool needs it.
    pub(crate) route_key: Option<Vec<u8>>,
}

impl ConnectInfo {
    /// Decodes the CONNECT again, because a field would enlarge every connection that has sent
    /// nothing yet.
    pub(crate) fn credentials(&self) -> Option<CredentialsKey> {
        if !self.has_password {
            return None;
        }
        match decode_connect(&self.bytes, self.bytes.len()).ok()? {
            Decoded::Complete { value, .. } => CredentialsKey::of(value.username, value.password),
            Decoded::Incomplete { .. } => None,
        }
    }
}

/// Why a client is not joined to a broker, and the reply for it.
#[derive(Debug)]
pub(crate) struct JoinRefusal {
    pub(crate) end: ConnectionEnd,
    /// A reply in the client's protocol; may be empty.
    pub(crate) reply: Vec<u8>,
}

impl<E: Into<ConnectionEnd>> From<E> for JoinRefusal {
    fn from(end: E) -> Self {
        Self { end: end.into(), reply: Vec::new() }
    }
}

impl PendingClient {
    pub(crate) fn new(
        guard: &ConnectionGuard,
        socket: TcpStream,
        peer: SocketAddr,
    ) -> Result<Self, ConnectionEnd> {
        let failed = |error| ConnectionEnd::with(CloseReason::Internal, error);
        let socket = Socket::accepted(socket, Arc::clone(&guard.connection)).map_err(failed)?;
        let stream = Stream::plain(socket);
        let mut client = Self {
            stream,
            peer,
            local: None,
            pool: guard.context.pool.settings(),
            proxy_tlvs: Box::default(),
            tls: None,
            ca_file: None,
            subject: None,
            upgrade: None,
            connect_info: None,
            leftover: Vec::new(),
        };
        client.fetch_local_addr()?;
        Ok(client)
    }

    /// Moves the client to another pool.
    pub(crate) fn switch_pool(&mut self, pool: &Pool) -> Result<(), ConnectionEnd> {
        self.pool = pool.settings();
        if let Some(connect_info) = &mut self.connect_info {
            let connect = decode_connect(&connect_info.bytes, connect_info.bytes.len());
            let connect = connect.ok().and_then(Decoded::value);
            connect_info.route_key =
                connect.and_then(|connect| route_key(self.pool.affinity, &connect));
        }
        self.fetch_local_addr()
    }

    /// Refuses a client whose common name would be left out of its pool's PROXY header. A broker
    /// that gets no name there takes the user name of the client's own choice.
    pub(crate) fn check_common_name(&self) -> Result<(), ConnectionEnd> {
        if self.pool.proxy_protocol != ProxyProtocol::V2 {
            return Ok(());
        }
        let incoming = Tlvs::parse(&self.proxy_tlvs).unwrap_or_default();
        let is_lost = match self.tls.as_ref().filter(|_| incoming.terminated_tls().is_none()) {
            Some(facts) => {
                facts.has_unusable_common_name
                    || facts.client_common_name.as_deref().is_some_and(|name| !carries_name(name))
            }
            None => incoming.ssl().is_some_and(|ssl| ssl.has_unusable_common_name()),
        };
        if !is_lost {
            return Ok(());
        }
        let why = "the common name of its certificate cannot go into the PROXY header, because it is empty, has a control character, or \
                   has more than 255 bytes; sign a certificate with another name";
        Err(ConnectionEnd::with(CloseReason::Denied, why))
    }

    /// Only the PROXY header needs the address; otherwise this saves a system call.
    fn fetch_local_addr(&mut self) -> Result<(), ConnectionEnd> {
        if self.pool.proxy_protocol != ProxyProtocol::Off && self.local.is_none() {
            let gone = |error| ConnectionEnd::with(CloseReason::ClientGone, error);
            self.local = Some(self.stream.local_addr().map_err(gone)?);
        }
        Ok(())
    }
}

/// What affinity hashes.
pub(crate) fn route_key(affinity: Affinity, connect: &Connect<'_>) -> Option<Vec<u8>> {
    match affinity {
        Affinity::None | Affinity::Source => None,
        // Brokers assign an id if it is empty, so there is nothing to hash.
        Affinity::ClientId => (!connect.client_id.is_empty()).then(|| connect.client_id.to_vec()),
        Affinity::Username => connect.username.map(<[u8]>::to_vec),
    }
}
