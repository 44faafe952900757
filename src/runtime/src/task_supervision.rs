//! Supervision of long-lived tasks, the count of panics, and cooperative yielding.
//!
//! A panic in a task that serves one request fails only that request. A panic in an essential task leaves the
//! node without one of its functions, so the node reports that it is not ready until it is restarted.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::limits::TIME_SLICE_MAX;

static PANICS: AtomicU64 = AtomicU64::new(0);

/// Counts every later panic of this process, on any thread. The previous panic hook still runs.
pub fn count_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICS.fetch_add(1, Ordering::Relaxed);
            previous(info);
        }));
    });
}

/// Returns the number of panics since [`count_panics`] was first called.
pub fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

/// Records which essential tasks of a node have died. Clones share the record.
#[derive(Debug, Clone, Default)]
pub struct TaskMonitor {
    dead: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl TaskMonitor {
    /// Wraps a task that the node needs. The task counts as dead if it panics; it may return or be aborted.
    pub fn essential<F: Future<Output = ()>>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let monitor = self.clone();
        AssertUnwindSafe(task).catch_unwind().map(move |result| {
            if result.is_err() {
                monitor.report_dead(name);
            }
        })
    }

    /// Records that an essential task has died.
    pub fn report_dead(&self, name: &'static str) {
        if self.dead.lock().insert(name) {
            tracing::error!(
                task = name,
                "an essential task has died; the node is not ready until it is restarted"
            );
        }
    }

    /// Returns the names of the tasks that have died.
    pub fn dead(&self) -> Vec<&'static str> {
        self.dead.lock().iter().copied().collect()
    }
}

/// Awaits `future`, but polls it only when it has been woken, and not whenever its task runs.
///
/// Polling a pending `watch` receiver locks a mutex of the channel. Connections wait for the shutdown signal
/// next to their sockets, so all threads would otherwise contend for that mutex on every request.
pub fn poll_only_when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let wakeup = Arc::new(Wakeup { is_due: AtomicBool::new(true), task: Mutex::new(Waker::noop().clone()) });
    let waker = Waker::from(wakeup.clone());
    let mut task = Waker::noop().clone();
    let mut future = Box::pin(future);
    poll_fn(move |cx| {
        if !task.will_wake(cx.waker()) {
            task = cx.waker().clone();
            *wakeup.task.lock() = task.clone();
        }
        let is_due = wakeup.is_due.swap(false, Ordering::AcqRel);
        if is_due { future.as_mut().poll(&mut Context::from_waker(&waker)) } else { Poll::Pending }
    })
}

/// A waker that records the wake-up, and passes it on to a task.
struct Wakeup {
    is_due: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::Release);
        self.task.lock().wake_by_ref();
    }
}

/// Tracks how long a task has run without yielding. A node has few threads, so a task that does not yield
/// delays heartbeats.
///
/// `YieldBudget::default()` begins its time slice only at the first check, so work that needs no check
/// never reads the clock.
#[derive(Debug, Default)]
pub struct YieldBudget {
    started: Option<Instant>,
}

impl YieldBudget {
    /// Starts a new time slice.
    pub fn start() -> Self {
        Self { started: Some(Instant::now()) }
    }

    /// Yields to other tasks if the time slice has lasted [`TIME_SLICE_MAX`]. Call this between units of
    /// work.
    pub async fn yield_if_exhausted(&mut self) {
        if self.started.get_or_insert_with(Instant::now).elapsed() >= TIME_SLICE_MAX {
            yield_now().await;
            *self = Self::start();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use super::*;

    #[test]
    fn pending_future_is_polled_again_only_after_it_is_woken() {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let polls = AtomicU64::new(0);
        let mut signal = Box::pin(poll_only_when_woken(poll_fn(|cx| {
            polls.fetch_add(1, Ordering::Relaxed);
            receiver.poll_unpin(cx)
        })));
        for _ in 0..10 {
            assert!(signal.as_mut().now_or_never().is_none());
        }
        assert_eq!(polls.load(Ordering::Relaxed), 1);
        sender.send(7).unwrap();
        assert_eq!(signal.now_or_never(), Some(Ok(7)));
    }

    #[tokio::test]
    async fn yields_only_when_budget_is_exhausted() {
        let mut budget = YieldBudget::start();
        sleep(TIME_SLICE_MAX);
        assert!(budget.yield_if_exhausted().now_or_never().is_none(), "an exhausted budget did not yield");
        let mut budget = YieldBudget { started: Some(Instant::now() + 1000 * TIME_SLICE_MAX) };
        assert!(budget.yield_if_exhausted().now_or_never().is_some(), "a fresh budget yielded");
    }
}
