//! The mirror's backlog, which transfers keys one by one instead of in batches. A transfer sends a key's
//! *state*: its current value, or the fact that it is gone. The backlog takes large values, the keys of a
//! rejected batch, and keys that changed while an earlier state was on its way to a destination that needs
//! them in order.
//!
//! The backlog is a set, so a key that changes many times during its transfer is sent only once more. The
//! mirror's cursor in the change feed is saved only when all keys that changed before it have been sent.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_runtime::clock;
use tokio::time::{Instant, sleep};

use crate::{
    Deletion, KeyBatch, Mirror, MirrorDestination, MirrorError, MirrorErrorScope, RETRY_PAUSE, StateParts,
};

/// The shortest time between two saves of the cursor.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFERS_IN_FLIGHT: usize = 4;
/// How often a transfer is started before the key counts as failed.
const TRANSFER_ATTEMPTS_MAX: usize = 3;
/// The longest pause after a pass over the backlog, during which further changes are coalesced.
const PASS_PAUSE_MAX: Duration = Duration::from_secs(5);
const FAILED_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// With more rejected keys than this, the problem is not with single keys, and the mirror stops.
const FAILED_KEYS_MAX: usize = 10_000;

/// The keys that wait for a transfer.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) keys: KeyBatch,
    /// All changes up to this cursor are mirrored, being transferred, or in `keys`.
    pub(crate) cursor: Option<String>,
    /// The boot clock time, in ns, up to which `cursor` covers all changes.
    pub(crate) caught_up_ns: Option<u64>,
}

impl<D: MirrorDestination> Mirror<D> {
    /// Transfers the keys of the backlog in repeated passes, and records the mirror's progress after each.
    pub(crate) async fn drain_backlog(&self) -> Result<(), D::Error> {
        let mut failed = KeyBatch::new();
        let mut retried_at = Instant::now();
        let mut saved_at = Instant::now();
        loop {
            self.backlog_changed.notified().await;
            let Backlog { mut keys, cursor, caught_up_ns } = std::mem::take(&mut *self.backlog.lock());

            if retried_at.elapsed() >= FAILED_RETRY_INTERVAL {
                retried_at = Instant::now();
                for (key, deleted) in &failed {
                    keys.entry(key.clone()).or_insert(*deleted);
                }
            }

            let started = Instant::now();
            let has_keys = !keys.is_empty();
            self.transfer_all(keys, &mut failed).await?;

            // A restarted mirror must find the failed keys again, so the cursor stays before their changes.
            if let Some(cursor) = cursor
                && failed.is_empty()
            {
                self.stats.mirrored_ns.fetch_max(caught_up_ns.unwrap_or(0), Relaxed);
                if saved_at.elapsed() >= SAVE_INTERVAL {
                    saved_at = Instant::now();
                    self.to.save_cursor(cursor).await;
                }
            }

            // Pause for as long as the pass took, so that further changes of a key are coalesced.
            if has_keys {
                sleep(started.elapsed().min(PASS_PAUSE_MAX)).await;
            }
        }
    }

    async fn transfer_all(&self, keys: KeyBatch, failed: &mut KeyBatch) -> Result<(), D::Error> {
        let mut waiting = keys.into_iter();
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < TRANSFERS_IN_FLIGHT
                && let Some((key, deleted)) = waiting.next()
            {
                in_flight.push(self.transfer_with_retries(key, deleted));
            }
            let Some((key, deleted, result)) = in_flight.next().await else { return Ok(()) };
            let Err(error) = result else {
                failed.remove(&key);
                self.stats.failed.lock().remove(&key);
                continue;
            };
            match error.scope() {
                MirrorErrorScope::Temporary => {}
                MirrorErrorScope::Key if failed.len() < FAILED_KEYS_MAX => {}
                MirrorErrorScope::Key | MirrorErrorScope::Mirror => return Err(error),
            }
            failed.insert(key.clone(), deleted);
            self.stats.failed.lock().insert(key, error.to_string());
        }
    }

    async fn transfer_with_retries(
        &self,
        key: Bytes,
        deleted: Deletion,
    ) -> (Bytes, Deletion, Result<(), D::Error>) {
        let mut result = self.transfer(&key, deleted).await;
        for _ in 1..TRANSFER_ATTEMPTS_MAX {
            if !result.as_ref().is_err_and(|error| error.scope() == MirrorErrorScope::Temporary) {
                break;
            }
            sleep(RETRY_PAUSE).await;
            result = self.transfer(&key, deleted).await;
        }
        (key, deleted, result)
    }

    /// Relays the parts of one key's state. After an error, the transfer cannot be resumed.
    async fn transfer(&self, key: &Bytes, deleted: Deletion) -> Result<(), D::Error> {
        // A destination that cannot recognise an outdated state needs the states in order, so wait until no
        // other transfer has the key.
        let _claim = if D::RESOLVES_CONFLICTS { None } else { Some(self.claims.claim(key).await) };
        let request = self.from.states_request(&KeyBatch::from([(key.clone(), deleted)]), "parts=true");
        let requested_ms = clock::wall_ms();
        let body = self.from.client().open(&request).await?;
        let parts = StateParts::new(key.clone(), body, requested_ms.as_ms()..=clock::wall_ms().as_ms());
        self.stats.count(self.to.merge_parts(parts).await?);
        if D::RESOLVES_CONFLICTS {
            // Check whether the key was removed during the transfer. A full copy after a flush would miss it,
            // because the copy removes only the keys that the destination had when they were listed.
            self.merge_keys(&mut KeyBatch::from([(key.clone(), None)]), true).await?;
        }
        Ok(())
    }
}
