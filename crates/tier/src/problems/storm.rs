//! The problem of a storm: more clients connect than the workers can sign for, or the brokers can log in.

use super::facts::MemberFacts;
use super::problem::{Problem, ProblemCause, Severity};

/// Waiting clients that count as a storm. A few always wait during the handshakes of others.
pub(super) const WAITING_MIN: u64 = 20;

pub(super) fn problem(members: &[&MemberFacts]) -> Option<Problem> {
    let sum = |count: fn(&MemberFacts) -> u64| {
        members.iter().fold(0, |sum: u64, member| sum.saturating_add(count(member)))
    };
    let hellos = sum(|member| member.clients.awaiting_handshake);
    let logins = sum(|member| member.clients.awaiting_login);
    let waiting = hellos.saturating_add(logins);
    if waiting < WAITING_MIN {
        return None;
    }
    let (cause, remedy) = if hellos >= logins {
        (
            "their TLS handshakes",
            "a P-256 key instead of RSA, more cores or more instances would end it sooner",
        )
    } else {
        ("the brokers to log them in", "quicker authentication or more brokers would end it sooner")
    };
    let rate = sum(|member| member.clients.answered_per_second);
    let text = format!("{waiting} clients wait for {cause}, and {rate} get in each second");
    let advice = format!("after an outage this ends by itself; {remedy}");
    let has_waiting = |member: &&&MemberFacts| {
        member.clients.awaiting_handshake > 0 || member.clients.awaiting_login > 0
    };
    let problem = Problem::new(ProblemCause::Storm, Severity::Warn, text, &advice);
    Some(problem.seen_by(members.iter().filter(has_waiting).map(|member| member.name.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(waiting: &[(u64, u64)]) -> Option<String> {
        let member = |&(hellos, logins): &(u64, u64)| {
            let mut member = MemberFacts::default();
            member.clients.awaiting_handshake = hellos;
            member.clients.awaiting_login = logins;
            member.clients.answered_per_second = 60;
            member
        };
        let members: Vec<_> = waiting.iter().map(member).collect();
        problem(&members.iter().collect::<Vec<_>>()).map(|problem| problem.text)
    }

    #[test]
    fn it_counts_the_whole_tier_and_names_the_longer_queue() {
        assert_eq!(text(&[(5, 0), (0, 5)]), None);
        assert_eq!(
            text(&[(9000, 0), (9000, 10)]).unwrap(),
            "18010 clients wait for their TLS handshakes, and 120 get in each second"
        );
        assert_eq!(
            text(&[(0, 700)]).unwrap(),
            "700 clients wait for the brokers to log them in, and 60 get in each second"
        );
    }
}
