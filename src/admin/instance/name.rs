//! The tier's own name and the levelling of instances, as operators see them.

use super::InstanceBackend;
use hickory_proto::rr::Name;
use tidegate_api::name::{
    InstanceLevelQuery, InstanceLevelView, InstanceLoadView, NameEntryView, NameView,
};
use tidegate_tier::closing::instances::InstanceObstacle;
use tidegate_tier::name::answer::{NameEntry, Standing};
use tidegate_tier::problems::{Problem, ProblemCause, Severity};
use tidegate_tier::sort::SharedSort as _;

impl InstanceBackend {
    pub(super) fn name_view(&self) -> NameView {
        let active = self.active_config.borrow();
        let (Some(settings), Some(answer)) =
            (&active.config.name_server, self.pools.name().answer())
        else {
            return NameView::default();
        };
        let entry = |entry: &NameEntry| NameEntryView {
            member: entry.member.to_string(),
            address: entry.address,
            connections: entry.connections,
            listed: entry.is_listed,
            state: entry.standing.label().to_owned(),
            why: why(entry),
        };
        NameView {
            zone: Some(settings.zone.to_ascii()),
            name_servers: settings.name_servers.iter().map(Name::to_ascii).collect(),
            ttl_s: settings.ttl.as_secs(),
            answer: answer.addresses(),
            members: answer.0.iter().map(entry).collect(),
        }
    }

    /// Members that stay out of the answer until an operator acts.
    pub(super) fn name_problems(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        for entry in self.pools.name().answer().iter().flat_map(|answer| &answer.0) {
            let advice = match entry.standing {
                Standing::Unreachable => {
                    "check its firewall and name_server.addresses; `tidegate name` shows the answer"
                }
                Standing::NoNameServer => {
                    "give it [name_server]; until then the name sends it no clients"
                }
                Standing::OtherZone => "give all instances the same name_server.zone",
                _ => continue,
            };
            let address = entry.address.map(|address| format!(" at {address}")).unwrap_or_default();
            let text = format!("{}{address}: {}", entry.member, why(entry).unwrap_or_default());
            let cause = match entry.standing {
                Standing::Unreachable => ProblemCause::Unreachable,
                _ => ProblemCause::Unlisted,
            };
            found.push(Problem::new(cause, Severity::Warn, text, advice).about([&*entry.member]));
        }
        found
    }

    pub(super) fn start_levelling(
        &self,
        query: InstanceLevelQuery,
    ) -> Result<InstanceLevelView, InstanceObstacle> {
        if !self.phase.borrow().is_ready() {
            return Err(InstanceObstacle::Members);
        }
        let plan = self.closer.plan_instances()?;
        let load = |member: &str, connections| InstanceLoadView {
            member: member.to_owned(),
            connections,
            excess: plan.loads.excess_of(connections),
            started: false,
        };
        let others = plan.others.iter().zip(&plan.loads.others);
        let mut members: Vec<_> = others.map(|(member, count)| load(member, *count)).collect();
        let own = load(&self.name, plan.loads.own);
        let connections = members.iter().map(|member| member.excess).sum::<u64>() + own.excess;
        let started = !query.is_dry_run && connections > 0;
        if started {
            self.closer.level_instances(&plan, query.rate);
        }
        members.push(InstanceLoadView { started, ..own });
        members.order_by(|a, b| a.member.cmp(&b.member));
        let closes = plan.loads.closes(!plan.cache_time.is_zero());
        Ok(InstanceLevelView { connections, closes, wait_s: plan.cache_time.as_secs(), members })
    }
}

fn why(entry: &NameEntry) -> Option<String> {
    let text = match entry.standing {
        Standing::Ready => return None,
        Standing::Fuller => "it is fuller than the others",
        Standing::Levelling => "it has its share while the instances are levelled",
        Standing::Unreachable => {
            let ports: Vec<_> = entry.closed_ports.iter().map(u16::to_string).collect();
            return Some(format!("other instances cannot connect to port {}", ports.join(", ")));
        }
        Standing::NotReady => "it has no broker, or no room for clients",
        Standing::Leaving => "it shuts down",
        Standing::Lost if entry.is_listed => "it is lost, but may still serve clients",
        Standing::Lost if entry.address.is_some() => "it is lost, and takes no clients",
        Standing::Lost => "it is lost",
        Standing::OtherZone => "it answers for another name",
        Standing::NoNameServer => "it has no [name_server]",
    };
    Some(text.to_owned())
}
