//! The tables of other members: sends them comebacks, and replies to their queries.

use super::Returns;
use super::handle::{ComebackRequest, ComebackSource, HolderMessage, QUEUED_MAX};
use super::hold_ends::RELEASE_TIMEOUT;
use super::request::{AgedComeback, WillRequest, json};
use futures_util::future::Either;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_gossip::{Cluster, Inquiry, QueryPurpose};
use tidegate_tier::wills::holders::WillHolder;
use tidegate_tier::wills::table::Recognition;
use tidegate_tier::wills::{Comeback, ComebackStage};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// Comebacks in one query: some six datagrams.
const BATCH_MAX: usize = 64;

/// Queries in flight to one holder. A reply can take as long as its slowest broker.
const IN_FLIGHT_MAX: usize = 8;

/// How often comebacks without a reply are sent again.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Has the cluster push the filters when they change.
pub(super) async fn publish_filters(returns: Arc<Returns>) {
    loop {
        returns.signals.for_members.notified().await;
        if let Some(cluster) = returns.membership.cluster() {
            tokio::select! {
                biased;
                () = cluster.notify_change() => {}
                () = cluster.ended() => {}
            }
        }
    }
}

/// A comeback, and when its connection began.
type Report = (Comeback, Instant);

/// Passes each request to the task of its holder, so that a silent holder delays no client of
/// another.
pub(super) async fn send_comebacks(
    returns: Arc<Returns>,
    mut requests: mpsc::Receiver<(SocketAddr, HolderMessage)>,
) {
    let mut queues = HashMap::new();
    while let Some((addr, request)) = requests.recv().await {
        if !queues.contains_key(&addr) {
            let holders = returns.holders.load();
            queues.retain(|addr, _| holders.iter().any(|holder| holder.addr == *addr));
        }
        let queue = queues.entry(addr).or_insert_with(|| {
            let (queue, requests) = mpsc::channel(QUEUED_MAX);
            returns.tasks.spawn(send_to_holder(Arc::clone(&returns), addr, requests));
            queue
        });
        // A full queue drops the comeback, so that one slow holder blocks no other. The holder asks
        // all members for the client before it publishes a will.
        queue.try_send(request).ok();
    }
}

/// Sends one member its comebacks. Those that it does not confirm are repeated until it does, or
/// has no hold for them any more.
async fn send_to_holder(
    returns: Arc<Returns>,
    addr: SocketAddr,
    mut requests: mpsc::Receiver<HolderMessage>,
) {
    let (mut in_flight, mut unconfirmed) = (FuturesUnordered::new(), Vec::<Report>::new());
    let mut repeat = interval(REPEAT_INTERVAL);
    repeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let holder = || returns.holders.load().iter().find(|holder| holder.addr == addr).cloned();
    loop {
        let (mut messages, has_room) = (Vec::new(), in_flight.len() < IN_FLIGHT_MAX);
        tokio::select! {
            biased;
            Some(sent) = in_flight.next() => {
                // Repeat only the final stage of a connection, which follows every CONNECT. Repeat
                // only comebacks with a client id, because a repeated topic could cancel a second
                // will.
                let is_final = |(comeback, _): &Report| comeback.stage != ComebackStage::Connecting && comeback.keys.id.is_some();
                unconfirmed.extend(Vec::into_iter(sent).filter(is_final));
                unconfirmed.truncate(QUEUED_MAX);
            }
            _ = repeat.tick(), if has_room && !unconfirmed.is_empty() => {
                let reports = std::mem::take(&mut unconfirmed);
                if let Some(holder) = holder() {
                    in_flight.push(Either::Left(send_again(Arc::clone(&returns), holder, reports)));
                }
            }
            count = requests.recv_many(&mut messages, BATCH_MAX), if has_room => {
                if count == 0 {
                    return;
                }
                let mut batch = Vec::new();
                for message in messages {
                    match message {
                        HolderMessage::Now(request) => batch.push(request),
                        HolderMessage::Later(comeback, at) => unconfirmed.push((comeback, at)),
                    }
                }
                unconfirmed.truncate(QUEUED_MAX);
                if let Some(holder) = holder().filter(|_| !batch.is_empty()) {
                    in_flight.push(Either::Right(send_batch(Arc::clone(&returns), holder, batch)));
                }
            }
        }
    }
}

/// Sends unconfirmed comebacks again, if they still concern the holder. Returns those that it has
/// not confirmed.
async fn send_again(
    returns: Arc<Returns>,
    holder: WillHolder,
    mut reports: Vec<Report>,
) -> Vec<Report> {
    reports.retain(|(comeback, _)| holder.is_concerned(comeback));
    while !reports.is_empty()
        && let Some(cluster) = returns.membership.ready_within(RELEASE_TIMEOUT).await
    {
        let rest = reports.len().saturating_sub(BATCH_MAX);
        if query(&cluster, &holder, &reports[rest..]).await.is_none() {
            break;
        }
        reports.truncate(rest);
    }
    reports
}

/// Sends new comebacks, and passes the holder's replies to the waiting clients. Returns the
/// comebacks that the holder has not confirmed. No client waits for a holder that is known to be
/// silent.
async fn send_batch(
    returns: Arc<Returns>,
    holder: WillHolder,
    mut requests: Vec<ComebackRequest>,
) -> Vec<Report> {
    let patience = if holder.is_responsive { RELEASE_TIMEOUT } else { Duration::ZERO };
    let cluster = returns.membership.ready_within(patience).await;
    requests.retain(|request| !request.is_outdated());
    // These have waited while a new process took over.
    let to_successor = returns.state.lock().to_successor.clone();
    if let Some(to_successor) = to_successor {
        requests.drain(..).for_each(|request| drop(to_successor.try_send(request)));
    }
    let reports: Vec<_> = requests.iter().map(|request| (request.comeback, request.at)).collect();
    let Some(cluster) = cluster.filter(|_| holder.is_responsive && !reports.is_empty()) else {
        return reports;
    };
    let Some(recognitions) = query(&cluster, &holder, &reports).await else {
        return reports;
    };
    for (request, recognition) in requests.into_iter().zip(recognitions) {
        // The client may have stopped waiting.
        request.reply.send(recognition).ok();
    }
    Vec::new()
}

/// Reports comebacks to a holder, and returns whether it recognised each. `None`: the holder did
/// not reply in time.
async fn query(
    cluster: &Cluster,
    holder: &WillHolder,
    reports: &[Report],
) -> Option<Vec<Recognition>> {
    let aged = reports.iter().map(|(comeback, at)| AgedComeback::new(*comeback, *at));
    let request = WillRequest::Comebacks(aged.collect()).encode();
    let mut replies =
        cluster.inquire(QueryPurpose::Will, request, vec![holder.addr], RELEASE_TIMEOUT).ok()?;
    let reply = timeout(RELEASE_TIMEOUT, replies.recv()).await.ok()??;
    Some(serde_json::from_str(&reply.text).unwrap_or_default())
}

impl Returns {
    /// Replies to another member's query. Returns it if it is not about wills.
    pub fn serve(self: &Arc<Self>, inquiry: Inquiry) -> Option<Inquiry> {
        let Some(request) = WillRequest::decode(&inquiry.text) else {
            return Some(inquiry);
        };
        let returns = Arc::clone(self);
        self.tasks.spawn_to_completion(async move {
            if let Some(reply) = returns.execute(request).await {
                inquiry.reply(reply).await;
            }
        });
        None
    }

    /// Executes another member's request, and returns the reply as text. `None`: there is no reply.
    async fn execute(self: &Arc<Self>, request: WillRequest) -> Option<String> {
        match request {
            WillRequest::Comebacks(comebacks) => Some(json(&self.receive(comebacks).await)),
            WillRequest::Connected(clients) => Some(json(&self.lookups.connected(clients).await?)),
        }
    }

    /// Applies comebacks from another process. Returns when the holds that they end have ended.
    pub(super) async fn receive(&self, comebacks: Vec<AgedComeback>) -> Vec<Recognition> {
        let report = |aged: AgedComeback| {
            (aged.0.stage, self.report_here(aged.0, aged.at(), ComebackSource::OtherProcess))
        };
        let mut releases: Vec<_> = comebacks.into_iter().map(report).collect();
        let ended = async {
            for (stage, release) in &mut releases {
                if *stage == ComebackStage::Connecting {
                    release.ended().await;
                }
            }
        };
        // The clients have stopped waiting by then.
        drop(timeout(RELEASE_TIMEOUT, ended).await);
        releases.iter().map(|(_, release)| release.recognition).collect()
    }
}
