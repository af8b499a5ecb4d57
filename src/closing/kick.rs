//! `tidegate kick`: closes the clients that an operator names.

use super::closer::{CloseJob, Closer, until_finished};
use super::selection::{Selection, Selector};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;
use tidegate_api::client_query::ClientSelector;
use tidegate_api::member_request::MemberRequest;
use tidegate_relay::relay::ConnectionView;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};
use tidegate_tier::dual_stack::Aliases;

impl Closer {
    /// Closes the connections that `selector` names, and that were there at the time of the
    /// request. Returns their number.
    pub(crate) fn kick(&self, selector: &ClientSelector, rate: Option<u32>, at: Instant) -> usize {
        // A client id may look like an address, and is another request then.
        let prefix = if matches!(selector, ClientSelector::Id(_)) { "client " } else { "" };
        let key = JobKey::new(JobCause::Kick).with_target(&format_args!("{prefix}{selector}"));
        // A repeated request leaves out the clients that have come back since the first.
        let peers = self.peers();
        let is_repeated = self.table.lock().unfinished(&key, &peers).is_some();
        let first = self.orders.lock().get(&key).map(|(_, at)| *at);
        let since = first.filter(|_| is_repeated).unwrap_or(at);
        self.note_order(&key, MemberRequest::Kick { selector: selector.clone(), rate }, since);
        let (selector, aliases) = (selector.clone(), self.pools.load().aliases());
        let is_selected = move |connection: &ConnectionView<'_>| {
            connection.accepted() <= since && selects(&selector, connection, &aliases)
        };
        self.submit(CloseJob {
            key,
            // A connection may reach this process only later, from an old one.
            selection: Selection::Repeated(Selector::Matching(Box::new(is_selected))),
            pace: JobPace::Rate(self.rate(rate)),
            admission: AdmissionRule::of_command(rate),
            until: until_finished(),
        })
    }
}

/// Whether `address` is one of the addresses of the connection's broker.
pub(crate) fn is_on(
    address: SocketAddr,
    connection: &ConnectionView<'_>,
    aliases: &[Arc<Aliases>],
) -> bool {
    connection.endpoint().is_some_and(|endpoint| {
        endpoint.addr() == address
            || aliases.iter().any(|of_pool| of_pool.broker(address.into()) == endpoint)
    })
}

/// Whether an operator's text names the connection.
pub(crate) fn selects(
    selector: &ClientSelector,
    connection: &ConnectionView<'_>,
    aliases: &[Arc<Aliases>],
) -> bool {
    let endpoint = match selector {
        ClientSelector::Socket(address) => is_on(*address, connection, aliases).then_some(*address),
        ClientSelector::At(_) | ClientSelector::Id(_) => None,
    };
    selector.matches(connection.client_id(), connection.client(), endpoint)
}
