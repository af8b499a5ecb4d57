//! The composition root: builds, starts and stops the parts of an instance.
//!
//! Reading order:
//! - `instance` starts the threads, `control` the parts on the control thread, `signals` and `lifecycle` end it.
//! - `listeners` has the sockets that accept clients, `bans` refuses clients, `client_id_conflicts` reports duplicate client ids.
//! - `tier` connects the instance to the other members.
//! - `reload` and `watch` change a running instance, `upgrade` replaces its process.
//! - `api` is the backend of the admin API, `history` has its plots, `systemd` the service. `start`, `host`, `sandbox` and
//!   `peer_check` are for the start and for `tidegate check`.

mod admin_server;
mod api;
pub(crate) mod bans;
mod client_id_conflicts;
mod control;
mod control_loop;
mod history;
mod host;
mod instance;
mod lifecycle;
mod listeners;
mod peer_check;
mod reload;
mod sandbox;
mod signals;
mod start;
mod systemd;
mod tier;
mod upgrade;
mod watch;

pub use crate::running::phase::InstancePhase;
pub use host::{Host, HostFinding};
pub use instance::Instance;
pub use listeners::ListenerError;
pub use peer_check::check_peers;
pub use signals::SignalHandlers;
pub use start::{Signals, StartError};
pub use systemd::service::{Program, RELOAD, WATCHDOG_VARIABLE, reload_socket_path};
pub use upgrade::handover::HandoverError;

use crate::config::LoadedConfig;
use crate::log;
use crate::running::limits;
use std::path::PathBuf;

/// Runs one instance until it has drained after SIGTERM or SIGINT.
pub fn run(loaded: &LoadedConfig, path: PathBuf, handlers: SignalHandlers) -> anyhow::Result<()> {
    let sandbox = sandbox::enter(&loaded.config, &path);
    let _writer = log::start(&loaded.config.log.level, loaded.config.log.format);
    log::log_panics();
    for line in sandbox {
        line();
    }
    reload::log_warnings(&loaded.warnings);
    let signals = Signals::Handle { path, digest: loaded.digest, handlers };
    let instance = match Instance::start(&loaded.config, signals) {
        Err(StartError::Stopped) => {
            tracing::info!("stopped before the takeover: the running instance continues");
            return Ok(());
        }
        started => started.map_err(start_failure)?,
    };
    systemd::notify::ready();
    anyhow::ensure!(instance.wait(), "a worker thread panicked");
    Ok(())
}

/// Adds a hint for "too many open files": the kernel reports it for the last file, but the sum is the problem.
fn start_failure(error: StartError) -> anyhow::Error {
    let hint = limits::is_out_of_descriptors(&error).then(|| {
        format!(
            "cannot start with {} open files (ulimit -Hn, LimitNOFILE): each worker takes two and one per listener; \
             raise the limit or lower instance.workers",
            limits::descriptors_max()
        )
    });
    let hint = hint.unwrap_or_else(|| "cannot start".to_owned());
    anyhow::Error::new(error).context(hint)
}
