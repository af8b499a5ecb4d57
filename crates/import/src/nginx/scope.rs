//! Directives of a block and of those around it: the innermost level that has one decides.

use super::tree::Directive;
use super::variable::Variables;
use crate::sources::join;
use crate::time;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// The directives of a block by name.
type Level<'t> = Rc<HashMap<&'t str, Vec<&'t Directive>>>;

pub(super) type Upstreams<'t> = HashMap<&'t str, &'t Directive>;

/// What applies to a block.
#[derive(Clone)]
pub(super) struct BlockScope<'t> {
    /// From the innermost outwards.
    pub(super) levels: Vec<Level<'t>>,
    pub(super) upstreams: &'t Upstreams<'t>,
    pub(super) variables: &'t Variables<'t>,
    /// Paths are relative to it.
    pub(super) folder: &'t str,
}

impl<'t> BlockScope<'t> {
    pub(super) fn within(&self, block: &'t [Directive]) -> Self {
        let mut level: HashMap<&str, Vec<&Directive>> = HashMap::new();
        for directive in block {
            level.entry(&directive.name).or_default().push(directive);
        }
        let outer = self.levels.iter().map(Rc::clone);
        Self { levels: std::iter::once(Rc::new(level)).chain(outer).collect(), ..self.clone() }
    }

    /// All of the innermost level that has one of these names, in their order.
    pub(super) fn all(&self, names: &[&str]) -> Vec<&'t Directive> {
        for level in &self.levels {
            let found = names.iter().filter_map(|name| level.get(name)).flatten();
            let mut found: Vec<_> = found.copied().collect();
            if !found.is_empty() {
                // All are items of one block, so their addresses are in its order. Line numbers are not enough: `deny` and `allow` may
                // share a line.
                found.sort_by_key(|directive| std::ptr::from_ref(*directive));
                return found;
            }
        }
        Vec::new()
    }

    /// All directives in effect: for each name, the innermost ones. `if`, `return` and `rewrite` apply on every level.
    pub(super) fn each(&self) -> Vec<&'t Directive> {
        let mut seen = HashSet::new();
        let mut found = Vec::new();
        for level in &self.levels {
            for (name, directives) in &**level {
                if seen.insert(*name) || ["if", "return", "rewrite"].contains(name) {
                    found.extend(directives.iter().copied());
                }
            }
        }
        // Directives on the same line are sorted by name.
        found.sort_by(|one, other| (one.pos, &one.name).cmp(&(other.pos, &other.name)));
        found
    }

    pub(super) fn get(&self, name: &str) -> Option<&'t Directive> {
        self.levels.iter().find_map(|level| level.get(name)?.last().copied())
    }

    /// The first argument.
    pub(super) fn value(&self, name: &str) -> Option<&'t str> {
        self.get(name).map(|directive| directive.argument(0))
    }

    /// The same as a path.
    pub(super) fn path(&self, name: &str) -> Option<String> {
        self.value(name).map(|path| join(self.folder, path))
    }

    /// The same in milliseconds.
    pub(super) fn time(&self, name: &str) -> Option<u64> {
        time::nginx(self.value(name)?)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.value(name) == Some("on")
    }
}
