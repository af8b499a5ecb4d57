//! The ways from one `[acme]` to the members, the disk and the CA.

use super::AcmeSources;
use super::holding::SharedHolding;
use super::members::{self, AcmeRound};
use super::stored::{self, StoredContent};
use super::transport::CaTransport;
use crate::config::{AcmeSettings, System, server_trust};
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::acme::attempt::OrderFailure;
use tokio::time::timeout;

/// If a read or a write takes longer, the file system hangs.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Keeper<'k> {
    pub(super) settings: AcmeSettings,
    sources: &'k AcmeSources,
    pub(super) shared: &'k SharedHolding,
    pub(super) tasks: &'k Tasks,
    file: Option<PathBuf>,
    /// Held during each read and write, so that a disk that hangs blocks only one thread.
    disk: Arc<Mutex<()>>,
    has_read: AtomicBool,
}

impl<'k> Keeper<'k> {
    pub(super) fn new(
        settings: AcmeSettings,
        sources: &'k AcmeSources,
        shared: &'k SharedHolding,
        tasks: &'k Tasks,
        disk: &Arc<Mutex<()>>,
    ) -> Self {
        let file = sources.folder.as_ref().map(|folder| stored::path(folder, &settings.subject));
        Self {
            settings,
            sources,
            shared,
            tasks,
            file,
            disk: Arc::clone(disk),
            has_read: AtomicBool::new(false),
        }
    }

    pub(super) async fn ask(&self) -> AcmeRound {
        members::ask(self.sources.cluster.as_ref(), self.shared).await
    }

    /// Takes what is newer in the file, and writes what is newer here. Returns why that has failed.
    pub(super) async fn store(&self) -> Option<String> {
        let error = match &self.file {
            Some(file) => {
                let stored = self.read_and_write(file.clone()).await;
                stored.err().map(|error| format!("{}: {error}", file.display()))
            }
            None => Some("instance.state_dir is not set".to_owned()),
        };
        let is_serving = self.sources.phase.borrow().is_ready();
        self.shared.with(|holding| {
            if let Some(error) = error.as_ref().filter(|_| holding.not_stored.is_none()) {
                tracing::warn!(
                    error,
                    "the automatic certificate cannot be stored, so this instance orders none"
                );
            }
            holding.not_stored.clone_from(&error);
            holding.can_order = is_serving && error.is_none();
        });
        error
    }

    async fn read_and_write(&self, file: PathBuf) -> io::Result<()> {
        let path = file.clone();
        let former = match self.on_disk(move || stored::read(&path)).await? {
            StoredContent::Readable(stored) => Some(*stored),
            StoredContent::Absent => None,
            StoredContent::Damaged => {
                tracing::warn!(file = %file.display(), "the stored certificate is damaged, and is replaced");
                None
            }
        };
        let is_first = !self.has_read.swap(true, Relaxed);
        let current = self.shared.with(|holding| {
            if let Some(former) = &former {
                holding.restore(former, is_first);
            }
            holding.to_store()
        });
        if former.as_ref() == Some(&current) {
            return Ok(());
        }
        self.on_disk(move || current.write(&file)).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = Arc::clone(&self.disk);
        let work = self.tasks.aside(move || disk.try_lock_for(DISK_TIMEOUT).map(|_alone| work()));
        let result = timeout(DISK_TIMEOUT, work).await.ok().flatten().flatten();
        result.unwrap_or_else(|| Err(io::Error::other("the file system hangs")))
    }

    /// A way to the CA. Its roots are read each time, because they change in the life of a process.
    pub(super) async fn transport(&self) -> Result<CaTransport, OrderFailure> {
        let ca_file = self.settings.ca_file.clone();
        let trust = self.on_disk(move || {
            // That takes a tenth of a second, for which the control thread must not stop.
            tidegate_tls::seed_random_numbers();
            server_trust(&System, ca_file.as_deref()).map_err(io::Error::other)
        });
        trust.await.map(CaTransport::new).map_err(|error| {
            let text = format!("no certificates to verify the CA's server: {error}");
            OrderFailure::new(OrderFailure::CA_UNREACHABLE, &text)
        })
    }
}
