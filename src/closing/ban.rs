//! Closes the connections of addresses and names that operators have banned. Automatic bans close
//! none, because legitimate clients may share the address.

use super::closer::{CloseJob, Closer, until_finished};
use super::selection::{Selection, Selector};
use crate::running::bans::BannedClients;
use crate::running::listeners::NamedAccessList;
use std::sync::Arc;
use tidegate_api::member_reply::NameBanCountReply;
use tidegate_relay::listener::AddressSet;
use tidegate_relay::relay::ConnectionView;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};
use tidegate_tier::orders::name_bans::{BannedName, NameBanSet};
use tidegate_wire::network::Network;

/// The connections that some bans apply to.
struct BanScope {
    bans: Arc<AddressSet>,
    access_lists: Vec<NamedAccessList>,
}

impl BanScope {
    fn contains(&self, connection: &ConnectionView<'_>) -> bool {
        let client = connection.client().ip();
        let own = self.access_lists.iter().find(|one| {
            one.listener == connection.origin().listener
                && one.until.is_none_or(|until| connection.accepted() <= until)
        });
        own.map_or_else(|| self.bans.contains(client), |own| own.list.is_hit_by(&self.bans, client))
    }
}

impl Closer {
    /// The number of connections that a ban of these addresses would close.
    pub(crate) fn count_banned(&self, network: Network) -> usize {
        let bans = Arc::new(AddressSet::from_iter([network]));
        let scope = BanScope { bans, access_lists: self.listeners.access_lists() };
        let mut count = 0;
        self.visit(|_, connection| count += usize::from(scope.contains(connection)));
        count
    }

    /// The number of connections that a ban of this name would close.
    pub(crate) fn count_name_banned(&self, name: &BannedName) -> NameBanCountReply {
        let banned = NameBanSet::from_iter([name]);
        let mut count = NameBanCountReply::default();
        self.visit(|_, connection| {
            count.connections += usize::from(connection.banned_name(&banned).is_some());
            let cut_name = connection.cut_name(name.field());
            count.longer_names += usize::from(cut_name == Some(name.text()));
        });
        count
    }

    /// Call this after each change of the operators' bans. Connections whose ban was lifted stay
    /// open. A changed `allow_file` closes nobody by itself, because it may be half written.
    pub(crate) fn apply_bans(&self, banned: BannedClients) {
        let key = JobKey::new(JobCause::Ban);
        match banned {
            BannedClients::Addresses(bans) => {
                let scope = BanScope { bans, access_lists: self.listeners.access_lists() };
                self.close_banned(key, move |connection| scope.contains(connection));
            }
            BannedClients::Names(names) => {
                let key = key.with_target(&"by name");
                self.close_banned(key, move |connection| connection.banned_name(&names).is_some());
            }
        }
    }

    fn close_banned(
        &self,
        key: JobKey,
        is_banned: impl Fn(&ConnectionView<'_>) -> bool + Send + Sync + 'static,
    ) {
        self.submit(CloseJob {
            key,
            selection: Selection::Repeated(Selector::Matching(Box::new(is_banned))),
            pace: JobPace::Rate(self.rate(None)),
            admission: AdmissionRule::Ignore,
            until: until_finished(),
        });
    }
}
