//! The steps of the protocol, by instant-acme. `attempt` decides which are taken.

use super::keys::AccountKey;
use super::transport::CaTransport;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, Identifier, Key,
    NewOrder, Order, OrderStatus, Problem, RetryPolicy, RevocationReason, RevocationRequest,
};
use rustls::pki_types::CertificateDer;
use std::time::Duration;
use tidegate_tier::acme::attempt::OrderFailure;
use tidegate_tier::acme::challenges::Challenges;
use tidegate_tier::acme::dates::RenewalWindow;

const ERROR_PREFIX: &str = "urn:ietf:params:acme:error:";

/// How an order is polled, unless the CA names a time.
const POLLING: RetryPolicy = RetryPolicy::new()
    .initial_delay(Duration::from_millis(100))
    .backoff(1.5)
    .timeout(Duration::from_secs(60));

/// The pause before a failed download is repeated.
const REPEAT_PAUSE: Duration = Duration::from_secs(2);

/// An error of the CA, or of the way to it, for operators.
pub(super) fn failure(error: Error) -> OrderFailure {
    match error {
        Error::Api(problem) => refusal(&problem),
        Error::Timeout(_) => OrderFailure::new(
            OrderFailure::CA_UNREACHABLE,
            "the CA has not finished the order in time",
        ),
        Error::Other(error) => OrderFailure::new(OrderFailure::CA_UNREACHABLE, &error.to_string()),
        error => {
            let text = format!("the response is not that of an ACME server: {error}");
            OrderFailure::new(OrderFailure::CA_UNREACHABLE, &text)
        }
    }
}

/// An order for several names has the reason for each in a part of its own.
fn refusal(problem: &Problem) -> OrderFailure {
    let (kind, detail) = problem
        .subproblems
        .first()
        .map_or((&problem.r#type, &problem.detail), |part| (&part.r#type, &part.detail));
    let kind = kind.as_deref().unwrap_or_default().trim_start_matches(ERROR_PREFIX);
    OrderFailure::new(kind, &format!("{kind}: {}", detail.as_deref().unwrap_or_default()))
}

pub(super) fn has_type(error: &Error, kind: &str) -> bool {
    matches!(error, Error::Api(Problem { r#type: Some(found), .. })
        if found.strip_prefix(ERROR_PREFIX) == Some(kind))
}

/// Finds the account of this key, or creates it. So an account that the CA has lost comes back.
pub(super) async fn register(
    transport: &CaTransport,
    directory: &str,
    account: &AccountKey,
) -> Result<Account, Error> {
    let key = (Key::from_pkcs8_der(account.der())?, account.der().into());
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    Ok(builder.create_from_key(key, directory.to_owned()).await?.0)
}

/// Naming the certificate that an order `replaces` exempts it from limits. A CA may not know that
/// field, or may have got it from a member that has died since, so the order is repeated without.
pub(super) async fn place_order(
    account: &Account,
    transport: &CaTransport,
    names: &[String],
    replaces: Option<&CertificateDer<'_>>,
) -> Result<Order, Error> {
    let identifiers: Vec<_> = names.iter().cloned().map(Identifier::Dns).collect();
    if let Some(former) = replaces.and_then(|der| CertificateIdentifier::try_from(der).ok()) {
        let placed = account.new_order(&NewOrder::new(&identifiers).replaces(former)).await;
        let wants_pause = matches!(placed, Err(Error::Api(_) | Error::Other(_)))
            && transport.last().retry_after_s.is_some();
        if placed.is_ok() || wants_pause {
            return placed;
        }
    }
    account.new_order(&NewOrder::new(&identifiers)).await
}

/// The answers to the challenges of the names that the CA has not validated lately.
pub(super) async fn answers(order: &mut Order) -> Result<Vec<String>, Error> {
    let mut answers = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            let answer = challenge.ok_or("an HTTP-01 challenge")?.key_authorization();
            if !Challenges::is_answer(answer.as_str()) {
                return Err("a valid token".into());
            }
            answers.push(answer.as_str().to_owned());
        }
    }
    Ok(answers)
}

/// Has the CA fetch the answers, and waits for its verdict.
pub(super) async fn validate(order: &mut Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
        {
            challenge.set_ready().await?;
        }
    }
    let general = match order.poll_ready(&POLLING).await {
        Ok(OrderStatus::Ready) => return Ok(()),
        Ok(_) => "the reason for an invalid order".into(),
        Err(error) if order.state().status != OrderStatus::Invalid => return Err(error),
        Err(error) => error,
    };
    // Only the challenge says at which address the validation has failed.
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let challenges = &authorization.refresh().await?.challenges;
        if let Some(problem) = challenges.iter().find_map(|challenge| challenge.error.clone()) {
            return Err(Error::Api(problem));
        }
    }
    Err(general)
}

/// Sends the signing request, and returns the chain as PEM. A certificate counts against the CA's
/// limit even if it is never downloaded, so only a refusal ends this before the attempt's deadline.
pub(super) async fn download(
    order: &mut Order,
    transport: &CaTransport,
    request: &[u8],
) -> Result<String, Error> {
    loop {
        let step = async {
            if order.refresh().await?.status == OrderStatus::Ready {
                order.finalize_csr(request).await?;
            }
            order.poll_certificate(&POLLING).await
        };
        match step.await {
            Err(error) if is_passing(&error) && order.state().status != OrderStatus::Invalid => {
                let asked = Duration::from_secs(transport.last().retry_after_s.unwrap_or(0));
                tokio::time::sleep(asked.max(REPEAT_PAUSE)).await;
            }
            result => return result,
        }
    }
}

fn is_passing(error: &Error) -> bool {
    matches!(error, Error::Other(_) | Error::Timeout(_))
        || ["serverInternal", "badNonce"].iter().any(|kind| has_type(error, kind))
}

/// The CA's window for the renewal of a certificate (RFC 9773), and when to ask again. `None`: the
/// CA names no windows.
pub(super) async fn window(
    transport: &CaTransport,
    directory: &str,
    account: &AccountKey,
    certificate: &CertificateDer<'_>,
) -> Result<Option<(RenewalWindow, Duration)>, Error> {
    let Ok(identifier) = CertificateIdentifier::try_from(certificate) else {
        return Ok(None);
    };
    // The request is not signed, so the account needs no id.
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let account = builder.from_parts(String::new(), account.der(), directory.to_owned()).await?;
    let (info, again) = match account.renewal_info(&identifier).await {
        Err(Error::Unsupported(_)) => return Ok(None),
        found => found?,
    };
    let seconds = |at: time::OffsetDateTime| u64::try_from(at.unix_timestamp()).unwrap_or(0);
    let window = info.suggested_window;
    Ok(Some((RenewalWindow { start: seconds(window.start), end: seconds(window.end) }, again)))
}

/// Revokes a certificate whose key has leaked. It can be repeated.
pub(super) async fn revoke(
    account: &Account,
    certificate: &CertificateDer<'_>,
) -> Result<(), Error> {
    let reason = Some(RevocationReason::KeyCompromise);
    match account.revoke(&RevocationRequest { certificate, reason }).await {
        Err(error) if has_type(&error, "alreadyRevoked") => Ok(()),
        result => result,
    }
}

/// Closes an account, which could otherwise order further certificates without a challenge.
pub(super) async fn close(account: Account, transport: &CaTransport) -> Result<(), Error> {
    account.deactivate().await?;
    transport.require_success()
}
