//! Lines about clients on other brokers or pools than new ones would get, for `tidegate level` and `tidegate pools`.

use super::cell::{plain, span, text};
use serde_json::Value;

/// `tidegate level --rules --dry-run`
pub(crate) fn reassigned_line(response: &Value) -> String {
    let (pool, count) = (text(response, "pool"), response["connections"].as_u64().unwrap_or(0));
    match count {
        0 => format!("pool {pool}: all clients belong there\n"),
        1 => format!("pool {pool}: 1 client belongs to another pool\n"),
        _ => format!("pool {pool}: {count} clients belong to another pool\n"),
    }
}

/// `tidegate level`: how many connections move, or would.
pub(crate) fn level_line(pool: &Value) -> String {
    let (name, level) = (text(pool, "name"), &pool["level"]);
    let count = level["connections"].as_u64().unwrap_or(0);
    let seconds = count.div_ceil(level["rate"].as_u64().unwrap_or(1).max(1));
    match level["obstacle"].as_str() {
        Some(why) => format!("pool {name} cannot be levelled now: {}\n", plain(&why.into())),
        None if count == 0 => format!("pool {name} is level\n"),
        None => format!(
            "pool {name}: {count} of {} connections would move, in {}\n",
            text(pool, "cluster_connections"),
            span(seconds)
        ),
    }
}

/// Names the fallback pool while it serves the clients of this one.
pub(super) fn fallback(pool: &Value) -> String {
    let fallback = &pool["fallback"];
    let Some(seconds) = fallback["on_for_s"].as_u64() else {
        return String::new();
    };
    let (pool, lasts) = (text(fallback, "pool"), span(seconds));
    format!("clients go to pool {pool} for {lasts}, because no broker here took them\n")
}

/// Names the remedy where levelling would make a difference.
pub(super) fn uneven(pool: &Value) -> String {
    let count = pool["level"]["connections"].as_u64().unwrap_or(0);
    let total = pool["cluster_connections"].as_u64().unwrap_or(0);
    if count < 10 || count * 20 < total {
        return String::new();
    }
    let name = text(pool, "name");
    format!(
        "{count} connections are above their endpoints' shares: `tidegate level {name}` moves them\n"
    )
}
