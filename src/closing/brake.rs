//! Connects the brakes of the jobs with the table that recognises returning clients, and reports
//! their pauses. The rule is in `tidegate_tier::closing::brake`.

use super::closer::Closer;
use super::selection::{AnnouncedCloses, SelectedConnection};
use tidegate_runtime::clock::now;
use tidegate_tier::closing::brake::{BrakePause, MoveBrake};
use tidegate_tier::closing::job::JobKey;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::problems::{Problem, ProblemCause, Severity};

impl Closer {
    /// Closes a connection in the next step, for a job that follows its clients. By then the other
    /// members know the client, which may be back at one of them within a millisecond. `false`: it
    /// has ended, or another job was first.
    pub(super) fn announce(
        &self,
        key: &JobKey,
        connection: SelectedConnection,
        brake: Option<&mut MoveBrake>,
        announced: &mut AnnouncedCloses,
    ) -> bool {
        let Some((id, connected_at)) = connection.chosen.client_key() else {
            return self.close(key.cause, &connection);
        };
        let place = (connection.worker, connection.chosen.key());
        let is_open = !announced.contains_key(&place)
            && self.worker_slots[connection.worker].registry.can_close(&connection.chosen);
        if is_open {
            let client = self.goodbyes.returns.expect_move(key.tag(), id, connected_at);
            if let Some(brake) = brake {
                brake.record_close(client);
            }
            announced.insert(place, (key.cause, connection));
        }
        is_open
    }

    pub(super) fn close_announced(&self, announced: &mut AnnouncedCloses) {
        for (cause, connection) in std::mem::take(announced).into_values() {
            self.close(cause, &connection);
        }
    }

    fn pauses(&self) -> Vec<(JobKey, BrakePause)> {
        let table = self.table.lock();
        table.iter().filter_map(|(key, job)| Some((key.clone(), job.pause()?))).collect()
    }

    /// Why a job that empties this broker is paused.
    pub(crate) fn pause_at(&self, pool: &str, broker: EndpointId) -> Option<BrakePause> {
        let target = broker.to_string();
        let mut pauses = self.pauses().into_iter();
        let found = pauses.find(|(key, _)| {
            key.pool.as_deref() == Some(pool) && key.target.as_ref() == Some(&target)
        });
        found.map(|(_, pause)| pause)
    }

    /// One problem for each paused job.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.pauses().into_iter().map(|(JobKey { cause, pool, target }, pause)| {
            let place = match (&target, &pool) {
                (Some(broker), _) => format!("broker {broker}"),
                (None, pool) => format!("pool {}", pool.as_deref().unwrap_or_default()),
            };
            let text = format!(
                "moving the clients of {place} ({}) is paused: those that were closed do not get in elsewhere",
                cause.label()
            );
            let advice = if pause.has_denials {
                "the other clients stay connected; `tidegate why CLIENT` shows which broker denies the closed ones. When that is \
                 corrected, the move goes on within 8 minutes, or at once with `tidegate level` (`--rules` for a move between pools)"
            } else {
                "the other clients stay connected, and the move goes on when the closed ones get in; `tidegate why CLIENT` shows \
                 the cause, and `tidegate empty` moves clients regardless"
            };
            Problem {
                pool,
                broker: target,
                for_s: Some(now().saturating_duration_since(pause.since).as_secs()),
                ..Problem::new(ProblemCause::JobPaused, Severity::Error, text, advice)
            }
        })
    }
}
