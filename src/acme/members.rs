//! Exchanges what this instance holds with the other members.
//!
//! A query and its reply are the same message, and each side keeps what is newer. A member that has
//! learnt something asks the others in turn, so news also reaches those without a direct path. Only
//! a reply has keys, sealed to the key in the query.

use super::holding::{Holding, SharedHolding};
use super::keys::{OneTimeKey, SealedKeys};
use super::now_s;
use crate::running::acme_exchange::ACME_QUERY;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tidegate_gossip::exchange::REPLY_TIMEOUT;
use tidegate_gossip::{Cluster, Inquiry, InquiryReply, QueryPurpose};
use tidegate_tier::acme::attempt::OrderAttempt;
use tidegate_tier::acme::challenges::Challenges;
use tidegate_tier::acme::dates::CertificateDates;
use tidegate_tier::acme::schedule::AcmeRoll;
use tidegate_tier::members::roster::SeedState;
use tidegate_tier::members::view::{Member, MemberState};
use tokio::sync::mpsc;

/// Releases ignore the fields that they do not know.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AcmeMessage {
    /// The hash of the sender's subject. `None`: it has no `[acme]`, and answers no challenge.
    subject: Option<u64>,
    pub(super) certificate: Option<CertificateDates>,
    attempt: Option<OrderAttempt>,
    pub(super) challenges: Challenges,
    can_order: bool,
    /// In a query: the key to which keys may be sealed.
    seal_to: Option<String>,
    /// In a reply: the keys of a certificate that wins against the one in the query.
    keys: Option<SealedKeys>,
}

impl AcmeMessage {
    fn of(holding: &Holding, shared: &SharedHolding) -> Self {
        Self {
            subject: Some(holding.subject.id()),
            certificate: holding.schedule.certificate(),
            attempt: holding.schedule.attempt().cloned(),
            challenges: shared.challenges.lock().clone(),
            can_order: holding.can_order,
            seal_to: None,
            keys: None,
        }
    }

    fn has_subject_of(&self, holding: &Holding) -> bool {
        self.subject == Some(holding.subject.id())
    }

    /// Keeps what is newer, except for keys. Returns whether there was any.
    fn merge_into(&self, holding: &mut Holding, shared: &SharedHolding) -> bool {
        let has_challenges = shared.challenges.lock().merge(&self.challenges, now_s());
        let attempt = self.attempt.as_ref().filter(|_| self.has_subject_of(holding));
        attempt.is_some_and(|attempt| holding.schedule.merge(attempt)) || has_challenges
    }
}

/// Replies to the queries of other members.
pub(super) async fn answer(mut queries: mpsc::Receiver<Inquiry>, shared: Arc<SharedHolding>) {
    while let Some(inquiry) = queries.recv().await {
        if let Some(reply) = reply_to(&inquiry.text, &shared) {
            inquiry.reply(reply).await;
        }
    }
}

pub(super) fn reply_to(query: &str, shared: &SharedHolding) -> Option<String> {
    let query: AcmeMessage = serde_json::from_str(query.strip_prefix(ACME_QUERY)?).ok()?;
    let reply = shared.try_with(|holding| {
        let (now, is_same) = (now_s(), query.has_subject_of(holding));
        let own = holding.schedule.certificate();
        let is_behind = is_same && query.certificate.is_some_and(|it| it.replaces(own, now));
        if query.merge_into(holding, shared) || is_behind {
            shared.exchange.news.notify_one();
        }
        let better = holding.held.as_ref();
        let better = better.filter(|held| is_same && held.dates.replaces(query.certificate, now));
        let keys = better.and_then(|held| held.keys.seal(query.seal_to.as_deref()?));
        AcmeMessage { keys, ..AcmeMessage::of(holding, shared) }
    });
    serde_json::to_string(&reply.unwrap_or_default()).ok()
}

/// A query that has been sent.
pub(super) struct AcmeQuery {
    pub(super) text: String,
    key: Option<OneTimeKey>,
}

impl AcmeQuery {
    pub(super) fn new(shared: &SharedHolding) -> Self {
        let key = OneTimeKey::generate();
        let seal_to = key.as_ref().map(|key| key.public.clone());
        let message = AcmeMessage { seal_to, ..shared.with(|it| AcmeMessage::of(it, shared)) };
        let json = serde_json::to_string(&message).expect("all keys of maps are strings");
        Self { text: format!("{ACME_QUERY}{json}"), key }
    }

    /// Keeps what is newer in a member's reply.
    pub(super) fn read_reply(
        &self,
        member: &str,
        reply: &str,
        shared: &SharedHolding,
    ) -> Option<AcmeMessage> {
        let mut reply: AcmeMessage = serde_json::from_str(reply).ok()?;
        let keys = reply.keys.take().and_then(|sealed| self.key.as_ref()?.open(&sealed));
        shared.with(|holding| {
            let has_keys = keys.is_some_and(|keys| holding.offer(keys, member));
            if reply.merge_into(holding, shared) || has_keys {
                shared.exchange.news.notify_one();
            }
            reply.can_order &= reply.has_subject_of(holding);
        });
        Some(reply)
    }
}

/// The live members by name, each with its reply.
#[derive(Default)]
pub(super) struct AcmeRound {
    pub(super) replies: Vec<(String, Option<AcmeMessage>)>,
    pub(super) roll: AcmeRoll,
}

impl AcmeRound {
    /// The members that have not replied, or not as expected.
    pub(super) fn lacking(&self, has: impl Fn(&AcmeMessage) -> bool) -> Vec<String> {
        let lacking = self.replies.iter().filter(|(_, reply)| !reply.as_ref().is_some_and(&has));
        lacking.map(|(member, _)| member.clone()).collect()
    }
}

/// Asks all live instances. A certificate is served as soon as one of them has sent it.
pub(super) async fn ask(cluster: Option<&Cluster>, shared: &SharedHolding) -> AcmeRound {
    let Some(cluster) = cluster else {
        return AcmeRound::default();
    };
    let view = Arc::clone(&cluster.view().borrow());
    let instances = || view.members.iter().filter(|member| !member.is_old_process());
    let live: Vec<&Member> = instances().filter(|member| member.state.counts()).collect();
    let mut replies: Vec<_> = live.iter().map(|member| (member.id.to_string(), None)).collect();
    let query = AcmeQuery::new(shared);
    let to: Vec<_> = live.iter().map(|member| member.addr).collect();
    if !to.is_empty()
        && let Ok(mut received) =
            cluster.inquire(QueryPurpose::Order, query.text.clone(), to, REPLY_TIMEOUT)
    {
        while let Some(InquiryReply { from, text }) = received.recv().await {
            if let Some(index) = live.iter().position(|member| member.addr == from) {
                replies[index].1 = query.read_reply(&live[index].id, &text, shared);
            }
        }
    }
    let attendance = cluster.attendance();
    let is_absent = |state| !matches!(state, SeedState::Own | SeedState::Accounted);
    let absent = attendance.expected.iter().filter(|seed| is_absent(seed.state)).count();
    let lost = instances().filter(|member| member.state == MemberState::Lost).count();
    let candidates = replies.iter().filter(|it| it.1.as_ref().is_some_and(|it| it.can_order));
    let lacks_seeds = attendance.expected.is_empty() && cluster.has_other_seeds();
    let roll = AcmeRoll {
        live: replies.iter().map(|(member, _)| member.clone()).collect(),
        candidates: candidates.map(|(member, _)| member.clone()).collect(),
        // A member that has come during the round has not been asked.
        has_silent: lacks_seeds
            || replies.iter().any(|(_, reply)| reply.is_none())
            || cluster.view().borrow().counting().count() > view.counting().count(),
        awaits_seeds: lacks_seeds || attendance.awaited().next().is_some(),
        missing: (absent + lost) as u64,
    };
    AcmeRound { replies, roll }
}
