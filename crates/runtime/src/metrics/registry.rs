//! The registry of all metrics, which creates the text of a scrape.

use super::counters::NamedCounter;
use super::exposition::{self, InheritedCounters};
use super::listeners::ListenerMetrics;
use super::process::ProcessCollector;
use super::rules::RuleMetrics;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry as Encoder;
use std::sync::Arc;

/// The metrics of the process. Clones share them.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// The counters of the listeners.
    pub listeners: Arc<ListenerMetrics>,
    /// The counters of the listeners' rules.
    pub rules: Arc<RuleMetrics>,
    /// One encoder per collector, so that a failing collector only removes its own families from
    /// the scrape.
    encoders: Arc<Mutex<Vec<Encoder>>>,
    /// The encoder of the process metrics. Reading /proc can be slow, so it runs outside the lock
    /// of `encoders`: an upgrade needs that lock while its clients are paused.
    process: Arc<Encoder>,
    inherited: Arc<Mutex<InheritedCounters>>,
}

impl Metrics {
    /// A registry with `tidegate_build_info`, the process metrics and the listeners' families.
    /// `instance` becomes the label `name`, as in the configuration, because Prometheus sets a
    /// label `instance` itself.
    pub fn new(version: &str, commit: &str, instance: &str) -> Self {
        let mut build = Encoder::default();
        build.register(
            "tidegate_build",
            "Version, commit and configured name of this instance",
            Info::new(vec![
                ("version", version.to_owned()),
                ("commit", commit.to_owned()),
                ("name", instance.to_owned()),
            ]),
        );
        let listeners = Arc::default();
        let mut process = Encoder::default();
        process.register_collector(Box::new(ProcessCollector(Arc::clone(&listeners))));
        let registry = Self {
            listeners,
            process: Arc::new(process),
            rules: Arc::default(),
            encoders: Arc::new(Mutex::new(vec![build])),
            inherited: Arc::default(),
        };
        registry.collector(Box::new(Arc::clone(&registry.rules)));
        registry
    }

    /// Adds a collector, which is called at each scrape, on the admin thread. Collectors may share
    /// families if their label values differ.
    pub fn collector(&self, collector: Box<dyn Collector>) {
        let mut encoder = Encoder::default();
        encoder.register_collector(collector);
        self.encoders.lock().push(encoder);
    }

    /// A scrape in the `OpenMetrics` text format, with the content type
    /// [`super::OPEN_METRICS_TYPE`].
    pub fn encode(&self) -> String {
        let mut scrape = String::new();
        append(&mut scrape, &self.process);
        self.encode_after(scrape + &scrape_of(Arc::clone(&self.listeners)))
    }

    /// The scrape for [`Self::inherit`], and the listeners' counters of the same moment. Clients
    /// wait for it, so it omits the `process_` families, which a new process does not continue.
    pub fn export(&self) -> (String, Vec<NamedCounter>) {
        let (listeners, counters) = self.listeners.snapshot();
        (self.encode_after(scrape_of(listeners)), counters)
    }

    fn encode_after(&self, mut all: String) -> String {
        for encoder in self.encoders.lock().iter() {
            append(&mut all, encoder);
        }
        exposition::merged(&all, &self.inherited.lock())
    }

    /// Continues the counters from a scrape of the old process. Its `counters` go into the tallies
    /// of `worker`, where the API finds them, too. Call it before that worker runs.
    pub fn inherit(&self, scrape: &str, counters: &[NamedCounter], worker: usize) {
        let mut inherited = InheritedCounters::read(scrape);
        inherited.subtract(&InheritedCounters::read(&scrape_of(ListenerMetrics::of(counters))));
        self.listeners.add(counters, worker);
        *self.inherited.lock() = inherited;
    }

    /// What earlier processes have counted in the series whose text begins with `prefix`.
    pub fn inherited(&self, prefix: &str) -> u64 {
        self.inherited.lock().sum(prefix)
    }
}

fn scrape_of(collector: impl Collector) -> String {
    let (mut encoder, mut scrape) = (Encoder::default(), String::new());
    encoder.register_collector(Box::new(collector));
    append(&mut scrape, &encoder);
    scrape
}

fn append(scrape: &mut String, encoder: &Encoder) {
    let complete = scrape.len();
    if text::encode_registry(scrape, encoder).is_err() {
        scrape.truncate(complete);
        crate::error!("metrics collector failed: its families are omitted");
    }
}

#[cfg(test)]
mod tests {
    use super::super::tally::tls_index;
    use super::super::{Families, plain_text};
    use super::*;
    use crate::close_reason::CloseReason;
    use prometheus_client::encoding::DescriptorEncoder;
    use std::collections::{HashMap, HashSet};
    use std::fmt;

    /// A strict parser: every sample belongs to the family declared before it and has a suffix that
    /// its type allows, families are declared once, series are not repeated, and values are
    /// numbers. Returns the series.
    fn read(text: &str, open: bool) -> HashMap<String, f64> {
        let mut families = HashSet::new();
        let mut series = HashMap::new();
        let (mut name, mut kind, mut ended) = (String::new(), String::new(), false);
        for line in text.lines() {
            assert!(!ended, "{line} after the end mark");
            if line == "# EOF" {
                ended = true;
            } else if let Some(rest) = line.strip_prefix("# HELP ") {
                name = rest.split(' ').next().unwrap().to_owned();
                assert!(rest.ends_with('.') && !rest.ends_with(".."), "{line}");
                assert!(families.insert(name.clone()), "{name} declared twice");
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (typed, of) = rest.split_once(' ').unwrap();
                assert_eq!(typed, name, "TYPE follows HELP");
                of.clone_into(&mut kind);
            } else {
                let (key, value) = line.rsplit_once(' ').unwrap();
                let metric = key.split('{').next().unwrap();
                let suffix = metric.strip_prefix(name.as_str()).unwrap_or("not of this family");
                let allowed: &[&str] = match (kind.as_str(), open) {
                    ("counter", true) => &["_total"],
                    ("info", true) => &["_info"],
                    ("histogram", _) => &["_sum", "_count", "_bucket"],
                    ("gauge", _) | ("counter", false) => &[""],
                    other => panic!("{other:?} in {line}"),
                };
                assert!(allowed.contains(&suffix), "{line} in {name} ({kind})");
                let twice = series.insert(key.to_owned(), value.parse().unwrap());
                assert!(twice.is_none(), "{key} is printed twice");
            }
        }
        assert_eq!(ended, open);
        series
    }

    #[test]
    fn scrape_is_well_formed_in_both_formats() {
        let registry = Metrics::new("1.2.3", "0123456789ab", "lb-1");
        let tallies = registry.listeners.for_worker("mqtt", "emqx", 0);
        registry.listeners.for_worker("mqtt", "emqx", 1).accepted.add(1);
        registry.listeners.for_worker("a \"quoted\\\nname", "emqx", 0);
        tallies.accepted.add(2);
        tallies.observe_join(std::time::Duration::from_millis(2));
        tallies.observe_join(std::time::Duration::from_secs(30));
        for (text, open) in [(registry.encode(), true), (plain_text(&registry.encode()), false)] {
            let series = read(&text, open);
            let get = |key: &str| *series.get(key).unwrap_or_else(|| panic!("no {key} in {text}"));
            let is = |key: &str, value: f64| assert!((get(key) - value).abs() < 1e-9, "{key}");
            is("tidegate_build_info{version=\"1.2.3\",commit=\"0123456789ab\",name=\"lb-1\"}", 1.0);
            is("tidegate_connections_accepted_total{listener=\"mqtt\"}", 3.0);
            is("tidegate_join_duration_seconds_count{listener=\"mqtt\"}", 2.0);
            is("tidegate_join_duration_seconds_sum{listener=\"mqtt\"}", 30.002);
            is("tidegate_join_duration_seconds_bucket{le=\"0.0025\",listener=\"mqtt\"}", 1.0);
            is("tidegate_join_duration_seconds_bucket{le=\"20.0\",listener=\"mqtt\"}", 1.0);
            is("tidegate_join_duration_seconds_bucket{le=\"+Inf\",listener=\"mqtt\"}", 2.0);
            is("tidegate_connects_total{listener=\"mqtt\",version=\"3.1.1\"}", 0.0);
            is("tidegate_tls_handshakes_total{listener=\"mqtt\",kind=\"resumed\"}", 0.0);
            for reason in CloseReason::ALL {
                let labels = format!("{{listener=\"mqtt\",reason=\"{}\"}}", reason.label());
                is(&format!("tidegate_connections_closed_total{labels}"), 0.0);
            }
            assert!(get("process_resident_memory_bytes") > 1e6);
            assert!(get("process_start_time_seconds") > 1.6e9);
            assert!(get("process_open_fds") >= 3.0);
            assert!(get("process_max_fds") >= get("process_open_fds"));
            assert!(get("process_cpu_seconds_total") >= 0.0);
        }
    }

    #[test]
    fn an_upgrade_passes_on_the_counters_and_counts_no_descriptors() {
        let [old, new] = ["1", "2"].map(|version| Metrics::new(version, "", "lb-1"));
        old.listeners.for_worker("mqtt", "emqx", 0).accepted.add(2);
        new.listeners.for_worker("mqtt", "emqx", 0).accepted.add(1);
        let (scrape, counters) = old.export();
        assert!(!scrape.contains("\nprocess_"));
        new.inherit(&scrape, &counters, 1);
        assert!(new.encode().contains("connections_accepted_total{listener=\"mqtt\"} 3\n"));
        assert_eq!(new.listeners.totals()[0].accepted, 3);
        old.listeners.for_worker("mqtt", "emqx", 1).accepted.add(4);
        new.listeners.add(&NamedCounter::growth(&counters, &old.listeners.counters()), 1);
        assert!(new.encode().contains("connections_accepted_total{listener=\"mqtt\"} 7\n"));
    }

    #[derive(Debug)]
    struct PerPool(&'static str, bool);

    impl Collector for PerPool {
        fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
            let mut families = Families::new(encoder);
            families.gauge("tidegate_spread_ratio", "Spread", [([("pool", self.0)], 0.5)])?;
            if self.1 { Err(fmt::Error) } else { Ok(()) }
        }
    }

    #[test]
    fn collectors_share_a_family_and_a_failing_one_is_left_out() {
        let registry = Metrics::new("1", "", "lb-1");
        registry.collector(Box::new(PerPool("one", false)));
        registry.collector(Box::new(PerPool("broken", true)));
        registry.clone().collector(Box::new(PerPool("two", false)));
        let series = read(&registry.encode(), true);
        assert!(series.contains_key("tidegate_spread_ratio{pool=\"one\"}"));
        assert!(series.contains_key("tidegate_spread_ratio{pool=\"two\"}"));
        assert!(!series.contains_key("tidegate_spread_ratio{pool=\"broken\"}"));
    }

    #[test]
    fn each_tally_is_in_the_series_that_names_it() {
        let registry = Metrics::new("1", "", "lb-1");
        let one = registry.listeners.for_zone("mqtt", "emqx", true, 0);
        let negotiated = |version, group| &one.tls_negotiated[tls_index(version, group)];
        let (known, unknown) = (negotiated("TLSv1.2", "P-256"), negotiated("TLSv1.3", "X448"));
        let rows = [
            (&one.bytes_from_clients, "client_received_bytes_total", ""),
            (&one.bytes_to_clients, "client_sent_bytes_total", ""),
            (&one.open, "connections_open", ""),
            (&one.joined, "connections_joined", ""),
            (&one.handed_over, "connections_handed_over_total", ""),
            (&one.silent_drops, "silent_drops_total", ""),
            (&one.accept_errors, "accept_errors_total", ""),
            (&one.retries, "connect_retries_total", ""),
            (&one.packets_delayed, "packets_delayed_total", ""),
            (&one.packets_excused, "packets_excused_total", ""),
            (&one.connects[0], "connects_total", r#",version="3.1""#),
            (&one.connects[2], "connects_total", r#",version="5.0""#),
            (&one.tls_full, "tls_handshakes_total", r#",kind="full""#),
            (&one.tls_resumed, "tls_handshakes_total", r#",kind="resumed""#),
            (&one.tls_waiting, "tls_handshakes_waiting", ""),
            (&one.tls_wasted, "tls_handshakes_wasted_total", ""),
            (known, "tls_negotiated_total", r#",version="TLSv1.2",group="P-256""#),
            (unknown, "tls_negotiated_total", r#",version="TLSv1.3",group="other""#),
            (&one.ws_frames, "websocket_frames_total", ""),
            (&one.ws_pings_received, "websocket_pings_total", r#",from="client""#),
            (&one.ws_pings_sent, "websocket_pings_total", r#",from="tidegate""#),
        ];
        for ((tally, ..), count) in rows.iter().zip(1..) {
            tally.add(count);
        }
        one.observe_join(std::time::Duration::from_secs(1));
        let text = registry.encode();
        let has = |line: &str| assert!(text.contains(&format!("\ntidegate_{line}\n")), "{line}");
        for (tally, name, labels) in rows {
            has(&format!("{name}{{listener=\"mqtt\"{labels}}} {}", tally.get()));
        }
        has(r#"zone_bytes_total{pool="emqx",zone="own",direction="to_brokers"} 1"#);
        has(r#"zone_bytes_total{pool="emqx",zone="own",direction="from_brokers"} 2"#);
        has(r#"join_duration_seconds_bucket{le="1.0",listener="mqtt"} 1"#);
    }
}
