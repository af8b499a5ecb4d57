//! The entries of the old process of an upgrade, until the new one has taken them over. The new
//! process stands in: it has their keys in its table, and passes on the comebacks that concern them.
//! In the other direction, it reports the comebacks among the old process's last logins to the tier.
//!
//! The link is a socket pair with lines of JSON. The new process attaches one end to the first
//! message of the hand-over.

use super::RELEASE_TIMEOUT;
use super::Returns;
use super::handle::{ComebackRequest, ComebackSource, QUEUED_MAX};
use super::request::AgedComeback;
use crate::lossless_queue;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tidegate_runtime::clock::now;
use tidegate_tier::wills::table::{EntryNumber, KeyChange, Recognition};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, Lines,
};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// From the old process.
#[derive(Debug, Serialize, Deserialize)]
enum LinkMessage {
    /// The first of these has all entries.
    Keys(Vec<KeyChange>),
    /// The reply to the comeback with this number.
    Ended(u64, Recognition),
    /// A numbered comeback, only for a new process that serves this one's connections as records.
    Comeback(u64, AgedComeback),
}

/// From the new process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum SuccessorMessage {
    /// A numbered comeback.
    Comeback(u64, AgedComeback),
    /// The reply to a [`LinkMessage::Comeback`].
    Ended { ended: u64, recognition: Recognition },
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
    comebacks: mpsc::Sender<ComebackRequest>,
}

impl Returns {
    /// Whether a new process has taken over that decides about the holds of this one.
    pub(in crate::goodbye) fn has_serving_successor(&self) -> bool {
        let state = self.state.lock();
        state.to_successor.is_some() || state.holds.mirror.is_some()
    }
}

impl SuccessorLink {
    /// The new process has taken over, and is the member. `relays`: it reports comebacks for this
    /// one, as 0.9.0 does not.
    pub fn resign(&self, relays: bool) {
        let returns = &self.returns;
        returns.state.lock().to_successor = relays.then(|| self.comebacks.clone());
        returns.holders.store(Arc::default());
        returns.has_holders.store(relays, Relaxed);
        returns.membership.leave();
    }

    /// Returns when the new process has ended. Cancel-safe.
    pub async fn ended(&self) {
        self.end.cancelled().await;
    }

    /// This process has no login left, and its instance has all holds. So it is no way to a still
    /// older process either.
    pub fn close(self) {
        self.returns.unlink_predecessor();
    }
}

impl Drop for SuccessorLink {
    fn drop(&mut self) {
        self.end.cancel();
        let mut state = self.returns.state.lock();
        state.table.record_changes(false);
        state.to_successor = None;
    }
}

impl Returns {
    /// Lets a new process stand in for the holds of this one.
    pub fn link_successor(self: &Arc<Self>, socket: impl LinkSocket) -> SuccessorLink {
        self.state.lock().table.record_changes(true);
        let returns = Arc::clone(self);
        let tasks = self.tasks.group();
        let guard = tasks.end.clone().drop_guard();
        let (comebacks, requests) = mpsc::channel(QUEUED_MAX);
        tasks.spawn(async move {
            // Any error means that the other process has ended.
            drop(serve_successor(&returns, socket, requests).await);
            drop(guard);
        });
        SuccessorLink { returns: Arc::clone(self), end: tasks.end, comebacks }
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

    /// Reports a login of the old process like one of this process.
    async fn report_for_predecessor(&self, aged: AgedComeback) -> Recognition {
        let (source, comeback, at) = (ComebackSource::Predecessor, aged.0, aged.at());
        let mut release = self.report_from(source, comeback, at);
        // The old process reports the topic by itself, if no hold knows the id.
        let report = async {
            match comeback.keys.id {
                Some(_) => release.ended().await,
                None => self.complete_from(source, &mut release, comeback, at).await,
            }
        };
        drop(timeout(RELEASE_TIMEOUT, report).await);
        release.into_recognition()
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

async fn serve_successor(
    returns: &Returns,
    socket: impl LinkSocket,
    mut requests: mpsc::Receiver<ComebackRequest>,
) -> io::Result<()> {
    let (mut lines, mut writer) = open(socket)?;
    let (mut releases, mut waiting, mut sent) = (FuturesUnordered::new(), HashMap::new(), 0);
    returns.signals.for_successor.notify_one();
    loop {
        let message = tokio::select! {
            biased;
            () = returns.signals.for_successor.notified() => LinkMessage::Keys(returns.state.lock().table.take_changes()),
            Some(ended) = releases.next() => ended,
            Some(ComebackRequest { comeback, at, reply }) = requests.recv() => {
                sent += 1;
                waiting.insert(sent, reply);
                LinkMessage::Comeback(sent, AgedComeback::new(comeback, at))
            }
            received = receive(&mut lines) => {
                match received? {
                    SuccessorMessage::Comeback(number, comeback) => releases.push(async move {
                        LinkMessage::Ended(number, returns.receive(vec![comeback]).await.pop().unwrap_or_default())
                    }),
                    SuccessorMessage::Ended { ended, recognition } => {
                        // The client may have stopped waiting.
                        waiting.remove(&ended).and_then(|reply| reply.send(recognition).ok());
                    }
                }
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
    let (replies, mut due) = lossless_queue();
    let write = async {
        let mut number = 0_u64;
        loop {
            let message = tokio::select! {
                biased;
                Some(reply) = due.recv() => reply,
                request = requests.recv() => {
                    let Some(request) = request else { return io::Result::Ok(()) };
                    if request.is_outdated() {
                        continue;
                    }
                    let ComebackRequest { comeback, at, reply } = request;
                    number += 1;
                    waiting.lock().insert(number, reply);
                    SuccessorMessage::Comeback(number, AgedComeback::new(comeback, at))
                }
            };
            send(&mut writer, message).await?;
        }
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
                LinkMessage::Comeback(ended, comeback) => {
                    let (own, replies) = (Arc::clone(&returns), replies.clone());
                    returns.tasks.spawn(async move {
                        let recognition = own.report_for_predecessor(comeback).await;
                        replies.send(SuccessorMessage::Ended { ended, recognition }).ok();
                    });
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
