//! Batches, in which concurrent requests share one execution, such as one round trip to a leader
//! (`docs/design/request-path.md`).
//!
//! A request joins an open batch, or opens one, and waits for its completion. The request that opens a
//! batch spawns a task that executes it. The execution thus does not depend on that request, which may be
//! slow or be cancelled. A batch is closed before its execution begins. A request therefore never joins a
//! batch in flight, whose result could be older than the request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};

use crate::limits::{
    BATCH_BUSY_REQUESTS_MIN, BATCH_BUSY_WAIT_MAX, BATCH_DEADLINE_SPREAD_DIVISOR, BATCH_OVERDUE_MAX,
};

/// The open batches of one kind of request. Each has contents `B`, and ends with a result `R`.
#[derive(Debug)]
pub struct Batches<B, R>(Arc<Shared<B, R>>);

#[derive(Debug)]
struct Shared<B, R> {
    open: Mutex<Vec<Open<B, R>>>,
    /// The number of requests in batches that are closed and not complete.
    in_flight: AtomicUsize,
    completed: Notify,
}

#[derive(Debug)]
struct Open<B, R> {
    contents: B,
    requests: usize,
    /// The earliest deadline of the requests.
    deadline: Instant,
    /// The range of deadlines with which a request may join. The batch ends at its earliest deadline, so
    /// the range is narrow, and no request loses much of its time.
    deadlines: (Instant, Instant),
    result: Arc<SetOnce<Option<R>>>,
}

/// The handle with which one request waits for the result of its batch.
#[derive(Debug)]
pub struct Completion<R> {
    result: Arc<SetOnce<Option<R>>>,
    deadline: Instant,
}

/// The handle with which a batch is executed. The one caller that must execute the batch receives it; the
/// other callers only wait for the result. Dropping it completes the batch without a result.
#[derive(Debug)]
pub struct Execution<B, R> {
    batches: Arc<Shared<B, R>>,
    result: Arc<SetOnce<Option<R>>>,
    /// The number of requests in the batch, or 0 while the batch is open.
    requests: usize,
}

impl<B, R> Default for Batches<B, R> {
    fn default() -> Self {
        Self(Arc::new(Shared {
            open: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            completed: Notify::new(),
        }))
    }
}

impl<B: Default, R> Batches<B, R> {
    /// Adds a request to the first open batch that `accepts` it and has a similar deadline, or else to a new
    /// one. Returns the result of `add`, and for a new batch the execution, which the caller must spawn.
    pub fn join<T>(
        &self,
        deadline: Instant,
        accepts: impl Fn(&B) -> bool,
        add: impl FnOnce(&mut B) -> T,
    ) -> (T, Completion<R>, Option<Execution<B, R>>) {
        let mut open = self.0.open.lock();
        let is_suitable = |batch: &Open<B, R>| {
            batch.deadlines.0 <= deadline && deadline <= batch.deadlines.1 && accepts(&batch.contents)
        };
        let found = open.iter().position(is_suitable);
        let batch = match found {
            Some(index) => &mut open[index],
            None => open.push_mut(Open::new(deadline)),
        };
        batch.requests += 1;
        batch.deadline = batch.deadline.min(deadline);
        let execution = found.is_none().then(|| Execution {
            batches: self.0.clone(),
            result: batch.result.clone(),
            requests: 0,
        });
        (add(&mut batch.contents), Completion { result: batch.result.clone(), deadline }, execution)
    }
}

impl<B: Default, R> Open<B, R> {
    fn new(deadline: Instant) -> Self {
        let spread: Duration =
            deadline.saturating_duration_since(Instant::now()) / BATCH_DEADLINE_SPREAD_DIVISOR;
        let deadlines = (deadline - spread, deadline + spread);
        Self { contents: B::default(), requests: 0, deadline, deadlines, result: Arc::default() }
    }
}

impl<R> Completion<R> {
    /// Waits for the batch's result. There is none if its task has panicked or has not ended soon after the
    /// request's deadline, or if the node is stopping.
    pub async fn wait(&self) -> Option<&R> {
        timeout_at(self.deadline + BATCH_OVERDUE_MAX, self.result.wait()).await.ok()?.as_ref()
    }
}

impl<B, R> Execution<B, R> {
    /// Lets the requests that are ready join the batch. If many requests are in flight, it first waits
    /// briefly for one of their batches to complete, because more requests will arrive meanwhile. Under
    /// light load nothing waits.
    pub async fn gather(&self) {
        let completed = self.batches.completed.notified();
        if self.batches.in_flight.load(Ordering::Relaxed) >= BATCH_BUSY_REQUESTS_MIN {
            let _ = timeout(BATCH_BUSY_WAIT_MAX, completed).await;
        }
        yield_now().await;
    }

    /// Calls `look` with the contents of the batch.
    ///
    /// # Panics
    /// If the batch is closed.
    pub fn inspect<T>(&self, look: impl FnOnce(&B) -> T) -> T {
        let open = self.batches.open.lock();
        look(&open[self.position(&open).expect("the batch is still open")].contents)
    }

    /// Closes the batch, and returns its contents and its deadline.
    ///
    /// # Panics
    /// If it is closed already.
    pub fn close(&mut self) -> (B, Instant) {
        let batch = self.take().expect("a batch is closed only once");
        (batch.contents, batch.deadline)
    }

    /// Passes the result to all requests of the batch.
    pub fn complete(mut self, result: R) {
        self.take();
        // Nothing else sets the result before `self` is dropped.
        let _ = self.result.set(Some(result));
    }

    fn take(&mut self) -> Option<Open<B, R>> {
        if self.requests > 0 {
            return None;
        }
        let mut open = self.batches.open.lock();
        let index = self.position(&open)?;
        let batch = open.remove(index);
        self.requests = batch.requests;
        self.batches.in_flight.fetch_add(batch.requests, Ordering::Relaxed);
        Some(batch)
    }

    fn position(&self, open: &[Open<B, R>]) -> Option<usize> {
        open.iter().position(|batch| Arc::ptr_eq(&batch.result, &self.result))
    }
}

impl<B, R> Drop for Execution<B, R> {
    fn drop(&mut self) {
        self.take();
        let _ = self.result.set(None);
        self.batches.in_flight.fetch_sub(self.requests, Ordering::Relaxed);
        self.batches.completed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    type Numbers = Batches<Vec<u32>, u32>;
    type Joined = (Completion<u32>, Option<Execution<Vec<u32>, u32>>);

    fn join(batches: &Numbers, number: u32, timeout_ms: u64) -> Joined {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        let ((), completion, execution) = batches.join(deadline, |_| true, |numbers| numbers.push(number));
        (completion, execution)
    }

    /// Returns `None` while the batch is incomplete, and `Some(None)` if it ended without a result.
    fn result(completion: &Completion<u32>) -> Option<Option<u32>> {
        completion.wait().now_or_never().map(Option::<&u32>::copied)
    }

    #[tokio::test(start_paused = true)]
    async fn one_execution_serves_all_waiting_requests() {
        let batches = Numbers::default();
        let (first, execution) = join(&batches, 1, 5000);
        let (second, none) = join(&batches, 2, 5000);
        assert!(none.is_none());
        let mut execution = execution.unwrap();
        assert_eq!(execution.close().0, [1, 2]);
        execution.complete(7);
        assert_eq!([result(&first), result(&second)], [Some(Some(7)); 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn request_never_joins_a_batch_in_flight() {
        let batches = Numbers::default();
        let (early, first) = join(&batches, 1, 5000);
        let mut first = first.unwrap();
        first.close();
        let (late, second) = join(&batches, 2, 5000);
        first.complete(1);
        assert_eq!((result(&early), result(&late)), (Some(Some(1)), None));
        second.expect("the late request opens a batch").complete(2);
        assert_eq!(result(&late), Some(Some(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_batch_fails_only_its_requests() {
        let batches = Numbers::default();
        let (early, first) = join(&batches, 1, 5000);
        drop(first);
        let (late, second) = join(&batches, 2, 5000);
        second.expect("the first batch is gone").complete(3);
        assert_eq!((result(&early), result(&late)), (Some(None), Some(Some(3))));
    }

    #[tokio::test(start_paused = true)]
    async fn request_stops_waiting_for_a_batch_that_is_never_executed() {
        let (began, batches) = (Instant::now(), Numbers::default());
        let (completion, _execution) = join(&batches, 1, 5000);

        assert_eq!(timeout(Duration::from_secs(60), completion.wait()).await, Ok(None));
        assert_eq!(began.elapsed(), Duration::from_secs(5) + BATCH_OVERDUE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn batch_ends_at_the_earliest_of_similar_deadlines() {
        let batches = Numbers::default();

        // Deadlines are similar if they differ by at most 1/64 of the first timeout
        // (`BATCH_DEADLINE_SPREAD_DIVISOR`), here 100 ms.
        let mut first = join(&batches, 1, 6400).1.unwrap();
        let opened = [(2, 6500), (3, 6501), (4, 6300), (5, 6299), (6, 50)]
            .map(|(number, timeout_ms)| join(&batches, number, timeout_ms).1.is_some());
        assert_eq!(opened, [false, true, false, true, true]);
        assert_eq!(first.close(), (vec![1, 2, 4], Instant::now() + Duration::from_millis(6300)));
    }

    #[tokio::test(start_paused = true)]
    async fn batch_waits_for_those_in_flight_only_under_load() {
        for (requests, waits) in [(BATCH_BUSY_REQUESTS_MIN - 1, false), (BATCH_BUSY_REQUESTS_MIN, true)] {
            let batches = Numbers::default();
            let mut joined: Vec<Joined> = (0..requests).map(|_| join(&batches, 1, 5000)).collect();
            joined[0].1.as_mut().unwrap().close();
            let began = Instant::now();
            join(&batches, 2, 5000).1.unwrap().gather().await;
            assert_eq!(began.elapsed(), if waits { BATCH_BUSY_WAIT_MAX } else { Duration::ZERO });
        }
    }
}
