//! The problems of instances: their limits, their configuration, and how they reach each other.

use super::facts::MemberFacts;
use super::problem::{Problem, ProblemCause, Severity};
use super::wording::{distinct, sentence};

/// A start or a reload of all instances takes this long. Until then it is no problem that they differ, or that one is alone.
const SETTLING_S: u64 = 10;

/// A member that is lost for less time may only have stalled, with all its clients still connected.
const LOST_S: u64 = 5;

/// Wall clocks that differ by more make it hard to compare logs. Members that differ by far more do not understand each other.
const SKEW_MS: u64 = 2000;

/// The texts of a problem of one or several instances.
struct Wording<'w> {
    cause: ProblemCause,
    level: Severity,
    says: (&'w str, &'w str),
    advice: &'w str,
}

impl Wording<'_> {
    /// The problem of the members for which a condition holds.
    fn of(
        &self,
        members: &[&MemberFacts],
        holds: impl Fn(&MemberFacts) -> bool,
    ) -> Option<Problem> {
        self.about(members, |member| holds(member).then_some(member.name.as_str()))
    }

    /// The problem of the instances that the members name.
    fn about<'f, Names: IntoIterator<Item = &'f str>>(
        &self,
        members: &[&'f MemberFacts],
        accused: impl Fn(&'f MemberFacts) -> Names,
    ) -> Option<Problem> {
        let mut names = distinct(members.iter().flat_map(|member| accused(member)));
        names.sort_unstable();
        names.first()?;
        let seeing = members.iter().filter(|member| accused(member).into_iter().next().is_some());
        let text = sentence("instance", &names, self.says);
        let problem = Problem::new(self.cause, self.level, text, self.advice);
        Some(problem.seen_by(seeing.map(|member| member.name.as_str())))
    }
}

pub(super) fn problems(members: &[&MemberFacts]) -> Vec<Problem> {
    let found = limits(members).into_iter().chain(membership(members));
    found.chain(obstacles(members)).chain(configuration(members)).flatten().collect()
}

fn limits(members: &[&MemberFacts]) -> [Option<Problem>; 3] {
    let cause = ProblemCause::InstanceFull;
    let advice = "add an instance, or raise limits.max_connections and the limit of open files";
    let percent = |member: &MemberFacts| {
        let open = member.instance.connections.saturating_mul(100);
        open.checked_div(member.instance.connections_max).unwrap_or(0)
    };
    let memory = Wording {
        cause,
        level: Severity::Error,
        says: (
            "is at limits.memory and refuses new clients",
            "are at limits.memory and refuse new clients",
        ),
        advice: "add an instance, or raise the limit",
    };
    let says =
        ("is at its limit of connections: new clients wait", "are at their limit of connections");
    let full = Wording { cause, level: Severity::Error, says, advice };
    let says = ("is near its limit of connections", "are near their limit of connections");
    let near = Wording { cause, level: Severity::Warn, says, advice };
    [
        memory.of(members, |member| member.instance.is_memory_short),
        full.of(members, |member| percent(member) >= 100),
        near.of(members, |member| (90..100).contains(&percent(member))),
    ]
}

fn membership(members: &[&MemberFacts]) -> [Option<Problem>; 4] {
    let lost = Wording {
        cause: ProblemCause::InstanceLost,
        level: Severity::Error,
        says: ("is lost: it has stopped, or the network to it is cut", "are lost"),
        advice: "look at its host; its clients are not counted, so brokers may fill unevenly",
    };
    // One that has just answered this query, or that sends with another key, is running.
    let is_lost = |name: &str| {
        let has_other_key =
            |member: &MemberFacts| member.tier.other_keys.iter().any(|one| one == name);
        !members.iter().any(|member| member.name == name || has_other_key(member))
    };
    let lost = lost.about(members, |member| {
        let lost = member.tier.lost.iter().filter(|(_, for_s)| *for_s >= LOST_S);
        lost.map(|(name, _)| name.as_str()).filter(|name| is_lost(name))
    });
    let lost_s = members.iter().flat_map(|member| &member.tier.lost).map(|(_, for_s)| *for_s).max();
    let alone = Wording {
        cause: ProblemCause::Alone,
        level: Severity::Warn,
        says: ("is alone: no other member answers it", "are alone"),
        advice: "DNS may take 30 s to list new seeds; if this lasts, check cluster.seeds, the keys, and UDP between the hosts",
    };
    let alone_s = members.iter().filter_map(|member| member.tier.alone_s).max();
    let indirect = Wording {
        cause: ProblemCause::Indirect,
        level: Severity::Warn,
        says: (
            "reaches some members only through others",
            "reach some members only through others",
        ),
        advice: "check the UDP port between them, and cluster.advertise",
    };
    let twin = Wording {
        cause: ProblemCause::NameTaken,
        level: Severity::Error,
        says: ("runs twice: the others count only one of the two", "run twice"),
        advice: "give each its own instance.name",
    };
    let alone = alone.of(members, |member| member.tier.alone_s >= Some(SETTLING_S));
    [
        lost.map(|problem| problem.lasting(lost_s)),
        alone.map(|problem| problem.lasting(alone_s)),
        indirect.about(members, |member| member.tier.indirect.iter().map(String::as_str)),
        twin.of(members, |member| member.tier.is_name_taken),
    ]
}

/// What keeps instances from understanding each other.
fn obstacles(members: &[&MemberFacts]) -> [Option<Problem>; 3] {
    // Anybody can send a datagram with an unknown key under another's address, so this is no error.
    let key = Wording {
        cause: ProblemCause::WrongKey,
        level: Severity::Warn,
        says: ("has another cluster key", "have another cluster key"),
        advice: "give all instances the same cluster.keys_file, and reload; until then they share no counts, drains and bans",
    };
    let first = members.iter().flat_map(|member| &member.tier.incompatible).next();
    let incompatible = Wording {
        cause: ProblemCause::Incompatible,
        level: Severity::Warn,
        says: ("cannot be a member", "cannot be members"),
        advice: first.map_or("", |(_, reason)| reason),
    };
    let skew_ms = |member: &MemberFacts| member.tier.clock_skew_ms.unsigned_abs();
    let seconds = members.iter().map(|member| skew_ms(member) / 1000).max().unwrap_or(0);
    let says = |subject| format!("{subject} {seconds} s off from the others");
    let clock = Wording {
        cause: ProblemCause::Clock,
        level: Severity::Warn,
        says: (&says("has a clock that is"), &says("have clocks that are up to")),
        advice: "set the clock (NTP)",
    };
    [
        key.about(members, |member| member.tier.other_keys.iter().map(String::as_str)),
        incompatible.about(members, |member| {
            member.tier.incompatible.iter().map(|(name, _)| name.as_str())
        }),
        clock.of(members, |member| skew_ms(member) > SKEW_MS),
    ]
}

fn configuration(members: &[&MemberFacts]) -> [Option<Problem>; 2] {
    let file = Wording {
        cause: ProblemCause::FileNotInForce,
        level: Severity::Warn,
        says: (
            "has a configuration file that is not in force",
            "have a configuration file that is not in force",
        ),
        advice: "`tidegate reload --check` shows the differences, `tidegate reload` applies them",
    };
    // Facts are not all of the same moment, so both sides must see the difference, and neither may just have reloaded.
    let settled = members.iter().filter(|member| member.instance.configured_s >= SETTLING_S);
    let differs = |one: &MemberFacts, other: &MemberFacts| one.tier.differing.contains(&other.name);
    let differing = settled
        .clone()
        .filter(|one| settled.clone().any(|other| differs(one, other) && differs(other, one)));
    let pools = differing.clone().next().map(|_| {
        let text = "the pools are not configured alike on all instances".to_owned();
        let advice =
            "`tidegate members` shows which differ; `tidegate reload` reads the file again";
        let problem = Problem::new(ProblemCause::PoolsDiffer, Severity::Warn, text, advice);
        problem.seen_by(differing.map(|member| member.name.as_str()))
    });
    [file.of(members, |member| member.instance.file_differs_s >= Some(SETTLING_S)), pools]
}
