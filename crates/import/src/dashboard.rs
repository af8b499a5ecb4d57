//! The web interface of the brokers, which many deployments route beside MQTT.
//!
//! If the source sends all requests of a port there, a listener that forwards bytes does the same.
//! If it has rules, the port is left to it. That is no failure of the import, because no MQTT
//! client is affected.

use crate::model::{DraftConfig, DraftEntry};
use crate::note::Notes;
use crate::ports::UnconvertedPort;

const FORWARDED: &str = "the dashboard is forwarded without reading HTTP, so it gets no X-Forwarded-For, and headers of requests and responses stay as they are; remove this listener if you do not need it";

/// The comment for a dashboard that is not converted.
pub(crate) const HAS_RULES: &str = "leads to the brokers' dashboard, with rules or settings that a listener with protocol = \"tcp\" would not apply: not converted; keep the former proxy for it, or write such a listener";

/// How the output names the port of such a dashboard.
pub(crate) const LEFT_OUT: &str = "the brokers' dashboard, with rules";

/// Adds the TODO of each dashboard, and replaces one that would be commented out by a comment.
pub(crate) fn report(config: &mut DraftConfig<'_>) {
    for entry in &mut config.entries {
        let DraftEntry::Listener(listener) = entry else { continue };
        if !listener.is_dashboard {
            continue;
        }
        if listener.notes.closes() {
            let mut notes = Notes::default();
            notes.todo(listener.pos, &listener.origin, HAS_RULES);
            config.unconverted.push(UnconvertedPort::tcp(listener.pos, &listener.bind, LEFT_OUT));
            *entry = DraftEntry::Comments(notes);
        } else {
            listener.notes.todo(listener.pos, &listener.origin, FORWARDED);
        }
    }
}
