//! A distributed lock that is renewed in the background, and that reports when it is lost.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::locks::LockCall;
use crate::{
    Client, ClientError, Outcome, OwnedLock, ProblemType, Put, PutResult, RENEWALS_PER_TTL, after, random,
};

/// The pause before a call that found the cache unavailable is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time in which the attempt of a cancelled wait is expected to have ended at the node.
const SECOND_RELEASE_DELAY: Duration = Duration::from_millis(250);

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
    client: Client,
    lock: OwnedLock,
    /// The time before which the lock cannot expire. It is in the past once the lock is lost.
    valid_until: watch::Receiver<Instant>,
    /// Sending stops the renewals. Dropping it instead also makes the background task release the lock.
    stop: oneshot::Sender<()>,
    /// The background task that renews the lock. It returns the error of a renewal that the server has
    /// refused.
    renewal: JoinHandle<Option<ClientError>>,
}

impl Client {
    /// Acquires a lock with a random owner, and waits up to `wait` for it. If this process stops renewing the
    /// lock, it expires after `ttl`.
    ///
    /// # Errors
    /// [`LockError::Timeout`], or the error of the last request if the cache was unavailable until the end of
    /// the wait. A `ttl` above the namespace's maximum TTL is refused at once, as [`LockError::Client`].
    pub async fn lock(&self, name: &str, ttl: Duration, wait: Duration) -> Result<LockGuard, LockError> {
        self.lock_as(name, &format!("{:032x}", random::bits128()), ttl, wait).await
    }

    /// Like [`Self::lock`], with an owner that no other acquisition uses. A process that cancels the wait and
    /// exits can then await [`Self::release_owner`], because the release in the background would not run.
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
        let mut acquisition =
            Acquisition { client: self, name, owner, may_own_lock: false, has_place: false };
        let until = after(wait);
        loop {
            let call = LockCall::next(until);
            match acquisition.try_once(ttl, call).await {
                Ok(Some(guard)) => return Ok(guard),
                Ok(None) if !call.has_ended_wait(until) => {}
                Ok(None) => return Err(LockError::Timeout { name: name.to_owned(), wait }),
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
    async fn try_once(&mut self, ttl: Duration, call: LockCall) -> Result<Option<LockGuard>, ClientError> {
        let mut started = Instant::now();

        // Set the flag before the call, because this future may be dropped while the request is in flight.
        let may_have_owned = std::mem::replace(&mut self.may_own_lock, true);
        let lock = match self.client.acquire_once(self.name, self.owner, ttl, call).await {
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

        // The TTL counts from the start of the call, so a slow acquisition has used up a part of it. In that
        // case, renew the lock before returning it.
        if started.elapsed() > ttl / RENEWALS_PER_TTL {
            started = Instant::now();
            match self.client.renew_lock(&lock, ttl).await {
                Ok(_) if started.elapsed() < ttl => {}
                Err(error) if !error.is_stale_fence() => return Err(error),
                _ => return Ok(None),
            }
        }

        self.may_own_lock = false;
        self.has_place = false;
        Ok(Some(LockGuard::new(self.client.clone(), lock, ttl, started)))
    }
}

impl Drop for Acquisition<'_> {
    fn drop(&mut self) {
        if (self.may_own_lock || self.has_place)
            && let Ok(runtime) = Handle::try_current()
        {
            let (client, name, owner) = (self.client.clone(), self.name.to_owned(), self.owner.to_owned());
            let may_own_lock = self.may_own_lock;

            runtime.spawn(async move {
                // The release can overtake an attempt that the node was already executing, which then
                // acquires the lock. The owner is never used again, so a later release is harmless.
                if matches!(client.release_owner(&name, &owner).await, Ok(false)) && may_own_lock {
                    sleep_until(after(SECOND_RELEASE_DELAY)).await;
                    let _ = client.release_owner(&name, &owner).await;
                }
            });
        }
    }
}

impl LockGuard {
    fn new(client: Client, lock: OwnedLock, ttl: Duration, sent: Instant) -> Self {
        let ((extend, valid_until), (stop, stopped)) = (watch::channel(sent + ttl), oneshot::channel());
        let renewal = tokio::spawn(keep(client.clone(), lock.clone(), ttl, extend, stopped));
        Self { client, lock, valid_until, stop, renewal }
    }

    /// Returns the fencing token, which is greater than those of all earlier owners.
    pub fn fence(&self) -> u64 {
        self.lock.fence
    }

    /// Returns the lock, for [`Transaction::fenced_by`](crate::Transaction::fenced_by).
    pub fn owned_lock(&self) -> &OwnedLock {
        &self.lock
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
        match self.client.put(key, put.into().fenced_by(&self.lock)).await {
            Err(error) if error.is_definitely(ProblemType::StaleFence) => {
                Err(LockError::Lost(self.lock.name.clone()))
            }
            result => Ok(result?),
        }
    }

    /// Releases the lock. If the cache is unavailable, the lock expires instead. The release continues in
    /// the background if the caller stops waiting for it.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the lock was lost before, so that the work may have overlapped with another
    /// owner's. [`LockError::Client`] with the server's reason if a renewal was refused, but the lock had not
    /// expired yet.
    pub async fn release(self) -> Result<(), LockError> {
        let was_lost = self.is_lost();
        let _ = self.stop.send(());

        // A task of its own sends the request, so that the lock is released even if this future is dropped.
        let (client, lock, renewal) = (self.client, self.lock.clone(), self.renewal);
        let release = tokio::spawn(async move {
            let refusal = renewal.await.ok().flatten();
            (refusal, client.release_lock(&lock).await)
        });
        // The task is cancelled only if the runtime shuts down. The lock then expires instead.
        let (refusal, released) = release.await.unwrap_or((None, Ok(true)));

        match released {
            Ok(true) if let Some(refusal) = refusal => Err(refusal.into()),
            _ if was_lost => Err(LockError::Lost(self.lock.name)),
            Ok(false) => Err(LockError::Lost(self.lock.name)),
            Err(error) if !error.is_unavailable() => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Renews a lock until `stopped` completes or the lock is lost. Releases it, unless its guard does that.
/// Returns the error of a refused renewal.
async fn keep(
    client: Client,
    lock: OwnedLock,
    ttl: Duration,
    valid_until: watch::Sender<Instant>,
    mut stopped: oneshot::Receiver<()>,
) -> Option<ClientError> {
    let refusal = tokio::select! {
        biased;
        stop = &mut stopped => match stop {
            Ok(()) => return None,
            Err(_) => None,
        },
        refusal = renew(&client, &lock, ttl, &valid_until) => refusal,
    };
    valid_until.send_modify(|until| *until = Instant::now().min(*until));

    // After a refused renewal, the lock still lasts for the rest of its TTL. The owner has just been
    // notified, but needs time to stop its work, so wait until the guard is released or dropped.
    if refusal.is_some() && stopped.await.is_ok() {
        return refusal;
    }

    let _ = client.release_lock(&lock).await;
    None
}

/// Renews a lock until it is lost. Returns the refusal, or `None` if the TTL has elapsed.
async fn renew(
    client: &Client,
    lock: &OwnedLock,
    ttl: Duration,
    valid_until: &watch::Sender<Instant>,
) -> Option<ClientError> {
    let interval = ttl / RENEWALS_PER_TTL;
    let mut next = *valid_until.borrow() - ttl + interval;
    loop {
        let expiry = *valid_until.borrow();
        sleep_until(next.min(expiry)).await;
        let started = Instant::now();
        let renewed = timeout_at(expiry, client.renew_lock(lock, ttl)).await.ok()?;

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
