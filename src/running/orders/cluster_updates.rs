//! Applies the cluster's view and operators' orders to one pool. Sends events only for changes.

use crate::running::tier::Tier;
use std::sync::Arc;
use std::time::Duration;
use tidegate_brokers::pool::Pool;
use tidegate_tier::health::peer_reports::PeerReports;
use tidegate_tier::health::probe_sharing::ProberSet;
use tidegate_tier::orders::named::DrainMover;
use tokio::sync::watch;
use tokio::time::Instant;

/// An instance that starts, or was cut off, moves no drain for at least this long. The tier may
/// have ended it meanwhile.
const ORDERS_KNOWN_AFTER: Duration = Duration::from_secs(5);

/// Ends with the cluster or the pool. `sharing`: the configured sharing of probes; `None`: not
/// shared. `probers`: the same with the current members.
pub(crate) async fn apply(
    pool: Arc<Pool>,
    mut sharing: watch::Receiver<Option<ProberSet>>,
    probers: watch::Sender<Option<ProberSet>>,
    tier: Tier,
) {
    let shared = sharing.borrow_and_update().clone();
    let mut peer_reports = PeerReports::new(pool.name().to_owned(), shared);
    let (mut view, mut orders, mut snapshot) = (tier.view(), tier.orders.view(), pool.snapshot());
    let mut aliases = pool.dual_stack.watch_aliases();
    let (mut mover, mut moves_from) = (DrainMover::default(), Instant::now() + ORDERS_KNOWN_AFTER);
    loop {
        let now = Arc::clone(&view.borrow_and_update());
        let (ordered, known) =
            (Arc::clone(&orders.borrow_and_update()), Arc::clone(&snapshot.borrow_and_update()));
        if now.is_alone() && !now.members.is_empty() && !now.all_left() {
            moves_from = Instant::now() + 2 * ORDERS_KNOWN_AFTER;
        }
        let (has_named, may_move) = (ordered.has_named(pool.name()), Instant::now() >= moves_from);
        let events = {
            let aliases = aliases.borrow_and_update();
            if may_move {
                let entries = mover.moves(&ordered, &known, &aliases, tier.orders.wall_ms());
                if !entries.is_empty()
                    && let Err(error) = tier.orders.write(&entries)
                {
                    tracing::warn!(pool = pool.name(), %error, "cannot store a drain for its broker's new address");
                }
            }
            let ordered = ordered.follow_names(&known);
            let (now, ordered) =
                (aliases.fold_view(&now, pool.name()), aliases.fold_orders(&ordered, pool.name()));
            peer_reports.update(&now, &ordered, &known)
        };
        probers.send_if_modified(|current| {
            let set = peer_reports.probers();
            let is_changed = current.as_ref() != set;
            if is_changed {
                *current = set.cloned();
            }
            is_changed
        });
        for event in events {
            if pool.events().send(event).await.is_err() {
                return;
            }
        }
        let is_shared = peer_reports.probers().is_some();
        tokio::select! {
            biased;
            // The cluster has stopped. Its last view counts no connections of other members.
            changed = view.changed() => if changed.is_err() { return },
            changed = orders.changed() => if changed.is_err() { return },
            Ok(()) = aliases.changed() => {}
            // Other members may already have probed a new endpoint.
            changed = snapshot.changed(), if is_shared || has_named => if changed.is_err() { return },
            () = tokio::time::sleep_until(moves_from.min(Instant::now() + ORDERS_KNOWN_AFTER)), if !may_move => {}
            Ok(()) = sharing.changed() => peer_reports.share(sharing.borrow_and_update().clone()),
        }
    }
}
