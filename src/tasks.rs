//! Tasks that end together.

use std::io;
use std::thread::JoinHandle;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A group of tasks. Clones are the same group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tasks {
    pub(crate) tracker: TaskTracker,
    pub(crate) end: CancellationToken,
    /// `None`: the tasks run on the thread that spawns them.
    pub(crate) runtime: Option<Handle>,
}

impl Tasks {
    /// A group that ends with this one, if not before.
    pub(crate) fn group(&self) -> Self {
        Self { end: self.end.child_token(), ..self.clone() }
    }

    /// Runs a task until the group ends.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let end = self.end.clone();
        let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
        self.tracker.spawn_on(async move { end.run_until_cancelled(task).await }, &runtime);
    }
}

/// A group with a thread of its own, which has timers and no sockets. Dropping it waits until the tasks have released what they hold.
pub(crate) struct TaskThread {
    pub(crate) tasks: Tasks,
    thread: Option<JoinHandle<()>>,
}

impl TaskThread {
    /// The group ends with `parent`, if not before. Fails if the system has no thread.
    pub(crate) fn start(name: &str, parent: &Tasks) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let tasks = Tasks { runtime: Some(runtime.handle().clone()), ..parent.group() };
        let end = tasks.end.clone();
        let thread = std::thread::Builder::new().name(name.to_owned());
        let thread = thread.spawn(move || runtime.block_on(end.cancelled()))?;
        Ok(Self { tasks, thread: Some(thread) })
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        self.tasks.end.cancel();
        // A panic has been reported already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}
