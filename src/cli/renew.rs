//! `tidegate renew`: orders the tier's certificate now, and waits for the result.

use super::remote::AdminArgs;
use anyhow::{Context as _, bail};
use clap::Args;
use std::time::Duration;
use tidegate_api::acme::AcmeView;
use tidegate_runtime::clock::utc;
use tidegate_tier::acme::ATTEMPT_TIMEOUT_S;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The instance may wait for another one's order, makes its own, and revokes.
const WAIT_MAX: Duration = Duration::from_secs(4 * ATTEMPT_TIMEOUT_S);

#[derive(Debug, Args)]
pub(super) struct RenewArgs {
    /// The key has leaked: also revoke the certificate, and replace the CA account. Change the
    /// gossip key first
    #[arg(long)]
    leaked: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn renew(args: &RenewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    let mut response = client.renew(args.leaked)?;
    for _ in 0..WAIT_MAX.as_millis() / POLL_INTERVAL.as_millis() {
        let renewal = response.view()?.renewal;
        let renewal =
            renewal.context("the instance has restarted; `tidegate top` shows the certificate")?;
        if let Some(error) = renewal.error {
            bail!("{error}");
        }
        if renewal.done {
            admin.show(&response, lines)?;
            if !renewal.unconfirmed.is_empty() {
                bail!(
                    "not confirmed by {}; an instance needs this release, the same [acme], and a way to the others to get the certificate",
                    renewal.unconfirmed.join(", ")
                );
            }
            return Ok(());
        }
        #[expect(clippy::disallowed_methods, reason = "a command has nothing else to do")]
        std::thread::sleep(POLL_INTERVAL);
        response = client.acme()?;
    }
    bail!("the renewal has not ended; `tidegate top` shows its progress")
}

fn lines(view: &AcmeView) -> String {
    let until = view.expires_at.map(utc).unwrap_or_default();
    let renewed = format!(
        "renewed the certificate for {}; it is valid until {until}\n",
        view.names.join(", ")
    );
    if view.renewal.as_ref().is_some_and(|renewal| renewal.leaked) {
        return renewed + "the former certificate is revoked, and its account is closed\n";
    }
    renewed
}
