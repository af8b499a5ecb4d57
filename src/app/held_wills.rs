//! Wills that are held for clients of another instance: requests their release from other members, and serves such requests.

use crate::cluster::Cluster;
use crate::pool::Pool;
use crate::pool::held_wills::{RELEASE_TIMEOUT, ReleaseReceiver, WillKey};
use crate::running::pool_set::PoolSet;
use std::fmt::Write as _;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The first word of a query. The pool and the keys follow.
const QUERY_PREFIX: &str = "wills";

/// Most queries of a pool in flight. The cluster allows more, which are left to other pools and to operators.
const IN_FLIGHT_MAX: usize = 8;

/// Sends the release requests for the clients of one pool. Never returns.
pub(crate) async fn request_releases(pool: Arc<Pool>, cluster: Cluster) {
    let (mut receiver, mut in_flight) = (ReleaseReceiver::default(), JoinSet::new());
    loop {
        while in_flight.len() >= IN_FLIGHT_MAX {
            in_flight.join_next().await;
        }
        let (to, requests) = tokio::select! {
            requests = pool.wills().release_requests(&mut receiver) => requests,
            Some(_) = in_flight.join_next() => continue,
        };
        let mut text = format!("{QUERY_PREFIX} {}", pool.name());
        for request in &requests {
            // Writing to a string does not fail.
            write!(text, " {}", request.key.0).ok();
        }
        let replies = cluster.inquire(text, to, RELEASE_TIMEOUT);
        in_flight.spawn(async move {
            if let Ok(mut replies) = replies {
                let all = async { while replies.recv().await.is_some() {} };
                drop(timeout(RELEASE_TIMEOUT, all).await);
            }
            // This lets their clients continue.
            drop(requests);
        });
    }
}

/// Releases the wills that another member requests; ready when the brokers have received that. `None`: the query is not about wills.
pub(crate) fn release(text: &str, pools: &PoolSet) -> Option<impl Future<Output = ()> + use<>> {
    let mut words = text.split(' ');
    words.next().filter(|word| *word == QUERY_PREFIX)?;
    let name = words.next()?;
    let pools = pools.load();
    let running = pools.counted().find(|running| running.pool.name() == name);
    let mut ended = Vec::new();
    if let Some(running) = running {
        let keys = words.filter_map(|key| Some(WillKey(key.parse().ok()?)));
        ended.extend(keys.filter_map(|key| running.pool.wills().release_here(key)));
    }
    Some(async move {
        for ended in ended {
            // The other end is dropped, never used.
            ended.await.ok();
        }
    })
}
