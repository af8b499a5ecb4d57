//! One attempt of this instance to get a certificate, and what `tidegate renew` adds to it.

use super::ca;
use super::keeper::Keeper;
use super::keys::{AccountKey, TierKeys};
use super::members::AcmeMessage;
use super::now_s;
use super::transport::CaTransport;
use std::time::Duration;
use tidegate_runtime::clock::utc;
use tidegate_tier::acme::ATTEMPT_TIMEOUT_S;
use tidegate_tier::acme::attempt::OrderFailure;
use tidegate_tier::acme::schedule::AcmeRoll;
use tokio::time::{Instant, sleep, timeout};

/// How long a validation waits until all live members hold the challenges, and `renew` until all
/// have the certificate.
const MEMBERS_WAIT: Duration = Duration::from_secs(10);
const MEMBERS_POLL: Duration = Duration::from_millis(100);

/// Why a certificate is ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderCause {
    Due,
    Operator,
    /// An operator's order, with a new account.
    Leak,
}

/// Records an attempt, makes it, and records its end.
pub(super) async fn order(
    keeper: &Keeper<'_>,
    roll: &AcmeRoll,
    cause: OrderCause,
) -> Result<(), OrderFailure> {
    let names = keeper.settings.subject.names.join(" ");
    tracing::info!(names, "ordering a certificate");
    let mut retry_after_s = None;
    let result = async {
        let account = begin(keeper, roll, cause).await?;
        let transport = keeper.transport().await?;
        let obtaining = Box::pin(obtain(keeper, &transport, account, cause));
        let result = timeout(Duration::from_secs(ATTEMPT_TIMEOUT_S), obtaining).await;
        retry_after_s = transport.last().retry_after_s;
        result.unwrap_or_else(|_elapsed| Err(ca::failure(instant_acme::Error::Timeout(None))))
    };
    let result = result.await;
    if let Err(failure) = &result {
        let next_attempt = keeper.shared.with(|holding| {
            holding.schedule.fail(failure.clone(), retry_after_s.unwrap_or(0), roll, now_s());
            utc(holding.schedule.next_attempt_at(now_s()))
        });
        tracing::warn!(names, error = failure.text(), next_attempt, "cannot get a certificate");
    }
    keeper.store().await;
    result
}

/// Records the attempt on the disk and in the tier. Returns the account for it.
async fn begin(
    keeper: &Keeper<'_>,
    roll: &AcmeRoll,
    cause: OrderCause,
) -> Result<AccountKey, OrderFailure> {
    let held = keeper.shared.with(|holding| {
        holding.schedule.begin(roll, now_s());
        holding.account().filter(|_| cause != OrderCause::Leak).cloned()
    });
    let account = if let Some(account) = held {
        account
    } else {
        let generated = keeper.tasks.aside(AccountKey::generate).await;
        let account = generated.unwrap_or(Err(instant_acme::Error::Crypto)).map_err(ca::failure)?;
        keeper.shared.with(|holding| holding.first_account = Some(account.clone()));
        account
    };
    if let Some(error) = keeper.store().await {
        return Err(OrderFailure::new(OrderFailure::UNSTORED, &error));
    }
    keeper.ask().await;
    require_turn(keeper).map(|()| account)
}

fn require_turn(keeper: &Keeper<'_>) -> Result<(), OrderFailure> {
    if keeper.shared.with(|holding| holding.schedule.is_own_attempt()) {
        return Ok(());
    }
    Err(OrderFailure::new(OrderFailure::INTERRUPTED, "another instance has begun an order first"))
}

async fn obtain(
    keeper: &Keeper<'_>,
    transport: &CaTransport,
    account_key: AccountKey,
    cause: OrderCause,
) -> Result<(), OrderFailure> {
    let subject = keeper.settings.subject.clone();
    let account =
        ca::register(transport, &subject.directory, &account_key).await.map_err(ca::failure)?;
    let ca_now = || transport.last().date.unwrap_or_else(now_s);
    let (is_due, former) =
        keeper.shared.with(|it| (it.schedule.is_due_at_ca(ca_now()), it.held.clone()));
    if cause == OrderCause::Due && !is_due {
        let (own, theirs) = (utc(now_s()), utc(ca_now()));
        let text =
            format!("this host's clock shows {own}, and the CA's {theirs}, when no renewal is due");
        return Err(OrderFailure::new(OrderFailure::CLOCK, &text));
    }
    if former.as_ref().is_some_and(|former| former.dates.not_before >= ca_now()) {
        // Only a certificate of a later second wins.
        sleep(Duration::from_secs(1)).await;
    }
    let replaces = former.as_ref().filter(|former| former.keys.account == account_key);
    let replaces = replaces.map(|former| former.certificate.der());
    let mut order = ca::place_order(&account, transport, &subject.names, replaces)
        .await
        .map_err(ca::failure)?;
    spread(keeper, &ca::answers(&mut order).await.map_err(ca::failure)?).await;
    require_turn(keeper)?;
    ca::validate(&mut order).await.map_err(ca::failure)?;
    let request = keeper.tasks.aside(move || subject.new_request().ok()).await.flatten();
    let (key, request) = request.ok_or(instant_acme::Error::Crypto).map_err(ca::failure)?;
    let chain = ca::download(&mut order, transport, &request).await.map_err(ca::failure)?;
    let keys = TierKeys { chain, key: key.expose().to_owned(), account: account_key };
    let checked = keys.check(&keeper.settings.subject).map_err(|why| {
        OrderFailure::new(
            OrderFailure::BAD_CERTIFICATE,
            &format!("the CA has sent a wrong certificate: {why}"),
        )
    })?;
    keeper.shared.with(|holding| {
        holding.schedule.receive(checked.dates, ca_now(), now_s())?;
        tracing::info!(valid_until = utc(checked.dates.not_after), "certificate issued");
        if cause == OrderCause::Leak {
            holding.leaked = holding.held.take().map(|former| former.keys);
        }
        holding.hold(checked);
        Ok(())
    })
}

/// Has all live members hold the answers, because the CA may ask any of them. One that does not
/// confirm may be in no DNS answer, so the validation goes ahead without it.
async fn spread(keeper: &Keeper<'_>, answers: &[String]) {
    if answers.is_empty() {
        return;
    }
    keeper.shared.challenges.lock().publish(answers, now_s());
    let lacking = wait_for_members(keeper, |reply| reply.challenges.holds(answers)).await;
    if !lacking.is_empty() {
        tracing::warn!(
            members = lacking.join(" "),
            "some instances cannot answer the CA's challenge; give them [acme]"
        );
    }
}

/// Returns the live members whose replies are not as expected after [`MEMBERS_WAIT`].
async fn wait_for_members(keeper: &Keeper<'_>, has: impl Fn(&AcmeMessage) -> bool) -> Vec<String> {
    let deadline = Instant::now() + MEMBERS_WAIT;
    loop {
        let lacking = keeper.ask().await.lacking(&has);
        if lacking.is_empty() || Instant::now() >= deadline {
            return lacking;
        }
        sleep(MEMBERS_POLL).await;
    }
}

/// Serves `tidegate renew`. Returns the members that have not confirmed the new certificate.
///
/// The leaked certificate is revoked only when the members have its successor. If that fails, the
/// next `renew --leaked` only repeats the revocation.
pub(super) async fn renew(
    keeper: &Keeper<'_>,
    roll: &AcmeRoll,
    is_leaked: bool,
) -> Result<Vec<String>, String> {
    let (obstacle, has_leaked) = keeper.shared.with(|holding| {
        let obstacle = holding.not_stored.as_ref().map(|error| format!("cannot store it: {error}"));
        let stopping = || (!holding.can_order).then(|| "is shutting down".to_owned());
        (obstacle.or_else(stopping), holding.leaked.is_some())
    });
    if let Some(obstacle) = obstacle {
        return Err(format!("this instance orders no certificate, because it {obstacle}"));
    }
    if is_leaked && keeper.shared.with(|holding| holding.held.is_none()) {
        return Err("this instance has no certificate for its [acme], so there is none to revoke"
            .to_owned());
    }
    if !(is_leaked && has_leaked) {
        let cause = if is_leaked { OrderCause::Leak } else { OrderCause::Operator };
        let ordered = order(keeper, roll, cause).await;
        ordered.map_err(|failure| format!("no certificate: {}", failure.text()))?;
    }
    let own = keeper.shared.with(|holding| holding.schedule.certificate());
    let unconfirmed = wait_for_members(keeper, |reply| reply.certificate == own).await;
    if is_leaked {
        Box::pin(retire(keeper))
            .await
            .map_err(|why| format!("the certificate is replaced, but {why}"))?;
    }
    Ok(unconfirmed)
}

/// Revokes the leaked certificate and closes its account. The error says what is left to do.
async fn retire(keeper: &Keeper<'_>) -> Result<(), String> {
    let result = revoke_and_close(keeper).await;
    // No repetition gets an account the right.
    let is_final = result.as_ref().err().is_none_or(|failure| failure.kind() == "unauthorized");
    if is_final {
        keeper.shared.with(|holding| holding.leaked = None);
        keeper.store().await;
    }
    let Err(failure) = result else {
        tracing::info!("the former certificate is revoked, and its account is closed");
        return Ok(());
    };
    tracing::warn!(error = failure.text(), "cannot revoke the former certificate");
    let remedy =
        if is_final { "ask the CA to revoke it" } else { "repeat the command at this instance" };
    Err(format!("the former one may not be revoked; {remedy}: {}", failure.text()))
}

async fn revoke_and_close(keeper: &Keeper<'_>) -> Result<(), OrderFailure> {
    let subject = &keeper.settings.subject;
    let (leaked, own) = keeper.shared.with(|it| (it.leaked.clone(), it.account().cloned()));
    let Some((leaked, own)) = leaked.and_then(|keys| keys.check(subject).ok()).zip(own) else {
        return Err(OrderFailure::new("unauthorized", "its stored copy is damaged"));
    };
    let transport = keeper.transport().await?;
    let steps = async {
        let (account, is_open) =
            match ca::register(&transport, &subject.directory, &leaked.keys.account).await {
                // The thief may have closed it. An account that has proved the names may revoke, too.
                Err(error) if ca::has_type(&error, "unauthorized") => {
                    (ca::register(&transport, &subject.directory, &own).await?, false)
                }
                account => (account?, true),
            };
        // A CA refuses to revoke an expired certificate.
        if !leaked.dates.is_expired(now_s()) {
            ca::revoke(&account, leaked.certificate.der()).await?;
        }
        if is_open { ca::close(account, &transport).await } else { Ok(()) }
    };
    steps.await.map_err(ca::failure)
}
