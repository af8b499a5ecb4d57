//! The interface between the admin API and the rest of the process. `instance` implements it.

use std::pin::Pin;
use std::time::{Duration, Instant};
use tidegate_api::acme::{AcmeView, RenewalRefusal};
use tidegate_api::bans::{BanChange, BanError, BanOrder, BanView};
use tidegate_api::client_query::{ClientQuery, ClientSelector};
use tidegate_api::clients::ClientsView;
use tidegate_api::closing::{ClosingMemberView, ClosingView};
use tidegate_api::history::{HistoryQuery, HistoryView};
use tidegate_api::listeners::ListenerView;
use tidegate_api::member_reply::{BanCountReply, FilesReply, NameBanCountReply};
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::PendingResponses;
use tidegate_api::name::{InstanceLevelQuery, InstanceLevelView, NameView};
use tidegate_api::name_bans::{NameBanError, NameBanOrder, NameBanView};
use tidegate_api::orders::{OverrideError, ReloadOrder};
use tidegate_api::views::{
    DrainView, MembersView, PoolView, ReadinessView, ReloadView, StatusView,
};
use tidegate_runtime::log::LogLevelError;
use tidegate_runtime::log::journal::Event;
use tidegate_tier::closing::instances::InstanceObstacle;
use tidegate_tier::closing::level_plan::LevelObstacle;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::orders::name_bans::BannedName;
use tidegate_tier::orders::resolve::{HostDecision, OrderRequest};
use tidegate_tier::problems::facts::MemberFacts;
use tidegate_wire::network::Network;
use tokio::sync::oneshot;

/// The backend of the API. All methods run on the admin thread and must not block: read published
/// state, or enqueue a request and return.
pub trait AdminBackend: Send + Sync + 'static {
    /// The instance's name.
    fn name(&self) -> &str;

    /// Identity and state of this instance.
    fn status(&self) -> StatusView;

    /// Whether load balancers should send clients to this instance.
    fn ready(&self) -> ReadinessView;

    /// All pools, sorted by name.
    fn pools(&self) -> Vec<PoolView>;

    /// Whether `goodbye.hold` is set.
    fn holds_wills(&self) -> bool;

    /// All known members; without a cluster this instance alone.
    fn members(&self) -> MembersView;

    /// The tier's own name.
    fn own_name(&self) -> NameView;

    /// The certificate that the tier gets by itself.
    fn acme(&self) -> AcmeView;

    /// Has this instance order a certificate now. [`Self::acme`] shows the result.
    fn renew(&self, is_leaked: bool) -> Result<(), RenewalRefusal>;

    /// All listeners, sorted by name.
    fn listeners(&self) -> Vec<ListenerView>;

    /// The active configuration, every default filled in, secrets redacted.
    fn config(&self) -> serde_json::Value;

    /// The last hours of this instance.
    fn history(&self, query: HistoryQuery) -> HistoryView;

    /// Operators' active overrides of endpoints: drains, weights, limits.
    fn drains(&self) -> Vec<DrainView>;

    /// Active bans of the tier.
    fn bans(&self) -> Vec<BanView>;

    /// Bans addresses, or lifts a ban.
    fn ban(&self, order: &BanOrder) -> Result<BanChange, BanError>;

    /// Active bans by name of the tier.
    fn name_bans(&self) -> Vec<NameBanView>;

    /// Bans a name, or lifts its ban.
    fn ban_name(&self, order: &NameBanOrder) -> Result<(), NameBanError>;

    /// Reports whether an order was saved. Call it before the order is applied, and await the
    /// result afterwards.
    fn save_result(&self) -> PendingSave;

    /// What [`AdminBackend::order`] would do.
    fn resolve(&self, order: &OrderRequest<'_>) -> Result<HostDecision, OverrideError>;

    /// Applies an operator's override to an endpoint.
    fn order(&self, order: &OrderRequest<'_>) -> Result<HostDecision, OverrideError>;

    /// Begins to level the instances on this one, unless they are level. The error is the reason
    /// why that is not possible now.
    fn level_instances(
        &self,
        query: InstanceLevelQuery,
    ) -> Result<InstanceLevelView, InstanceObstacle>;

    /// Returns when the old processes have read their orders and sent their news, or are silent.
    /// `with_traffic`: also the byte counters of their single connections.
    fn catch_up(&self, _with_traffic: bool) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }

    /// Ends the old processes of this instance, and closes at most `rate` of their clients a second
    /// over the whole tier. Returns how many those are.
    fn retire(&self, rate: Option<u32>) -> usize;

    /// The jobs of this instance that close connections.
    fn closing(&self) -> ClosingView;

    /// All members, this one first, as far as they are known without a query.
    fn closing_members(&self) -> Vec<ClosingMemberView>;

    /// Sends a request to all other members.
    fn query_members(&self, request: &MemberRequest) -> PendingResponses;

    /// Sends a later step of a command to all members that were there when it had `begun`. One that
    /// has stalled since then executes the step when it wakes up.
    fn query_members_since(&self, request: &MemberRequest, _begun: Instant) -> PendingResponses {
        self.query_members(request)
    }

    /// Sends a request to one other member. There is no entry for it if it is unknown.
    fn query_member(&self, name: &str, request: &MemberRequest) -> PendingResponses;

    /// The last `limit` events of this instance with a number greater than `after`.
    fn events(&self, after: u64, limit: usize) -> Vec<Event>;

    /// Sets the log level, globally or for one module, until the next reload.
    fn set_log(&self, level: &str, module: Option<&str>) -> Result<(), LogLevelError>;

    /// Whether a listener of any member has client certificates or address lists.
    fn has_access_control(&self) -> bool;

    /// Loads this instance's changed files for those listeners, as far as that takes only a moment.
    fn load_files(&self) -> PendingFiles;

    /// Reads the configuration file again. `None`: there is no file, or the queue is full.
    fn reload(&self, order: ReloadOrder) -> Option<oneshot::Receiver<ReloadView>>;
}

/// The methods that may visit all connections. Requests reach them only through the thread of
/// [`super::AdminApi`].
pub trait WalkingBackend: AdminBackend {
    /// What this instance knows that may be a problem.
    fn facts(&self) -> MemberFacts;

    /// What this instance knows that may be a problem, read afresh and not cached: a request that
    /// follows must not get older facts because of this call.
    fn fresh_facts(&self) -> MemberFacts {
        self.facts()
    }

    /// A scrape, in the `OpenMetrics` text format. Before Linux 6.2, counting the open files lists
    /// all of them.
    fn metrics(&self) -> String;

    /// The number of this instance's connections that a ban of these addresses would close, and
    /// where it would not apply.
    fn count_banned(&self, network: Network) -> BanCountReply;

    /// The number of this instance's connections that a ban of this name would close, and who could
    /// get past it.
    fn count_name_banned(&self, name: &BannedName) -> NameBanCountReply;

    /// Reads the byte counters of all connections, unless a recent reading will do. Returns how
    /// long to wait before [`Self::clients`] can sort by current rates.
    fn prepare_rates(&self) -> Duration;

    /// Live connections of this instance. With [`ClientQuery::selector`] also those that ended
    /// recently.
    fn clients(&self, query: &ClientQuery) -> ClientsView;

    /// Closes the matching connections, at most `rate` a second over the whole tier. Returns how
    /// many match on this instance.
    fn kick(&self, selector: &ClientSelector, rate: Option<u32>) -> usize;

    /// Closes this instance's connections to an endpoint, in one pool or in all, at most `rate` a
    /// second over the whole tier. Returns how many there are.
    fn empty(&self, endpoint: EndpointId, pool: Option<&str>, rate: Option<u32>) -> usize;

    /// Closes this instance's part of the connections that endpoints of a pool have above their
    /// shares, at the same rate. The error is the reason why that is not possible now.
    fn level(&self, pool: &str, rate: Option<u32>) -> Result<usize, LevelObstacle>;

    /// Closes this instance's connections of a pool whose clients would now go to another one, or
    /// only counts them. Returns their number.
    fn reassign(&self, pool: &str, rate: Option<u32>, is_dry_run: bool) -> usize;
}

/// The changed files that are not in force.
pub type PendingFiles = Pin<Box<dyn Future<Output = FilesReply> + Send>>;

/// Why orders could not be saved for the next start; `None` if they were.
pub type PendingSave = Pin<Box<dyn Future<Output = Option<String>> + Send>>;
