//! A distributed lock that is renewed in the background, and that reports when it is lost.

use std::time::Duration;

use quorate_runtime::random;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{Client, ClientError, OwnedLock, Put, PutResult, RENEWALS_PER_TTL, WAIT_DIVISOR, after};

/// The pause before a request that found the cache unavailable is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why an operation on a lock failed.
#[derive(Debug, thiserror::Error)]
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

/// An acquired lock, which is renewed until it is released. Dropping the guard releases it in the background.
#[derive(Debug)]
pub struct LockGuard {
    client: Client,
    lock: OwnedLock,
    /// The time before which the lock cannot expire. It is in the past once the lock is lost.
    valid_until: watch::Receiver<Instant>,
    stop: oneshot::Sender<()>,
    /// The task returns the error of a renewal that the server has refused.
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
        let owner = format!("{:032x}", random::bits128());
        let until = after(wait);
        loop {
            // The TTL counts from the request, so a long wait at the server would use it up.
            let sent = Instant::now();
            let slice = until
                .saturating_duration_since(sent)
                .min(self.timeout / WAIT_DIVISOR)
                .min(ttl / RENEWALS_PER_TTL);
            match self.acquire_lock(name, &owner, ttl, slice).await {
                Ok(Some(lock)) if sent.elapsed() < ttl => {
                    return Ok(LockGuard::new(self.clone(), lock, ttl, sent));
                }
                // After a slow response, the next request renews the lock or acquires it again.
                Ok(_) if Instant::now() < until => {}
                Ok(late) => {
                    if let Some(lock) = late {
                        self.release_lock(&lock).await?;
                    }
                    return Err(LockError::Timeout { name: name.to_owned(), wait });
                }
                Err(error) if error.is_unavailable() && Instant::now() < until => {
                    sleep_until(until.min(Instant::now() + RETRY_DELAY)).await;
                }
                Err(error) => return Err(error.into()),
            }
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

    /// Returns whether the lock is lost: a renewal was refused, or none has succeeded for a whole TTL.
    pub fn is_lost(&self) -> bool {
        *self.valid_until.borrow() <= Instant::now()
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
    /// [`LockError::Lost`] if it has not, and otherwise as for [`Client::put`].
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<PutResult, LockError> {
        match self.client.put(key, put.into().fenced_by(&self.lock)).await {
            Err(error) if error.is_stale_fence() => Err(LockError::Lost(self.lock.name.clone())),
            result => Ok(result?),
        }
    }

    /// Releases the lock. If the cache is unavailable, the lock expires instead.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the lock was lost before, so that the work may have overlapped with another
    /// owner's. [`LockError::Client`] with the server's reason if a renewal was refused, but the lock had not
    /// expired yet.
    pub async fn release(self) -> Result<(), LockError> {
        let was_lost = self.is_lost();
        let _ = self.stop.send(());
        // A renewal that arrived after the release would acquire the lock again.
        let refusal = self.renewal.await.ok().flatten();

        match self.client.release_lock(&self.lock).await {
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
    let interval = ttl / RENEWALS_PER_TTL;
    let mut next = *valid_until.borrow() - ttl + interval;
    loop {
        match timeout_at(next, &mut stopped).await {
            Ok(Ok(())) => return None,
            Ok(Err(_)) => break,
            Err(_) => {}
        }
        let sent = Instant::now();
        let renewed = client.acquire_lock(&lock.name, &lock.owner, ttl, Duration::ZERO).await;
        // A lock that was reported as lost must stay lost.
        let is_in_time = Instant::now() < *valid_until.borrow();
        match renewed {
            Ok(Some(renewed)) if is_in_time && renewed.fence == lock.fence => {
                valid_until.send_replace(sent + ttl);
                next = sent + interval;
            }
            Err(error) if is_in_time && error.is_unavailable() => {
                next = Instant::now() + RETRY_DELAY.min(interval)
            }
            // The lock keeps its TTL after a refusal. The owner is notified now, but it needs time to stop
            // its work, so the lock is not released before the guard is.
            Err(refusal) if is_in_time => {
                valid_until.send_replace(Instant::now());
                if stopped.await.is_ok() {
                    return Some(refusal);
                }
                break;
            }
            _ => break,
        }
    }

    valid_until.send_modify(|until| *until = Instant::now().min(*until));
    // This also releases a lock that the last renewal acquired with a new fencing token.
    let _ = client.release_lock(&lock).await;
    None
}
