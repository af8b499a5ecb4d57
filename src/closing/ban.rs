//! Closes the connections of addresses that operators have banned. Automatic bans close none, because legitimate clients may share the
//! address.

use super::closer::{CloseJob, Closer, until_finished};
use super::selection::Selection;
use crate::relay::ConnectionView;
use std::sync::Arc;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};

impl Closer {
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
            selection: Selection::Repeated(Box::new(is_banned)),
            pace: JobPace::Rate(self.rate(None)),
            until: until_finished(),
        });
    }
}
