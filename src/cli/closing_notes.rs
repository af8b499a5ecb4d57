//! What the commands that close clients print about the consequences. A failed query is left for
//! the command itself to report.

use super::api_client::Client;
use super::eprint_line;
use super::output::plain;
use anyhow::ensure;
use tidegate_api::views::PoolView;

/// Notes that moved clients get their wills published, if the instance holds none.
pub(super) fn note_wills(client: &Client) {
    let pools = client.pools().and_then(|pools| pools.view());
    if pools.is_ok_and(|view| !view.holds_wills) {
        eprint_line(
            "note: brokers will publish the wills of the moved clients; goodbye.hold avoids that (docs/wills.md)",
        );
    }
}

/// Warns of a `--rate` that overrides `admission`. `is_affected`: whether the command's clients may
/// come back to a pool.
pub(super) fn warn_of_rate(
    client: &Client,
    rate: Option<u32>,
    is_affected: impl Fn(&PoolView) -> bool,
) {
    let Some(rate) = rate else {
        return;
    };
    let Ok(view) = client.pools().and_then(|pools| pools.view()) else {
        return;
    };
    let consequence = if view.holds_wills {
        "brokers publish the wills of those that do not get back in"
    } else {
        "they will wait to get back in, or be refused"
    };
    for pool in view.pools.iter().filter(|pool| is_affected(pool)) {
        if let Some(max) = pool.close_rate_max.filter(|max| rate > *max) {
            eprint_line(&format!(
                "warning: --rate {rate} is above the {max} a second that admission of pool {} leaves for closed clients; \
                 {consequence}; omit --rate to avoid that",
                plain(&pool.name)
            ));
        }
    }
}

/// Fails if the `warnings` of a command name lists that are not in force. A script would otherwise
/// take a device for locked out that is back within a second.
pub(super) fn require_lists(warnings: &[String]) -> anyhow::Result<()> {
    ensure!(
        warnings.is_empty(),
        "the command has taken effect, but a changed list is not in force; correct the file that the warning names, and repeat the command"
    );
    Ok(())
}
