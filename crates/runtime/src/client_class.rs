//! Classes of MQTT clients by what a disconnect means for them: their session, and the will that
//! others receive.

/// The class of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientClass {
    version: usize,
    session: usize,
    will: usize,
}

const VERSIONS: [&str; 3] = ["3.1", "3.1.1", "5.0"];
const SESSIONS: [&str; 2] = ["clean", "kept"];
const WILLS: [&str; 3] = ["none", "delayed", "immediate"];

impl ClientClass {
    /// The number of classes.
    pub const COUNT: usize = VERSIONS.len() * SESSIONS.len() * WILLS.len();

    /// `level`: of the CONNECT, possibly with a bridge bit. `will_delay_s`: seconds until a lost
    /// client's will is published, if it has one.
    pub fn new(level: u8, keeps_session: bool, will_delay_s: Option<u32>) -> Self {
        Self {
            version: usize::from(level & 0x7f).saturating_sub(3).min(VERSIONS.len() - 1),
            session: usize::from(keeps_session),
            will: will_delay_s.map_or(0, |delay_s| if delay_s > 0 { 1 } else { 2 }),
        }
    }

    /// All classes, in the order of [`ClientClass::index`].
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(|index| Self {
            version: index / (SESSIONS.len() * WILLS.len()),
            session: index / WILLS.len() % SESSIONS.len(),
            will: index % WILLS.len(),
        })
    }

    /// A number below [`ClientClass::COUNT`].
    pub const fn index(self) -> usize {
        (self.version * SESSIONS.len() + self.session) * WILLS.len() + self.will
    }

    /// "3.1", "3.1.1" or "5.0".
    pub const fn version(self) -> &'static str {
        VERSIONS[self.version]
    }

    /// "kept" if the session outlives the connection, else "clean".
    pub const fn session(self) -> &'static str {
        SESSIONS[self.session]
    }

    /// 0 without a will, 1 with a delayed one, 2 with an immediate one.
    pub const fn will_rank(self) -> usize {
        self.will
    }

    /// "none"; "immediate" if the broker publishes the will as soon as the connection is lost, else
    /// "delayed".
    pub const fn will(self) -> &'static str {
        WILLS[self.will]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_has_its_index_and_its_labels() {
        for (index, class) in ClientClass::all().enumerate() {
            assert_eq!(class.index(), index);
        }
        let labels = |class: ClientClass| [class.version(), class.session(), class.will()];
        assert_eq!(labels(ClientClass::new(4, false, None)), ["3.1.1", "clean", "none"]);
        assert_eq!(labels(ClientClass::new(0x85, true, Some(9))), ["5.0", "kept", "delayed"]);
        assert_eq!(labels(ClientClass::new(3, true, Some(0))), ["3.1", "kept", "immediate"]);
    }
}
