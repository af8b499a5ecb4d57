//! The thread for requests that walk all connections, so that `/readyz` never waits for one.
//!
//! It has a low priority and runs one job at a time, orders before looks. Equal queries for clients
//! that wait at the same time share one walk. None joins a walk that has begun, so its result is
//! not older than its request.

use super::backend::{AdminBackend, WalkingBackend};
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::{fmt, io};
use tidegate_api::client_query::{ClientQuery, ClientSort};
use tidegate_api::clients::ClientsView;
use tidegate_runtime::priority;
use tokio::sync::{mpsc, oneshot};

/// Jobs in each queue: one for each connection of the API, and as many for other members. Further
/// requests wait for a place.
const QUEUED_MAX: usize = 128;

type Walked = dyn WalkingBackend;

type WalkJob = Box<dyn FnOnce(&Walked) + Send>;

/// The backend as requests reach it. The thread ends when the last clone is dropped.
#[derive(Clone)]
pub struct AdminApi {
    /// What can be called on any thread.
    pub(super) backend: Arc<dyn AdminBackend>,
    orders: mpsc::Sender<WalkJob>,
    looks: mpsc::Sender<WalkJob>,
    clients: Arc<WaitingLooks>,
}

/// The requests for each query whose walk has not begun.
type WaitingLooks = Mutex<Vec<(ClientQuery, Vec<oneshot::Sender<ClientsView>>)>>;

impl fmt::Debug for AdminApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminApi").finish_non_exhaustive()
    }
}

impl AdminApi {
    /// Starts the thread. Fails if the system has none.
    pub fn start(backend: Arc<dyn WalkingBackend>) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let (api, walker) = Self::new(backend);
        std::thread::Builder::new().name("tidegate-walker".to_owned()).spawn(move || {
            priority::lower();
            runtime.block_on(walker);
        })?;
        Ok(api)
    }

    /// Creates the API without its thread, and returns the future that the thread would run.
    pub(crate) fn new(backend: Arc<dyn WalkingBackend>) -> (Self, impl Future<Output = ()> + Send) {
        let (orders, order_queue) = mpsc::channel(QUEUED_MAX);
        let (looks, look_queue) = mpsc::channel(QUEUED_MAX);
        // The sockets of an instance that has stopped must not stay open until this thread runs
        // again.
        let walker = run_jobs(Arc::downgrade(&backend), order_queue, look_queue);
        (Self { backend, orders, looks, clients: Arc::default() }, walker)
    }

    /// Runs an operator's order before all looks that wait. Once queued, it runs even if the future
    /// is dropped.
    pub(super) async fn order<T: Send + 'static>(
        &self,
        order: impl FnOnce(&Walked) -> T + Send + 'static,
    ) -> T {
        let (reply, result) = oneshot::channel();
        let job = move |backend: &Walked| drop(reply.send(order(backend)));
        place_in(&self.orders).await.send(Box::new(job));
        result.await.expect("the order does not panic")
    }

    /// Runs something that changes nothing, unless the future is dropped before its turn.
    pub(super) async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Walked) -> T + Send + 'static,
    ) -> T {
        let (reply, result) = oneshot::channel();
        place_in(&self.looks).await.send(Box::new(move |backend| {
            if !reply.is_closed() {
                drop(reply.send(look(backend)));
            }
        }));
        result.await.expect("the look does not panic")
    }

    /// A look at the clients, shared with the equal ones that wait.
    pub(super) async fn clients(&self, query: &ClientQuery) -> ClientsView {
        self.backend.catch_up(query.sort != ClientSort::Connects).await;
        if query.sort == ClientSort::Rate {
            // The wait is here, so that the walker serves others meanwhile.
            let wait = self.look(WalkingBackend::prepare_rates).await;
            tokio::time::sleep(wait).await;
            if !wait.is_zero() {
                self.backend.catch_up(true).await;
            }
        }
        let (reply, result) = oneshot::channel();
        let place = place_in(&self.looks).await;
        if self.join(query, reply) {
            let (waiting, query) = (Arc::clone(&self.clients), query.clone());
            place.send(Box::new(move |backend| answer_all(&waiting, &query, backend)));
        } else {
            drop(place);
        }
        result.await.expect("the look does not panic")
    }

    /// Returns whether this request is the first for its query, which has to queue the walk.
    fn join(&self, query: &ClientQuery, reply: oneshot::Sender<ClientsView>) -> bool {
        let mut waiting = self.clients.lock();
        if let Some((_, replies)) = waiting.iter_mut().find(|(other, _)| other == query) {
            replies.retain(|reply| !reply.is_closed());
            replies.push(reply);
            return false;
        }
        waiting.push((query.clone(), vec![reply]));
        true
    }
}

async fn place_in(queue: &mpsc::Sender<WalkJob>) -> mpsc::Permit<'_, WalkJob> {
    queue.reserve().await.expect("the thread runs as long as there is a sender")
}

fn answer_all(waiting: &WaitingLooks, query: &ClientQuery, backend: &Walked) {
    let taken = waiting.lock().extract_if(.., |(other, _)| other == query).next();
    let mut replies = taken.map(|(_, replies)| replies).unwrap_or_default();
    replies.retain(|reply| !reply.is_closed());
    if !replies.is_empty() {
        let views = std::iter::repeat_n(backend.clients(query), replies.len());
        for (reply, view) in replies.into_iter().zip(views) {
            // The requester may have left during the walk.
            reply.send(view).ok();
        }
    }
}

async fn run_jobs(
    backend: Weak<Walked>,
    mut orders: mpsc::Receiver<WalkJob>,
    mut looks: mpsc::Receiver<WalkJob>,
) {
    loop {
        let job = tokio::select! {
            // Other members wait only 1.5 s for the result of an order, however many pages are open.
            biased;
            Some(job) = orders.recv() => job,
            Some(job) = looks.recv() => job,
            else => return,
        };
        if let Some(backend) = backend.upgrade() {
            // A panic fails its own request, and no later one.
            drop(catch_unwind(AssertUnwindSafe(|| job(&*backend))));
        }
        priority::give_way();
    }
}
