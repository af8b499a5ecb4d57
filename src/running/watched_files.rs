//! The admin API's side of the watch on files. `process::watch` runs the other side.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tidegate_api::member_reply::FilesReply;
use tokio::sync::{mpsc, oneshot};

/// The watch answers a request within this time, also if files are still loading. Another member
/// would not wait for the whole time that a list takes to settle, so it asks again.
pub(crate) const ANSWER_TIME: Duration = Duration::from_millis(400);

/// As many as the admin API and the other members may have under way.
const REQUESTS_MAX: usize = 256;

/// What is wrong with a changed file. Listeners keep count of their own unusable files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileFault {
    UnusableToken,
    /// The file of a token is missing or empty.
    WithdrawnToken,
    UnusableBrokerTls,
    /// A `deny_file` has become empty. A failed download looks the same, and opens the listener to
    /// all addresses.
    EmptiedDenyFile,
}

/// Faults by the owner of the file, such as "pool emqx".
type FileFaults = Arc<Mutex<BTreeMap<String, FileFault>>>;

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
