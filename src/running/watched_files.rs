//! The admin API's side of the watch on files. `process::watch` runs the other side.

use super::active_config::ActiveConfig;
use super::listeners::ActiveListeners;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tidegate_api::member_reply::FilesReply;
use tidegate_runtime::metrics::{self, DescriptorEncoder, Families, LiveCollector, Metrics};
use tidegate_tls::TlsCollector;
use tokio::sync::{mpsc, oneshot, watch};

/// The watch answers a request within this time, also if files are still loading. Another member
/// would not wait for the whole time that a list takes to settle, so it asks again.
pub(crate) const ANSWER_TIME: Duration = Duration::from_millis(400);

/// As many as the admin API and the other members may have under way.
const REQUESTS_MAX: usize = 256;

/// The keys of the read token and the write token, which also name them as owners of files.
pub(crate) const TOKEN_KEYS: [&str; 2] = ["admin.token_file", "admin.write_token_file"];

/// What is wrong with a changed file. Listeners keep count of their own unusable files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileFault {
    UnusableToken,
    /// The file of a token has had no usable one for ten seconds, or since the start.
    WithdrawnToken,
    UnusableBrokerTls,
    /// A `deny_file` has become empty. A failed download looks the same, and opens the listener to
    /// all addresses.
    EmptiedDenyFile,
}

/// Faults by the owner of the file, such as "pool emqx".
type FileFaults = Arc<Mutex<BTreeMap<String, FileFault>>>;

/// The metric of the withdrawn tokens.
#[derive(Debug)]
struct TokenCollector(FileFaults);

impl metrics::Collector for TokenCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let rows = TOKEN_KEYS.map(|key| {
            let is_withdrawn = self.0.lock().get(key) == Some(&FileFault::WithdrawnToken);
            ([("key", key)], u64::from(is_withdrawn))
        });
        Families::new(encoder).gauge(
            "tidegate_admin_token_withdrawn",
            "1 while the file of this key has no usable token, so that the token is refused",
            rows,
        )
    }
}

/// The watch's end of a [`FileWatchHandle`].
pub(crate) struct FileWatchLink {
    /// Requests to load changed files, each as the place for its answer.
    pub(crate) requests: mpsc::Receiver<oneshot::Sender<FilesReply>>,
    pub(crate) faults: FileFaults,
}

#[derive(Clone)]
pub(crate) struct FileWatchHandle {
    requests: mpsc::Sender<oneshot::Sender<FilesReply>>,
    pub(crate) faults: FileFaults,
}

impl FileWatchHandle {
    pub(crate) fn new() -> (Self, FileWatchLink) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let link = FileWatchLink { requests: receiver, faults: FileFaults::default() };
        (Self { requests, faults: Arc::clone(&link.faults) }, link)
    }

    /// Adds the metrics of the tokens, and of the certificates of the listeners and the admin API.
    pub(crate) fn register(
        &self,
        metrics: &Metrics,
        listeners: &ActiveListeners,
        active_config: watch::Receiver<Arc<ActiveConfig>>,
    ) {
        metrics.collector(Box::new(TokenCollector(Arc::clone(&self.faults))));
        let listeners = Arc::clone(listeners);
        metrics.collector(Box::new(LiveCollector(move || {
            let of_admin = active_config.borrow().config.admin.tls.clone().map(|tls| tls.store);
            let listeners = listeners.load();
            let of_listeners = listeners.iter().filter_map(|listener| listener.store.clone());
            TlsCollector(of_listeners.chain(of_admin).collect())
        })));
    }

    /// Has the changed client CAs, revocation lists and address lists loaded, and reports those
    /// that are not in force afterwards.
    pub(crate) async fn load(self) -> FilesReply {
        let (reply, answer) = oneshot::channel();
        let asking = async {
            self.requests.send(reply).await.ok()?;
            answer.await.ok()
        };
        match tokio::time::timeout(2 * ANSWER_TIME, asking).await {
            // Without a watch, the process is ending.
            Ok(answer) => answer.unwrap_or_default(),
            Err(_elapsed) => FilesReply {
                loading: vec!["the instance is busy, probably with a reload".to_owned()],
                unusable: Vec::new(),
            },
        }
    }
}
