//! The TLS handshake of a client.

use super::handshake_timed_out;
use super::hello::ReceivedHello;
use crate::close_reason::CloseReason;
use crate::metrics::tls_index;
use crate::relay::connect::handshake;
use crate::relay::connect::pending_client::{JoinRefusal, PendingClient};
use crate::relay::connection::TlsVersion;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use crate::relay::identity::NameField;
use crate::tls::{LEGACY_ADVICE, Store, TlsError, TlsFacts, describe, subject};
use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::Poll;
use tidegate_wire::client_hello::ClientHello;
use tidegate_wire::mqtt::rewrite::TemplateField;
use tidegate_wire::proxy_protocol::Tlvs;
use tokio::time::Instant;

/// Completes the handshake; afterwards the stream is encrypted. Application bytes from the client's last flight are in
/// [`PendingClient::leftover`]. The client has until `deadline`, plus the time that it waits for permits.
pub(super) async fn complete_handshake(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    store: &Store,
    received: ReceivedHello,
    mut deadline: Instant,
) -> Result<(), JoinRefusal> {
    let ReceivedHello { wire, hello } = received;
    let hello = hello.map(check_version).transpose()?;
    let tls_failed = |error| tls_failed(error, hello.as_ref());
    let (mut tls, server_name) = store.begin(wire, hello.as_ref()).map_err(tls_failed)?;
    let connection = Arc::clone(&guard.connection);
    let per_turn = guard.context.handshakes_max;
    let waited = connection.waker.permit(per_turn).await;
    // No timeout ends the wait, so in a long storm the signatures would go to clients that have given up.
    if !waited.is_zero() && client.stream.peer_has_closed() {
        return Err(ConnectionEnd::with(CloseReason::ClientGone, "closed before its turn").into());
    }
    deadline += waited;
    loop {
        let opened = handshake::step(&mut client.stream, &mut tls, &mut client.leftover);
        let opened = opened.map_err(tls_failed)?;
        if opened.established {
            break;
        }
        if opened.closed {
            return Err(closed_inside().into());
        }
        let reply = async {
            client.stream.flush().await.map_err(socket_failed)?;
            let charge = |held| guard.charge_setup(held);
            handshake::read_flight(&mut client.stream, &mut tls, charge)
                .await
                .map_err(|error| ConnectionEnd::with(CloseReason::TlsFailed, error))
        };
        let replied = connection.waker.timeout_at(deadline, reply).await;
        replied.map_err(|_elapsed| handshake_timed_out())??;
        deadline += connection.waker.permit(per_turn).await;
    }
    // With TLS 1.3 only a ticket is left to send. It goes out with the first bytes for the client, which saves a write and a segment. With
    // TLS 1.2 the client waits for our Finished. Waiting until that has been sent would cost a wake-up.
    if !tls.is_tls13() {
        poll_fn(|_| Poll::Ready(client.stream.poll_flush())).await.is_ready();
    } else if client.leftover.is_empty() {
        // A client with Nagle's algorithm sends its CONNECT only when its last flight is acknowledged. The kernel would do that with our
        // next bytes, or after 40 ms.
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
    // If a balancer terminated the client's TLS, the PROXY header identifies the client, and this handshake was the balancer's.
    let proxied = Tlvs::parse(&client.proxy_tlvs).unwrap_or_default();
    let is_clients = proxied.terminated_tls().is_none();
    guard.connection.details().tls = Some(TlsVersion::of(facts.version));
    if is_clients {
        record_names(guard, &facts);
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
    client.tls = Some(facts);
    client.stream.set_tls(Box::new(tls));
    Ok(())
}

/// Limit of what a client may send after its `ClientHello` while it is queued. Beyond that it is not read, so its end is not detected.
const LEFTOVER_BYTES_MAX: usize = 4096;

/// Waits for the pool's handshake budget during a reconnect storm. Whether this will be a full handshake is not known yet, because any
/// client can send a ticket.
pub(super) async fn wait_for_turn(
    client: &mut PendingClient,
    guard: &ConnectionGuard,
    wire: &mut Vec<u8>,
) -> Result<(), JoinRefusal> {
    let waker = &guard.connection.waker;
    let sleep = |span| waker.sleep_until(Instant::now() + span);
    let turn = guard.context.pool.admit_handshake(client.peer.ip(), sleep);
    // Until we answer, the client has nothing to send, but it may close.
    let enough = wire.len() + LEFTOVER_BYTES_MAX;
    let gone = async {
        while wire.len() <= enough {
            match client.stream.read_into(wire).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
        pending::<()>().await;
    };
    tokio::select! {
        biased;
        turn = turn => turn.map_err(|error| ConnectionEnd::with(CloseReason::Overloaded, error).into()),
        () = gone => Err(CloseReason::ClientGone.into()),
    }
}

fn record_names(guard: &ConnectionGuard, facts: &TlsFacts) {
    let names = [
        (NameField::Certificate, &facts.client_common_name),
        (NameField::Server, &facts.server_name),
    ];
    let mut details = guard.connection.details();
    for (name, text) in names {
        if let Some(text) = text {
            details.identity.set(name, text);
        }
    }
}

/// Refuses versions before TLS 1.2 with the alert `protocol_version` (RFC 8446 §6.2). rustls would complain about missing signature
/// algorithms first.
fn check_version(hello: ClientHello) -> Result<ClientHello, JoinRefusal> {
    const TLS_1_2: u16 = 0x0303;
    const PROTOCOL_VERSION: &[u8] = &[21, 3, 1, 0, 2, 2, 70];
    let name = match hello.version_max {
        TLS_1_2.. => return Ok(hello),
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

fn socket_failed(error: io::Error) -> ConnectionEnd {
    ConnectionEnd::with(CloseReason::TlsFailed, error)
}

fn closed_inside() -> ConnectionEnd {
    ConnectionEnd::with(CloseReason::TlsFailed, "closed inside the handshake")
}
