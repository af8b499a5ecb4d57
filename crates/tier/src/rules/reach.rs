//! Which pools the clients of one server name can reach by the rules of a listener.
//!
//! A name is that of a certificate: `a.example`, or `*.a.example` for any one label.

use super::Rule;
use std::collections::BTreeSet;
use tidegate_wire::mqtt::Pattern;

/// The clients that send one name of a certificate.
#[derive(Clone, Copy, Debug)]
pub struct NameGroup<'a> {
    /// In lower case. `None`: the clients whose name no certificate covers, and no rule matches.
    pub name: Option<&'a str>,
    /// The names of all certificates. A wildcard does not stand for those that are among them.
    pub all_names: &'a BTreeSet<&'a str>,
    /// Whether these clients have certificates, and so common names.
    pub has_ca: bool,
}

/// Where the clients of a [`NameGroup`] can go.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reach<'r> {
    /// The pools of the rules that some of them can match.
    pub pools: Vec<&'r str>,
    /// Some of them may match no rule, and go to the listener's pool.
    pub has_rest: bool,
    /// Those of `pools` whose rules select them by their server name.
    pub named: Vec<&'r str>,
}

impl NameGroup<'_> {
    /// Follows the rules in their order.
    pub fn reach<'r>(&self, rules: &'r [Rule]) -> Reach<'r> {
        let mut reach = Reach { has_rest: true, ..Reach::default() };
        for rule in rules {
            let is_named = rule.sni.iter().any(|pattern| self.overlaps(pattern));
            if !(is_named || rule.sni.is_empty()) || !(self.has_ca || rule.cn.is_empty()) {
                continue;
            }
            reach.pools.push(&rule.pool);
            reach.named.extend(is_named.then_some(rule.pool.as_str()));
            let sni = self.name.map(|name| Pattern::new(name.to_owned())).into_iter().collect();
            if rule.covers(&Rule { sni, ..Rule::default() }) {
                reach.has_rest = false;
                break;
            }
        }
        reach
    }

    /// Whether the pattern matches the server name of any of these clients.
    pub fn overlaps(&self, pattern: &Pattern) -> bool {
        let Some(name) = self.name else {
            return false;
        };
        let Some(parent) = name.strip_prefix('*') else {
            return pattern.matches(name.as_bytes());
        };
        let text = pattern.as_str();
        if !text.contains('*') && self.all_names.contains(text) {
            return false;
        }
        // The label matches some beginning of the pattern. A `*` at the end of that beginning can
        // go on into the parent.
        let label_bytes_max = text.find('.').unwrap_or(text.len());
        let mut splits = (1..=label_bytes_max).filter_map(|at| text.split_at_checked(at));
        splits.any(|(label, rest)| {
            let star = if label.ends_with('*') { "*" } else { "" };
            Pattern::new(format!("{star}{rest}")).matches(parent.as_bytes())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_overlaps_a_wildcard_if_one_label_can_make_it_match() {
        let all_names = ["*.b.example", "own.b.example"].into();
        let group = NameGroup { name: Some("*.b.example"), all_names: &all_names, has_ca: true };
        for (pattern, expected) in [
            ("*.b.example", true),
            ("*.example", true),
            ("*", true),
            ("x*", true),
            ("x.b.example", true),
            ("eu-?.b.*", true),
            ("own.b.example", false),
            ("x.y.b.example", false),
            ("*.y.b.example", false),
            ("b.example", false),
            ("*.c.example", false),
        ] {
            assert_eq!(group.overlaps(&Pattern::new(pattern.to_owned())), expected, "{pattern}");
        }
    }
}
