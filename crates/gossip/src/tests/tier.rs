//! A tier of instances in this process.

use crate::{Cluster, OwnInfo, PoolSide, RejectReason, Seed, SeedResolver, Settings, generate_key};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tidegate_runtime::clock::{WallClock, paused_clock};
use tidegate_runtime::orders::Orders;
use tidegate_runtime::secret::Secret;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::members::own_record::PoolReport;
use tidegate_tier::members::peer::PoolFacts;
use tidegate_tier::members::view::{ClusterView, Member, MemberState};
use tidegate_tier::orders::{EndpointOverride, OrderEntry, OrderSubject};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(super) const FINGERPRINT: u64 = 7;
pub(super) const CLUSTER_ID: &str = "tier";

/// Nothing here takes this long unless it fails.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn endpoint(last: u8) -> EndpointId {
    EndpointId(([10, 0, 0, last], 1883).into())
}

/// The keys and the DNS name that all instances share.
pub(super) struct TestCluster {
    keys: Vec<Secret>,
    addrs: Arc<Mutex<Vec<SocketAddr>>>,
    pub(super) clock: WallClock,
    /// `cluster.interval`.
    pub(super) interval: Duration,
    /// The release of the members that start next.
    pub(super) release: &'static str,
}

impl TestCluster {
    pub(super) fn new() -> Self {
        Self {
            keys: vec![generate_key().unwrap()],
            addrs: Arc::default(),
            clock: paused_clock(),
            interval: Duration::from_millis(50),
            release: "test",
        }
    }

    pub(super) fn keys(&self) -> &[Secret] {
        &self.keys
    }

    pub(super) async fn start(&self, name: &str) -> TestMember {
        self.start_with(name, Arc::clone(&self.clock), FINGERPRINT).await
    }

    pub(super) async fn start_configured(&self, name: &str, fingerprint: u64) -> TestMember {
        self.start_with(name, Arc::clone(&self.clock), fingerprint).await
    }

    pub(super) async fn start_behind(&self, name: &str, behind: Duration) -> TestMember {
        self.start_with(name, self.clock_behind(behind), FINGERPRINT).await
    }

    pub(super) fn clock_behind(&self, behind: Duration) -> WallClock {
        let right = Arc::clone(&self.clock);
        Arc::new(move || right().saturating_sub(behind))
    }

    async fn start_with(&self, name: &str, clock: WallClock, fingerprint: u64) -> TestMember {
        // The time of the start tells two instances of one name apart.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let settings = Settings {
            id: CLUSTER_ID.into(),
            bind: ([127, 0, 0, 1], 0).into(),
            advertise: None,
            seeds: vec![Seed::Host { host: "tier.example".into(), port: 7946 }],
            keys: self.keys.clone(),
            keys_file: "keys".into(),
            interval: self.interval,
        };
        let addrs = Arc::clone(&self.addrs);
        let resolver: SeedResolver = Arc::new(move |_| {
            let addrs = addrs.lock().unwrap().clone();
            Box::pin(async move { Ok(addrs) })
        });
        let facts = Arc::new(Mutex::new(PoolFacts {
            counts: [(endpoint(1), 0)].into_iter().collect(),
            ..PoolFacts::default()
        }));
        let source = Arc::clone(&facts);
        let report = move || {
            let facts = source.lock().unwrap().clone();
            vec![PoolReport {
                pool: "emqx".into(),
                fingerprint,
                listeners: 0,
                facts,
                jobs: None,
                name: None,
                access_control: None,
            }]
        };
        let orders = Orders::new(name, Vec::new(), Arc::clone(&clock));
        let own = OwnInfo {
            name: name.into(),
            release: self.release.into(),
            commit: "0123456789ab".into(),
            socket: None,
            network: None,
            clock,
            orders: orders.clone(),
        };
        let tasks = Tasks::default();
        let cluster = Cluster::spawn(
            settings,
            own,
            resolver,
            PoolSide {
                facts: Arc::new(report),
                has_deferred: Arc::new(|| false),
                counts: Arc::new(|_| false),
                urgent: Arc::new(Some),
                published: Arc::new(Vec::new),
            },
            &tasks,
        )
        .await
        .unwrap();
        let Tasks { tracker, end: cancel, .. } = tasks;
        tracker.close();
        self.addrs.lock().unwrap().push(cluster.addr());
        TestMember { orders, cluster, facts, tracker, cancel }
    }

    /// Starts a, b and c, and waits until each one counts both others.
    pub(super) async fn start_three(&self) -> [TestMember; 3] {
        let instances = [self.start("a").await, self.start("b").await, self.start("c").await];
        for instance in &instances {
            let complete = |view: &ClusterView| {
                let alive = view.members.iter().filter(|member| member.state == MemberState::Alive);
                alive.count() == 2 && view.peer_counts("emqx").len() == 2
            };
            instance.until("two members", complete).await;
        }
        instances
    }
}

pub(super) struct TestMember {
    pub(super) orders: Orders,
    pub(super) cluster: Cluster,
    pub(super) facts: Arc<Mutex<PoolFacts>>,
    tracker: TaskTracker,
    cancel: CancellationToken,
}

impl TestMember {
    pub(super) fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.cluster.view().borrow())
    }

    /// Datagrams and messages dropped for any reason.
    pub(super) fn rejected(&self) -> u64 {
        RejectReason::ALL.iter().map(|(reason, _)| self.cluster.stats().rejected(*reason)).sum()
    }

    pub(super) fn restarts(&self) -> u64 {
        self.cluster.stats().restarts.load(Relaxed)
    }

    pub(super) fn member(&self, id: &str) -> Member {
        self.view().members.iter().find(|member| &*member.id == id).expect("member").clone()
    }

    /// An operator's drain, or its end.
    pub(super) fn drain(&self, last: u8, on: bool) {
        let entry = OrderEntry {
            subject: OrderSubject::Endpoint {
                pool: "emqx".into(),
                endpoint: endpoint(last),
                action: EndpointOverride::Drain,
            },
            on,
            lasts: None,
            reason: String::new(),
        };
        self.orders.write(&[entry]).unwrap();
    }

    pub(super) async fn until_drained(&self, endpoints: &[u8]) {
        let expected = endpoints.iter().map(|last| endpoint(*last)).collect();
        let mut view = self.orders.view();
        let drained = view.wait_for(|view| view.drained("emqx") == expected);
        let drained = tokio::time::timeout(TIMEOUT, drained).await;
        drained.expect("drains spread").expect("orders outlive the cluster");
    }

    /// Sets the connections on the one endpoint.
    pub(super) fn hold(&self, count: u32) {
        self.facts.lock().unwrap().counts = [(endpoint(1), count)].into_iter().collect();
        self.cluster.inner.changed.raise();
    }

    pub(super) async fn until(&self, what: &str, mut condition: impl FnMut(&ClusterView) -> bool) {
        let begun = tokio::time::Instant::now();
        loop {
            // A copy and no guard, because conditions read the view themselves. Polled, because
            // counts do not wake readers.
            let view = self.view();
            if condition(&view) {
                return;
            }
            assert!(begun.elapsed() < TIMEOUT, "{} never saw {what}: {view:#?}", view.own_id);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    pub(super) async fn until_state(&self, id: &str, state: MemberState) {
        let is = |view: &ClusterView| {
            view.members.iter().any(|member| &*member.id == id && member.state == state)
        };
        self.until(&format!("{id} as {state:?}"), is).await;
    }

    /// Ends without a goodbye, as after `kill -9`.
    pub(super) async fn kill(&self) {
        self.cancel.cancel();
        self.tracker.wait().await;
    }

    pub(super) async fn ended(&self) {
        self.tracker.wait().await;
    }

    pub(super) fn cut_off(&self, other: &Self) {
        self.cluster.inner.transport.cut_off.lock().unwrap().insert(other.cluster.addr());
    }

    pub(super) fn heal(&self) {
        self.cluster.inner.transport.cut_off.lock().unwrap().clear();
    }
}
