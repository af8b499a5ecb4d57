//! Closes the connections of addresses that operators have banned. Automatic bans close none, because legitimate clients may share the
//! address.

use super::closer::{CloseJob, Closer, until_finished};
use super::selection::{Selection, Selector};
use crate::running::listeners::ActiveListener;
use std::sync::Arc;
use tidegate_relay::listener::WorkerSlot;
use tidegate_relay::relay::ConnectionView;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};
use tidegate_wire::network::Network;

impl Closer {
    /// The number of connections that a ban of these addresses would close.
    pub(crate) fn count_banned(&self, network: Network) -> usize {
        let (listeners, mut count) = (self.listeners.load_full(), 0);
        for WorkerSlot { registry, clock } in &*self.worker_slots {
            registry.scan(clock, 0, |connection| {
                let client = connection.client().ip();
                let is_exempt = |active: &ActiveListener| {
                    active.settings.name == connection.origin().listener
                        && active.access_list.exempts_any_of(Network::containing(client, 32, 128))
                };
                count += usize::from(network.contains(client) && !listeners.iter().any(is_exempt));
                true
            });
        }
        count
    }

    /// Call this after each change of the operators' bans. Connections whose ban was lifted stay open.
    pub(crate) fn apply_bans(&self) {
        let listeners = Arc::clone(&self.listeners);
        let is_banned = move |connection: &ConnectionView<'_>| {
            let (listeners, client) = (listeners.load(), connection.client().ip());
            let mut listeners = listeners.iter();
            let listener =
                listeners.find(|active| active.settings.name == connection.origin().listener);
            listener.is_some_and(|active| {
                active.access_list.is_banned_by_operators(client)
                    && active.access_list.is_banned(client)
            })
        };
        self.submit(CloseJob {
            key: JobKey::new(JobCause::Ban),
            selection: Selection::Repeated(Selector::Matching(Box::new(is_banned))),
            pace: JobPace::Rate(self.rate(None)),
            admission: AdmissionRule::Ignore,
            until: until_finished(),
        });
    }
}
