//! The entries of the old process of an upgrade. They stay there, and the new process stands in:
//! it has their keys in its table, and passes on the comebacks that concern them. So neither a
//! cluster nor a way through the firewall to the old process is needed.
//!
//! The link is a socket pair with lines of JSON. The new process attaches one end to the first
//! message of the hand-over.

use super::Returns;
use super::handle::{ComebackRequest, QUEUED_MAX};
use super::request::AgedComeback;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tidegate_runtime::clock::now;
use tidegate_tier::wills::table::{EntryNumber, KeyChange, Recognition};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, Lines,
};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// From the old process. The new one sends a number and an [`AgedComeback`].
#[derive(Debug, Serialize, Deserialize)]
enum LinkMessage {
    /// The first of these has all entries.
    Keys(Vec<KeyChange>),
    /// The reply to the comeback with this number.
    Ended(u64, Recognition),
}

/// One end of the link: a descriptor, or one of the simulation.
pub trait LinkSocket: Send + 'static {
    /// Turns the socket into a stream. Call it on the thread that will read the stream.
    fn open(self) -> io::Result<impl AsyncRead + AsyncWrite + Send>;
}

impl LinkSocket for OwnedFd {
    fn open(self) -> io::Result<impl AsyncRead + AsyncWrite + Send> {
        let socket = std::os::unix::net::UnixStream::from(self);
        socket.set_nonblocking(true)?;
        UnixStream::from_std(socket)
    }
}

#[cfg(feature = "simulation")]
impl LinkSocket for tokio::io::DuplexStream {
    fn open(self) -> io::Result<impl AsyncRead + AsyncWrite + Send> {
        Ok(self)
    }
}

/// The old process's end of the link. Dropping it ends the link.
#[derive(Debug)]
pub struct SuccessorLink {
    returns: Arc<Returns>,
    /// Ends the task, which cancels it when it ends by itself.
    end: CancellationToken,
}

impl SuccessorLink {
    /// Returns when the new process has ended. From then on, wills are held only if members can
    /// find this process.
    pub async fn run(self) {
        self.end.cancelled().await;
        let cluster = self.returns.membership.cluster();
        if cluster.is_none_or(|cluster| cluster.view().borrow().is_alone()) {
            self.returns.stop_holding();
        }
    }
}

impl Drop for SuccessorLink {
    fn drop(&mut self) {
        self.end.cancel();
        self.returns.state.lock().table.record_changes(false);
    }
}

impl Returns {
    /// Lets a new process stand in for the holds of this one.
    pub fn link_successor(self: &Arc<Self>, socket: impl LinkSocket) -> SuccessorLink {
        self.state.lock().table.record_changes(true);
        let returns = Arc::clone(self);
        let tasks = self.tasks.group();
        let guard = tasks.end.clone().drop_guard();
        tasks.spawn(async move {
            // Any error means that the other process has ended.
            drop(serve_successor(&returns, socket).await);
            drop(guard);
        });
        SuccessorLink { returns: Arc::clone(self), end: tasks.end }
    }

    /// Stands in for the holds of the old process, until it ends. The result is ready when their
    /// keys are here.
    pub fn link_predecessor(self: &Arc<Self>, socket: impl LinkSocket) -> oneshot::Receiver<()> {
        let (synced, has_keys) = oneshot::channel();
        let (to_predecessor, requests) = mpsc::channel(QUEUED_MAX);
        self.state.lock().to_predecessor = Some(to_predecessor);
        self.tasks.spawn(follow_predecessor(Arc::clone(self), socket, requests, synced));
        has_keys
    }

    /// Whether this process stands in for an older one, which may still close and hold connections.
    pub fn has_predecessor(&self) -> bool {
        self.state.lock().to_predecessor.is_some()
    }

    /// Ends the link to the old process.
    fn unlink_predecessor(&self) {
        let to_predecessor = self.state.lock().to_predecessor.take();
        drop(to_predecessor);
    }

    /// `entries`: the numbers in this table, by those in the old process's.
    fn apply_change(&self, change: KeyChange, entries: &mut HashMap<EntryNumber, EntryNumber>) {
        match change {
            KeyChange::Added(number, keys) => {
                entries.insert(number, self.change(|state| state.table.add_predecessor(keys)));
            }
            KeyChange::Removed(number) => {
                if let Some(own) = entries.remove(&number) {
                    self.change(|state| state.table.finish(own, None, now()));
                }
            }
        }
    }
}

fn open(
    socket: impl LinkSocket,
) -> io::Result<(Lines<BufReader<impl AsyncRead + Send + Unpin>>, impl AsyncWrite + Send + Unpin)> {
    let (reader, writer) = tokio::io::split(socket.open()?);
    Ok((BufReader::new(reader).lines(), writer))
}

/// Cancel-safe.
async fn receive<T: DeserializeOwned>(
    lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>,
) -> io::Result<T> {
    let line = lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(serde_json::from_str(&line)?)
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), message: impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(&message)?;
    line.push(b'\n');
    writer.write_all(&line).await
}

async fn serve_successor(returns: &Returns, socket: impl LinkSocket) -> io::Result<()> {
    let (mut lines, mut writer) = open(socket)?;
    let mut releases = FuturesUnordered::new();
    returns.signals.for_successor.notify_one();
    loop {
        let message = tokio::select! {
            biased;
            () = returns.signals.for_successor.notified() => LinkMessage::Keys(returns.state.lock().table.take_changes()),
            Some(ended) = releases.next() => ended,
            received = receive::<(u64, AgedComeback)>(&mut lines) => {
                let (number, comeback) = received?;
                releases.push(async move {
                    LinkMessage::Ended(number, returns.receive(vec![comeback]).await.pop().unwrap_or_default())
                });
                continue;
            }
        };
        send(&mut writer, message).await?;
    }
}

async fn follow_predecessor(
    returns: Arc<Returns>,
    socket: impl LinkSocket,
    mut requests: mpsc::Receiver<ComebackRequest>,
    synced: oneshot::Sender<()>,
) {
    let Ok((mut lines, mut writer)) = open(socket) else {
        return returns.unlink_predecessor();
    };
    let (waiting, mut entries, mut synced) =
        (Mutex::new(HashMap::new()), HashMap::new(), Some(synced));
    let write = async {
        let mut number = 0_u64;
        while let Some(request) = requests.recv().await {
            if request.is_outdated() {
                continue;
            }
            let ComebackRequest { comeback, at, reply } = request;
            number += 1;
            waiting.lock().insert(number, reply);
            send(&mut writer, (number, AgedComeback::new(comeback, at))).await?;
        }
        io::Result::Ok(())
    };
    // Reading never waits for writing, so the two processes cannot block each other.
    let read = async {
        while let Ok(message) = receive(&mut lines).await {
            match message {
                LinkMessage::Keys(changes) => {
                    for change in changes {
                        returns.apply_change(change, &mut entries);
                    }
                    drop(synced.take());
                }
                LinkMessage::Ended(number, recognition) => {
                    // The client may have stopped waiting.
                    waiting.lock().remove(&number).and_then(|reply| reply.send(recognition).ok());
                }
            }
        }
    };
    tokio::select! {
        biased;
        _ = write => {}
        () = read => {}
    }
    returns.unlink_predecessor();
    for own in entries.into_values() {
        returns.change(|state| state.table.finish(own, None, now()));
    }
}
