//! `GET /api/v1/problems`: what is wrong with the tier, in sentences.

use super::lenient::Lenient;
use super::members::{AnsweredView, MemberResponse};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The severity of a problem. The list is sorted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients are refused or cut.
    Error,
    /// Clients are served, but something needs attention.
    Warn,
}

/// The section of the status page that shows more, in their order there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[serde(rename_all = "lowercase")]
pub enum ProblemSection {
    /// The brokers of a pool, and its discovery.
    Brokers,
    /// The members of the tier.
    Instances,
    /// Who connects most often.
    Busiest,
    /// Operators' orders and bans.
    Orders,
    /// Listeners and their certificates.
    Listeners,
}

/// `GET /api/v1/problems`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ProblemsView {
    /// What is wrong, the worst first.
    pub problems: Vec<ProblemView>,
    /// With `?tier`: the other members that were queried.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<AnsweredView>,
}

/// A problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ProblemView {
    /// The instance that has found it; several with `?tier`.
    pub instance: String,
    /// "error": clients are refused or cut; "warn": they are served.
    pub level: Lenient<Severity>,
    /// "brokers", "instances", "busiest", "orders" or "listeners": where the status page shows more.
    pub section: Lenient<ProblemSection>,
    /// The pool.
    pub pool: Option<String>,
    /// The broker.
    pub endpoint: Option<String>,
    /// What is wrong.
    pub text: String,
    /// What to do, or where to look.
    pub advice: String,
    /// Seconds since it began, if known.
    pub for_s: Option<u64>,
}

/// Serializes the response to another member. If it is too long, drops the least severe problems.
pub(crate) fn fitted(mut problems: Vec<ProblemView>, bytes_max: usize) -> Option<String> {
    let all = problems.len();
    loop {
        let is_cut = problems.len() < all;
        let text = json!({ "problems": problems, "is_cut": is_cut }).to_string();
        if text.len() <= bytes_max {
            return Some(text);
        }
        problems.truncate(problems.len().checked_sub(1)? * 3 / 4);
    }
}

/// Adds the problems of the other members. Problems with the same text are merged.
pub(crate) fn merge(mut own: Vec<ProblemView>, others: &[MemberResponse]) -> Value {
    let mut members = Vec::new();
    for other in others {
        let (problems, status) = other.list("problems");
        members.push(status);
        // Later releases may have other levels and sections.
        let is_known =
            |one: &ProblemView| one.level.known().is_some() && one.section.known().is_some();
        let problems = problems.iter().filter_map(|one| ProblemView::deserialize(one).ok());
        for problem in problems.filter(is_known) {
            match own.iter_mut().find(|own| own.text == problem.text) {
                Some(own) => {
                    own.instance = format!("{}, {}", own.instance, problem.instance);
                    own.for_s = own.for_s.max(problem.for_s);
                    own.level = problem.level.min(own.level.clone());
                }
                None => own.push(problem),
            }
        }
    }
    sort(&mut own);
    json!({ "problems": own, "members": members })
}

/// The worst first, then in the order of the page.
pub fn sort(problems: &mut [ProblemView]) {
    problems.sort_by_key(|problem| (problem.level.known(), problem.section.known()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_members_see_is_one_problem_and_the_worst_comes_first() {
        let problem = |instance: &str, level: Severity, text: &str, for_s| ProblemView {
            instance: instance.into(),
            level: level.into(),
            section: ProblemSection::Brokers.into(),
            pool: None,
            endpoint: None,
            text: text.into(),
            advice: String::new(),
            for_s,
        };
        let own = vec![
            problem("lb-1", Severity::Warn, "a", None),
            problem("lb-1", Severity::Warn, "b", Some(3)),
        ];
        let others = [
            problem("lb-2", Severity::Error, "b", Some(5)),
            problem("lb-2", Severity::Warn, "c", None),
        ];
        let responses = [
            MemberResponse { member: "lb-2".into(), response: Some(json!({ "problems": others })) },
            MemberResponse { member: "lb-3".into(), response: None },
        ];
        let all = merge(own, &responses);
        let both = problem("lb-1, lb-2", Severity::Error, "b", Some(5));
        assert_eq!(all["problems"][0], serde_json::to_value(both).unwrap());
        assert_eq!(all["problems"].as_array().unwrap().len(), 3);
        assert_eq!(all["members"][1]["answered"], false);
    }
}
