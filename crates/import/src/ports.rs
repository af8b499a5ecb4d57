//! The ports of the source that have no listener in the result. The commands name each of them,
//! because its clients are refused once the former proxy stops.

use crate::model::DraftConfig;
use crate::note::{SourcePos, sanitize};
use std::collections::HashSet;
use std::fmt;

/// A port that the source listens on, and that did not become a listener.
pub(crate) struct UnconvertedPort {
    pub(crate) pos: SourcePos,
    /// An address with a port, or the word of the source if tidegate cannot listen there.
    pub(crate) address: String,
    /// `address` is a TCP socket, which a listener may share.
    pub(crate) is_tcp: bool,
    pub(crate) why: String,
}

impl UnconvertedPort {
    pub(crate) fn tcp(pos: SourcePos, address: &str, why: &str) -> Self {
        Self { pos, address: address.to_owned(), is_tcp: true, why: why.to_owned() }
    }

    /// A socket that tidegate cannot have, such as one for UDP.
    pub(crate) fn unsupported(pos: SourcePos, word: &str, why: &str) -> Self {
        Self { is_tcp: false, ..Self::tcp(pos, word, why) }
    }
}

/// A port of the source on which the result serves nobody.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOutPort {
    /// The address and the port, as a listener's `bind` would have them.
    pub address: String,
    /// The file and the line.
    pub place: String,
    /// What the source serves there, or why it is not converted.
    pub why: String,
}

impl fmt::Display for LeftOutPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Left out: {} ({}): {}", sanitize(&self.address), self.place, self.why)
    }
}

/// The ports that were not converted, and those of listeners that are commented out. Each address
/// is named once, in the order of the source.
pub(crate) fn left_out(config: &DraftConfig<'_>) -> Vec<LeftOutPort> {
    let unconverted = config.unconverted.iter().map(|port| (port.pos, &port.address, &*port.why));
    let closed = config.listeners().filter(|listener| listener.notes.closes());
    let why = "its listener is commented out, with a TODO";
    let mut ports: Vec<_> =
        unconverted.chain(closed.map(|listener| (listener.pos, &listener.bind, why))).collect();
    ports.sort_by_key(|(pos, ..)| *pos);
    let mut seen = HashSet::new();
    ports.retain(|(_, address, _)| seen.insert(*address));
    let describe = |(pos, address, why): (SourcePos, &String, &str)| LeftOutPort {
        address: address.clone(),
        place: config.sources.format_positions(&[pos]).replace(char::is_control, "?"),
        why: why.to_owned(),
    };
    ports.into_iter().map(describe).collect()
}
