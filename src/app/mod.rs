//! The composition root: builds the parts of an instance and connects them. It decides nothing.
//!
//! `instance` starts the threads, `control` starts the parts on the control thread, `assembly`
//! builds them, and `start` has the parameters and errors of a start.

pub(crate) mod assembly;
mod control;
mod instance;
mod start;

pub use crate::acme::ChallengeBindError;
pub use crate::name_server::NameBindError;
pub use crate::running::phase::InstancePhase;
pub use instance::Instance;
pub use start::{Signals, StartError};

use crate::config::LoadedConfig;
use crate::process::start_failure::start_failure;
use crate::process::{SignalHandlers, reload, sandbox, systemd};
use std::path::PathBuf;
use tidegate_runtime::log;

/// Runs one instance until it has drained after SIGTERM or SIGINT.
pub fn run(loaded: &LoadedConfig, path: PathBuf, handlers: SignalHandlers) -> anyhow::Result<()> {
    let sandbox = sandbox::enter(&loaded.config, &path);
    let settings = &loaded.config.log;
    let _writer = log::start(&settings.level, settings.format, &loaded.config.instance.name);
    log::log_panics();
    for line in sandbox {
        line();
    }
    reload::log_warnings(&loaded.warnings);
    for lockout in &loaded.config.lockouts {
        tracing::error!(error = %lockout, "configuration error that keeps some clients out");
    }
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
