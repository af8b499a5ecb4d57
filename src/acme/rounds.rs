//! The loop that keeps this instance's certificate current: it asks the members, stores what is new,
//! and orders when the schedule says so. Beside that, it asks the CA for its window.

use super::holding::SharedHolding;
use super::keeper::Keeper;
use super::{AcmeSources, attempt, ca, now_s};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::wall_time;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::acme::dates::PAUSE_MAX_S;
use tidegate_tier::acme::schedule::{RenewalStep, SILENCE_WAIT_S};
use tokio::time::{Instant, sleep, timeout};

/// How long a start looks for members at its seeds before it counts as having asked them. The first
/// instance of a new tier is not ready meanwhile.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// How often the members are asked without news: during that search, without a certificate, and
/// with one.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
const LACKING_INTERVAL: Duration = Duration::from_secs(2);
const HOLDING_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest time between two rounds, however much news there is.
const ROUND_GAP: Duration = Duration::from_millis(20);

/// RFC 9773 §4.3.2 suggests this limit for the time until the window is asked for again.
const WINDOW_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);

/// Runs a keeper for the `[acme]` that is in force, and another one after each change of it.
pub(super) async fn run(sources: AcmeSources, shared: Arc<SharedHolding>, tasks: Tasks) {
    let mut active = sources.active_config.clone();
    let disk = Arc::default();
    loop {
        let (settings, name) = {
            let config = &active.borrow_and_update().config;
            (config.acme.clone(), config.instance.name.clone())
        };
        shared.set_subject(settings.as_ref().map(|settings| &settings.subject), &name);
        let keeping = async {
            let Some(settings) = settings.clone() else {
                return std::future::pending().await;
            };
            let keeper = Keeper::new(settings, &sources, &shared, &tasks, &disk);
            // Both need the stored certificate.
            keeper.store().await;
            tokio::select! {
                never = keep(&keeper) => never,
                never = follow_windows(&keeper) => never,
            }
        };
        tokio::select! {
            never = Box::pin(keeping) => match never {},
            is_changed = async { active.wait_for(|it| it.config.acme != settings).await.is_ok() } => {
                if !is_changed {
                    return;
                }
            }
        }
        shared.exchange.end_renewal(Err("a reload has changed [acme]".to_owned()));
    }
}

async fn keep(keeper: &Keeper<'_>) -> Infallible {
    let (started, exchange) = (Instant::now(), &keeper.shared.exchange);
    loop {
        let round = keeper.ask().await;
        let search_time = match (round.roll.has_silent, round.roll.awaits_seeds) {
            (true, _) => Duration::from_secs(SILENCE_WAIT_S),
            (false, true) => SEARCH_TIME,
            (false, false) => Duration::ZERO,
        };
        keeper.shared.with(|holding| holding.has_asked |= started.elapsed() >= search_time);
        keeper.store().await;
        let renewal = exchange.requested_renewal();
        let (step, can_order) = keeper.shared.with(|holding| {
            (holding.schedule.decide(&round.roll, renewal.is_some(), now_s()), holding.can_order)
        });
        let interval = interval(keeper);
        let pause = match (step, renewal) {
            (RenewalStep::Order, Some(renewal)) => {
                exchange.end_renewal(attempt::renew(keeper, &round.roll, renewal.leaked).await);
                continue;
            }
            (RenewalStep::Order, None) if can_order => {
                // The failure is in the record, and in the log.
                drop(attempt::order(keeper, &round.roll, attempt::OrderCause::Due).await);
                continue;
            }
            (RenewalStep::Order, None) => interval,
            (RenewalStep::WaitUntil(at), _) => {
                Duration::from_secs(at).saturating_sub(wall_time()).min(interval)
            }
        };
        sleep(ROUND_GAP).await;
        let _elapsed = timeout(pause.saturating_sub(ROUND_GAP), exchange.news.notified()).await;
    }
}

fn interval(keeper: &Keeper<'_>) -> Duration {
    keeper.shared.with(|holding| match (holding.has_asked, &holding.held) {
        (false, _) => SEARCH_INTERVAL,
        (true, None) => LACKING_INTERVAL,
        (true, Some(held)) => HOLDING_INTERVAL.min(Duration::from_secs(held.dates.pause_max_s())),
    })
}

/// Asks the CA when to renew: for each new certificate, and then as often as the CA wants.
async fn follow_windows(keeper: &Keeper<'_>) -> Infallible {
    let mut served = keeper.shared.exchange.served.subscribe();
    loop {
        served.mark_unchanged();
        let pause = fetch_window(keeper).await;
        let _elapsed = timeout(pause, served.changed()).await;
    }
}

/// Returns when to ask again.
async fn fetch_window(keeper: &Keeper<'_>) -> Duration {
    let Some(held) = keeper.shared.with(|holding| holding.held.clone()) else {
        return WINDOW_INTERVAL_MAX;
    };
    let fetch = async {
        let (transport, directory) =
            (keeper.transport().await?, &keeper.settings.subject.directory);
        let window = ca::window(&transport, directory, &held.keys.account, held.certificate.der());
        window.await.map_err(ca::failure)
    };
    let pause_max = Duration::from_secs(held.dates.pause_max_s());
    match fetch.await {
        Ok(Some((window, again))) => {
            keeper.shared.with(|holding| holding.schedule.set_window(held.dates, window));
            keeper.shared.exchange.news.notify_one();
            again.clamp(HOLDING_INTERVAL.min(pause_max), WINDOW_INTERVAL_MAX)
        }
        Ok(None) => Duration::from_secs(PAUSE_MAX_S),
        Err(failure) => {
            // The certificate is renewed in time without a window.
            tracing::debug!(error = failure.text(), "cannot get the CA's window for renewal");
            pause_max
        }
    }
}
