//! The last query before wills are published: whether a client is connected to another member. Both
//! sides of it.

use super::Membership;
use super::request::{FoundClient, WillRequest, age_ms};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_gossip::{Cluster, QueryPurpose};
use tidegate_runtime::clock::now;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::members::view::{ClusterView, Member, MemberState};
use tidegate_tier::wills::{ClientKeys, Tenant, WillKey};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, sleep_until, timeout};

/// Clients in one query, with up to two keys each.
pub(in crate::goodbye) const CLIENTS_MAX: usize = 512;

/// Connections in a reply about them. Client ids come before topics, and the youngest first: a
/// client that is back came after its close.
pub(super) const FOUND_MAX: usize = 576;

/// Queries of other members that wait for a visit of the connections. Further ones get no reply.
pub(super) const WAITING_MAX: usize = 64;

/// How long the first query waits for replies. Each further one waits twice as long.
const FIRST_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a will that is due waits for a member that does not reply.
pub(super) const PATIENCE: Duration = Duration::from_secs(6);

/// A reply of this age is repeated before a will is published. It is well above a round trip, and
/// below [`FIRST_TIMEOUT`], so any wait for a silent member outdates the other replies.
const OUTDATED_AFTER: Duration = Duration::from_millis(200);

/// What one member has found, with the ages at its latest reply.
struct MemberReply {
    from: SocketAddr,
    received_at: Instant,
    found: Vec<FoundClient>,
}

/// A search for some clients on the other members.
struct ClientSearch {
    /// The keys of the clients, each with the time of its close.
    clients: Vec<(WillKey, Instant)>,
    /// At most one for each member: a connection that counted twice would cancel two wills.
    replies: Vec<MemberReply>,
}

/// The connections with these keys that other members have accepted since the given times.
///
/// Lost members are asked, too: after a stall of this process, all seem lost. A member that is
/// alive or was just lost is asked until [`PATIENCE`] after `due_at`, when the first of the wills
/// was due, because it may have the client.
pub(in crate::goodbye) async fn find_clients(
    membership: &Membership,
    clients: Vec<(WillKey, Instant)>,
    due_at: Instant,
) -> Vec<FoundClient> {
    let mut search = ClientSearch { clients, replies: Vec::new() };
    search.ask_all(membership, due_at).await;
    search.refresh(membership).await;
    let connected = search.replies.into_iter().flat_map(|reply| {
        reply.found.into_iter().map(move |found| found.older_by(age_ms(reply.received_at)))
    });
    connected.collect()
}

impl ClientSearch {
    /// Returns when all members have replied, or the silent ones have had their time.
    async fn ask_all(&mut self, membership: &Membership, due_at: Instant) {
        let mut span = FIRST_TIMEOUT;
        let mut is_first = true;
        while !self.clients.is_empty()
            && let Some(cluster) = membership.ready_within(PATIENCE).await
        {
            cluster.introduced().await;
            let view = Arc::clone(&cluster.view().borrow());
            let mut silent = members_to_ask(&view, std::mem::take(&mut is_first));
            silent.retain(|addr| !self.has_reply(*addr));
            if silent.is_empty() {
                break;
            }
            let ends_at = now() + span;
            self.ask(&cluster, silent.clone(), span).await;
            span = (span * 2).min((due_at + PATIENCE).saturating_duration_since(ends_at));
            if silent.iter().all(|addr| self.has_reply(*addr)) || span < FIRST_TIMEOUT {
                break;
            }
            // The query may have been refused at once.
            sleep_until(ends_at.into()).await;
        }
    }

    /// Asks those members once more that replied before the wait for a silent one. A client may
    /// have come back to them meanwhile, and its will must not follow it. A member that does not
    /// reply now keeps its earlier reply.
    async fn refresh(&mut self, membership: &Membership) {
        let outdated =
            self.replies.iter().filter(|reply| now() >= reply.received_at + OUTDATED_AFTER);
        let outdated: Vec<_> = outdated.map(|reply| reply.from).collect();
        if !outdated.is_empty()
            && let Some(cluster) = membership.ready_within(FIRST_TIMEOUT).await
        {
            self.ask(&cluster, outdated, FIRST_TIMEOUT).await;
        }
    }

    /// Sends one query, and stores the replies that come within `span`.
    async fn ask(&mut self, cluster: &Cluster, members: Vec<SocketAddr>, span: Duration) {
        let aged = self.clients.iter().map(|(key, since)| (*key, age_ms(*since)));
        let request = WillRequest::Connected(aged.collect()).encode();
        let Ok(mut replies) = cluster.inquire(QueryPurpose::Will, request, members, span) else {
            return;
        };
        while let Ok(Some(reply)) = timeout(span, replies.recv()).await {
            let found = serde_json::from_str(&reply.text).unwrap_or_default();
            self.store(reply.from, found);
        }
    }

    /// Stores a reply, and keeps the clients that only the member's earlier reply has. They came
    /// back, so their wills must not be published, even if they have disconnected since.
    fn store(&mut self, from: SocketAddr, mut found: Vec<FoundClient>) {
        if let Some(index) = self.replies.iter().position(|earlier| earlier.from == from) {
            let mut earlier = self.replies.remove(index);
            earlier.found.retain(|old| !found.iter().any(|new| new.is_same_client(*old)));
            let waited_ms = age_ms(earlier.received_at);
            found.extend(earlier.found.into_iter().map(|old| old.older_by(waited_ms)));
        }
        self.replies.push(MemberReply { from, received_at: now(), found });
    }

    fn has_reply(&self, member: SocketAddr) -> bool {
        self.replies.iter().any(|reply| reply.from == member)
    }
}

fn members_to_ask(view: &ClusterView, is_first: bool) -> Vec<SocketAddr> {
    let meant = view.members.iter().filter(|member| {
        if is_first { member.state != MemberState::Gone } else { can_reply(member) }
    });
    meant.map(|member| member.addr).collect()
}

fn can_reply(member: &Member) -> bool {
    match member.state {
        // A member reports jobs once it has started.
        MemberState::Alive | MemberState::Leaving => {
            !member.is_deaf && !member.is_indirect && member.jobs().is_some()
        }
        MemberState::Lost => is_just_lost(member),
        MemberState::Indirect | MemberState::Gone => false,
    }
}

/// Whether wills still wait for a silent member. It may only stall, and have their clients.
pub fn is_just_lost(member: &Member) -> bool {
    member.state == MemberState::Lost && now() < member.since + PATIENCE
}

/// Visits the keys and the age of each connection that a broker has accepted.
pub(in crate::goodbye) type ClientScan = dyn Fn(&mut dyn FnMut(ClientKeys, Duration)) + Send + Sync;

/// A query of another member.
#[derive(Debug)]
pub(super) struct ClientLookup {
    /// For each key: the greatest age that was asked for in milliseconds, and the number of holds.
    asked: HashMap<WillKey, (u64, usize)>,
    found: Vec<Match>,
    reply: oneshot::Sender<Vec<FoundClient>>,
}

#[derive(Debug)]
struct Match {
    is_topic: bool,
    age_ms: u64,
    key: WillKey,
    tenant: Option<Tenant>,
}

impl ClientLookup {
    fn offer(&mut self, keys: ClientKeys, age_ms: u64) {
        let is_younger = |key: &WillKey| self.asked.get(key).is_some_and(|(max, _)| age_ms < *max);
        if let Some(key) = [keys.id, keys.topic].into_iter().flatten().find(is_younger) {
            let is_topic = Some(key) != keys.id;
            self.found.push(Match { is_topic, age_ms, key, tenant: keys.tenant });
        }
    }

    fn finish(self) {
        let Self { asked, mut found, reply } = self;
        found.sort_unstable_by_key(|found| (found.is_topic, found.age_ms));
        // No more connections than there are holds, so that a busy topic does not displace the
        // others.
        let mut counts = HashMap::new();
        found.retain(|Match { key, tenant, .. }| {
            let count = counts.entry((*key, *tenant)).or_insert(0);
            *count += 1;
            *count <= asked[key].1
        });
        let entry = |found: Match| FoundClient(found.key, found.tenant, found.age_ms);
        let entries = found.into_iter().take(FOUND_MAX).map(entry).collect();
        // The thread may be ending.
        reply.send(entries).ok();
    }
}

/// The way to [`answer_lookups`].
#[derive(Debug)]
pub(super) struct LookupQueue(pub(super) mpsc::Sender<ClientLookup>);

impl LookupQueue {
    /// The connections here that have one of these keys, and are younger than its milliseconds. The
    /// holder judges them.
    pub(super) async fn connected(&self, clients: Vec<(WillKey, u64)>) -> Option<Vec<FoundClient>> {
        let mut asked = HashMap::new();
        for (key, age_ms) in clients {
            let (oldest, holds) = asked.entry(key).or_insert((0, 0));
            *oldest = age_ms.max(*oldest);
            *holds += 1;
        }
        let (reply, found) = oneshot::channel();
        let lookup = ClientLookup { asked, found: Vec::new(), reply };
        self.0.try_send(lookup).ok()?;
        found.await.ok()
    }
}

/// One visit of the connections serves all queries that wait. Visits take half of a core at most,
/// however many members ask.
pub(super) async fn answer_lookups(
    tasks: Tasks,
    scan: Arc<ClientScan>,
    mut queue: mpsc::Receiver<ClientLookup>,
) {
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, WAITING_MAX).await > 0 {
        let (lookups, scan, began_at) = (std::mem::take(&mut waiting), Arc::clone(&scan), now());
        tasks.aside(move || visit_connections(&*scan, lookups)).await;
        sleep(now().saturating_duration_since(began_at)).await;
    }
}

fn visit_connections(scan: &ClientScan, mut lookups: Vec<ClientLookup>) {
    let mut by_key = HashMap::<_, Vec<_>>::new();
    for (index, lookup) in lookups.iter().enumerate() {
        lookup.asked.keys().for_each(|key| by_key.entry(*key).or_default().push(index));
    }
    scan(&mut |keys, age| {
        let [by_id, by_topic] = [keys.id, keys.topic]
            .map(|key| key.and_then(|key| by_key.get(&key)).map_or(&[][..], Vec::as_slice));
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        for index in by_id.iter().chain(by_topic.iter().filter(|index| !by_id.contains(index))) {
            lookups[*index].offer(keys, age_ms);
        }
    });
    lookups.into_iter().for_each(ClientLookup::finish);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_reply_adds_clients_and_neither_erases_nor_repeats_one() {
        let key = |number: u64| WillKey(number.try_into().unwrap());
        let client = |number| FoundClient(key(number), None, 0);
        let member = SocketAddr::from(([127, 0, 0, 1], 7946));
        let mut search = ClientSearch { clients: Vec::new(), replies: Vec::new() };
        search.store(member, vec![client(1), client(2)]);
        search.replies[0].received_at -= Duration::from_secs(1);
        // An invalid reply is stored as an empty one.
        for found in [vec![client(2), client(3)], Vec::new()] {
            search.store(member, found);
            let [reply] = &search.replies[..] else { panic!("one reply for each member") };
            let keys: Vec<_> = reply.found.iter().map(|found| found.key()).collect();
            assert_eq!(keys, [2, 3, 1].map(key));
            assert!(matches!(reply.found[2], FoundClient(_, _, 1000..)));
        }
    }
}
