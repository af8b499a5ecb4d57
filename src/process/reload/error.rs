//! Why a reload has changed nothing.

use crate::admin::{AdminBindError, AdminStartError};
use crate::config::ConfigErrors;
use crate::process::listener_set::ListenerError;
use crate::process::side_servers::SideBindError;
use std::io;
use std::time::Duration;
use tidegate_api::views::ChangeView;
use tidegate_gossip::ClusterError;
use tidegate_runtime::error_chain::Chain;

#[derive(Debug)]
pub(super) enum ReloadError {
    /// The file has mistakes.
    Config(ConfigErrors),
    /// The file has changes that need a restart.
    Restart(Vec<ChangeView>),
    Listeners(Vec<ListenerError>),
    AdminBind(AdminBindError),
    AdminStart(AdminStartError),
    SideBind(SideBindError),
    SideServer(io::Error),
    Cluster(ClusterError),
    /// The files were not read within this time.
    Timeout(Duration),
    Panicked,
}

impl ReloadError {
    /// One line for each mistake.
    pub(super) fn mistakes(&self) -> Vec<String> {
        match self {
            Self::Config(errors) => errors.mistakes.iter().map(ToString::to_string).collect(),
            Self::Restart(changes) => {
                changes.iter().map(|change| format!("{change}; this needs a restart")).collect()
            }
            Self::Listeners(errors) => errors.iter().flat_map(listener_mistakes).collect(),
            Self::AdminBind(error) => vec![Chain(error).to_string()],
            Self::AdminStart(error) => vec![Chain(error).to_string()],
            Self::SideBind(error) => vec![Chain(error).to_string()],
            Self::SideServer(error) => vec![Chain(error).to_string()],
            Self::Cluster(error) => vec![Chain(error).to_string()],
            Self::Timeout(limit) => {
                vec![format!("the files were not read within {} s", limit.as_secs())]
            }
            Self::Panicked => vec!["internal error; see the log".to_owned()],
        }
    }
}

fn listener_mistakes(error: &ListenerError) -> Vec<String> {
    match error {
        ListenerError::Certificate { source, .. } => {
            source.mistakes.iter().map(ToString::to_string).collect()
        }
        ListenerError::Bind(_) | ListenerError::List { .. } => vec![Chain(error).to_string()],
    }
}
