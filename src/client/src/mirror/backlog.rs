//! Mirrors keys one by one, apart from the batches of small keys: large values, and the keys of a rejected batch.
//!
//! The backlog is a set, so a key that changes many times during its transfer is sent only once more. The mirror's
//! cursor is saved only when all keys that changed before it have been sent.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep, timeout};

use super::{Deletion, KeyBatch, Mirror, RETRY_PAUSE, is_caused_by_key};
use crate::{ClientError, ResponseBody};

const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFERS_IN_FLIGHT: usize = 4;
/// How often a transfer is started before the key counts as failed.
const TRANSFER_ATTEMPTS_MAX: usize = 3;
/// How long a transfer waits for the source to send more data, and for the destination to accept a part.
const PART_TIMEOUT: Duration = Duration::from_secs(20);
const PART_BYTES_MAX: usize = 16 << 20;
/// The longest pause after a round of transfers, during which further changes are coalesced.
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(5);
const FAILED_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// With more rejected keys than this, the problem is not with single keys, and the mirror stops.
const FAILED_KEYS_MAX: usize = 10_000;

/// The keys that wait for a transfer.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) keys: KeyBatch,
    /// All changes up to this cursor are mirrored, being transferred, or in `keys`.
    pub(super) cursor: Option<String>,
    /// The boot clock time, in ns, up to which `cursor` covers all changes.
    pub(super) caught_up_ns: Option<u64>,
}

impl Mirror {
    /// Transfers the keys of the backlog in rounds, and records the mirror's progress after each.
    pub(super) async fn drain_backlog(&self) -> Result<(), ClientError> {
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
                    let (key, to) = &self.cursor_key;
                    // If saving the cursor fails, a restarted mirror only repeats some work.
                    let _ = to.put(key, cursor).await;
                }
            }
            if has_keys {
                sleep(started.elapsed().min(ROUND_PAUSE_MAX)).await;
            }
        }
    }

    async fn transfer_all(&self, keys: KeyBatch, failed: &mut KeyBatch) -> Result<(), ClientError> {
        let mut waiting = keys.into_iter();
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < TRANSFERS_IN_FLIGHT
                && let Some((key, deleted)) = waiting.next()
            {
                in_flight.push(self.transfer_with_retries(key, deleted));
            }
            let Some((key, deleted, result)) = in_flight.next().await else { return Ok(()) };
            let name = Bytes::from(BASE64.decode(&key).unwrap_or_default());
            match result {
                Ok(()) => {
                    failed.remove(&key);
                    self.stats.failed.lock().remove(&name);
                }
                Err(error)
                    if error.is_temporary() || is_caused_by_key(&error) && failed.len() < FAILED_KEYS_MAX =>
                {
                    failed.insert(key, deleted);
                    self.stats.failed.lock().insert(name, error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn transfer_with_retries(
        &self,
        key: String,
        deleted: Deletion,
    ) -> (String, Deletion, Result<(), ClientError>) {
        let mut result = self.transfer(&key, deleted).await;
        for _ in 1..TRANSFER_ATTEMPTS_MAX {
            if !result.as_ref().is_err_and(ClientError::is_temporary) {
                break;
            }
            sleep(RETRY_PAUSE).await;
            result = self.transfer(&key, deleted).await;
        }
        (key, deleted, result)
    }

    /// Relays the parts of one key's state. After an error, the transfer cannot be resumed.
    async fn transfer(&self, key: &str, deleted: Deletion) -> Result<(), ClientError> {
        let request = self.states_request(&KeyBatch::from([(key.to_owned(), deleted)]), "parts=true");
        let mut body = self.from.open(&request).await?;
        let mut received = BytesMut::new();
        while let Some(part) = next_part(&mut body, &mut received).await? {
            let request = self.merge_request(part).timeout(PART_TIMEOUT);
            let response = self.to.call(&request).await?;
            // The destination may already have a newer state.
            if self.count_merged(&response)? > 0 {
                break;
            }
        }
        drop(body);
        // A full copy after a flush removes only the keys that the destination had when the copy listed them.
        self.merge_keys(&mut KeyBatch::from([(key.to_owned(), None)]), true).await
    }
}

/// Reads the next part, which follows its length in four little-endian bytes.
async fn next_part(body: &mut ResponseBody, received: &mut BytesMut) -> Result<Option<Bytes>, ClientError> {
    let broken =
        |detail: String| ClientError::NoResponse { endpoint: "the source".into(), detail, is_write: false };
    loop {
        let len = received.first_chunk::<4>().map(|len| u32::from_le_bytes(*len) as usize);
        match len {
            Some(len) if len > PART_BYTES_MAX => return Err(broken(format!("invalid part of {len} bytes"))),
            Some(len) if received.len() >= size_of::<u32>() + len => {
                received.advance(size_of::<u32>());
                return Ok(Some(received.split_to(len).freeze()));
            }
            _ => {}
        }
        match timeout(PART_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => received.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Ok(Some(Err(error))) => return Err(broken(error.to_string())),
            Ok(None) if received.is_empty() => return Ok(None),
            Ok(None) | Err(_) => return Err(broken("the transfer of a large value was interrupted".into())),
        }
    }
}
