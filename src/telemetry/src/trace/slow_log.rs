//! The slow log. It retains the most recent slow operations and writes each to the process log, subject to a
//! rate limit.
//!
//! Values are never retained or logged. A key is shown only to callers that may read it, and is written to
//! the process log only if that is enabled. The number of retained entries is limited.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::time::{BootTime, UnixTime};
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::{boot_ms, wall_ms};
use serde::{Deserialize, Serialize};

use super::request_stats::{Protocol, RequestStats, RequestTimings};
use crate::limits::{SLOW_KEPT_DEFAULT, SLOW_KEPT_MAX, SLOW_KEY_BYTES_MAX, SLOW_LINES_PER_SECOND_MAX};

/// A slow log entry. Times are in milliseconds; a time is omitted if the operation did not include that step.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SlowLogEntry {
    /// The entry's id. The ids of one node increase.
    pub id: u64,
    /// The node that received the request.
    pub node: u64,
    /// When the operation ended, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub at_ms: UnixTime,
    /// The duration, without the time spent blocked.
    pub took_ms: f64,
    /// The request's id.
    pub request_id: String,
    /// The protocol of the request.
    pub protocol: String,
    /// The client's IP address and port.
    pub client: Option<String>,
    /// The name that the client set with `CLIENT SETNAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_name: Option<String>,
    /// The kind of HTTP request, or the Redis command. A batch is named after its first command, or `exec` if
    /// it has one.
    pub operation: String,
    /// The SHA-1 digest of the script, or the name of the function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    /// The number of pipelined Redis commands that were executed as one batch, if there were several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commands: Option<usize>,
    /// The number of the first key's namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u16>,
    /// The number of keys accessed.
    pub keys: usize,
    /// The length of the first key, in bytes.
    pub key_bytes: usize,
    /// The first key, truncated to `SLOW_KEY_BYTES_MAX` bytes. Present only if the caller may read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The group that was accessed last.
    pub group: Option<GroupId>,
    /// Time spent waiting to be batched into a log entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queued_ms: Option<f64>,
    /// Time from batching until the log entry was applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_ms: Option<f64>,
    /// Time spent confirming leadership for a read (read index).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_index_ms: Option<f64>,
    /// Time spent waiting for the node to which the request was forwarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwarded_ms: Option<f64>,
}

/// The start of a request's first key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedKey {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The first `SLOW_KEY_BYTES_MAX` bytes of the key. A caller that may read this prefix may read the key.
    pub prefix: Vec<u8>,
    /// The length of the whole key, in bytes.
    pub bytes: usize,
}

impl LoggedKey {
    /// Copies the start of `key`.
    pub fn new(namespace: NamespaceId, key: &[u8]) -> Self {
        Self { namespace, prefix: key[..key.len().min(SLOW_KEY_BYTES_MAX)].to_vec(), bytes: key.len() }
    }
}

/// A slow request as a node retains it. The key is separate, because not every reader of the slow log may see
/// it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SlowRequest {
    /// The entry, without its key.
    pub entry: SlowLogEntry,
    /// The request's first key.
    pub key: Option<LoggedKey>,
}

impl SlowRequest {
    /// Describes a request. [`SlowLog::record`] sets its id, its node and its times.
    pub fn new(
        protocol: Protocol,
        operation: &str,
        request_id: String,
        client: Option<SocketAddr>,
        stats: &RequestStats,
        key: Option<LoggedKey>,
    ) -> Self {
        let RequestTimings { queued, applied, read_index, forwarded, .. } = stats.timings;
        let known = |time: Duration| (!time.is_zero()).then(|| millis(time));
        let entry = SlowLogEntry {
            request_id,
            protocol: protocol.name().to_owned(),
            client: client.map(|client| client.to_string()),
            operation: operation.to_owned(),
            database: key.as_ref().map(|key| key.namespace),
            keys: stats.keys.max(usize::from(key.is_some())),
            key_bytes: key.as_ref().map_or(stats.key_bytes, |key| key.bytes),
            group: stats.group,
            queued_ms: known(queued),
            applied_ms: known(applied),
            read_index_ms: known(read_index),
            forwarded_ms: known(forwarded),
            ..SlowLogEntry::default()
        };
        Self { entry, key }
    }

    /// Returns the entry, with its key if `may_read` allows that.
    pub fn into_entry(self, may_read: impl FnOnce(&LoggedKey) -> bool) -> SlowLogEntry {
        let key = self.key.filter(may_read).map(|key| key.prefix.escape_ascii().to_string());
        SlowLogEntry { key, ..self.entry }
    }
}

impl SlowLogEntry {
    /// Writes the entry to the process log. `not_logged` is the number of lines that the rate limit has
    /// dropped since the previous one.
    fn log(&self, not_logged: u64) {
        tracing::warn!(
            request_id = self.request_id,
            protocol = self.protocol,
            client = self.client,
            operation = self.operation,
            script = self.script,
            commands = self.commands,
            took_ms = self.took_ms,
            keys = self.keys,
            key_bytes = self.key_bytes,
            key = self.key,
            group = self.group,
            queued_ms = self.queued_ms,
            applied_ms = self.applied_ms,
            read_index_ms = self.read_index_ms,
            forwarded_ms = self.forwarded_ms,
            not_logged = (not_logged > 0).then_some(not_logged),
            "slow operation"
        );
    }
}

fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}

const NEVER: u64 = u64::MAX;

/// The slow operations of a node.
#[derive(Debug)]
pub struct SlowLog {
    node: NodeId,
    /// Whether keys are written to the process log.
    logs_keys: bool,
    /// The slow log threshold in microseconds. [`NEVER`] disables the slow log.
    threshold_us: AtomicU64,
    max_len: AtomicUsize,
    state: Mutex<SlowLogState>,
    total: AtomicU64,
}

#[derive(Debug, Default)]
struct SlowLogState {
    entries: VecDeque<SlowRequest>,
    next_id: u64,
    limiter: LineLimiter,
}

impl SlowLog {
    /// Creates a slow log for operations that take `threshold_ms` or longer. 0 disables it. `logs_keys` lets
    /// keys into the process log.
    pub fn new(node: NodeId, threshold_ms: u64, logs_keys: bool) -> Self {
        let log = Self {
            node,
            logs_keys,
            threshold_us: AtomicU64::new(NEVER),
            max_len: AtomicUsize::new(SLOW_KEPT_DEFAULT),
            state: Mutex::default(),
            total: AtomicU64::new(0),
        };
        log.set_threshold((threshold_ms > 0).then(|| Duration::from_millis(threshold_ms)));
        log
    }

    /// Returns whether an operation that took this long is slow.
    pub fn is_slow(&self, took: Duration) -> bool {
        took.as_micros() >= self.threshold_us.load(Relaxed).into()
    }

    /// Returns the threshold, or `None` if the slow log is disabled.
    pub fn threshold(&self) -> Option<Duration> {
        Some(self.threshold_us.load(Relaxed)).filter(|us| *us != NEVER).map(Duration::from_micros)
    }

    /// Sets the threshold. `None` disables the slow log.
    pub fn set_threshold(&self, threshold: Option<Duration>) {
        let us = threshold.and_then(|threshold| u64::try_from(threshold.as_micros()).ok());
        self.threshold_us.store(us.unwrap_or(NEVER), Relaxed);
    }

    /// Returns the maximum number of retained entries.
    pub fn max_len(&self) -> usize {
        self.max_len.load(Relaxed)
    }

    /// Sets the maximum number of retained entries, capped at `SLOW_KEPT_MAX`.
    pub fn set_max_len(&self, max_len: usize) {
        let max_len = max_len.min(SLOW_KEPT_MAX);
        self.max_len.store(max_len, Relaxed);
        self.state.lock().entries.truncate(max_len);
    }

    /// Retains and logs a slow operation that has just ended.
    pub fn record(&self, mut slow: SlowRequest, took: Duration) {
        slow.entry.node = self.node;
        slow.entry.at_ms = wall_ms();
        slow.entry.took_ms = millis(took);
        self.total.fetch_add(1, Relaxed);
        let permit = {
            let mut state = self.state.lock();
            slow.entry.id = state.next_id;
            state.next_id += 1;
            state.entries.push_front(slow.clone());
            state.entries.truncate(self.max_len());
            state.limiter.try_acquire(boot_ms())
        };
        if let Some(not_logged) = permit {
            slow.into_entry(|_| self.logs_keys).log(not_logged);
        }
    }

    /// Returns the last `count` slow operations, newest first.
    pub fn last(&self, count: usize) -> Vec<SlowRequest> {
        self.state.lock().entries.iter().take(count).cloned().collect()
    }

    /// Returns the number of retained entries.
    pub fn len(&self) -> usize {
        self.state.lock().entries.len()
    }

    /// Returns whether the slow log has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Discards all entries.
    pub fn reset(&self) {
        self.state.lock().entries.clear();
    }

    /// Returns the total number of slow operations so far, including discarded ones.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }
}

/// Rate-limits slow log lines. Counts the lines logged in the current second and those dropped since the last
/// logged line.
#[derive(Debug, Default)]
struct LineLimiter {
    second: u64,
    logged: usize,
    dropped: u64,
}

impl LineLimiter {
    /// Tries to acquire a permit to log a line at `now_ms`. Returns how many lines were dropped before it, or
    /// `None` if this one must be dropped too.
    fn try_acquire(&mut self, now_ms: BootTime) -> Option<u64> {
        if now_ms.as_ms() / 1000 != self.second {
            (self.second, self.logged) = (now_ms.as_ms() / 1000, 0);
        }
        if self.logged == SLOW_LINES_PER_SECOND_MAX {
            self.dropped += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.dropped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_millis(120);

    fn slow() -> SlowRequest {
        let times = RequestTimings { queued: Duration::from_micros(1500), ..RequestTimings::default() };
        let stats =
            RequestStats { keys: 1, key_bytes: 5, group: Some(2), timings: times, ..RequestStats::default() };
        let key = LoggedKey::new(0, &[b'\n'; SLOW_KEY_BYTES_MAX + 1]);
        SlowRequest::new(Protocol::Http, "write", "a".into(), None, &stats, Some(key))
    }

    #[test]
    fn retains_latest_entries_newest_first() {
        let log = SlowLog::new(1, 100, false);
        assert!(log.is_slow(Duration::from_millis(100)) && !log.is_slow(Duration::from_millis(99)));
        for _ in 0..SLOW_KEPT_DEFAULT + 3 {
            log.record(slow(), TOOK);
        }
        assert_eq!((log.len(), log.total()), (SLOW_KEPT_DEFAULT, SLOW_KEPT_DEFAULT as u64 + 3));
        let ids: Vec<u64> = log.last(2).iter().map(|slow| slow.entry.id).collect();
        assert_eq!(ids, [SLOW_KEPT_DEFAULT as u64 + 2, SLOW_KEPT_DEFAULT as u64 + 1]);
        log.reset();
        assert!(log.is_empty() && log.total() > 0);
    }

    #[test]
    fn no_threshold_disables_log_and_zero_logs_everything() {
        let log = SlowLog::new(1, 0, false);
        assert!(!log.is_slow(Duration::from_secs(3600)) && log.threshold().is_none());
        log.set_threshold(Some(Duration::ZERO));
        assert!(log.is_slow(Duration::ZERO));
    }

    #[test]
    fn lowering_max_len_truncates_immediately() {
        let log = SlowLog::new(1, 1, false);
        for _ in 0..5 {
            log.record(slow(), TOOK);
        }
        log.set_max_len(2);
        assert_eq!(log.len(), 2);
        log.record(slow(), TOOK);
        assert_eq!((log.len(), log.last(1)[0].entry.id), (2, 5));
        log.set_max_len(usize::MAX);
        assert_eq!(log.max_len(), SLOW_KEPT_MAX);
    }

    #[test]
    fn log_lines_are_rate_limited_and_drops_counted() {
        let mut lines = LineLimiter::default();

        // The argument is the time in ms. The result is the number of lines that were dropped before this
        // one, or `None` if this one is dropped.
        for _ in 0..SLOW_LINES_PER_SECOND_MAX {
            assert_eq!(lines.try_acquire(BootTime::from_ms(1_000)), Some(0));
        }
        assert_eq!(
            (lines.try_acquire(BootTime::from_ms(1_500)), lines.try_acquire(BootTime::from_ms(1_999))),
            (None, None)
        );
        assert_eq!(
            (lines.try_acquire(BootTime::from_ms(2_000)), lines.try_acquire(BootTime::from_ms(2_000))),
            (Some(2), Some(0))
        );
    }

    #[test]
    fn entry_omits_missing_timings_and_truncates_key() {
        let log = SlowLog::new(1, 1, false);
        log.record(slow(), TOOK);
        let json = serde_json::to_value(log.last(1).remove(0).into_entry(|_| false)).unwrap();
        assert_eq!((&json["took_ms"], &json["queued_ms"]), (&120.0.into(), &1.5.into()));
        assert!(json.get("key").is_none() && json.get("read_index_ms").is_none(), "{json}");
        let key = slow().into_entry(|_| true).key.unwrap();
        assert_eq!(key, "\\n".repeat(SLOW_KEY_BYTES_MAX));
    }
}
