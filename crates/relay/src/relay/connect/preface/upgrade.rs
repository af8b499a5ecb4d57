//! Reads, checks and answers the request for a WebSocket.

use crate::relay::admission::Admission;
use crate::relay::connect::pending_client::{JoinRefusal, PendingClient};
use crate::relay::end::ConnectionEnd;
use crate::relay::forward::framing::Framing;
use crate::relay::guard::ConnectionGuard;
use crate::relay::identity::NameField;
use crate::relay::settings::{ForwardedSettings, WebSocketSettings};
use std::io;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::mqtt::reject_other_protocols;
use tidegate_wire::network::Network;
use tidegate_wire::websocket;
use tidegate_wire::websocket::{
    KeptHeaders, ParsedRequest, Upgrade, address_refusal, empty_lines, forwarded_for, head_length,
    path_and_origin, read_request, starts_like_http, without_query,
};

/// Afterwards the stream uses frames. The payload that came right after the request is in
/// [`PendingClient::leftover`].
pub(super) async fn read(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    admitted: &mut impl Admission,
    settings: &WebSocketSettings,
) -> Result<(), JoinRefusal> {
    let (mut bytes, length) = read_head(client, guard, settings).await?;
    let forwarded = settings.forwarded.as_ref();
    let forwarded = forwarded.filter(|trusted| is_from(&trusted.from, client));
    let keep = KeptHeaders {
        headers: &settings.headers_of_pools,
        forwarded: forwarded.map(|trusted| trusted.header.as_str()),
    };
    let upgrade = match read_request(&bytes[..length], &settings.rules, keep) {
        Ok(ParsedRequest::Upgrade(upgrade)) => upgrade,
        Ok(ParsedRequest::Health { is_head }) => {
            let is_healthy = !guard.context.registry.is_leaving();
            return Err(JoinRefusal {
                end: CloseReason::HealthCheck.into(),
                reply: ParsedRequest::health_response(is_healthy, is_head),
            });
        }
        Err(refusal) => {
            let (path, origin) = path_and_origin(&bytes[..length]);
            record_names(path.as_deref(), origin.as_deref(), None, guard);
            return Err(refuse(refusal, guard));
        }
    };
    let agent = upgrade.user_agent.as_deref();
    record_names(Some(without_query(&upgrade.target)), upgrade.origin.as_deref(), agent, guard);
    if let Some(trusted) = forwarded {
        apply_forwarded(trusted, &upgrade, client, guard, admitted)?;
    }
    let gone = |error: io::Error| ConnectionEnd::with(CloseReason::ClientGone, error);
    let sent = client.stream.send_all(&upgrade.response()).await;
    sent.map_err(gone)?;
    let mut framing = Framing::of_client(&guard.context);
    if upgrade.offers_extension {
        framing.allow_fragments();
    }
    client.stream.set_framing(framing);
    client.leftover = client.stream.open_early(bytes.split_off(length)).map_err(gone)?;
    client.upgrade = Some(Box::new(upgrade));
    Ok(())
}

/// Returns the request with what came after it, and the length of its head.
async fn read_head(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    settings: &WebSocketSettings,
) -> Result<(Vec<u8>, usize), JoinRefusal> {
    let mut bytes = std::mem::take(&mut client.leftover);
    let mut scanned = 0;
    let (start, length) = loop {
        let start = empty_lines(&bytes);
        let request = &bytes[start..];
        // An unexpected PROXY header begins with letters, too.
        let is_http = starts_like_http(request) && !request.starts_with(b"PROXY ");
        let has_begun = !matches!(request, [] | b"\r");
        if has_begun && !is_http {
            return Err(refuse_non_http(&bytes));
        }
        if let Some(length) = head_length(request, scanned)
            && length <= settings.headers_bytes_max
        {
            break (start, length);
        }
        if bytes.len() > settings.headers_bytes_max {
            return Err(refuse(websocket::UpgradeRefusal::TooLarge, guard));
        }
        scanned = request.len();
        let gone = |error: io::Error| ConnectionEnd::with(CloseReason::ClientGone, error);
        if client.stream.read_into(&mut bytes).await.map_err(gone)? == 0 {
            return Err(CloseReason::ClientGone.into());
        }
        guard.charge_setup(bytes.capacity());
    };
    bytes.drain(..start);
    Ok((bytes, length))
}

fn is_from(balancers: &[Network], client: &PendingClient) -> bool {
    let mut balancers = balancers.iter();
    balancers.any(|network| network.contains(client.peer.ip()))
}

/// Takes the client's address from the balancer's header. Its port is unknown.
fn apply_forwarded(
    trusted: &ForwardedSettings,
    upgrade: &Upgrade,
    client: &mut PendingClient,
    guard: &ConnectionGuard,
    admitted: &mut impl Admission,
) -> Result<(), JoinRefusal> {
    let values = upgrade.forwarded.iter().map(String::as_str);
    if let Some(address) = forwarded_for(values, &trusted.from) {
        client.peer.set_ip(address);
        client.peer.set_port(0);
        guard.connection.details().told_client = Some(Box::new(client.peer));
    }
    let counted = admitted.count_for(client.peer.ip());
    counted.map_err(|reason| JoinRefusal {
        end: reason.into(),
        reply: address_refusal(reason == CloseReason::AddressLimit),
    })
}

fn record_names(
    path: Option<&str>,
    origin: Option<&str>,
    agent: Option<&str>,
    guard: &ConnectionGuard,
) {
    let mut details = guard.connection.details();
    let names = [(NameField::Path, path), (NameField::Origin, origin), (NameField::Agent, agent)];
    for (name, text) in names {
        details.identity.set(name, text.unwrap_or_default());
    }
}

fn refuse(refusal: websocket::UpgradeRefusal, guard: &ConnectionGuard) -> JoinRefusal {
    guard.context.tallies.ws_refused[refusal.index()].add(1);
    JoinRefusal {
        end: ConnectionEnd::with(CloseReason::UpgradeRefused, refusal),
        reply: refusal.response(),
    }
}

/// Refuses what is not HTTP, and names the protocol if it is a common one.
fn refuse_non_http(bytes: &[u8]) -> JoinRefusal {
    const CONNECT: u8 = 0x10;
    if bytes.first() == Some(&CONNECT) {
        let message = "MQTT without WebSocket on a WebSocket port";
        return ConnectionEnd::with(CloseReason::UpgradeRefused, message).into();
    }
    match reject_other_protocols(bytes) {
        Err(error) => ConnectionEnd::with(error.into(), error).into(),
        Ok(_) => ConnectionEnd::with(CloseReason::UpgradeRefused, "not HTTP").into(),
    }
}
