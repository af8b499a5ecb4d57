//! Timers that let an idle thread sleep.
//!
//! tokio wakes its thread twice for most timers: once to move the timer to a finer wheel, and once
//! to fire it. It also gives each timer a wake-up of its own. Here a timer may fire within a
//! window, so that periodic chores run when the thread is awake for a heartbeat anyway.
//! One timer of the kernel wakes the thread when the first window ends.
//!
//! On a thread that has not called [`start`], these are tokio's timers. So they follow the paused
//! clock of a test.

use crate::clock::now;
use crate::tasks::Tasks;
use parking_lot::Mutex;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tidegate_tier::members::timing::HEARTBEAT_INTERVAL;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Sleep;

/// The window of an exact timer, which begins at a whole millisecond. It is a millisecond late on
/// average, as one of tokio is. The paces of the cluster were chosen with that delay.
const EXACT_WINDOW: Duration = Duration::from_micros(500);

/// The window of a chore that runs once a second or less often. It always contains a heartbeat.
const CHORE_WINDOW: Duration = HEARTBEAT_INTERVAL;

type SharedQueue = Arc<Mutex<TimerQueue>>;

thread_local! {
    static QUEUE: OnceCell<SharedQueue> = const { OnceCell::new() };
}

/// Gives this thread its own timers, for as long as its runtime lives. Fails if the system has no
/// descriptor.
#[expect(
    deprecated,
    reason = "the successor is unsafe, for types that may change their descriptor; OwnedFd does not"
)]
pub fn start() -> io::Result<()> {
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    let kernel_timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
    let kernel_timer = AsyncFd::with_interest(kernel_timer, Interest::READABLE)?;
    let queue = Arc::new(Mutex::new(TimerQueue::new(now())));
    if QUEUE.with(|own| own.set(Arc::clone(&queue))).is_ok() {
        Tasks::default().spawn_to_completion(poll_fn(move |task| {
            drive(&queue, &kernel_timer, task);
            Poll::Pending
        }));
    }
    Ok(())
}

/// Sleeps for `span`, or a little more or less if that saves a wake-up: by an eighth of it, and of
/// a second, at most.
pub fn sleep_about(span: Duration) -> Alarm {
    let at = now() + span;
    let window = CHORE_WINDOW.min(span / 4);
    let earliest = at.checked_sub(window / 2).unwrap_or(at);
    Alarm::new(at, earliest, window)
}

/// Sleeps until `at`, or by up to `leeway` less if that saves a wake-up.
pub fn sleep_until_latest(at: Instant, leeway: Duration) -> Alarm {
    let leeway = leeway.min(CHORE_WINDOW);
    Alarm::new(at, at.checked_sub(leeway).unwrap_or(at), leeway + EXACT_WINDOW)
}

/// Sleeps until `at`.
pub fn sleep_until(at: Instant) -> Alarm {
    Alarm::new(at, at, EXACT_WINDOW)
}

/// Ready when its time has come. Cancel-safe, and dropping it cancels its wake-up.
#[derive(Debug)]
#[must_use = "an alarm does nothing unless it is awaited"]
pub struct Alarm {
    at: Instant,
    has_fired: bool,
    source: AlarmSource,
}

#[derive(Debug)]
enum AlarmSource {
    Queue(SharedQueue, TimerKey),
    Tokio(Pin<Box<Sleep>>),
}

impl Alarm {
    fn new(at: Instant, earliest: Instant, window: Duration) -> Self {
        let source = match QUEUE.with(|own| own.get().cloned()) {
            Some(queue) => {
                let key = queue.lock().insert(earliest, window);
                AlarmSource::Queue(queue, key)
            }
            None => AlarmSource::Tokio(Box::pin(tokio::time::sleep_until(at.into()))),
        };
        Self { at, has_fired: false, source }
    }

    /// Makes it an exact timer for `at`. That costs nothing if it is waiting for this time already.
    pub fn reset(&mut self, at: Instant) {
        if self.has_fired || self.at != at {
            *self = sleep_until(at);
        }
    }
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        let polled = match &mut self.source {
            AlarmSource::Queue(queue, key) => queue.lock().poll(*key, task.waker()),
            AlarmSource::Tokio(sleep) => sleep.as_mut().poll(task),
        };
        self.has_fired = polled.is_ready();
        polled
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let AlarmSource::Queue(queue, key) = &self.source {
            queue.lock().remove(*key);
        }
    }
}

/// Fires the timers that are due, and sets the kernel's timer for the rest.
fn drive(queue: &SharedQueue, kernel_timer: &AsyncFd<OwnedFd>, task: &mut Context<'_>) {
    // Setting the timer clears it, so it is never read.
    while let Poll::Ready(Ok(mut ready)) = kernel_timer.poll_read_ready(task) {
        ready.clear_ready();
    }
    let now = now();
    let mut queue = queue.lock();
    queue.driver.clone_from(task.waker());
    if queue.fire(now) {
        // Their tasks run first and mostly set new timers, so that one system call is enough.
        return task.waker().wake_by_ref();
    }
    let wake_at = queue.next_wake();
    if std::mem::replace(&mut queue.wake_at, wake_at) != wake_at {
        // Zero turns the timer off.
        let left = wake_at.map_or(Duration::ZERO, |at| at - now);
        let it_value = Timespec::try_from(left).unwrap_or_default();
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(kernel_timer, TimerfdTimerFlags::empty(), &setting)
            .expect("the descriptor and the time are valid");
    }
}

/// The beginning of a timer's window, and a number that tells it from others.
type TimerKey = (Instant, u64);

/// The timers of a thread that have not fired.
#[derive(Debug)]
struct TimerQueue {
    /// Windows begin at whole milliseconds after this.
    origin: Instant,
    waiting: BTreeMap<TimerKey, WaitingTimer>,
    inserted: u64,
    /// What the kernel's timer is set to.
    wake_at: Option<Instant>,
    /// The task that runs [`drive`].
    driver: Waker,
}

#[derive(Debug)]
struct WaitingTimer {
    latest: Instant,
    task: Waker,
}

impl TimerQueue {
    fn new(origin: Instant) -> Self {
        let driver = Waker::noop().clone();
        Self { origin, waiting: BTreeMap::new(), inserted: 0, wake_at: None, driver }
    }

    fn insert(&mut self, earliest: Instant, window: Duration) -> TimerKey {
        let since_origin = earliest.saturating_duration_since(self.origin);
        let whole_ms = since_origin.subsec_nanos().div_ceil(1_000_000);
        let earliest = self.origin + Duration::new(since_origin.as_secs(), whole_ms * 1_000_000);
        let latest = earliest + window;
        self.inserted += 1;
        let key = (earliest, self.inserted);
        self.waiting.insert(key, WaitingTimer { latest, task: Waker::noop().clone() });
        if self.wake_at.is_none_or(|at| latest < at) {
            self.driver.wake_by_ref();
        }
        key
    }

    fn poll(&mut self, key: TimerKey, task: &Waker) -> Poll<()> {
        let Some(timer) = self.waiting.get_mut(&key) else {
            return Poll::Ready(());
        };
        timer.task.clone_from(task);
        Poll::Pending
    }

    fn remove(&mut self, key: TimerKey) {
        if self.waiting.remove(&key).is_some_and(|timer| Some(timer.latest) == self.wake_at) {
            self.driver.wake_by_ref();
        }
    }

    /// Fires all timers whose window has begun. Returns whether there were any.
    fn fire(&mut self, now: Instant) -> bool {
        let before = self.waiting.len();
        while let Some(first) = self.waiting.first_entry().filter(|first| first.key().0 <= now) {
            first.remove().task.wake();
        }
        self.waiting.len() < before
    }

    /// When the first window ends.
    fn next_wake(&self) -> Option<Instant> {
        let mut timers = self.waiting.iter();
        let mut first_end = timers.next()?.1.latest;
        for ((earliest, _), timer) in timers {
            if *earliest >= first_end {
                break;
            }
            first_end = first_end.min(timer.latest);
        }
        Some(first_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Wakes whenever the queue asks for it. Returns the number of wake-ups, and when each timer
    /// has fired.
    fn play(queue: &mut TimerQueue, keys: &[TimerKey]) -> (usize, BTreeMap<TimerKey, Instant>) {
        let (mut wakeups, mut fired) = (0, BTreeMap::new());
        while let Some(at) = queue.next_wake() {
            assert!(queue.fire(at), "no wake-up is in vain");
            wakeups += 1;
            for key in keys.iter().filter(|key| queue.poll(**key, Waker::noop()).is_ready()) {
                fired.entry(*key).or_insert(at);
            }
        }
        (wakeups, fired)
    }

    #[test]
    fn chores_need_no_wake_up_beside_those_of_the_heartbeats() {
        let origin = now();
        let mut queue = TimerQueue::new(origin);
        for beat in 0..12 {
            queue.insert(origin + ms(250 * beat), EXACT_WINDOW);
        }
        for chore in 0..100 {
            queue.insert(origin + ms(27 * chore), CHORE_WINDOW);
        }
        assert_eq!(play(&mut queue, &[]).0, 12);
    }

    proptest! {
        #[test]
        fn each_timer_fires_within_its_window_unless_it_was_removed(
            timers in prop::collection::vec((0..2_000_000_u64, 0..300_000_u64, any::<bool>()), 0..40)
        ) {
            let origin = now();
            let mut queue = TimerQueue::new(origin);
            let mut windows = BTreeMap::new();
            for (after_us, window_us, is_removed) in timers {
                let earliest = origin + Duration::from_micros(after_us);
                let window = Duration::from_micros(window_us);
                let key = queue.insert(earliest, window);
                if is_removed {
                    queue.remove(key);
                } else {
                    windows.insert(key, earliest..earliest + window + ms(1));
                }
            }
            let keys: Vec<_> = windows.keys().copied().collect();
            let (wakeups, fired) = play(&mut queue, &keys);
            prop_assert!(wakeups <= keys.len());
            for (key, window) in windows {
                prop_assert!(window.contains(&fired[&key]));
            }
        }
    }

    /// Asserts no upper bound, so a busy machine cannot fail it. A timer that is lost hangs.
    #[tokio::test]
    async fn the_kernel_wakes_the_thread_for_a_timer_that_is_set_before_all_others() {
        start().unwrap();
        let mut timer = sleep_until(now() + Duration::from_secs(3600));
        let _later = sleep_about(Duration::from_secs(7200));
        tokio::task::yield_now().await;
        for span in [ms(3), Duration::ZERO, ms(1)] {
            let at = now() + span;
            timer.reset(at);
            assert!(matches!(timer.source, AlarmSource::Queue(..)));
            (&mut timer).await;
            assert!(now() >= at);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_threads_follow_the_clock_of_tokio() {
        let began = now();
        sleep_about(Duration::from_secs(60)).await;
        assert_eq!(now() - began, Duration::from_secs(60));
    }
}
