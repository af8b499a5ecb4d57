//! Bans: applies the tier's bans to this instance's listeners and connections, and requests
//! automatic ones.

use super::active_config::ConfigReceiver;
use super::listeners::{ActiveListener, ActiveListeners};
use super::name_bans;
use super::tier::Tier;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tidegate_api::bans::{BanChange, BanError, BanOrder};
use tidegate_relay::listener::{AddressSet, BannedAddresses};
use tidegate_relay::relay::AbuseTracker;
use tidegate_relay::relay::WorkerSlot;
use tidegate_runtime::clock::wall_ms;
use tidegate_runtime::log::limiter::{LimitedEvent, LogLimiter};
use tidegate_runtime::orders::Orders;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::admission::violations::BanVerdict;
use tidegate_tier::orders::name_bans::NameBanSet;
use tidegate_tier::orders::{BANS_MAX, Ban, OrderEntry, OrderLimitError, OrderSubject, revoked};
use tidegate_wire::network::{Network, NetworkBounds};
use tokio::time::Instant;

/// The shortest prefixes that can be banned.
const V4_PREFIX_MIN: u32 = 8;
const V6_PREFIX_MIN: u32 = 16;

/// More connected clients than this over all members mean a site behind one address, which is not
/// banned for one device's wrong password.
const SHARED_ADDRESS_MIN: usize = 4;

fn shared_address_threshold(tier: &Tier) -> usize {
    SHARED_ADDRESS_MIN.div_ceil(tier.view().borrow().members() as usize)
}

/// Bans are written in batches, because each write rebuilds the list of all orders.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// A new ban is applied here within this time.
const PROPAGATION_MAX: Duration = Duration::from_secs(2);

/// After a ban was lifted, the network is not banned automatically for this long: its legitimate
/// clients may still be reconnecting.
const UNBAN_COOLDOWN_MS: u64 = 10 * 60 * 1000;

pub(crate) struct Bans {
    pub(crate) banned: Arc<BannedAddresses>,
    pub(crate) abuse_tracker: Arc<AbuseTracker>,
    pub(crate) listeners: ActiveListeners,
    pub(crate) worker_slots: Arc<[WorkerSlot]>,
    pub(crate) tier: Tier,
    pub(crate) active_config: ConfigReceiver,
    /// Closes the connections of the clients that operators have banned.
    pub(crate) close_banned: Arc<dyn Fn(BannedClients) + Send + Sync>,
}

/// All of the operators' bans of one sort.
pub(crate) enum BannedClients {
    Addresses(Arc<AddressSet>),
    Names(Arc<NameBanSet>),
}

/// The networks that this instance has banned lately.
#[derive(Default)]
struct RecentBans {
    /// Networks that `banned` may not contain yet, or never will in shadow mode, each with the
    /// time until which this is so.
    networks: Vec<(Network, Instant)>,
    log_limiter: LogLimiter<BanVerdict>,
}

fn automatic(network: Network, lasts: Option<Duration>, reason: String) -> OrderEntry {
    let subject = OrderSubject::Ban { network, is_automatic: true };
    OrderEntry { subject, on: lasts.is_some(), lasts, reason }
}

impl Bans {
    /// Makes the listeners refuse the clients that are banned now.
    pub(crate) fn enforce_known(&self) {
        self.enforce(&self.tier.orders.now().bans, &[]);
        name_bans::enforce(&self.tier.orders.now().name_bans, &self.worker_slots);
    }

    /// Starts applying the tier's bans, and requesting automatic ones. That closes connections, so
    /// all listeners have to be there, with their exemptions.
    pub(crate) fn start(self, tasks: &Tasks) {
        tasks.spawn(async move {
            let close = |names| (self.close_banned)(BannedClients::Names(names));
            let follow_names = name_bans::follow(&self.tier.orders, &self.worker_slots, close);
            tokio::join!(self.follow(), follow_names, self.ban_violators());
        });
    }

    /// Counts the settled clients of each network, without those whose address is banned.
    fn count_from(&self, networks: &[Network], is_banned: impl Fn(IpAddr) -> bool) -> Vec<usize> {
        let mut counts = vec![0; networks.len()];
        // Most clients are in none of the networks.
        let all: AddressSet = networks.iter().copied().collect();
        for WorkerSlot { registry, clock } in &*self.worker_slots {
            registry.scan(clock, 0, |connection| {
                let client = connection.client().ip();
                if connection.is_settled() && all.contains(client) && !is_banned(client) {
                    for (count, network) in counts.iter_mut().zip(networks) {
                        *count += usize::from(network.contains(client));
                    }
                }
                true
            });
        }
        counts
    }

    /// Bans sources that misbehave here. Their existing connections stay open, because legitimate
    /// clients may share the address.
    async fn ban_violators(&self) {
        let mut recent = RecentBans::default();
        loop {
            let verdicts = self.abuse_tracker.next().await;
            let (single_sources, networks) =
                verdicts.into_iter().partition(|verdict| verdict.sources == 1);
            // Single sources first: then clients from newly banned addresses do not count as
            // legitimate clients of their network.
            self.impose(single_sources, &mut recent);
            self.impose(networks, &mut recent);
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }

    fn impose(
        &self,
        verdicts: Vec<BanVerdict>,
        RecentBans { networks: recent, log_limiter }: &mut RecentBans,
    ) {
        if verdicts.is_empty() {
            return;
        }
        let now = Instant::now();
        recent.retain(|(_, until)| now < *until);
        let banned: AddressSet = recent.iter().map(|(network, _)| *network).collect();
        let is_banned = |client| banned.contains(client) || self.banned.contains(client);
        let networks: Vec<_> = verdicts.iter().map(|verdict| verdict.network).collect();
        let served = self.count_from(&networks, is_banned);
        let listeners = self.listeners.load();
        let orders = self.tier.orders.now();
        let since_ms = wall_ms().saturating_sub(UNBAN_COOLDOWN_MS);
        let revoked: HashSet<_> = revoked(&orders.all, since_ms).collect();
        let is_trusted = |network| {
            let mut listeners = listeners.iter();
            revoked.contains(&network)
                || listeners
                    .any(|active: &ActiveListener| active.access_list.exempts_any_of(network))
        };
        let threshold = shared_address_threshold(&self.tier);
        let (mut exempted, mut to_ban) = (Vec::new(), Vec::new());
        for (verdict, served) in verdicts.into_iter().zip(served) {
            let is_exempt = served > threshold || is_trusted(verdict.network);
            let list = if is_exempt { &mut exempted } else { &mut to_ban };
            list.push(verdict);
        }
        let bans = self.active_config.borrow().config.bans.clone();
        let is_shadow = bans.is_none_or(|bans| bans.shadow);
        let entry = |verdict: &BanVerdict| {
            automatic(verdict.network, Some(verdict.lasts), verdict.to_string())
        };
        let entries: Vec<_> = to_ban.iter().map(entry).collect();
        if !is_shadow && !to_ban.is_empty() && self.tier.orders.write(&entries).is_err() {
            // Does not happen: automatic bans have no limit. The addresses would be evaluated
            // again.
            exempted.append(&mut to_ban);
        }
        for verdict in &exempted {
            self.abuse_tracker.exempt(verdict);
        }
        for verdict in to_ban {
            let lasts = if is_shadow { verdict.lasts } else { PROPAGATION_MAX };
            recent.push((verdict.network, now + lasts));
            // A flood has hundreds of sources, so the log is limited.
            if let Some(line) = log_limiter.record(verdict, now.into_std()) {
                log_ban(&line, is_shadow);
            }
        }
        let excess = recent.len().saturating_sub(BANS_MAX);
        recent.drain(..excess);
    }
}

fn log_ban(line: &LimitedEvent<BanVerdict>, is_shadow: bool) {
    let network = line.event.network;
    let (lasts_s, reason) = (line.event.lasts.as_secs(), line.event.to_string());
    let more = (line.more > 0).then_some(line.more);
    if is_shadow {
        tracing::info!(%network, lasts_s, reason, more, "would be banned without bans.shadow");
    } else {
        tracing::warn!(%network, lasts_s, reason, more, "banned");
    }
}

fn by_operators(bans: &[Ban]) -> impl Iterator<Item = &Ban> {
    bans.iter().filter(|ban| !ban.is_automatic)
}

/// The remaining time and the whole duration.
fn durations(ban: &Ban, now_ms: u64) -> (Duration, Duration) {
    let until_ms = ban.word.until_ms.unwrap_or(now_ms);
    let since = |ms| Duration::from_millis(until_ms.saturating_sub(ms));
    (since(now_ms), since(ban.word.stamp_ms))
}

/// Log lines about bans that were lifted here: the network, and its connected clients.
type LiftLogLimiter = LogLimiter<(Network, usize)>;

impl Bans {
    /// Applies the tier's bans to this instance.
    async fn follow(&self) {
        let mut view = self.tier.orders.view();
        let mut log_limiter = LiftLogLimiter::default();
        let mut known = Arc::clone(&view.borrow_and_update().bans);
        self.apply(&known, &[], &mut log_limiter);
        while view.changed().await.is_ok() {
            let bans = Arc::clone(&view.borrow_and_update().bans);
            // The list is also rebuilt for other orders.
            if bans != known {
                self.apply(&bans, &known, &mut log_limiter);
                known = bans;
            }
        }
    }

    /// Makes the listeners refuse banned addresses. `lifted`: networks whose automatic bans do not
    /// count. An operator's ban of the same network stays in force.
    fn enforce(&self, bans: &[Ban], lifted: &[Network]) {
        let all = bans.iter().filter(|ban| !ban.is_automatic || !lifted.contains(&ban.network));
        self.banned.set(
            all.map(|ban| ban.network).collect(),
            by_operators(bans).map(|ban| ban.network).collect(),
        );
    }

    fn apply(&self, bans: &[Ban], known: &[Ban], log_limiter: &mut LiftLogLimiter) {
        let key = |ban: &Ban| (ban.network, ban.is_automatic);
        let here: HashSet<_> = bans.iter().map(key).collect();
        let before: HashSet<_> = known.iter().map(key).collect();
        let new = bans.iter().filter(|ban| !before.contains(&key(ban)));
        let new_automatic: Vec<_> = new.filter(|ban| ban.is_automatic).collect();
        let now_ms = wall_ms();
        for ban in &new_automatic {
            let (left, lasts) = durations(ban, now_ms);
            self.abuse_tracker.record_ban(ban.network, left, lasts);
        }
        let ours = Arc::clone(&self.tier.view().borrow().own_id);
        let theirs = new_automatic.iter().filter(|ban| *ban.word.by != *ours);
        let exempted = self.lift_exempt_bans(theirs.map(|ban| ban.network).collect(), log_limiter);
        self.enforce(bans, &exempted);
        let gone = known.iter().filter(|ban| ban.is_automatic && !here.contains(&key(ban)));
        for ban in gone.filter(|ban| ban.word.is_active(now_ms)) {
            self.abuse_tracker.reset(ban.network);
        }
        // A repeated ban differs in its stamp, and closes what it has counted like the first one.
        if by_operators(bans).ne(by_operators(known)) {
            (self.close_banned)(BannedClients::Addresses(self.banned.by_operators()));
        }
    }

    /// Lifts other members' automatic bans of networks that have many clients here, or that were
    /// served here before brokers began to refuse all logins. Returns these networks.
    fn lift_exempt_bans(
        &self,
        networks: Vec<Network>,
        log_limiter: &mut LiftLogLimiter,
    ) -> Vec<Network> {
        if networks.is_empty() {
            return networks;
        }
        let threshold = shared_address_threshold(&self.tier);
        let served = self.count_from(&networks, |client| self.banned.contains(client));
        let mut many: Vec<_> = networks.into_iter().zip(served).collect();
        many.retain(|(network, served)| {
            *served > threshold || self.abuse_tracker.vouches(*network)
        });
        let entry = |(network, served): &(Network, usize)| {
            let reason = if *served > threshold {
                format!("{served} clients are connected from there")
            } else {
                "clients were served before, and now all logins fail".to_owned()
            };
            automatic(*network, None, reason)
        };
        let entries: Vec<_> = many.iter().map(entry).collect();
        if many.is_empty() || self.tier.orders.write(&entries).is_err() {
            // A revocation is never refused.
            return Vec::new();
        }
        let now = Instant::now().into_std();
        for (network, clients) in &many {
            if let Some(LimitedEvent { event, more }) =
                log_limiter.record((*network, *clients), now)
            {
                let ((network, clients), more) = (event, (more > 0).then_some(more));
                if clients > threshold {
                    tracing::info!(%network, clients, more, "ban lifted: clients are connected from there");
                } else {
                    tracing::info!(%network, more, "ban lifted: clients were served before, and now all logins fail");
                }
            }
        }
        many.into_iter().map(|(network, _)| network).collect()
    }
}

pub(crate) fn order(orders: &Orders, request: &BanOrder) -> Result<BanChange, BanError> {
    let network = request.network;
    let is_narrow = match network.bounds() {
        NetworkBounds::V4(first, last) => (first ^ last).leading_zeros() >= V4_PREFIX_MIN,
        NetworkBounds::V6(first, last) => (first ^ last).leading_zeros() >= V6_PREFIX_MIN,
    };
    if request.on && !is_narrow {
        return Err(BanError::TooWide(network));
    }
    let view = orders.now();
    let matching: Vec<_> = view
        .bans
        .iter()
        .filter(|ban| {
            ban.network == network || !request.on && network.contains_network(ban.network)
        })
        .collect();
    let is_wider = |wider: &Network| *wider != network && wider.contains_network(network);
    let within = view.bans.iter().map(|ban| ban.network).find(is_wider);
    if request.on && matching.is_empty() && by_operators(&view.bans).count() >= BANS_MAX {
        return Err(BanError::TooMany(BANS_MAX));
    }
    if !request.on && matching.is_empty() {
        return Err(
            within.map_or(BanError::NotBanned(network), |wider| BanError::Within(network, wider))
        );
    }
    let entry = |network, is_automatic| OrderEntry {
        subject: OrderSubject::Ban { network, is_automatic },
        on: request.on,
        lasts: request.lasts,
        reason: request.reason.clone(),
    };
    let mut change = BanChange::default();
    let entries = if request.on {
        vec![entry(network, false)]
    } else {
        change.within = within;
        // This includes bans within the network. The same network may have an operator's ban and an
        // automatic one.
        for ban in &matching {
            if !change.ended.contains(&ban.network) {
                change.ended.push(ban.network);
            }
        }
        let entries = matching.iter();
        entries.map(|ban| entry(ban.network, ban.is_automatic)).collect()
    };
    let written = orders.write(&entries);
    written.map_err(|OrderLimitError(max)| BanError::TooMany(max))?;
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn no_orders() -> Orders {
        Orders::new("a", Vec::new(), Arc::new(|| Duration::from_secs(1_800_000_000)))
    }

    fn network(text: &str) -> Network {
        text.parse().unwrap()
    }

    fn request(text: &str, on: bool) -> BanOrder {
        BanOrder { network: network(text), on, lasts: None, reason: String::new() }
    }

    #[test]
    fn the_widest_ban_has_a_prefix_of_8_bits_in_ipv4_and_of_16_in_ipv6() {
        for (text, is_too_wide) in
            [("10.0.0.0/8", false), ("10.0.0.0/7", true), ("fd00::/16", false), ("fd00::/15", true)]
        {
            let expected = is_too_wide.then_some(BanError::TooWide(network(text)));
            assert_eq!(order(&no_orders(), &request(text, true)).err(), expected, "{text}");
        }
    }

    #[test]
    fn an_unban_lifts_bans_of_both_kinds_within_its_range_and_names_a_wider_one() {
        let orders = no_orders();
        let [wide, middle, narrow] = ["10.0.0.0/8", "10.1.0.0/16", "10.1.1.0/24"];
        let lasts = Some(Duration::from_secs(600));
        let entries = [middle, narrow].map(|text| automatic(network(text), lasts, String::new()));
        orders.write(&entries).unwrap();
        for text in [middle, wide] {
            assert_eq!(order(&orders, &request(text, true)), Ok(BanChange::default()));
        }
        assert_eq!(orders.now().bans.len(), 4);
        let BanChange { ended, within } = order(&orders, &request(middle, false)).unwrap();
        assert_eq!((ended.len(), within), (2, Some(network(wide))));
        assert!(ended.contains(&network(middle)) && ended.contains(&network(narrow)));
        // No range is too wide for an unban.
        let all = order(&orders, &request("0.0.0.0/0", false));
        assert_eq!(all, Ok(BanChange { ended: vec![network(wide)], within: None }));
        assert!(orders.now().bans.is_empty());
    }
}
