//! Stores operators' orders in a file, so that they survive a restart of all instances at once.
//! Each member stores the orders of all.
//!
//! A file that cannot be read is never overwritten, because its orders may exist nowhere else. For
//! the same reason, a copy stays of one that is so old that other members' orders may replace it.

use crate::config::Config;
use crate::running::folders::state_folder;
use serde::{Deserialize, Serialize};
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::wall_ms;
use tidegate_runtime::files::{self, LIST_BYTES_MAX};
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families};
use tidegate_tier::orders::book::{OrdersView, StoredOrders};
use tidegate_tier::orders::freshness::{Downtime, Freshness};
use tidegate_tier::orders::lifted::LiftedOrders;
use tidegate_tier::orders::{Order, RETENTION_MS};
use tokio::sync::watch;

/// How often a running instance updates the time in the file. Orders in an older file may have been
/// revoked and forgotten elsewhere.
const REFRESH: Duration = Duration::from_secs(3600);

/// The pause after a failed write, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Most orders named in a log line about a failed write.
const LOGGED_ORDERS_MAX: usize = 5;

/// The ending of all instances' files. All of them are read, because a container's name changes
/// with each start.
const SUFFIX: &str = ".orders.json";

#[derive(Serialize, Deserialize)]
struct SavedOrders {
    /// `cluster.id`; `None` without a cluster. Several clusters may use one folder.
    #[serde(default)]
    cluster: Option<String>,
    /// Unix milliseconds.
    saved_ms: u64,
    orders: Vec<Order>,
    #[serde(default, skip_serializing_if = "LiftedOrders::is_empty")]
    lifted: LiftedOrders,
    /// Set for two weeks after the orders were restored from an old file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    downtime: Option<Downtime>,
    /// See [`Freshness::Blank`]. The file then only has automatic bans.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    blank: bool,
}

impl SavedOrders {
    /// Whether orders that were removed after this file was saved may be forgotten at that time.
    const fn is_outdated_at(&self, at_ms: u64) -> bool {
        self.saved_ms.saturating_add(RETENTION_MS) < at_ms
    }
}

/// A file whose orders are not in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnreadableFile {
    pub(crate) path: PathBuf,
    pub(crate) error: String,
}

/// What is wrong with the stored orders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreState {
    /// The error of the last attempt to write.
    pub(crate) error: Option<String>,
    /// The files that could not be read at the start, until they are moved away.
    pub(crate) unreadable: Vec<UnreadableFile>,
}

#[derive(Clone, Debug)]
pub(crate) struct OrderFile {
    path: PathBuf,
    cluster: Option<String>,
}

/// Exports whether the orders are stored.
#[derive(Debug)]
pub(crate) struct StoreErrorCollector(pub(crate) watch::Receiver<StoreState>);

impl Collector for StoreErrorCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        Families::new(encoder).gauge(
            "tidegate_orders_unstored",
            "1 while runtime overrides cannot be stored, for example on a full disk",
            [([], i64::from(self.0.borrow().error.is_some()))],
        )
    }
}

impl OrderFile {
    /// `None`: there is no folder for the state.
    pub(crate) fn of(config: &Config, configuration: Option<&Path>) -> Option<Self> {
        let folder = state_folder(config, configuration)?;
        let name = format!("{}{SUFFIX}", config.instance.name);
        Some(Self {
            path: folder.join(name),
            cluster: config.cluster.as_ref().map(|cluster| cluster.id.clone()),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The files of other members that have used this folder.
    fn other_paths(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.path.parent().filter(|_| self.cluster.is_some()).map(std::fs::read_dir);
        let paths = entries.into_iter().flatten().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| path.to_string_lossy().ends_with(SUFFIX) && *path != self.path)
    }

    /// Reads the orders stored by earlier runs of this instance, and by other members that used
    /// this folder. `is_upgrade`: a running process has handed over newer ones than any old file.
    pub(crate) fn read(&self, is_upgrade: bool) -> (StoredOrders, Vec<UnreadableFile>) {
        let mut files = Vec::new();
        let mut unreadable = Vec::new();
        for path in [self.path.clone()].into_iter().chain(self.other_paths()) {
            match load(&path) {
                Ok(saved) => files.extend(
                    saved.filter(|saved| path == self.path || saved.cluster == self.cluster),
                ),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "cannot read runtime overrides");
                    unreadable.push(UnreadableFile { path, error: error.to_string() });
                }
            }
        }
        let now_ms = wall_ms();
        files.retain(|file| !(is_upgrade && file.is_outdated_at(now_ms)));
        (combine(files, now_ms), unreadable)
    }

    /// Replaces the file atomically. `is_unread`: it could not be read at the start, so it stays
    /// even if it has been repaired since.
    fn write(&self, view: &OrdersView, is_unread: bool) -> io::Result<()> {
        let Some(former) = load(&self.path).ok().filter(|former| former.is_none() || !is_unread)
        else {
            return Err(io::Error::other(
                "the file could not be read, and stays until it is moved away",
            ));
        };
        // An empty table is only stored to replace older files.
        if view.all.is_empty() && former.is_none() && self.other_paths().next().is_none() {
            return Ok(());
        }
        let saved_ms = wall_ms();
        let may_be_replaced = |former: &SavedOrders| {
            self.cluster.is_some()
                && former.is_outdated_at(saved_ms)
                && former.orders.iter().any(|order| order.word.is_active(saved_ms))
        };
        if let Some(former) = former.filter(may_be_replaced) {
            let copy = self.path.with_extension(format!("json.old-{}", former.saved_ms / 1000));
            files::write_private(&copy, &files::read(&self.path, LIST_BYTES_MAX)?, true)?;
            tracing::warn!(
                copy = %copy.display(),
                "the stored runtime overrides are older than a week, so they only apply unless there are much newer ones; \
                 `tidegate bans` and `tidegate drains` show what is in force"
            );
        }
        let saved = SavedOrders {
            cluster: self.cluster.clone(),
            saved_ms,
            orders: Vec::clone(&view.all),
            lifted: view.lifted.clone(),
            downtime: view.freshness.downtime(),
            blank: view.freshness == Freshness::Blank,
        };
        // Bans name clients and have the operators' reasons, which the API shows only to some.
        files::write_private(&self.path, &serde_json::to_vec_pretty(&saved)?, true)
    }

    /// Drops the files that have been moved away, or that their own instance has replaced.
    fn still_unreadable(&self, mut files: Vec<UnreadableFile>) -> Vec<UnreadableFile> {
        files.retain(|file| match load(&file.path) {
            Ok(saved) => saved.is_some() && file.path == self.path,
            Err(_) => true,
        });
        files
    }

    /// Writes the orders after each change, and updates `state` after each attempt.
    pub(crate) async fn store_changes(
        self,
        mut view: watch::Receiver<Arc<OrdersView>>,
        state: watch::Sender<StoreState>,
    ) {
        let mut written = Arc::clone(&view.borrow_and_update());
        let mut has_failed = false;
        let mut refresh = tokio::time::interval(REFRESH);
        let mut recheck = tokio::time::interval(RETRY_INTERVAL);
        loop {
            let unreadable = state.borrow().unreadable.clone();
            let is_unread = unreadable.iter().any(|file| file.path == self.path);
            let is_due = tokio::select! {
                changed = view.changed() => if changed.is_ok() { false } else { return },
                _ = refresh.tick() => true,
                _ = recheck.tick(), if !unreadable.is_empty() => {
                    let file = self.clone();
                    let check = tokio::task::spawn_blocking(move || file.still_unreadable(unreadable));
                    if let Ok(left) = check.await {
                        state.send_if_modified(|state| {
                            std::mem::replace(&mut state.unreadable, left) != state.unreadable
                        });
                    }
                    continue;
                }
            };
            let now = Arc::clone(&view.borrow_and_update());
            let is_blank = now.all.is_empty() && now.freshness == Freshness::Blank;
            let is_written = now.all == written.all && now.freshness == written.freshness;
            if is_blank || is_written && !is_due {
                continue;
            }
            let before = std::mem::replace(&mut written, Arc::clone(&now));
            let file = self.clone();
            // A file system that hangs only blocks this thread, and the exit for one second.
            let write = tokio::task::spawn_blocking(move || file.write(&now, is_unread));
            let failure = write.await.unwrap_or(Ok(())).err();
            if let Some(error) = &failure {
                refresh.reset_after(RETRY_INTERVAL);
                if !has_failed {
                    let new = written.all.iter().filter(|order| !before.all.contains(order));
                    let new: Vec<_> = new.take(LOGGED_ORDERS_MAX).map(Order::to_string).collect();
                    tracing::warn!(
                        file = %self.path.display(),
                        %error,
                        orders = new.join(", "),
                        "runtime overrides cannot be stored: a restart of all instances at once would lose them; free disk space, \
                         or set instance.state_dir"
                    );
                }
            }
            has_failed = failure.is_some();
            let file = self.path.display();
            state.send_modify(|state| {
                state.unreadable.retain(|file| has_failed || file.path != self.path);
                state.error = failure.map(|error| {
                    format!(
                        "{file}: {error}; it will not outlive a restart of all instances at once"
                    )
                });
            });
        }
    }
}

/// The orders of the newest file, however old it is, and of those whose removals it still knows.
/// Former containers leave their files behind for good.
fn combine(mut files: Vec<SavedOrders>, now_ms: u64) -> StoredOrders {
    let mut freshness = Freshness::Blank;
    if let Some(newest) = files.iter().filter(|file| !file.blank).max_by_key(|file| file.saved_ms) {
        freshness = Freshness::of_file(newest.saved_ms, newest.downtime, now_ms);
        // A file from a clock that was ahead must not outdate the others.
        let newest_ms = newest.saved_ms.min(now_ms);
        files.retain(|file| !file.is_outdated_at(newest_ms));
    }
    let mut stored = StoredOrders { freshness, ..StoredOrders::default() };
    for file in files {
        stored.orders.extend(file.orders);
        stored.lifted.extend(&file.lifted);
    }
    stored
}

/// `None`: there is no such file.
fn load(path: &Path) -> io::Result<Option<SavedOrders>> {
    match files::read(path, LIST_BYTES_MAX) {
        Ok(content) => Ok(Some(serde_json::from_slice(&content)?)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use crate::running::orders::file::*;
    use tidegate_tier::orders::book::OrderBook;
    use tidegate_tier::orders::named::NameTag;
    use tidegate_tier::orders::{DRAIN, OrderContent};

    fn order() -> Order {
        Order {
            kind: DRAIN,
            subject: "10.0.0.1:1883 emqx".into(),
            word: OrderContent {
                stamp_ms: 1,
                by: "lb-1".into(),
                on: true,
                until_ms: None,
                reason: "disk \"full\"".into(),
                value: 0,
            },
        }
    }

    fn view_of(orders: Vec<Order>) -> OrdersView {
        OrdersView { all: Arc::new(orders), ..OrdersView::default() }
    }

    fn file(folder: &Path, name: &str, cluster: Option<&str>) -> OrderFile {
        OrderFile {
            path: folder.join(name).with_extension("orders.json"),
            cluster: cluster.map(str::to_owned),
        }
    }

    #[test]
    fn a_released_state_directory_keeps_its_meaning_and_is_written_unchanged() {
        for state in ["state-0.8.0", "state-0.9.0"] {
            assert_keeps_its_meaning(&Path::new("tests/fixtures/released").join(state));
        }
    }

    fn assert_keeps_its_meaning(state: &Path) {
        for name in ["lb-1", "lb-2"] {
            let file = file(state, name, None);
            let saved = load(&file.path).unwrap().unwrap();
            assert_eq!(
                serde_json::to_vec_pretty(&saved).unwrap(),
                std::fs::read(&file.path).unwrap()
            );
        }
        let mut saved = load(&file(state, "lb-1", None).path).unwrap().unwrap();
        // A member that was stopped may still have a drain that the tier has lifted.
        saved.orders.push(Order { subject: "10.9.0.1:1883 emqx".into(), ..order() });
        let saved_ms = saved.saved_ms;
        let book = OrderBook::new("lb-1".into(), Vec::new(), saved_ms);
        book.restore(combine(vec![saved], saved_ms), saved_ms);
        let view = book.view();
        let drained = view.drained("emqx").into_iter().map(|endpoint| endpoint.to_string());
        assert!(drained.eq(["127.0.71.7:1883", "127.0.71.9:1883"]), "{view:?}");
        let by_name = view.of_endpoints.iter().find(|order| order.name().is_some()).unwrap();
        assert_eq!(by_name.name(), Some(NameTag::new("broker-3.example.com", by_name.endpoint)));
        let bans: Vec<_> =
            view.bans.iter().map(|ban| (ban.network.to_string(), ban.is_automatic)).collect();
        let expected = [("192.0.2.0/24", false), ("2001:db8:1::/48", false), ("127.9.0.7", true)];
        assert_eq!(
            bans,
            expected.map(|(network, is_automatic)| (network.to_owned(), is_automatic))
        );
    }

    #[test]
    fn orders_are_read_as_they_were_written_unless_they_are_spoilt() {
        let folder = std::env::temp_dir().join(format!("tidegate-orders-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let [own, other] = ["lb-1", "lb-2"].map(|name| file(&folder, name, Some("blue")));
        assert_eq!(own.read(false).0.orders, []);
        let lifted = LiftedOrders::from("1,2,3".to_owned());
        let view = OrdersView { lifted: lifted.clone(), ..view_of(vec![order()]) };
        own.write(&view, false).unwrap();
        let mode = std::os::unix::fs::MetadataExt::mode(&own.path.metadata().unwrap());
        assert_eq!(mode & 0o777, 0o600, "only the own user reads them");
        assert_eq!(own.read(false).0.lifted, lifted);
        assert_eq!(own.read(false).0.orders, [order()]);
        assert_eq!(other.read(false).0.orders, [order()], "containers change their names");
        assert_eq!(file(&folder, "lb-2", Some("green")).read(false).0.orders, []);
        assert_eq!(file(&folder, "lb-2", None).read(false).0.orders, []);

        let text = std::fs::read_to_string(&own.path).unwrap();
        std::fs::write(&own.path, &text[..50]).unwrap();
        assert_eq!(own.read(false).0.orders, []);
        assert_eq!(
            other.read(false).1[0].path,
            own.path,
            "it may be the former file of a container"
        );
        assert_eq!(file(&folder, "lb-2", None).read(false).1, []);
        own.write(&view, false).unwrap_err();
        assert_eq!(std::fs::read_to_string(&own.path).unwrap(), text[..50]);
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn an_old_file_applies_until_the_folder_has_a_newer_one_and_a_copy_of_it_stays() {
        let folder = std::env::temp_dir().join(format!("tidegate-old-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let [own, other] = ["lb-1", "lb-2"].map(|name| file(&folder, name, Some("blue")));
        let old = serde_json::json!({ "cluster": "blue", "saved_ms": 5000, "orders": [order()] });
        for file in [&own, &other] {
            std::fs::write(&file.path, old.to_string()).unwrap();
        }
        let (stored, _) = own.read(false);
        assert_eq!(stored.orders, [order(), order()]);
        assert_eq!(stored.freshness.downtime().map(|downtime| downtime.from_ms), Some(5000));

        assert_eq!(own.read(true).0.orders, [], "the running process had dropped them");

        let freshness = stored.freshness;
        own.write(&OrdersView { freshness, ..view_of(vec![order()]) }, false).unwrap();
        assert_eq!(own.read(false).0.freshness, freshness, "a restart does not make them newer");
        own.write(&view_of(vec![order()]), false).unwrap();
        let as_of_ms = own.read(false).0.freshness.as_of_ms(wall_ms());
        assert_eq!(as_of_ms, 5000, "nor does an automatic ban");
        let empty = OrdersView { freshness: Freshness::Current, ..view_of(Vec::new()) };
        own.write(&empty, false).unwrap();
        let (stored, _) = other.read(false);
        assert_eq!((stored.orders, stored.freshness), (Vec::new(), Freshness::Current));
        let copy = std::fs::read_to_string(folder.join("lb-1.orders.json.old-5"));
        assert_eq!(copy.unwrap(), old.to_string());
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_was_not_read_stays_until_it_is_moved_away() {
        let folder = std::env::temp_dir().join(format!("tidegate-unread-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let [own, other] = ["lb-1", "lb-2"].map(|name| file(&folder, name, Some("blue")));
        for file in [&own, &other] {
            std::fs::write(&file.path, "{").unwrap();
        }
        let view = view_of(vec![order()]);
        let (_sender, view) = watch::channel(Arc::new(view));
        let (state, states) =
            watch::channel(StoreState { error: None, unreadable: own.read(false).1 });
        let later = async || {
            tokio::time::sleep(3 * RETRY_INTERVAL).await;
            let state = states.borrow();
            (state.unreadable.len(), state.error.is_some())
        };
        let observe = async {
            assert_eq!(later().await, (2, true));
            let repaired = r#"{ "saved_ms": 1, "orders": [] }"#;
            std::fs::write(&own.path, repaired).unwrap();
            assert_eq!(later().await, (2, true));
            assert_eq!(std::fs::read_to_string(&own.path).unwrap(), repaired);
            std::fs::remove_file(&own.path).unwrap();
            assert_eq!(later().await, (1, false));
            std::fs::remove_file(&other.path).unwrap();
            assert_eq!(later().await, (0, false));
        };
        tokio::select! {
            () = own.clone().store_changes(view, state) => unreachable!("the view has a sender"),
            () = observe => {}
        }
        assert_eq!(own.read(false).0.orders, [order()]);
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_write_is_retried() {
        let folder = std::env::temp_dir().join(format!("tidegate-full-{}", std::process::id()));
        let file = file(&folder, "lb-1", None);
        let view = view_of(vec![order()]);
        let (sender, view) = watch::channel(Arc::new(view));
        let create_folder = async {
            tokio::time::sleep(RETRY_INTERVAL / 2).await;
            std::fs::create_dir_all(&folder).unwrap();
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        let (store_state, mut errors) = watch::channel(StoreState::default());
        let store_changes = file.clone().store_changes(view, store_state);
        let observe = async {
            let failed = errors.wait_for(|state| state.error.is_some()).await;
            let failure = failed.unwrap().error.clone().unwrap();
            assert!(failure.contains("lb-1.orders.json: No such file"), "{failure}");
            errors.wait_for(|state| state.error.is_none()).await.unwrap();
        };
        tokio::select! {
            () = store_changes => {}
            ((), ()) = async { tokio::join!(create_folder, observe) } => {}
        }
        assert_eq!(file.read(false).0.orders, [order()]);
        drop(sender);
        std::fs::remove_dir_all(folder).unwrap();
    }
}
