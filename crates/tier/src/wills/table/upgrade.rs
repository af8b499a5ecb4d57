//! What a table does for an upgrade. The new process has the keys of the old one's entries, so that
//! members and clients find those there, until it has taken over the holds and the sessions.

use super::{Entry, EntryKind, EntryNumber, WillTable};
use crate::endpoint::EndpointId;
use crate::wills::{ClientKeys, ClosedClient};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

/// A change of the keys, for the next process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// An entry was added, with these keys.
    Added(EntryNumber, ClientKeys),
    /// An entry was removed.
    Removed(EntryNumber),
}

/// The arguments of [`WillTable::add_hold`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningHold {
    /// The pool.
    pub pool: Arc<str>,
    /// The client.
    pub client: ClosedClient,
    /// From the beginning of the connection to that of its close.
    pub lasted: Range<Instant>,
}

/// The arguments of [`WillTable::add_session`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwaitedSession {
    /// The client.
    pub keys: ClientKeys,
    /// The broker that has the session.
    pub endpoint: EndpointId,
    /// When the closed connection began.
    pub connected_at: Instant,
    /// When the client should be back.
    pub due_at: Instant,
}

impl WillTable {
    /// Adds the keys of an entry of the old process. They stay until [`Self::finish`].
    pub fn add_predecessor(&mut self, keys: ClientKeys) -> EntryNumber {
        let kind = EntryKind::Predecessor;
        self.insert(Entry { keys, connected_at: None, closed_at: None, kind })
    }

    /// Starts or stops recording changes. A start records all entries as added.
    pub fn record_changes(&mut self, is_on: bool) {
        let all = self.entries.iter().map(|(number, entry)| KeyChange::Added(*number, entry.keys));
        self.changes = is_on.then(|| all.collect());
    }

    /// The changes since the last call.
    pub fn take_changes(&mut self) -> Vec<KeyChange> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// A hold that has not finished.
    pub fn running_hold(&self, number: EntryNumber) -> Option<RunningHold> {
        let Entry { kind: EntryKind::Hold(hold), connected_at, closed_at, .. } =
            self.entries.get(&number)?
        else {
            return None;
        };
        let lasted = (*connected_at)?..(*closed_at)?;
        Some(RunningHold { pool: Arc::clone(&hold.pool), client: hold.client, lasted })
    }

    /// Removes the sessions, for which the new process waits from now on.
    pub fn take_sessions(&mut self) -> Vec<AwaitedSession> {
        let sessions = self.entries.iter().filter_map(|(number, entry)| {
            let EntryKind::Session { endpoint, due_at } = entry.kind else { return None };
            let connected_at = entry.connected_at?;
            Some((*number, AwaitedSession { keys: entry.keys, endpoint, connected_at, due_at }))
        });
        let (numbers, sessions): (Vec<_>, _) = sessions.unzip();
        for number in numbers {
            self.remove(number);
        }
        sessions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wills::WillKey;
    use std::time::Duration;

    #[test]
    fn a_session_is_awaited_by_one_table_at_a_time() {
        let (now, broker) =
            (crate::fixtures::start(), EndpointId("10.0.0.1:1883".parse().unwrap()));
        let keys = ClientKeys { id: WillKey::of_id("meter"), ..ClientKeys::default() };
        let (mut old, mut new) = (WillTable::default(), WillTable::default());
        old.add_session(keys, broker, now, now + Duration::from_secs(30));
        let hold = old.add_hold("emqx", ClosedClient::default(), Some(now..now));
        for AwaitedSession { keys, endpoint, connected_at, due_at } in old.take_sessions() {
            new.add_session(keys, endpoint, connected_at, due_at);
        }
        assert_eq!(
            [old.sessions_away(broker, now), new.sessions_away(broker, now)].map(|it| it.awaited),
            [0, 1]
        );
        assert_eq!(old.running_hold(hold).map(|hold| hold.pool), Some("emqx".into()));
    }
}
