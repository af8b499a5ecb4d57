//! Limits per source of clients, over the whole tier. A source is an address or its prefix, a
//! client id, or a user name.
//!
//! The pool counts connections per source (`pool::SourceLimiter`) and shares the counts with the
//! other members. The hashes need no secret: a client that can find a collision with another
//! client's id could as well send that id.

use super::settings::{Allowance, Settings, SourceLimits};
use crate::relay::{CountedSource, NameLimitExceeded};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use tidegate_brokers::pool::SourceLimiter;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::log::limiter::LogLimiter;
use tidegate_tier::admission::SourceKey;
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct SourcePolicy {
    listener: String,
    limits: SourceLimits,
    key: SourceKey,
    source_limiter: Arc<SourceLimiter>,
    /// In shadow mode: clients that would have been refused.
    shadow_log: Mutex<LogLimiter<(String, CloseReason)>>,
}

/// Counts a connection for its source until it is dropped.
#[derive(Debug)]
pub(super) struct SourcePermit {
    source_limiter: Arc<SourceLimiter>,
    pub(super) counts_for: CountedSource,
}

/// A client id or user name that a client has sent, with its limits.
#[derive(Debug)]
pub(super) struct NameClaim {
    source: u64,
    allowance: Allowance,
    label: &'static str,
    /// For the log in shadow mode.
    name: Option<Box<str>>,
}

impl Drop for SourcePermit {
    fn drop(&mut self) {
        self.source_limiter.close(self.counts_for.source);
    }
}

impl SourcePolicy {
    /// `None`: nothing is limited.
    pub(super) fn new(settings: &Settings, source_limiter: &Arc<SourceLimiter>) -> Option<Self> {
        let limits = settings.source;
        limits.is_limited().then(|| Self {
            listener: settings.name.clone(),
            limits,
            // The same listener has the same port on every instance, but often another address,
            // which may be its name.
            key: SourceKey(settings.bind.port().into()),
            source_limiter: Arc::clone(source_limiter),
            shadow_log: Mutex::default(),
        })
    }

    /// Counts a client for its address.
    pub(super) fn admit_address(
        &self,
        client: IpAddr,
    ) -> Result<Option<SourcePermit>, CloseReason> {
        let allowance = self.limits.address;
        if !allowance.is_limited() {
            return Ok(None);
        }
        let source = self.key.address(client, self.limits.prefixes);
        self.admit(source, allowance, || client.to_string())
    }

    /// Counts a client that was admitted before. The address `client` counts under the current
    /// limits; `None`: its address is not limited. Other sources count as in `counted_for`.
    pub(super) fn readmit(
        &self,
        client: Option<IpAddr>,
        counted_for: &[CountedSource],
    ) -> Vec<SourcePermit> {
        let source = client.map(|client| self.key.address(client, self.limits.prefixes));
        let others = counted_for.iter().filter(|other| Some(other.source) != source);
        let by_address = source
            .zip(self.limits.address.concurrent)
            .map(|(source, max)| CountedSource { source, max });
        let all = by_address.into_iter().chain(others.copied());
        all.map(|counts_for| self.force_acquire(counts_for)).collect()
    }

    /// Checks a client id and user name. They count after a broker has accepted them, so an
    /// attacker cannot lock their owner out.
    pub(super) fn identify(
        &self,
        client_id: &[u8],
        username: Option<&[u8]>,
    ) -> Result<Vec<NameClaim>, NameLimitExceeded> {
        let (mut claims, limits) = (Vec::new(), &self.limits);
        // Brokers generate an id for a client that sends an empty one.
        if limits.client_id.is_limited() && !client_id.is_empty() {
            let source = self.key.client_id(client_id);
            claims.push(self.claim(source, limits.client_id, client_id, "by client id")?);
        }
        if let Some(username) = username.filter(|_| limits.username.is_limited()) {
            let source = self.key.username(username);
            claims.push(self.claim(source, limits.username, username, "by user name")?);
        }
        Ok(claims)
    }

    fn claim(
        &self,
        source: u64,
        allowance: Allowance,
        name: &[u8],
        label: &'static str,
    ) -> Result<NameClaim, NameLimitExceeded> {
        let excess = |reason| NameLimitExceeded { reason, label };
        let Allowance { connects_per_second, concurrent } = allowance;
        let name = if self.limits.shadow {
            // A refusal in shadow mode is logged after the broker has accepted the client.
            Some(String::from_utf8_lossy(name).into())
        } else {
            if connects_per_second
                .is_some_and(|per_second| !self.source_limiter.check(source, per_second))
            {
                return Err(excess(CloseReason::SourceRate));
            }
            if concurrent.is_some_and(|max| !self.source_limiter.has_capacity(source, max)) {
                return Err(excess(CloseReason::SourceLimit));
            }
            None
        };
        Ok(NameClaim { source, allowance, label, name })
    }

    /// Counts a client for its id or user name after a broker has accepted it.
    pub(super) fn confirm(
        &self,
        claim: &NameClaim,
    ) -> Result<Option<SourcePermit>, NameLimitExceeded> {
        let name = || claim.name.as_deref().unwrap_or_default().to_owned();
        let result = self.admit(claim.source, claim.allowance, name);
        result.map_err(|reason| NameLimitExceeded { reason, label: claim.label })
    }

    fn admit(
        &self,
        source: u64,
        allowance: Allowance,
        name: impl Fn() -> String,
    ) -> Result<Option<SourcePermit>, CloseReason> {
        let per_second = allowance.connects_per_second;
        if per_second.is_some_and(|per_second| !self.source_limiter.arrive(source, per_second)) {
            self.refuse(CloseReason::SourceRate, &name)?;
        }
        let Some(max) = allowance.concurrent else {
            return Ok(None);
        };
        if self.source_limiter.open(source, max) {
            return Ok(Some(self.permit(CountedSource { source, max })));
        }
        self.refuse(CloseReason::SourceLimit, &name)?;
        Ok(Some(self.force_acquire(CountedSource { source, max })))
    }

    fn force_acquire(&self, counts_for: CountedSource) -> SourcePermit {
        self.source_limiter.open_anyway(counts_for.source, counts_for.max);
        self.permit(counts_for)
    }

    fn permit(&self, counts_for: CountedSource) -> SourcePermit {
        let source_limiter = Arc::clone(&self.source_limiter);
        SourcePermit { source_limiter, counts_for }
    }

    /// In shadow mode, refusals are only counted and logged.
    fn refuse(&self, reason: CloseReason, name: impl Fn() -> String) -> Result<(), CloseReason> {
        if !self.limits.shadow {
            return Err(reason);
        }
        self.source_limiter.record_exempted();
        let mut shadow_log = self.shadow_log.lock();
        let line = shadow_log.record((name(), reason), Instant::now().into_std());
        drop(shadow_log);
        if let Some(line) = line {
            let (source, reason) = line.event;
            tidegate_runtime::info!(
                target: "tidegate::access",
                instance = tidegate_runtime::log::instance(),
                listener = self.listener,
                source,
                reason = reason.label(),
                more = (line.more > 0).then_some(line.more),
                "source limit exceeded; connection accepted in shadow mode"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(source: SourceLimits) -> Option<SourcePolicy> {
        let settings = Settings { source, ..Settings::on("127.0.0.1:1883".parse().unwrap()) };
        SourcePolicy::new(&settings, &Arc::default())
    }

    fn allowance(connects_per_second: Option<f64>, concurrent: Option<u32>) -> Allowance {
        Allowance { connects_per_second, concurrent }
    }

    #[test]
    fn nothing_is_counted_where_nothing_is_limited() {
        assert!(sources(SourceLimits::default()).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_is_refused_for_the_limit_that_it_breaks_and_its_neighbour_is_not() {
        let sources = sources(SourceLimits {
            address: allowance(Some(4.0), Some(2)),
            client_id: allowance(Some(1.0), None),
            username: allowance(None, Some(1)),
            ..SourceLimits::default()
        })
        .unwrap();
        let admit_address = |client: &str| sources.admit_address(client.parse().unwrap());
        let [first, second] = [0, 1].map(|_| admit_address("10.0.0.1").unwrap().unwrap());
        assert_eq!(admit_address("10.0.0.1").unwrap_err(), CloseReason::SourceLimit);
        drop((first, second));
        drop(admit_address("10.0.0.1").unwrap());
        assert_eq!(admit_address("10.0.0.1").unwrap_err(), CloseReason::SourceRate);
        assert!(admit_address("10.0.0.2").is_ok());

        let connect = |client_id: &[u8], username: Option<&[u8]>| {
            let claims = sources.identify(client_id, username)?;
            let held = claims.iter().map(|claim| sources.confirm(claim));
            held.collect::<Result<Vec<_>, _>>()
        };
        // A client that no broker has accepted does not count.
        for _ in 0..5 {
            assert!(sources.identify(b"a", Some(b"ann")).is_ok());
        }
        let ann = connect(b"a", Some(b"ann")).unwrap();
        let reason =
            |result: Result<_, NameLimitExceeded>| result.map(drop).map_err(|excess| excess.reason);
        assert_eq!(reason(connect(b"a", None)), Err(CloseReason::SourceRate));
        let other = connect(b"b", Some(b"ann"));
        assert_eq!(reason(other), Err(CloseReason::SourceLimit));
        drop(ann);
        assert!(connect(b"c", Some(b"ann")).is_ok());
        // The limit allowed one more when both were checked, and a broker accepted both.
        let both = [b"d", b"e"].map(|id| sources.identify(id, Some(b"bob")).unwrap());
        let [first, second] = both.map(|claims| sources.confirm(&claims[1]));
        assert!(matches!(first, Ok(Some(_))));
        let second = second.map(drop).map_err(|excess| excess.reason);
        assert_eq!(second, Err(CloseReason::SourceLimit));
        // A connection from another process counts for the same sources as there.
        let client = "10.0.0.9".parse().unwrap();
        let eve = connect(b"f", Some(b"eve")).unwrap();
        let counted_for: Vec<_> = eve.iter().flatten().map(|held| held.counts_for).collect();
        drop(eve);
        let returned = sources.readmit(Some(client), &counted_for);
        assert_eq!(returned.len(), 2, "for its address, too");
        let other = connect(b"g", Some(b"eve"));
        assert_eq!(reason(other), Err(CloseReason::SourceLimit));
        let nameless = [0, 1].map(|_| connect(b"", None).is_ok());
        assert_eq!(nameless, [true; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn shadow_mode_admits_and_counts_every_client() {
        let sources = sources(SourceLimits {
            address: allowance(Some(1.0), Some(1)),
            shadow: true,
            ..SourceLimits::default()
        })
        .unwrap();
        let client = "10.0.0.1".parse().unwrap();
        let held: Vec<_> = (0..3).map(|_| sources.admit_address(client).unwrap()).collect();
        assert!(held.iter().all(Option::is_some));
        assert_eq!(sources.source_limiter.exempted(), 4, "two for each of two limits");
    }
}
