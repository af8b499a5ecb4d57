//! The TLS handshake of a client.

use super::hello::ReceivedHello;
use super::{handshake_timed_out, passthrough};
use crate::relay::connect::handshake::{self, HandshakeError};
use crate::relay::connect::pending_client::{JoinRefusal, PendingClient};
use crate::relay::details::TlsVersion;
use crate::relay::end::ConnectionEnd;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use crate::relay::identity::NameField;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::metrics::{Tally, tls_index};
use tidegate_tier::rules::NameDoubt;
use tidegate_tier::storm::NEWEST_FIRST_AFTER;
use tidegate_tls::{
    BegunHandshake, LEGACY_ADVICE, OpenedRecords, Store, TlsError, TlsFacts, TlsState, describe,
    subject, with_refused_certificate,
};
use tidegate_wire::client_hello::ClientHello;
use tidegate_wire::mqtt::rewrite::TemplateField;
use tidegate_wire::proxy_protocol::Tlvs;
use tidegate_wire::tls::common_name::CertificateNames;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handshake {
    Complete,
    /// rustls cannot answer the hello, so the client goes to `tls.legacy_pool`.
    PassedThrough,
}

/// Completes the handshake; afterwards the stream is encrypted. Application bytes from the client's
/// last flight are in [`PendingClient::leftover`]. The client has until `deadline`, plus the time
/// that it has `waited` for its turn.
pub(super) async fn complete_handshake(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    store: &Store,
    received: ReceivedHello,
    deadline: Instant,
    waited: Duration,
) -> Result<Handshake, JoinRefusal> {
    let ReceivedHello { wire, hello } = received;
    let tls_failed = |error| tls_failed(error, hello.as_ref());
    // rustls changes the bytes, and so does an invalid server name.
    let original = guard.context.legacy.is_some().then(|| wire.clone());
    let tenant_cas = guard.context.tenant_cas_of(hello.as_ref().and_then(ClientHello::name));
    let BegunHandshake { mut tls, server_name, ca_file } =
        store.accept(wire, hello.as_ref(), tenant_cas).map_err(tls_failed)?;
    client.ca_file = ca_file;
    let mut opened = match (handshake::process(&mut tls, &mut client.leftover), &hello, original) {
        ((Err(error), output), Some(hello), Some(original))
            if is_about_hello(&error, &output) && !store.is_refusal_by_policy(hello, &error) =>
        {
            passthrough::divert_legacy(client, guard, original, hello)?;
            return Ok(Handshake::PassedThrough);
        }
        ((opened, output), ..) => {
            guard.record_signature();
            handshake::reply(&mut client.stream, opened, output).map_err(tls_failed)?
        }
    };
    let connection = Arc::clone(&guard.connection);
    let mut deadline = deadline + waited;
    while !opened.established {
        if opened.closed {
            return Err(interrupted(HandshakeError::Closed, waited).into());
        }
        let reply = async {
            client.stream.flush().await?;
            let charge = |held| guard.charge_setup(held);
            handshake::read_flight(&mut client.stream, &mut tls, charge).await
        };
        let replied = connection.waker.timeout_at(deadline, reply).await;
        replied
            .map_err(|_elapsed| handshake_timed_out())?
            .map_err(|error| interrupted(error, waited))?;
        deadline += connection.waker.lag();
        opened = step(client, guard, &mut tls).map_err(tls_failed)?;
    }
    // With TLS 1.3 only a ticket is left to send. It goes out with the first bytes for the client,
    // which saves a write and a segment. With TLS 1.2 the client waits for our Finished.
    // Waiting until that has been sent would cost a wake-up.
    if !tls.is_tls13() {
        poll_fn(|_| Poll::Ready(client.stream.poll_flush())).await.is_ready();
    } else if client.leftover.is_empty() {
        // A client with Nagle's algorithm sends its CONNECT only when its last flight is
        // acknowledged. The kernel would do that with our next bytes, or after 40 ms.
        client.stream.acknowledge();
    }
    let facts = tls.facts(server_name);
    if facts.resumed {
        guard.context.pool.record_resumption();
    }
    let tallies = &guard.context.tallies;
    let kind = if facts.resumed { &tallies.tls_resumed } else { &tallies.tls_full };
    kind.add(1);
    tallies.tls_negotiated[tls_index(facts.version, facts.group)].add(1);
    // If a balancer terminated the client's TLS, the PROXY header identifies the client, and this
    // handshake was the balancer's.
    let proxied = Tlvs::parse(&client.proxy_tlvs).unwrap_or_default();
    let is_clients = proxied.terminated_tls().is_none();
    guard.connection.details().tls = Some(TlsVersion::of(facts.version));
    if is_clients {
        record_names(guard, store, &facts, tls.certificate());
    }
    if client.leftover.is_empty() {
        guard.record_handshake();
    }
    let mut templates = guard.context.settings.mqtt.rewrite.templates();
    let needs_subject =
        templates.any(|template| template.fields().any(TemplateField::is_from_certificate));
    if needs_subject && is_clients {
        client.subject = tls.certificate().map(|leaf| Box::new(subject(leaf)));
    }
    client.tls = Some(Box::new(facts));
    client.stream.set_tls(Box::new(tls));
    Ok(Handshake::Complete)
}

/// Processes a flight of the client, and records the names of a certificate that it fails on.
fn step(
    client: &mut PendingClient,
    guard: &ConnectionGuard,
    tls: &mut TlsState,
) -> Result<OpenedRecords, TlsError> {
    let (opened, refused) =
        with_refused_certificate(|| handshake::step(&mut client.stream, tls, &mut client.leftover));
    if let Some(names) = refused {
        let identity = &mut guard.connection.details().identity;
        identity.set(NameField::UnverifiedCertificate, &names.common_name.unwrap_or_default());
        identity.set(NameField::UnverifiedSerial, &names.serial);
    }
    opened
}

/// Whether the error of a first step is caused by the hello, and not by bytes behind it. In TLS
/// 1.3, rustls has begun its `output` when it finds that there is no common signature.
fn is_about_hello(error: &TlsError, output: &[u8]) -> bool {
    const HANDSHAKE: u8 = 22;
    output.first() != Some(&HANDSHAKE)
        || matches!(error, TlsError::Tls(rustls::Error::PeerIncompatible(_)))
}

/// Waits until the hello may be answered. Until then the client has no TLS state, and leaves as
/// soon as it closes. Whether this will be a full handshake is not known yet, because any client
/// can send a ticket.
pub(super) async fn wait_for_turn(
    client: &PendingClient,
    guard: &ConnectionGuard,
    hello: Option<&ClientHello>,
) -> Result<(), JoinRefusal> {
    hello.map(check_version).transpose()?;
    let peer = client.peer.ip();
    let context = &*guard.context;
    let waker = &guard.connection.waker;
    let gone = || ConnectionEnd::with(CloseReason::ClientGone, "closed before its turn").into();
    if context.pool.counts_handshakes() {
        let sleep = |span| waker.sleep_until(Instant::now() + span);
        // Boxed because most pools have no such budget.
        let budget = Box::pin(context.pool.admit_handshake(peer, sleep));
        tokio::select! {
            biased;
            admitted = budget => admitted.map_err(|error| ConnectionEnd::with(CloseReason::Overloaded, error))?,
            () = closed(&client.stream) => return Err(gone()),
        }
    }
    if let Some(queued) = waker.queue_hello(context.handshakes_max as usize) {
        let _counted = WaitingHello::count(&context.tallies.tls_waiting);
        tokio::select! {
            biased;
            () = closed(&client.stream) => return Err(gone()),
            () = queued.turn() => {}
        }
        // When thousands give up at once, the event of this one may not have been fetched yet.
        if client.stream.peer_has_closed() { Err(gone()) } else { Ok(()) }
    } else if has_closed(&client.stream) {
        Err(gone())
    } else {
        Ok(())
    }
}

/// Only asks the kernel after an event that may be a close.
fn has_closed(stream: &Stream) -> bool {
    stream.socket().is_unsure() && stream.peer_has_closed()
}

/// Returns when the client closes. What it sends until then stays in the kernel.
async fn closed(stream: &Stream) {
    poll_fn(|_| if has_closed(stream) { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Counts a hello as waiting until it is dropped.
struct WaitingHello<'t>(&'t Tally);

impl<'t> WaitingHello<'t> {
    fn count(waiting: &'t Tally) -> Self {
        waiting.add(1);
        Self(waiting)
    }
}

impl Drop for WaitingHello<'_> {
    fn drop(&mut self) {
        self.0.sub(1);
    }
}

fn record_names(guard: &ConnectionGuard, store: &Store, facts: &TlsFacts, leaf: Option<&[u8]>) {
    let serial = leaf.and_then(CertificateNames::read).map(|names| names.serial);
    let names = [
        (NameField::Certificate, &facts.client_common_name),
        (NameField::Serial, &serial),
        (NameField::Server, &facts.server_name),
    ];
    let mut details = guard.connection.details();
    for (name, text) in names {
        if let Some(text) = text {
            details.identity.set(name, text);
        }
    }
    if !store.routes_by(facts.server_name.as_deref()) {
        details.identity.doubt(NameDoubt::SniUncovered, true);
    }
}

/// Refuses versions before TLS 1.2 with the alert `protocol_version` (RFC 8446 §6.2). rustls would
/// complain about missing signature algorithms first.
fn check_version(hello: &ClientHello) -> Result<(), JoinRefusal> {
    const TLS_1_2: u16 = 0x0303;
    const PROTOCOL_VERSION: &[u8] = &[21, 3, 1, 0, 2, 2, 70];
    let name = match hello.version_max {
        TLS_1_2.. => return Ok(()),
        0x0302 => "TLS 1.1",
        0x0301 => "TLS 1.0",
        _ => "SSL",
    };
    Err(JoinRefusal {
        end: ConnectionEnd::with(
            CloseReason::TlsFailed,
            format!(
                "the client speaks {name} at most; the oldest supported version is TLS 1.2; {LEGACY_ADVICE}"
            ),
        ),
        reply: PROTOCOL_VERSION.to_vec(),
    })
}

fn tls_failed(error: TlsError, hello: Option<&ClientHello>) -> ConnectionEnd {
    if let Some(message) = describe(&error, hello) {
        return ConnectionEnd::with(CloseReason::TlsFailed, message);
    }
    ConnectionEnd::with(CloseReason::TlsFailed, error)
}

/// A client that leaves after a long wait in our queue has given up. As a failed handshake, that
/// would count towards a ban.
fn interrupted(error: HandshakeError, waited: Duration) -> ConnectionEnd {
    let has_given_up = waited >= NEWEST_FIRST_AFTER && !matches!(error, HandshakeError::Tls(_));
    match error {
        _ if has_given_up => ConnectionEnd::with(CloseReason::ClientGone, error),
        // Node.js rejects a certificate without an alert.
        HandshakeError::Closed | HandshakeError::Socket(_) => {
            let advice = "unless the client lost its network or timed out, check the certificate's names and intermediates, and the client's CAs";
            ConnectionEnd::with(CloseReason::TlsFailed, format!("{error}; {advice}"))
        }
        _ => ConnectionEnd::with(CloseReason::TlsFailed, error),
    }
}
