//! Finds the brokers that this instance lacks the local ports to empty.

use crate::running::pool_set::Pools;
use std::collections::BTreeMap;
use tidegate_api::closing::{JobView, PortShortageView};
use tidegate_brokers::pool::{EndpointReport, Pool};
use tidegate_runtime::local_ports::LocalPorts;
use tidegate_tier::balance::Eligibility;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::ports::room::{PortUsage, port_shortage};

/// The most shortages that are listed. They fit into a reply to another member, beside the jobs.
const LISTED_MAX: usize = 128;

/// `jobs` are those of this instance. The clients that they have yet to move need ports, too.
pub(super) fn shortages(instance: &str, pools: &Pools, jobs: &[JobView]) -> Vec<PortShortageView> {
    let ports = LocalPorts::read().all;
    let reports: Vec<_> = pools.configured().map(|pool| (pool, pool.report())).collect();
    let mut found = Vec::new();
    for (pool, endpoints) in &reports {
        let used = used_ports(pool, &reports);
        let usage = |report: &EndpointReport| PortUsage {
            used: used[&report.view.id()],
            ..pool.port_usage(report, ports)
        };
        let (leaving, staying): (Vec<_>, Vec<_>) = endpoints
            .iter()
            .partition(|report| jobs.iter().any(|job| job.empties(pool.name(), report.view.id())));
        let taking =
            staying.iter().filter(|report| report.view.eligibility() != Eligibility::Closed);
        let taking: Vec<_> = taking.map(|report| (report.view.id(), usage(report))).collect();
        for report in staying.iter().filter(|report| report.traffic.own > 0) {
            let emptied = leaving.iter().chain([report]).copied().map(usage);
            let others = taking.iter().filter(|(id, _)| *id != report.view.id());
            let shortage = port_shortage(emptied, others.map(|(_, ports)| *ports));
            found.extend(shortage.map(|shortage| PortShortageView {
                instance: instance.to_owned(),
                pool: pool.name().to_owned(),
                endpoint: report.view.id().into(),
                needed: shortage.needed,
                free: shortage.free,
            }));
        }
    }
    found.truncate(LISTED_MAX);
    found
}

/// Pools with the same source addresses share the ports towards a broker.
fn used_ports(pool: &Pool, all: &[(&Pool, Vec<EndpointReport>)]) -> BTreeMap<EndpointId, u32> {
    let settings = pool.settings();
    let sharing = all.iter().filter(|(other, _)| {
        other.name() == pool.name()
            || other.settings().source_addresses == settings.source_addresses
    });
    let mut used = BTreeMap::new();
    for report in sharing.flat_map(|(_, reports)| reports) {
        *used.entry(report.view.id()).or_default() += report.traffic.own;
    }
    used
}
