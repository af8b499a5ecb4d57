//! What an old process still applies of the configuration file, each time that its instance has.
//!
//! It may run for weeks. With the pools of its first day, it would probe brokers that are long gone,
//! and `level` would not move its clients to new ones. So it follows the pools that it has, and the
//! file of the gossip keys. It keeps its listeners and the pools that were removed, because it must
//! go on serving their clients.
//!
//! If the file has keys of a later release, the pools stay as they are. `empty` does not know a
//! broker that is only in a removed pool, but `kick` closes its clients by the broker's address.
//! Gossip keys that came through a pipe cannot be read again.

use super::error::ReloadError;
use super::{Reloader, transaction};
use crate::config::Config;
use crate::running::active_config::{ActiveConfig, ReloadRequest, refused};
use crate::running::pool_set::Pools;
use crate::running::pools::RunningPool;
use std::convert::Infallible;
use std::sync::Arc;
use tidegate_api::orders::ReloadOrder;
use tidegate_api::views::ReloadView;
use tidegate_brokers::discovery::Resolver;
use tidegate_gossip::Cluster;
use tidegate_relay::goodbye::Goodbyes;
use tokio::sync::mpsc;

impl Reloader {
    /// Applies changed files, and serves the reloads that the instance requests. `cluster`: the
    /// membership as an old process.
    pub(crate) async fn follow_instance(
        &mut self,
        cluster: Option<Cluster>,
        goodbyes: &Goodbyes,
        requests: &mut mpsc::Receiver<ReloadRequest>,
    ) -> Infallible {
        loop {
            let settings = self.active_config.borrow().config.cluster.clone();
            let keys_file = settings.map(|settings| settings.keys_file);
            self.files.watch_as_old_process(cluster.clone().zip(keys_file));
            let ReloadRequest { order, reply } = tokio::select! {
                never = self.files.run() => match never {},
                Some(request) = requests.recv() => request,
            };
            let view = match order {
                ReloadOrder::Take => self.follow_file(goodbyes).await.unwrap_or_else(|error| {
                    // A later release has keys that this one does not know.
                    let why = error.mistakes().into_iter().next();
                    tracing::info!(why, "this old process keeps its pools as they are");
                    refused(error.mistakes())
                }),
                ReloadOrder::Check => refused(vec!["this is an old process".to_owned()]),
            };
            // The requester may have disconnected.
            reply.send(view).ok();
        }
    }

    async fn follow_file(&mut self, goodbyes: &Goodbyes) -> Result<ReloadView, ReloadError> {
        // A pipe cannot be read again.
        let Some(path) = self.path.clone().filter(|path| !tidegate_runtime::files::is_stream(path))
        else {
            return Ok(ReloadView::default());
        };
        let new = transaction::load(path).await?;
        let running = Arc::clone(&self.active_config.borrow());
        let dns_changed = running.config.dns != new.dns;
        if dns_changed {
            self.pool_deps.resolver.store(Arc::new(Resolver::new(&new.dns)));
        }
        let change = |pool: &RunningPool| {
            let settings = new.pools.iter().find(|one| one.pool.name == pool.pool.name());
            settings.map_or_else(
                || pool.clone(),
                |settings| self.pool_deps.change(pool, &new, settings, dns_changed),
            )
        };
        self.pools.change(|before| Pools {
            current: before.current.iter().map(change).collect(),
            leaving: before.leaving.clone(),
        });
        let Config { drain, goodbye, dns, cluster, .. } = new;
        goodbyes.configure(goodbye.clone());
        let config = Config { drain, goodbye, dns, cluster, ..running.config.clone() };
        self.active_config.send_replace(ActiveConfig::new(&config, running.digest));
        self.files.reset();
        tracing::info!("this old process has applied the pools of the file");
        Ok(ReloadView { taken: true, ..ReloadView::default() })
    }
}
