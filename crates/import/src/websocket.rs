//! What HAProxy and NGINX do with the request for a WebSocket without being told, and tidegate only
//! with a setting.
//!
//! Brokers still get a client's `Authorization`, `Cookie`, `Origin` and `User-Agent`, and behind
//! HAProxy its `Host` (`ws.headers`). Requests may be as large as before (`ws.headers_bytes_max`).

use crate::ledger::Statement;
use crate::model::DraftListener;

/// Headers by which brokers accept or refuse a client.
pub(crate) const ACCESS_HEADERS: [&str; 3] = ["authorization", "cookie", "origin"];

/// The headers that brokers usually read. HAProxy and NGINX pass on all headers, but tidegate only
/// those in a list.
pub(crate) fn passed_headers() -> Vec<String> {
    ACCESS_HEADERS.into_iter().chain(["host", "user-agent"]).map(str::to_owned).collect()
}

/// The comment for a header that the source sets itself.
pub(crate) const CHANGED_HEADER: &str = "brokers get only the headers of the handshake, X-Forwarded-*, and the client's own ones in ws.headers of the pool";

/// The comment for one of [`ACCESS_HEADERS`] that the source changes for some clients.
pub(crate) const CHANGED_ACCESS_HEADER: &str = "brokers may refuse clients by this header, and tidegate can only pass it on unchanged or leave it out: ws.headers of the pool";

/// Whether a line sets or tests the subprotocol `mqtt`, which shows MQTT on any port and path.
pub(crate) fn names_subprotocol(line: &Statement) -> bool {
    let text = line.words.join(" ").to_ascii_lowercase();
    text.split_once("sec-websocket-protocol").is_some_and(|(_, value)| value.contains("mqtt"))
}

/// Sets the limit of the source, and explains which headers are lost. `request_bytes_max`: the
/// size of its buffers for a request.
pub(crate) fn apply_defaults(listener: &mut DraftListener, request_bytes_max: u64) {
    let kibibytes = request_bytes_max.div_ceil(1024).clamp(1, 64);
    listener.settings.set("ws.headers_bytes_max", format!("{kibibytes}KiB"));
    let text = "brokers got all of a client's headers, and now get those in ws.headers of the pool, so add any other that they read. X-Forwarded-For has the client's address, and no earlier entries";
    listener.notes.explain(listener.pos, "headers", text);
}
