//! A queue of callers whose work one task commits in shared transactions.
//!
//! A caller that is in the queue has certainly not been applied, so it withdraws when its time is up. Once
//! the task has taken it, only the task knows its outcome. The task responds, or puts it back in its place.

use std::collections::BTreeMap;
use std::fmt;

use parking_lot::Mutex;
use quorate_api::error::Error;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::{RequestContext, Requesters};

/// What a caller wants to commit.
pub trait QueuedWork {
    /// Its result.
    type Output;
    /// Its failure.
    type Error: From<Error>;

    /// Returns the error, not applied, of work that was not taken in time.
    fn too_late() -> Error;

    /// Returns whether the work is no longer wanted, although its caller still waits.
    fn is_abandoned(&self) -> bool {
        false
    }
}

/// A caller's work as the task has left it, and its result.
pub type Response<W> = (W, Result<<W as QueuedWork>::Output, <W as QueuedWork>::Error>);

/// The waiting callers, in the order of their arrival.
pub struct CallerQueue<W: QueuedWork>(Mutex<Waiting<W>>);

struct Waiting<W: QueuedWork> {
    callers: BTreeMap<u64, Caller<W>>,
    arrivals: u64,
}

/// A caller in the queue, or in the hands of the task.
pub struct Caller<W: QueuedWork> {
    /// Its work.
    pub work: W,
    /// The number of its arrival.
    pub number: u64,
    /// Its clients.
    pub requesters: Requesters,
    /// After this time it joins no transaction, so that its client learns in time that it was not applied.
    pub join_by: Instant,
    deadline: Instant,
    response: oneshot::Sender<Response<W>>,
}

impl<W: QueuedWork> fmt::Debug for CallerQueue<W> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("CallerQueue").finish_non_exhaustive()
    }
}

impl<W: QueuedWork> Default for CallerQueue<W> {
    fn default() -> Self {
        Self(Mutex::new(Waiting { callers: BTreeMap::new(), arrivals: 0 }))
    }
}

impl<W: QueuedWork> CallerQueue<W> {
    /// Adds a caller at once. The future returns its response, or `None` if the task has dropped it.
    pub fn join(
        &self,
        work: W,
        join_by: Instant,
        RequestContext { deadline, requesters }: RequestContext<'_>,
    ) -> impl Future<Output = Option<Response<W>>> + use<'_, W> {
        let (response, mut responded) = oneshot::channel();
        let waiting = &mut *self.0.lock();
        waiting.arrivals += 1;
        let number = waiting.arrivals;
        let caller = Caller { work, number, requesters: requesters.clone(), join_by, deadline, response };
        waiting.callers.insert(number, caller);

        async move {
            if let Ok(response) = timeout_at(join_by, &mut responded).await {
                return response.ok();
            }
            let withdrawn = self.0.lock().callers.remove(&number);
            match withdrawn {
                Some(caller) => Some((caller.work, Err(W::too_late().into()))),
                None => responded.await.ok(),
            }
        }
    }

    /// Takes the first callers, until `accepts` declines one. Those for which it fails get that error.
    pub fn take(&self, mut accepts: impl FnMut(&Caller<W>) -> Result<bool, W::Error>) -> Vec<Caller<W>> {
        let callers = &mut self.0.lock().callers;
        let mut taken = Vec::new();
        while let Some(next) = callers.first_entry() {
            match accepts(next.get()) {
                Ok(true) => taken.push(next.remove()),
                Ok(false) => break,
                Err(error) => next.remove().respond(Err(error)),
            }
        }
        taken
    }

    /// Returns callers that were not applied to their places, or fails them if they must not be taken again.
    pub fn put_back(&self, unserved: impl IntoIterator<Item = Caller<W>>) {
        // The time is checked under the lock, because a caller whose time is up tries to withdraw only once.
        let callers = &mut self.0.lock().callers;
        callers.extend(unserved.into_iter().filter_map(Caller::if_waiting).map(|one| (one.number, one)));
    }

    /// Returns the number of the last caller, and the latest `join_by`, unless the queue is empty.
    pub fn latest(&self) -> Option<(u64, Instant)> {
        let callers = &self.0.lock().callers;
        callers.keys().next_back().copied().zip(callers.values().map(|caller| caller.join_by).max())
    }

    /// Returns whether more than one caller waits.
    pub fn has_several(&self) -> bool {
        self.0.lock().callers.len() > 1
    }
}

impl<W: QueuedWork> Caller<W> {
    /// Returns the requesters and the deadline of the transaction of these callers, unless there are none.
    /// With the earliest deadline, a caller that has waited long would make the outcome unknown for all.
    pub fn joined(callers: &[Self]) -> Option<(Requesters, Instant)> {
        let deadline = callers.iter().map(|caller| caller.deadline).max()?;
        Some((Requesters::joined(callers.iter().map(|caller| &caller.requesters)), deadline))
    }

    /// Checks that the work may still be proposed.
    ///
    /// # Errors
    /// Not applied, if the caller has left or its time is up.
    pub fn check(&self) -> Result<(), Error> {
        self.requesters.check()?;
        let has_left = self.response.is_closed() || self.work.is_abandoned();
        if has_left || Instant::now() >= self.join_by { Err(W::too_late()) } else { Ok(()) }
    }

    /// Returns the caller if it passes [`Self::check`], and otherwise gives it that error.
    pub fn if_waiting(self) -> Option<Self> {
        let Err(error) = self.check() else { return Some(self) };
        self.respond(Err(error.into()));
        None
    }

    /// Ends the caller's wait.
    pub fn respond(self, result: Result<W::Output, W::Error>) {
        // The receiver is gone if the request was cancelled or has timed out.
        let _ = self.response.send((self.work, result));
    }
}
