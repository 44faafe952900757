//! Bulk-writes keys to a cluster, for imports and restores. `KeySender` buffers the keys, sorts them by
//! slot and sends them in batches, with several requests in flight and an optional rate limit. A large
//! value is sent in chunks, one in each request. Sending fails once the cluster reports that it evicts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::Format;
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_client::{ApiRequest, ApiResponse, Client, ClientError, Outcome};
use quorate_http::limits::IMPORT_KEYS_MAX;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::codec::put_varint;
use quorate_primitives::slot::Slot;
use quorate_runtime::random;
use quorate_state::backup::ImportChunk;
use quorate_state::chunk::is_last;
use quorate_state::command::TxnId;
use quorate_state::map::{CopiedKey, Entry, put_copied};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::{IMPORT_CONCURRENT_VALUE_BYTES_MAX, IMPORT_TRANSFER_ATTEMPTS_MAX};

/// Up to this many bytes of keys are buffered and sorted by slot before sending. The cluster ingests adjacent
/// slots faster.
const SORT_BUFFER_BYTES: usize = 256 << 20;
/// A request takes no further keys once its body has this size.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of concurrent requests.
const IN_FLIGHT_MAX: usize = 8;
/// With a rate limit, each second's keys are spread over this many requests.
const PACED_REQUESTS_PER_SECOND: u64 = 10;
/// How long to retry, for example while a group has no leader, before the import fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The number of imported keys, by result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct SentCounts {
    /// Keys that were written or removed.
    pub(crate) written: u64,
    /// Keys that already existed and were not overwritten.
    pub(crate) existing: u64,
    /// Keys that had expired.
    #[serde(default)]
    pub(crate) expired: u64,
    /// Invalid keys that were skipped.
    #[serde(default)]
    pub(crate) skipped: u64,
    /// Distributed locks, which a restore leaves out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) locks: Option<u64>,
    /// Keys of a backup that are not in the selected namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unselected: Option<u64>,
    /// Keys that an exact restore deleted. They do not count as written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deleted: Option<u64>,
    /// Whether the cluster has evicted keys meanwhile, which may be among the written ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) evicted: bool,
}

/// Encoded keys that are buffered for one namespace.
#[derive(Debug, Default)]
struct BufferedKeys {
    encoded: Vec<u8>,
    /// The slot of each key, and its byte range in `encoded`.
    ranges: Vec<(Slot, Range<u32>)>,
    /// Whether the keys were added out of slot order.
    needs_sorting: bool,
}

impl BufferedKeys {
    fn push(&mut self, copied: &CopiedKey) -> usize {
        let slot = copied.key.slot();
        let start = self.encoded.len();
        self.needs_sorting |= self.ranges.last().is_some_and(|(before, _)| *before > slot);
        put_copied(&mut self.encoded, copied);
        self.ranges.push((slot, start as u32..self.encoded.len() as u32));
        self.encoded.len() - start
    }

    /// Returns the bodies of requests with all keys in order of slot, each with its number of keys.
    fn bodies(&mut self, keys_max: usize) -> impl Iterator<Item = (Bytes, u64)> {
        self.ranges.sort_unstable_by_key(|(slot, range)| (*slot, range.start));
        let encoded = &self.encoded;
        let mut left = &self.ranges[..];
        std::iter::from_fn(move || {
            let mut count = 0;
            let mut bytes = 0;
            while count < left.len().min(keys_max).min(IMPORT_KEYS_MAX) && bytes < BATCH_BYTES {
                (count, bytes) = (count + 1, bytes + left[count].1.len());
            }
            let mut body = Vec::with_capacity(size_of::<u64>() + bytes);
            put_varint(&mut body, count as u64);
            for (_, range) in left.split_off(..count)? {
                body.extend_from_slice(&encoded[range.start as usize..range.end as usize]);
            }
            (count > 0).then(|| (body.into(), count as u64))
        })
    }
}

/// Sends keys to a cluster.
pub(crate) struct KeySender {
    client: Client,
    replaces: bool,
    allows_eviction: bool,
    /// The rate limit, in keys per second.
    rate: Option<u64>,
    started: Instant,
    /// The number of keys sent since `started`, for the rate limit.
    sent: u64,
    /// The buffered keys of each namespace: first those that are written only if they are absent, then
    /// those that replace existing keys.
    waiting: BTreeMap<String, [BufferedKeys; 2]>,
    waiting_bytes: usize,
    /// Each request returns its result, and whether one of its attempts had an unknown outcome.
    in_flight: JoinSet<(Result<SentCounts, ClientError>, bool)>,
    counts: SentCounts,
    /// Whether the command may have made changes that `counts` does not include.
    is_uncertain: bool,
    format: Format,
    /// The keys that the cluster has acknowledged in the current phase.
    acknowledged: Counter,
}

impl KeySender {
    pub(crate) fn new(session: &ApiSession, replaces: bool, rate: Option<u64>) -> Self {
        Self {
            client: session.client.inner(),
            replaces,
            allows_eviction: false,
            rate,
            started: Instant::now(),
            sent: 0,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            in_flight: JoinSet::new(),
            counts: SentCounts::default(),
            is_uncertain: false,
            format: session.output.format,
            acknowledged: Counter::default(),
        }
    }

    /// Sets whether sending continues although the cluster evicts keys.
    pub(crate) fn allow_eviction(self, allows_eviction: bool) -> Self {
        Self { allows_eviction, ..self }
    }

    /// Starts a phase whose progress is the number of keys that the cluster acknowledges from now on.
    pub(crate) fn start_progress(&mut self, phase: &'static str) -> Progress {
        let progress = Progress::start(self.format, phase, Unit::Keys);
        self.acknowledged = progress.counter.clone();
        progress
    }

    /// Queues a key for sending. Waits if too many requests are in flight.
    pub(crate) async fn put(&mut self, namespace: &str, key: CopiedKey) -> Result<(), Failure> {
        self.put_as(namespace, key, self.replaces).await
    }

    /// Queues a key for sending, with its own choice of whether it replaces an existing key.
    pub(crate) async fn put_as(
        &mut self,
        namespace: &str,
        key: CopiedKey,
        replaces: bool,
    ) -> Result<(), Failure> {
        let bytes = key.entry.as_ref().map_or(0, Entry::uncompressed_bytes);
        if bytes > chunk_bytes() {
            self.wait_for_capacity(1).await?;
            let path = import_path(namespace, "/chunks", replaces);
            self.in_flight.spawn(send_large(self.client.clone(), path, key, self.acknowledged.clone()));
            if bytes > IMPORT_CONCURRENT_VALUE_BYTES_MAX {
                self.wait_for_in_flight(0).await?;
            }
            return Ok(());
        }
        if !self.waiting.contains_key(namespace) {
            self.waiting.insert(namespace.to_owned(), Default::default());
        }
        let Some(waiting) = self.waiting.get_mut(namespace) else { return Ok(()) };
        let waiting = &mut waiting[usize::from(replaces)];
        self.waiting_bytes += waiting.push(&key);
        // The keys of a backup are already sorted, so a full batch can be sent at once.
        if !waiting.needs_sorting && waiting.encoded.len() >= BATCH_BYTES {
            let keys = std::mem::take(waiting);
            self.send_sorted(namespace, keys, replaces).await?;
        } else if self.waiting_bytes >= SORT_BUFFER_BYTES {
            self.send_all().await?;
        }
        Ok(())
    }

    /// Sends all buffered keys and waits for the responses. Returns the counts since the sender was
    /// created.
    pub(crate) async fn flush(&mut self) -> Result<SentCounts, Failure> {
        self.send_all().await?;
        self.wait_for_in_flight(0).await?;
        Ok(self.counts)
    }

    pub(crate) fn count(&mut self, more: SentCounts) {
        self.counts.written += more.written;
        self.counts.existing += more.existing;
        self.counts.expired += more.expired;
        self.counts.evicted |= more.evicted;
    }

    /// Records that the command has changed a function library or a namespace, so that a later failure is not
    /// reported as not applied.
    pub(crate) fn record_other_change(&mut self) {
        self.is_uncertain = true;
    }

    /// Finishes sending. A failure reports the entire command's outcome, not the last request's.
    pub(crate) async fn finish<T>(&mut self, result: Result<T, Failure>) -> Result<(T, SentCounts), Failure> {
        let mut failure = match result {
            Ok(value) => match self.flush().await {
                Ok(counts) => return Ok((value, counts)),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        while !self.in_flight.is_empty() {
            // Await the requests in flight to count their keys. Only the first failure is reported.
            let _ = self.wait_for_in_flight(0).await;
        }
        if self.counts.written > 0 {
            failure.partial = Some(self.counts.written);
        } else if self.is_uncertain {
            failure.outcome = Some(Outcome::Unknown);
        }
        if failure.partial.is_some() || failure.outcome == Some(Outcome::Unknown) {
            failure.exit = Exit::Unknown;
        }
        Err(failure)
    }

    async fn send_all(&mut self) -> Result<(), Failure> {
        for (namespace, [if_absent, replacing]) in std::mem::take(&mut self.waiting) {
            self.send_sorted(&namespace, if_absent, false).await?;
            self.send_sorted(&namespace, replacing, true).await?;
        }
        Ok(())
    }

    async fn send_sorted(
        &mut self,
        namespace: &str,
        mut keys: BufferedKeys,
        replaces: bool,
    ) -> Result<(), Failure> {
        self.waiting_bytes -= keys.encoded.len();
        let keys_max =
            self.rate.map_or(usize::MAX, |rate| (rate / PACED_REQUESTS_PER_SECOND).max(1) as usize);
        for (body, count) in keys.bodies(keys_max) {
            self.wait_for_capacity(count).await?;
            let request = import_request(import_path(namespace, "", replaces), body);
            self.in_flight.spawn(send_batch(self.client.clone(), request, count, self.acknowledged.clone()));
        }
        Ok(())
    }

    /// Waits until another request may be in flight, and the rate limit allows this many keys.
    async fn wait_for_capacity(&mut self, keys: u64) -> Result<(), Failure> {
        self.wait_for_in_flight(IN_FLIGHT_MAX - 1).await?;
        self.sent += keys;
        if let Some(rate) = self.rate {
            sleep_until(self.started + Duration::from_secs_f64(self.sent as f64 / rate.max(1) as f64)).await;
        }
        Ok(())
    }

    async fn wait_for_in_flight(&mut self, at_most: usize) -> Result<(), Failure> {
        while self.in_flight.len() > at_most {
            let Some(done) = self.in_flight.join_next().await else { return Ok(()) };
            let (done, is_uncertain) = done.map_err(std::io::Error::other)?;
            self.is_uncertain |= is_uncertain;
            self.count(done.map_err(write_failed)?);

            if self.counts.evicted && !self.allows_eviction {
                // Even if nothing counts as written, the chunks of a large value have displaced other keys.
                self.is_uncertain = true;
                return Err(evicting());
            }
        }
        Ok(())
    }
}

fn evicting() -> Failure {
    let detail =
        "its memory or the namespace's quota is full, so written keys and earlier ones may be missing";
    Failure::new(Exit::Conflict, "The cluster evicts keys", detail).hint(
        "raise the limit with `quorate config set memory-max` or `quorate namespace set`, and run the command \
         again. To warm a smaller cache with what fits, add --allow-eviction",
    )
}

fn import_path(namespace: &str, suffix: &str, replaces: bool) -> String {
    format!("/v1/import/{}{suffix}?replace={replaces}", quorate_client::encode(namespace.as_bytes()))
}

fn import_request(path: String, body: Bytes) -> ApiRequest {
    ApiRequest::new(Method::POST, path).bytes(body).idempotent().timeout(RETRY_TIMEOUT)
}

/// Sends a batch of `keys` keys. Also returns whether any attempt had an unknown outcome.
async fn send_batch(
    client: Client,
    request: ApiRequest,
    keys: u64,
    acknowledged: Counter,
) -> (Result<SentCounts, ClientError>, bool) {
    let (response, is_uncertain) = call_with_retries(&client, &request).await;
    let done = response.and_then(|response| response.parse::<SentCounts>());
    (done.map(|done| acknowledge(done, keys, &acknowledged)), is_uncertain)
}

/// Adds `keys` keys to the progress counter. The response counts written and existing keys, so the
/// remaining keys must have expired.
fn acknowledge(done: SentCounts, keys: u64, acknowledged: &Counter) -> SentCounts {
    acknowledged.add(keys);
    SentCounts { expired: keys.saturating_sub(done.written + done.existing), ..done }
}

/// Sends a key with a large value, and starts again if the cluster loses its chunks. Also returns whether an
/// attempt to write the key had an unknown outcome.
async fn send_large(
    client: Client,
    path: String,
    key: CopiedKey,
    acknowledged: Counter,
) -> (Result<SentCounts, ClientError>, bool) {
    let mut is_uncertain = false;
    let mut attempts = 0;
    loop {
        attempts += 1;
        let done = send_chunks(&client, &path, key.clone(), &mut is_uncertain).await;
        let is_lost = matches!(&done, Err(ClientError::Rejected(problem)) if problem.kind() == "conflict");
        if !is_lost || attempts >= IMPORT_TRANSFER_ATTEMPTS_MAX {
            return (done.map(|done| acknowledge(done, 1, &acknowledged)), is_uncertain);
        }
    }
}

/// Sends the chunks of one large value. Each chunk has its own timeout and retries, so the transfer
/// survives the loss of a node.
async fn send_chunks(
    client: &Client,
    path: &str,
    key: CopiedKey,
    is_uncertain: &mut bool,
) -> Result<SentCounts, ClientError> {
    let mut done = SentCounts::default();
    for chunk in ImportChunk::split(TxnId(random::bits128()), key, chunk_bytes()) {
        let request = import_request(path.to_owned(), chunk.encode().into());
        let (response, is_unknown) = call_with_retries(client, &request).await;

        // Only the last chunk writes the key. The earlier ones are merely staged.
        *is_uncertain |= is_unknown && is_last(&chunk.chunk);
        let counts: SentCounts = response?.parse()?;
        done = SentCounts { evicted: done.evicted || counts.evicted, ..counts };
        if done.existing > 0 {
            break;
        }
    }
    Ok(done)
}

/// Sends an idempotent request with retries. Also returns whether any attempt's outcome is unknown.
pub(crate) async fn call_with_retries(
    client: &Client,
    request: &ApiRequest,
) -> (Result<ApiResponse, ClientError>, bool) {
    let until = Instant::now() + RETRY_TIMEOUT;
    let mut is_uncertain = false;
    loop {
        let error = match client.call(request).await {
            Ok(response) => return (Ok(response), is_uncertain),
            Err(error) => error,
        };
        is_uncertain |= error.outcome() == Outcome::Unknown;
        if !error.is_temporary() || Instant::now() >= until {
            return (Err(error), is_uncertain);
        }
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::codec::Decoder;
    use quorate_primitives::key::Key;
    use quorate_state::map::copied_keys;

    use super::*;

    #[test]
    fn batches_are_sorted_by_slot_and_limited_in_size() {
        let key = |number: u32| CopiedKey {
            key: Key::new(0, &number.to_be_bytes()).unwrap(),
            entry: None,
            is_probable_lock: false,
        };
        let (mut keys, mut waiting): (Vec<_>, _) = ((0..25).map(key).collect(), BufferedKeys::default());
        for key in &keys {
            waiting.push(key);
        }
        let (bodies, counts): (Vec<Bytes>, Vec<u64>) = waiting.bodies(10).unzip();
        let sent: Vec<_> =
            bodies.into_iter().flat_map(|body| copied_keys(&mut Decoder::new(body)).unwrap()).collect();
        keys.sort_by_key(|copied| copied.key.slot());
        assert_eq!((sent, counts), (keys, vec![10, 10, 5]));
    }
}
