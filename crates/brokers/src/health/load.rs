//! Queries how loaded the brokers are (`pools.NAME.load`): one number out of their metrics, for
//! balancing.
//!
//! The number is optional: a broker that does not report it counts like the others and is never
//! down for it. EMQX has `emqx_vm_cpu_use` at `/api/v5/prometheus/stats`. By default it needs no
//! login before 6.3, and an API key since.

use super::ProbeTls;
use super::dial::{ConnectOptions, ProbeDeadline};
use super::http::{RequestOptions, request};
use super::login::{Login, SecretRenewal};
use super::outcome::ProbeError;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::dual_stack::DualStack;
use tidegate_tier::endpoint::{EndpointId, Target};
use tidegate_tier::health::slowness::BrokerLoad;
use tidegate_tier::health::snapshot::PoolSnapshot;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Maximum size of a response: the metrics of a large cluster have some hundred kilobytes.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Maximum size of a line, or of a JSON response.
const PIECE_BYTES_MAX: usize = 256 << 10;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The part by which the time between two requests varies. EMQX reports its CPU use since the
/// previous request, so of instances that keep in step, all but one would measure milliseconds.
const JITTER: f64 = 0.2;

/// `pools.NAME.load`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadSettings {
    /// From `url`: whether its scheme is https.
    pub is_https: bool,
    /// From `url`: the port.
    pub port: u16,
    /// From `url`: the path, with its query.
    pub url_path: String,
    /// The credentials.
    pub login: Option<Login>,
    /// `tls`, or that of the pool, for https. Set when the pool starts.
    pub tls: Option<ProbeTls>,
    /// The pool's `source_addresses`. Set when the pool starts.
    pub sources: Vec<IpAddr>,
    /// `path`: where the number is in the response.
    pub measure: Measure,
    /// `interval`: between two requests, 1s to 1h, default 5s.
    pub interval: Duration,
}

/// Where the number is in a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Measure {
    /// The name of a metric in the Prometheus text format; its samples are added up.
    Metric(String),
    /// A JSON pointer (RFC 6901).
    Pointer(String),
}

impl Measure {
    fn load(&self, value: f64) -> BrokerLoad {
        match self {
            Self::Metric(name) if name == "emqx_vm_cpu_use" => BrokerLoad::percent(value),
            _ => BrokerLoad::number(value),
        }
    }
}

/// Queries all serving endpoints of a pool whenever there are settings, until the pool is gone.
/// `report` gets each load. `reset` is called when the settings change, which makes earlier loads
/// invalid.
pub async fn watch_loads(
    mut settings: watch::Receiver<Option<LoadSettings>>,
    mut snapshot: watch::Receiver<Arc<PoolSnapshot>>,
    dual_stack: &DualStack,
    report: impl Fn(EndpointId, BrokerLoad, Duration),
    reset: impl Fn(),
) {
    let (mut has_warned, mut renewal) = (false, SecretRenewal::default());
    loop {
        let Some(mut current) = settings.borrow_and_update().clone() else {
            if settings.changed().await.is_err() {
                return;
            }
            continue;
        };
        let next = Instant::now() + jittered(current.interval, &mut fastrand::Rng::new());
        let (endpoints, pool) = {
            let snapshot = snapshot.borrow_and_update();
            let serving = snapshot.endpoints.iter().filter(|view| view.serves());
            let endpoints: Vec<_> =
                serving.map(|view| (view.target.clone(), dual_stack.current(view.id()))).collect();
            (endpoints, snapshot.pool.clone())
        };
        let has_no_endpoints = endpoints.is_empty();
        if let Some(login) = &mut current.login {
            renewal.renew(login).await;
        }
        let warning = query_all(endpoints, &current, &report).await;
        if let Some((message, endpoint, error)) = warning.filter(|_| !has_warned) {
            has_warned = true;
            tidegate_runtime::warn!(pool, %endpoint, %error, "{message}");
        }
        tokio::select! {
            () = sleep_until(next) => {}
            // After a start no endpoint serves yet.
            changed = snapshot.changed(), if has_no_endpoints => if changed.is_err() { return },
            changed = settings.changed() => {
                if changed.is_err() {
                    return;
                }
                (has_warned, renewal) = (false, SecretRenewal::default());
                reset();
            }
        }
    }
}

fn jittered(interval: Duration, random: &mut fastrand::Rng) -> Duration {
    interval.mul_f64(1.0 - JITTER + 2.0 * JITTER * random.f64())
}

/// Queries all endpoints. Returns what an operator has to know: why loads are missing, and the
/// failure of one endpoint.
async fn query_all(
    endpoints: Vec<(Target, SocketAddr)>,
    settings: &LoadSettings,
    report: &impl Fn(EndpointId, BrokerLoad, Duration),
) -> Option<(&'static str, EndpointId, ProbeError)> {
    let mut queries = JoinSet::new();
    for (target, address) in endpoints {
        let settings = settings.clone();
        queries.spawn(async move { (target.id, query(&target, address, &settings).await) });
    }
    let (mut other_error, mut refused, mut has_any_load) = (None, None, false);
    while let Some(joined) = queries.join_next().await {
        match joined {
            Ok((endpoint, Ok(load))) => {
                has_any_load = true;
                report(endpoint, settings.measure.load(load), settings.interval);
            }
            Ok((endpoint, Err(error))) => {
                tidegate_runtime::debug!(%endpoint, %error, "load query failed");
                let kind = match error {
                    ProbeError::Unauthorized(_) => &mut refused,
                    _ => &mut other_error,
                };
                *kind = Some((endpoint, error));
            }
            Err(_cancelled) => {}
        }
    }
    let (message, failed) = if has_any_load {
        ("broker refused the load query: it is balanced without a load value", refused)
    } else {
        // A refused login needs an operator; other failures may be temporary.
        ("no broker reports its load: the pool's `load` has no effect", refused.or(other_error))
    };
    failed.map(|(endpoint, error)| (message, endpoint, error))
}

/// The failure for status 401 and 403, which names the key to set.
fn unauthorized(status: u16, settings: &LoadSettings) -> ProbeError {
    ProbeError::Unauthorized(match &settings.login {
        None => format!(
            "status {status}: it wants a login; write load.token_file with the path of a file that has one of its API keys as KEY:SECRET"
        ),
        Some(login) => format!("status {status}: it does not take the login of {}", login.keys()),
    })
}

async fn query(
    target: &Target,
    address: SocketAddr,
    settings: &LoadSettings,
) -> Result<f64, ProbeError> {
    let read = async |body| read_number(body, &settings.measure).await;
    let found = get(target, address, settings, &settings.url_path, read).await?;
    found.ok_or_else(|| ProbeError::BadResponse("no such number in the answer".to_owned()))
}

/// Requests another path of the API that reports the load, with the same login.
pub(super) async fn query_json(
    target: &Target,
    address: SocketAddr,
    settings: &LoadSettings,
    path: &str,
) -> Result<Value, ProbeError> {
    let read = async |body| Limited::new(body, PIECE_BYTES_MAX).collect().await.ok();
    let body = get(target, address, settings, path, read).await?;
    let json = body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    json.ok_or_else(|| ProbeError::BadResponse("the answer is no JSON".to_owned()))
}

async fn get<T>(
    target: &Target,
    address: SocketAddr,
    settings: &LoadSettings,
    path: &str,
    read_body: impl AsyncFnOnce(Incoming) -> T,
) -> Result<T, ProbeError> {
    let deadline = ProbeDeadline::start(TIMEOUT);
    let authorization = match &settings.login {
        None => None,
        Some(login) => Some(login.authorization().ok_or_else(|| {
            let keys = login.keys();
            ProbeError::Local(format!("{keys}: the token contains invalid characters"))
        })?),
    };
    let read = async |status, _took, body| {
        if matches!(status, 401 | 403) {
            return Err(unauthorized(status, settings));
        }
        if status != 200 {
            return Err(ProbeError::BadResponse(format!("status {status}")));
        }
        // A busy broker needs time to send its metrics.
        deadline.bound("response", read_body(body)).await
    };
    let options = RequestOptions {
        port: settings.port,
        connect_options: ConnectOptions {
            tls: settings.tls.as_ref(),
            known_as: Some(target.id.addr()),
            sources: &settings.sources,
            ..ConnectOptions::default()
        },
        path,
        headers: authorization.into_iter().map(|value| (AUTHORIZATION, value)).collect(),
    };
    request(&Target { id: address.into(), ..target.clone() }, options, &deadline, read).await?
}

async fn read_number(mut body: Incoming, measure: &Measure) -> Option<f64> {
    let (mut piece, mut left) = (Vec::new(), RESPONSE_BYTES_MAX);
    let mut sum = None;
    while let Some(Ok(frame)) = body.frame().await {
        let Some(data) = frame.data_ref() else {
            continue;
        };
        left = left.checked_sub(data.len())?;
        piece.extend_from_slice(data);
        if let Measure::Metric(name) = measure {
            let end = piece.iter().rposition(|byte| *byte == b'\n');
            let lines: Vec<u8> = piece.drain(..end.map_or(0, |end| end + 1)).collect();
            add_samples(&lines, name, &mut sum);
        }
        if piece.len() > PIECE_BYTES_MAX {
            return None;
        }
    }
    match measure {
        Measure::Metric(name) => {
            add_samples(&piece, name, &mut sum);
            sum
        }
        Measure::Pointer(pointer) => {
            let response: Value = serde_json::from_slice(&piece).ok()?;
            response.pointer(pointer)?.as_f64()
        }
    }
}

/// Adds the samples of a metric, with any labels. A sample is `name{labels} value` or `name value`,
/// optionally with a timestamp.
fn add_samples(lines: &[u8], name: &str, sum: &mut Option<f64>) {
    for line in String::from_utf8_lossy(lines).lines() {
        let Some(rest) = line.strip_prefix(name) else {
            continue;
        };
        let value = match rest.strip_prefix('{') {
            Some(labels) => labels.rsplit_once('}').map(|(_, value)| value),
            None => rest.strip_prefix(' '),
        };
        let value: Option<f64> =
            value.and_then(|value| value.split_ascii_whitespace().next()?.parse().ok());
        if let Some(value) = value {
            *sum = Some(sum.unwrap_or(0.0) + value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{FakeEndpoint, SOURCE};
    use super::*;
    use tidegate_runtime::secret::Secret;

    /// Returns the load request that a broker receives, and the result for its `response`.
    async fn exchange(
        response: &str,
        measure: Measure,
        login: Option<Login>,
    ) -> (String, Result<f64, String>) {
        let fake = FakeEndpoint::bind().await;
        let target = Target::plain(fake.addr().into());
        let settings = LoadSettings { login, ..settings_for(&fake, measure) };
        let is_complete = |received: &[u8]| received.ends_with(b"\r\n\r\n");
        let serving = fake.serve(is_complete, response.as_bytes());
        let (received, result) = tokio::join!(serving, query(&target, target.id.addr(), &settings));
        (String::from_utf8(received).unwrap(), result.map_err(|error| error.to_string()))
    }

    fn settings_for(fake: &FakeEndpoint, measure: Measure) -> LoadSettings {
        LoadSettings {
            is_https: false,
            port: fake.addr().port(),
            url_path: "/stats".into(),
            login: None,
            tls: None,
            sources: vec![SOURCE],
            measure,
            interval: Duration::from_secs(5),
        }
    }

    #[tokio::test]
    async fn the_request_comes_from_the_source_address() {
        let fake = FakeEndpoint::bind().await;
        let target = Target::plain(fake.addr().into());
        let settings = settings_for(&fake, Measure::Pointer("/cpu".into()));
        let (peer, _) = tokio::join!(fake.next_peer(), query(&target, fake.addr(), &settings));
        assert_eq!(peer, SOURCE);
    }

    async fn load_from(response: &str, measure: Measure) -> Result<f64, String> {
        exchange(response, measure, None).await.1
    }

    fn ok_response(body: &str) -> String {
        let length = body.len();
        format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}")
    }

    #[tokio::test]
    async fn a_number_is_found_in_metrics_and_in_json() {
        let text =
            "# TYPE cpu gauge\ncpu_all 9\ncpu{node=\"a}b\"} 40.5\ncpu{node=\"c\"} 2 1700000000\n";
        let metric = |name: &str| Measure::Metric(name.into());
        assert_eq!(load_from(&ok_response(text), metric("cpu")).await, Ok(42.5));
        assert_eq!(load_from(&ok_response("cpu 7"), metric("cpu")).await, Ok(7.0));
        let pointer = Measure::Pointer("/0/load1".into());
        let json = "[{\"load1\": 1.25}]";
        assert_eq!(load_from(&ok_response(json), pointer.clone()).await, Ok(1.25));
        for wrong in [ok_response(text), ok_response("[{}]"), "HTTP/1.1 401 No\r\n\r\n".to_owned()]
        {
            assert!(load_from(&wrong, pointer.clone()).await.is_err(), "{wrong}");
        }
        assert!(load_from(&ok_response(text), metric("memory")).await.is_err());
    }

    #[tokio::test]
    async fn a_login_is_sent_and_its_refusal_names_the_key_to_set() {
        let login = Login {
            user: None,
            file: "emqx.token".into(),
            secret: Secret::new("key:hunter2".into()),
        };
        for (login, shown, advice) in [
            (None, None, "write load.token_file"),
            (
                Some(login),
                Some("authorization: Basic a2V5Omh1bnRlcjI=\r\n"),
                "the login of load.token_file",
            ),
        ] {
            let no = "HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n";
            let (received, refused) = exchange(no, Measure::Metric("cpu".into()), login).await;
            assert_eq!(received.contains("authorization"), shown.is_some());
            assert!(received.contains(shown.unwrap_or_default()), "{received}");
            let refused = refused.unwrap_err();
            assert!(refused.contains(advice), "{refused}");
            assert!(!refused.contains("hunter2"));
        }
    }

    #[test]
    fn instances_that_start_together_do_not_stay_in_step() {
        let interval = Duration::from_secs(5);
        let mut randoms = [1, 2].map(fastrand::Rng::with_seed);
        let mut times = [Duration::ZERO; 2];
        let mut in_step = 0;
        for _ in 0..1000 {
            for (time, random) in times.iter_mut().zip(&mut randoms) {
                *time += jittered(interval, random);
            }
            in_step += u32::from(times[0].abs_diff(times[1]) < Duration::from_millis(50));
        }
        assert!(in_step < 20, "{in_step}");
        assert!(times.iter().all(|time| (*time / 1000).abs_diff(interval) < interval / 50));
    }

    #[test]
    fn only_the_cpu_use_of_emqx_is_a_percentage() {
        let load = |name: &str| Measure::Metric(name.into()).load(40.0);
        assert_eq!(load("emqx_vm_cpu_use"), BrokerLoad::percent(40.0));
        assert_eq!(load("emqx_vm_run_queue"), BrokerLoad::number(40.0));
    }
}
