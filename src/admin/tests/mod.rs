//! Tests of the server over real sockets on an ephemeral port, with a fake backend and clients that
//! write raw bytes.

mod api;
mod limits;
mod page;
mod walker;

use super::connection::AdminLimits;
use super::members::respond_to_member;
use super::server::start_with;
use super::*;
use crate::cli::output::*;
use crate::cli::{Client, ClientError};
use crate::config::{AdminSettings, AdminToken};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tidegate_api::bans::*;
use tidegate_api::busiest::*;
use tidegate_api::client_query::{ClientQuery, ClientSelector};
use tidegate_api::clients::*;
use tidegate_api::closing::*;
use tidegate_api::history::*;
use tidegate_api::listeners::ListenerView;
use tidegate_api::member_reply::{BanCountReply, NameBanCountReply};
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::*;
use tidegate_api::name::{InstanceLevelQuery, InstanceLevelView, NameView};
use tidegate_api::name_bans::{NameBanError, NameBanOrder, NameBanView};
use tidegate_api::orders::*;
use tidegate_api::problems::*;
use tidegate_api::views::*;
use tidegate_runtime::log::LogLevelError;
use tidegate_runtime::log::journal::{Event, Journal};
use tidegate_runtime::metrics::{ListenerCounts, Metrics};
use tidegate_runtime::secret::Secret;
use tidegate_tier::closing::instances::InstanceObstacle;
use tidegate_tier::closing::level_plan::LevelObstacle;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::view::MemberState;
use tidegate_tier::orders::name_bans::BannedName;
use tidegate_tier::orders::resolve::{HostDecision, KnownEndpoint, OrderRequest};
use tidegate_tier::problems::{Problem, ProblemCause, facts::MemberFacts};
use tokio::sync::oneshot;

/// Longer than any test takes, so that a blocked test fails instead of hanging.
const NEVER: Duration = Duration::from_secs(30);

type Drained = (EndpointId, Option<String>, bool);

#[derive(Debug)]
struct FakeBackend {
    ready: AtomicBool,
    drained: Mutex<Vec<Drained>>,
    metrics: Metrics,
    /// The calls of `clients` and `kick`, in order.
    walks: Mutex<Vec<&'static str>>,
    /// A call of `clients` or `kick` does not return while a test holds this lock.
    gate: Mutex<()>,
}

impl FakeBackend {
    fn walk(&self, method: &'static str) {
        self.walks.lock().unwrap().push(method);
        drop(self.gate.lock());
    }
}

fn broker() -> EndpointId {
    EndpointId("[::1]:1883".parse().unwrap())
}

impl AdminBackend for FakeBackend {
    fn name(&self) -> &'static str {
        "lb-1"
    }

    fn status(&self) -> StatusView {
        StatusView {
            name: "lb-1".into(),
            version: "0.1.0".into(),
            commit: "0123456789ab".into(),
            phase: "ready".into(),
            ready: true,
            awaits_certificate: false,
            pools: 1,
            outages: vec![OutageView { pool: "other".into(), for_s: 5 }],
            uptime_s: 60,
            may_write: false,
            connections: 3,
            connections_limit: 100,
            joined: 2,
            members: 1,
            config_fingerprint: "ab12".into(),
            config_file_differs: false,
            short_of_memory: false,
            name_taken: false,
            old_process_unreachable: false,
            old_processes: Vec::new(),
            closing: self.closing().jobs,
        }
    }

    fn ready(&self) -> ReadinessView {
        ReadinessView {
            awaits_certificate: false,
            ready: self.ready.load(Ordering::Relaxed),
            phase: "ready".into(),
            pools_without_endpoint: vec!["emqx".into()],
            cluster: "off".into(),
        }
    }

    fn holds_wills(&self) -> bool {
        false
    }

    fn pools(&self) -> Vec<PoolView> {
        let endpoint = EndpointView {
            address: broker().into(),
            name: "emqx.internal".into(),
            weight: 1,
            priority: 0,
            backup: false,
            zone: Some("eu-1a".into()),
            state: EndpointState::HalfOpen.into(),
            healthy: true,
            eligible: true,
            last_resort: false,
            why: "on trial".into(),
            state_age_s: 12.0,
            failing: false,
            drain: false,
            own_connections: 3,
            own_pending: 1,
            own_queued: 0,
            cluster_connections: 9,
            max_connections: Some(100),
            latency_ms: Some(0.25),
            picks_total: 4,
            failures_total: 1,
            ejections_total: 1,
            seen_by: vec![SeenByView { member: "lb-1".into(), healthy: true, evacuating: false }],
        };
        vec![PoolView {
            name: "emqx".into(),
            policy: "least-connections".into(),
            affinity: None,
            zone: Some("eu-1a".into()),
            snapshot: 7,
            close_rate_max: Some(80),
            own_connections: 3,
            cluster_connections: 9,
            spread: SpreadView::default(),
            level: Some(LevelView::default()),
            fallback: None,
            discovery: DiscoveryView { source: "fixed".into(), ..DiscoveryView::default() },
            endpoints: vec![endpoint],
        }]
    }

    fn members(&self) -> MembersView {
        let members = vec![MemberView {
            id: "lb-1".into(),
            address: None,
            generation: "1".into(),
            state: MemberState::Alive.into(),
            record_age_ms: 0,
            version: "0.1.0".into(),
            commit: "0123456789ab".into(),
            config_fingerprint: "ab12".into(),
            listeners_fingerprint: "cd34".into(),
            connections: 3,
            is_self: true,
            ..MemberView::default()
        }];
        MembersView { members, ..MembersView::default() }
    }

    fn history(&self, query: HistoryQuery) -> HistoryView {
        let known = |points| vec![Some(points); query.points];
        HistoryView {
            members: Vec::new(),
            until_ms: 1_766_301_000_000,
            step_s: query.span.as_secs() / query.points as u64,
            instances: vec![InstanceHistory {
                instance: "lb-1".into(),
                connections: known(3),
                connects_per_s: vec![Some(0.5); query.points],
                refused_per_s: vec![None; query.points],
                bytes_per_s: vec![Some(1024); query.points],
                cpu_percent: vec![Some(1.5); query.points],
                memory_mb: known(31),
            }],
            endpoints: vec![EndpointHistory {
                pool: "emqx".into(),
                address: broker().to_string(),
                connections: known(9),
                connects_per_s: vec![Some(0.5); query.points],
                failures_per_s: vec![Some(0.1); query.points],
                connack_median_ms: vec![Some(2); query.points],
                connack_p99_ms: vec![None; query.points],
            }],
        }
    }

    fn listeners(&self) -> Vec<ListenerView> {
        let counts = ListenerCounts { accepted: 5, ..ListenerCounts::default() };
        let bind = SocketAddr::from(([0, 0, 0, 0], 1883));
        vec![ListenerView {
            name: "mqtt".into(),
            pool: String::new(),
            bind: bind.into(),
            protocol: "mqtt".into(),
            tls: false,
            max_connections: Some(50),
            counts: counts.into(),
        }]
    }

    fn config(&self) -> Value {
        json!({ "admin": { "token_file": "[redacted]" } })
    }

    fn drains(&self) -> Vec<DrainView> {
        let drained = self.drained.lock().unwrap();
        let drains = drained.iter().filter(|(_, _, on)| *on);
        let view = |(endpoint, ..): &Drained| DrainView {
            order: "drain".into(),
            pool: "emqx".into(),
            endpoint: (*endpoint).into(),
            by: "lb-1".into(),
            age_s: 1,
            left_s: None,
            reason: String::new(),
            known: true,
            ..DrainView::default()
        };
        drains.map(view).collect()
    }

    fn bans(&self) -> Vec<BanView> {
        vec![BanView {
            cidr: "203.0.113.0/24".into(),
            automatic: false,
            by: "lb-1".into(),
            age_s: 1,
            left_s: Some(599),
            reason: "a scan".into(),
            exempt_on: vec!["mqtt".into()],
        }]
    }

    fn ban(&self, order: &BanOrder) -> Result<BanChange, BanError> {
        self.walks.lock().unwrap().push("ban");
        if order.on { Ok(BanChange::default()) } else { Err(BanError::NotBanned(order.network)) }
    }

    fn name_bans(&self) -> Vec<NameBanView> {
        Vec::new()
    }

    fn ban_name(&self, _: &NameBanOrder) -> Result<(), NameBanError> {
        Ok(())
    }

    fn save_result(&self) -> PendingSave {
        Box::pin(async { Some("orders.json: disk full".to_owned()) })
    }

    fn resolve(&self, order: &OrderRequest<'_>) -> Result<HostDecision, OverrideError> {
        if order.pool == Some("full") {
            return Err(OverrideError::TooMany(256));
        }
        let drained = self.drained.lock().unwrap();
        let known = KnownEndpoint {
            pool: "emqx".into(),
            endpoint: broker(),
            aliases: Vec::new(),
            is_unused: false,
            name: "emqx.internal".into(),
            ordered: drained.last().is_some_and(|(_, _, on)| *on),
            usable: true,
            connections: 0,
        };
        Ok(order.decide_for_host(&[known], &["emqx".to_owned()])?)
    }

    fn order(&self, order: &OrderRequest<'_>) -> Result<HostDecision, OverrideError> {
        let decision = self.resolve(order)?;
        let mut drained = self.drained.lock().unwrap();
        drained.push((decision.ports[0].endpoint, order.pool.map(str::to_owned), order.on));
        Ok(decision)
    }

    fn level_instances(
        &self,
        _: InstanceLevelQuery,
    ) -> Result<InstanceLevelView, InstanceObstacle> {
        Err(InstanceObstacle::UnderWay)
    }

    fn own_name(&self) -> NameView {
        NameView::default()
    }

    fn retire(&self, _: Option<u32>) -> usize {
        0
    }

    fn closing(&self) -> ClosingView {
        let job = JobView {
            unserved: 0,
            awaits_first_clients: false,
            is_waiting: false,
            why: None,
            instance: "lb-1".into(),
            cause: "empty".into(),
            pool: Some("emqx".into()),
            target: Some("10.0.0.1:1883".into()),
            reason: "emptied".into(),
            phase: "closing".into(),
            rate: 500,
            left: 70,
            closed: 30,
            age_s: 2,
        };
        ClosingView { jobs: vec![job], ..ClosingView::default() }
    }

    fn closing_members(&self) -> Vec<ClosingMemberView> {
        vec![ClosingMemberView {
            member: "lb-1".into(),
            answered: true,
            ..ClosingMemberView::default()
        }]
    }

    /// Each of these members behaves as its name says. All others are unknown.
    fn query_member(&self, name: &str, request: &MemberRequest) -> PendingResponses {
        let is_status = *request == MemberRequest::Status;
        let response = match name {
            "silent" => None,
            "crashing" => is_status.then(|| serde_json::json!({ "instance": name })),
            _ => return Box::pin(async { Vec::new() }),
        };
        let response = MemberResponse { member: name.into(), response };
        Box::pin(async move { vec![response] })
    }

    fn query_members(&self, request: &MemberRequest) -> PendingResponses {
        if matches!(request, MemberRequest::CountBanned(_)) {
            self.walks.lock().unwrap().push("count_banned");
        }
        let response = MemberResponse {
            member: "lb-2".into(),
            response: respond_to_member(
                self,
                MemberRequest::decode(&request.encode()).unwrap(),
                1000,
            )
            .map(|text| serde_json::from_str(&text).unwrap()),
        };
        Box::pin(async move { vec![response] })
    }

    fn events(&self, after: u64, limit: usize) -> Vec<Event> {
        let mut journal = Journal::default();
        journal.record(1, "info", "first".into());
        journal.record(2, "warn", "second".into());
        journal.after(after, limit)
    }

    fn set_log(&self, level: &str, _module: Option<&str>) -> Result<(), LogLevelError> {
        if level == "loud" {
            return Err(LogLevelError::Level(level.to_owned()));
        }
        Ok(())
    }

    fn has_access_control(&self) -> bool {
        false
    }

    fn load_files(&self) -> PendingFiles {
        unreachable!("it has no access control")
    }

    fn acme(&self) -> tidegate_api::acme::AcmeView {
        tidegate_api::acme::AcmeView::default()
    }

    fn renew(&self, _is_leaked: bool) -> Result<(), tidegate_api::acme::RenewalRefusal> {
        Err(tidegate_api::acme::RenewalRefusal::NotConfigured)
    }

    fn reload(&self, order: ReloadOrder) -> Option<oneshot::Receiver<ReloadView>> {
        let (sender, view) = oneshot::channel();
        let good = self.ready.load(Ordering::SeqCst);
        let mistakes = if good { Vec::new() } else { vec!["line 3: no".to_owned()] };
        let taken = good && order == ReloadOrder::Take;
        let result = ReloadView { taken, mistakes, ..ReloadView::default() };
        sender.send(result).ok()?;
        Some(view)
    }
}

impl WalkingBackend for FakeBackend {
    fn facts(&self) -> MemberFacts {
        let text = "broker [::1]:1883 is half open: on trial".into();
        let problem = Problem::new(ProblemCause::BrokerFails, Severity::Warn, text, "look at it");
        MemberFacts { name: "lb-1".into(), stated: vec![problem], ..MemberFacts::default() }
    }

    fn metrics(&self) -> String {
        self.metrics.encode()
    }

    fn count_banned(&self, _: tidegate_wire::network::Network) -> BanCountReply {
        BanCountReply { connections: 2, exempt_on: Vec::new() }
    }

    fn count_name_banned(&self, _: &BannedName) -> NameBanCountReply {
        NameBanCountReply::default()
    }

    fn prepare_rates(&self) -> Duration {
        Duration::ZERO
    }

    fn clients(&self, query: &ClientQuery) -> ClientsView {
        self.walk("clients");
        let cursor = query.selector.as_ref().map(|selector| format!("{selector:?}"));
        ClientsView { cursor, ..ClientsView::default() }
    }

    fn kick(&self, _selector: &ClientSelector, rate: Option<u32>) -> usize {
        self.walk("kick");
        rate.unwrap_or(1) as usize
    }

    fn empty(&self, _endpoint: EndpointId, _pool: Option<&str>, rate: Option<u32>) -> usize {
        rate.unwrap_or(2) as usize
    }

    fn level(&self, _pool: &str, rate: Option<u32>) -> Result<usize, LevelObstacle> {
        let endpoint = EndpointId(([10, 0, 0, 1], 1883).into());
        rate.map(|rate| rate as usize)
            .ok_or(LevelObstacle::InDoubt(endpoint, EndpointState::Degraded))
    }

    fn reassign(&self, _: &str, _: Option<u32>, _: bool) -> usize {
        0
    }
}

struct TestServer {
    addr: SocketAddr,
    backend: Arc<FakeBackend>,
    api: AdminApi,
    handle: AdminHandle,
}

fn start_server(token: Option<&str>, change: impl FnOnce(&mut AdminLimits)) -> TestServer {
    let token = token.map(|token| AdminToken {
        file: "token".into(),
        is_stream: false,
        secret: Secret::new(token.to_owned()),
    });
    let settings = AdminSettings {
        bind: SocketAddr::from(([127, 0, 0, 1], 0)),
        token,
        ..AdminSettings::default()
    };
    let listener = bind(&settings).unwrap();
    let addr = listener.local_addr().unwrap();
    let metrics = Metrics::new("0.1.0", "0123456789ab", "lb-1");
    metrics.listeners.for_worker("mqtt", "emqx", 0).accepted.add(5);
    let backend = FakeBackend {
        ready: AtomicBool::new(true),
        drained: Mutex::default(),
        metrics,
        walks: Mutex::default(),
        gate: Mutex::default(),
    };
    let backend = Arc::new(backend);
    // Longer than a read waits, or a timeout would pass for the close that a test expects.
    let (request_timeout, idle_timeout) = (10 * NEVER, 10 * NEVER);
    let mut limits = AdminLimits { request_timeout, idle_timeout, ..AdminLimits::default() };
    change(&mut limits);
    let api = AdminApi::start(Arc::<FakeBackend>::clone(&backend)).unwrap();
    let handle = start_with(limits, settings, api.clone(), listener).unwrap();
    TestServer { addr, backend, api, handle }
}

struct TestResponse {
    status: u16,
    head: String,
    body: String,
}

impl TestResponse {
    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{}", self.body))
    }
}

impl TestServer {
    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.addr).unwrap();
        stream.set_read_timeout(Some(NEVER)).unwrap();
        stream
    }

    fn request(&self, method: &str, path: &str, headers: &str) -> TestResponse {
        let request =
            format!("{method} {path} HTTP/1.1\r\nHost: lb-1\r\nConnection: close\r\n{headers}\r\n");
        self.send(request.as_bytes())
    }

    fn send(&self, bytes: &[u8]) -> TestResponse {
        let mut stream = self.connect();
        stream.write_all(bytes).unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        parse_response(&text)
    }
}

fn parse_response(text: &str) -> TestResponse {
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{text:?}"));
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    TestResponse { status, head: head.to_owned(), body: body.to_owned() }
}

fn read_response(stream: &mut TcpStream) -> TestResponse {
    let mut bytes = Vec::new();
    let mut byte = [0; 1];
    while !bytes.ends_with(b"\r\n\r\n") {
        assert_eq!(stream.read(&mut byte).unwrap(), 1, "closed in the head");
        bytes.push(byte[0]);
    }
    let mut response = parse_response(std::str::from_utf8(&bytes).unwrap());
    let length = response.header("content-length").unwrap().parse().unwrap();
    let mut body = vec![0; length];
    stream.read_exact(&mut body).unwrap();
    response.body = String::from_utf8(body).unwrap();
    response
}

fn keep_alive(stream: &mut TcpStream) -> TestResponse {
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: lb-1\r\n\r\n").unwrap();
    read_response(stream)
}

/// Whether the server closed the connection, by end of file or reset, without sending a byte.
fn is_closed(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 1]) {
        Ok(bytes) => bytes == 0,
        // The read timeout is no close.
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

/// Executes a request without a server, and returns its status and body. An operator's order is a
/// POST.
#[cfg(feature = "simulation")]
pub(crate) async fn execute(
    api: &AdminApi,
    settings: &AdminSettings,
    method: hyper::Method,
    target: &str,
) -> (hyper::StatusCode, Value) {
    use http_body_util::BodyExt as _;
    let request = hyper::Request::builder().method(method).uri(target);
    let request = request.header("host", "localhost").header("content-type", "application/json");
    let (parts, ()) = request.body(()).unwrap().into_parts();
    let reply = match handlers::admit(&*api.backend, settings, &parts, || {
        peer_user::PeerUser::Operator
    }) {
        Ok(admitted) => handlers::respond(api, admitted, &parts, ([127, 0, 0, 1], 1).into()).await,
        Err(refusal) => *refusal,
    };
    let status = reply.status();
    let body = reply.into_body().collect().await.unwrap().to_bytes();
    (status, serde_json::from_slice(&body).unwrap())
}
