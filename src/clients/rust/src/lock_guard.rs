//! A distributed lock that is renewed in the background, and that reports when it is lost.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::locks::LockCall;
use crate::releases::PendingRelease;
use crate::{
    Client, ClientError, LockOptions, Outcome, OwnedLock, ProblemType, Put, PutResult, RENEWALS_PER_TTL,
    after,
};

/// The pause before a call that found the cache unavailable is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why an operation on a lock failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another owner still had the lock at the end of the wait.
    #[error("the lock {name:?} still had another owner after {wait:?}")]
    Timeout {
        /// The lock's name.
        name: String,
        /// How long the caller waited.
        wait: Duration,
    },
    /// The lock with this name has expired or was deleted, so another owner may have had it.
    #[error("the lock {0:?} was lost")]
    Lost(String),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl LockError {
    /// Returns whether the cache cannot serve requests at present. See [`ClientError::is_unavailable`].
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Client(error) if error.is_unavailable())
    }
}

/// An acquired lock, which is renewed until it is released. Dropping the guard releases it in the background.
#[derive(Debug)]
pub struct LockGuard {
    tenure: Arc<Tenure>,
    /// The time before which the lock cannot expire. It is in the past once the lock is lost.
    valid_until: watch::Receiver<Instant>,
    /// It is `None` once the release has begun.
    keeper: Option<Keeper>,
}

/// The background task that renews a lock, and finally releases it.
#[derive(Debug)]
struct Keeper {
    /// Starts the release. The task drops the value when the release has ended.
    stop: oneshot::Sender<PendingRelease>,
    task: JoinHandle<Result<(), LockError>>,
}

/// One owner's time with a lock, from the acquisition to the release.
#[derive(Debug)]
struct Tenure {
    client: Client,
    lock: OwnedLock,
    ttl: Duration,
    hold: Duration,
    /// When the acquisition was confirmed. The hold counts from here, so it never ends early.
    acquired: Instant,
}

impl Tenure {
    fn remaining_hold(&self) -> Duration {
        self.hold.saturating_sub(self.acquired.elapsed())
    }

    async fn renew(&self) -> Result<OwnedLock, ClientError> {
        self.client.renew_lock(&self.lock, self.ttl.max(self.remaining_hold())).await
    }

    /// Releases the lock, or lets it expire at the end of its hold. Returns whether the owner still had it.
    async fn end(&self) -> Result<bool, ClientError> {
        let hold = self.remaining_hold();
        if hold.is_zero() {
            return self.client.release_lock(&self.lock).await;
        }

        match self.client.renew_lock(&self.lock, hold).await {
            Err(error) if error.is_stale_fence() => Ok(false),
            renewed => renewed.map(|_| true),
        }
    }
}

impl Client {
    /// Acquires a lock with a random owner, and waits up to `wait` for it. If this process stops renewing the
    /// lock, it expires after `ttl`.
    ///
    /// # Errors
    /// [`LockError::Timeout`], or the error of the last request if the cache was unavailable until the end of
    /// the wait. A `ttl` above the namespace's maximum TTL is refused at once, as [`LockError::Client`].
    pub async fn lock(&self, name: &str, ttl: Duration, wait: Duration) -> Result<LockGuard, LockError> {
        self.lock_with(name, &LockOptions::new(ttl, wait)).await
    }

    /// Like [`Self::lock`], with further options, such as a label.
    ///
    /// # Errors
    /// As for [`Self::lock`], and [`ClientError::Invalid`] if the label is empty or too long.
    pub async fn lock_with(&self, name: &str, options: &LockOptions) -> Result<LockGuard, LockError> {
        self.lock_unless_closed(name, &options.new_owner()?, options).await
    }

    /// Like [`Self::lock`], with an owner that no other acquisition uses, not even a later one.
    ///
    /// # Errors
    /// As for [`Self::lock`].
    pub async fn lock_as(
        &self,
        name: &str,
        owner: &str,
        ttl: Duration,
        wait: Duration,
    ) -> Result<LockGuard, LockError> {
        self.lock_unless_closed(name, owner, &LockOptions::new(ttl, wait)).await
    }

    async fn lock_unless_closed(
        &self,
        name: &str,
        owner: &str,
        options: &LockOptions,
    ) -> Result<LockGuard, LockError> {
        // The wait counts as a release, so that `close` does not return before the wait has begun its own.
        let mut pending = self.shared.releases.begin();
        tokio::select! {
            biased;
            () = pending.client_closed() => {
                Err(ClientError::Closed(format!("cannot acquire the lock {name:?}: the client is closed")).into())
            }
            result = self.wait_for_lock(name, owner, options) => result,
        }
    }

    async fn wait_for_lock(
        &self,
        name: &str,
        owner: &str,
        options: &LockOptions,
    ) -> Result<LockGuard, LockError> {
        let mut acquisition =
            Acquisition { client: self, name, owner, may_own_lock: false, has_place: false };
        let until = after(options.wait);
        loop {
            let call = LockCall::next(until);
            match acquisition.try_once(options, call).await {
                Ok(Some(guard)) => return Ok(guard),
                Ok(None) if !call.has_ended_wait(until) => {}
                Ok(None) => return Err(LockError::Timeout { name: name.to_owned(), wait: options.wait }),
                Err(error @ ClientError::Closed(_)) => return Err(error.into()),
                Err(error) if error.is_unavailable() && Instant::now() < until => {
                    sleep_until(until.min(after(RETRY_DELAY.max(error.delay_for_all_endpoints())))).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// A wait for a lock. If it fails or is cancelled after a call with an unknown outcome, or while it has a
/// place in the lock's queue, it releases the lock in the background.
struct Acquisition<'a> {
    client: &'a Client,
    name: &'a str,
    owner: &'a str,
    may_own_lock: bool,
    has_place: bool,
}

impl Acquisition<'_> {
    async fn try_once(
        &mut self,
        options: &LockOptions,
        call: LockCall,
    ) -> Result<Option<LockGuard>, ClientError> {
        let LockOptions { ttl, hold, .. } = *options;
        let mut started = Instant::now();

        // Set the flag before the call, because this future may be dropped while the request is in flight.
        let may_have_owned = std::mem::replace(&mut self.may_own_lock, true);
        let lock = match self.client.acquire_once(self.name, self.owner, ttl.max(hold), call).await {
            Ok(Some(lock)) => lock,
            Err(error) if error.outcome() == Outcome::Unknown => return Err(error),
            refused => {
                self.may_own_lock = may_have_owned;
                if refused.is_ok() {
                    self.has_place = call.keeps_place;
                }
                return refused.map(|_| None);
            }
        };
        let tenure = Tenure { client: self.client.clone(), lock, ttl, hold, acquired: Instant::now() };

        // The TTL counts from the start of the call, so a slow acquisition has used up a part of it. In that
        // case, renew the lock before returning it.
        if started.elapsed() > ttl / RENEWALS_PER_TTL {
            started = Instant::now();
            match tenure.renew().await {
                Ok(_) if started.elapsed() < ttl => {}
                Err(error) if !error.is_stale_fence() => return Err(error),
                _ => return Ok(None),
            }
        }

        self.may_own_lock = false;
        self.has_place = false;
        Ok(Some(LockGuard::new(tenure, started)))
    }
}

impl Drop for Acquisition<'_> {
    fn drop(&mut self) {
        if self.may_own_lock || self.has_place {
            let (client, name, owner) = (self.client.clone(), self.name.to_owned(), self.owner.to_owned());
            self.client.shared.releases.spawn(async move { client.cancel_wait(&name, &owner).await });
        }
    }
}

impl LockGuard {
    fn new(tenure: Tenure, sent: Instant) -> Self {
        let tenure = Arc::new(tenure);
        let (extend, valid_until) = watch::channel(sent + tenure.ttl);
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(keep(tenure.clone(), extend, stopped));
        Self { tenure, valid_until, keeper: Some(Keeper { stop, task }) }
    }

    /// Returns the fencing token, which is greater than those of all earlier owners.
    pub fn fence(&self) -> u64 {
        self.tenure.lock.fence
    }

    /// Returns the lock, for [`Transaction::fenced_by`](crate::Transaction::fenced_by).
    pub fn owned_lock(&self) -> &OwnedLock {
        &self.tenure.lock
    }

    /// Returns the time before which the lock cannot expire. Each renewal moves it, and it is in the past
    /// once the lock is lost.
    pub fn valid_until(&self) -> Instant {
        *self.valid_until.borrow()
    }

    /// Returns whether the lock is lost: a renewal was refused, or none has succeeded for a whole TTL.
    pub fn is_lost(&self) -> bool {
        self.valid_until() <= Instant::now()
    }

    /// Waits until the lock is lost. Use it in `tokio::select!` to stop the work.
    pub async fn lost(&self) {
        let mut valid_until = self.valid_until.clone();
        while !self.is_lost() {
            let until = *valid_until.borrow_and_update();
            let _ = timeout_at(until, valid_until.changed()).await;
        }
    }

    /// Sets a key if the lock still has this fencing token. Without [`Put::expires_in`], the key keeps its
    /// TTL.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the lock has expired or has a new owner, and otherwise as for
    /// [`Client::put`].
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<PutResult, LockError> {
        match self.tenure.client.put(key, put.into().fenced_by(&self.tenure.lock)).await {
            Err(error) if error.is_definitely(ProblemType::StaleFence) => {
                Err(LockError::Lost(self.tenure.lock.name.clone()))
            }
            result => Ok(result?),
        }
    }

    /// Releases the lock. If the cache is unavailable, the lock expires instead. The release continues in
    /// the background if the caller stops waiting for it. A lock with a
    /// [hold](LockOptions::hold_at_least) stays until that has ended.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the lock was lost before, so that the work may have overlapped with another
    /// owner's. [`LockError::Client`] with the server's reason if a renewal was refused, but the lock had not
    /// expired yet.
    pub async fn release(mut self) -> Result<(), LockError> {
        let task = self.begin_release().expect("only this function and `drop` begin the release");

        // The task is cancelled only if the runtime shuts down. The lock then expires instead.
        task.await.unwrap_or(Ok(()))
    }

    fn begin_release(&mut self) -> Option<JoinHandle<Result<(), LockError>>> {
        let Keeper { stop, task } = self.keeper.take()?;
        let _ = stop.send(self.tenure.client.shared.releases.begin());
        Some(task)
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.begin_release();
    }
}

/// Renews a lock until `stopped` completes or the lock is lost, and then releases it. Returns the result of
/// [`LockGuard::release`].
async fn keep(
    tenure: Arc<Tenure>,
    valid_until: watch::Sender<Instant>,
    mut stopped: oneshot::Receiver<PendingRelease>,
) -> Result<(), LockError> {
    let (mut pending, refusal) = tokio::select! {
        biased;
        pending = &mut stopped => (pending.ok(), None),
        refusal = renew(&tenure, &valid_until) => (None, refusal),
    };
    let has_expired = *valid_until.borrow() <= Instant::now();
    valid_until.send_modify(|until| *until = Instant::now().min(*until));

    // After a refused renewal, the lock still lasts for the rest of its TTL. The owner has just been
    // notified, but needs time to stop its work, so wait until the guard is released or dropped.
    if refusal.is_some() {
        pending = (&mut stopped).await.ok();
    }
    let released = tenure.end().await;
    drop(pending);

    let is_lost = has_expired || refusal.is_some();
    match released {
        Ok(true) if let Some(refusal) = refusal => Err(refusal.into()),
        _ if is_lost => Err(LockError::Lost(tenure.lock.name.clone())),
        Ok(false) => Err(LockError::Lost(tenure.lock.name.clone())),
        Err(error) if !error.is_unavailable() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Renews a lock until it is lost. Returns the refusal, or `None` if the TTL has elapsed.
async fn renew(tenure: &Tenure, valid_until: &watch::Sender<Instant>) -> Option<ClientError> {
    let ttl = tenure.ttl;
    let interval = ttl / RENEWALS_PER_TTL;
    let mut next = *valid_until.borrow() - ttl + interval;
    loop {
        let expiry = *valid_until.borrow();
        sleep_until(next.min(expiry)).await;
        let started = Instant::now();
        let renewed = timeout_at(expiry, tenure.renew()).await.ok()?;

        // A lock that was reported as lost must stay lost.
        if Instant::now() >= expiry {
            return None;
        }
        match renewed {
            Ok(_) => {
                valid_until.send_replace(started + ttl);
                next = started + interval;
            }
            Err(error) if error.is_temporary() => {
                next = after(RETRY_DELAY.min(interval).max(error.delay_for_all_endpoints()));
            }
            Err(refusal) => return Some(refusal),
        }
    }
}
