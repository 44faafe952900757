//! The slow log. It retains the most recent slow operations and writes each to the process log, subject to a
//! rate limit.
//!
//! Values are never retained or logged. Keys are retained and logged only if that is enabled. The number of
//! retained entries is limited.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_util::clock::{boot_ms, wall_ms};
use serde::Serialize;

use super::request_stats::{Protocol, RequestStats, RequestTimings};
use crate::limits::{SLOW_KEPT_DEFAULT, SLOW_KEPT_MAX, SLOW_KEY_BYTES_MAX, SLOW_LINES_PER_SECOND_MAX};

/// A slow log entry. Times are in milliseconds; a time is omitted if the operation did not include that step.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SlowLogEntry {
    /// The entry's id. Ids increase.
    pub id: u64,
    /// When the operation ended, as Unix time in ms.
    pub at_ms: u64,
    /// The total duration.
    pub took_ms: f64,
    /// The request's id.
    pub request_id: String,
    /// The protocol of the request.
    pub protocol: &'static str,
    /// The kind of HTTP request, or the first command of a batch of Redis commands.
    pub operation: &'static str,
    /// The number of keys accessed.
    pub keys: usize,
    /// The length of the first key, in bytes.
    pub key_bytes: usize,
    /// The first key, truncated to `SLOW_KEY_BYTES_MAX` bytes. Present only if keys may be logged.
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

impl SlowLogEntry {
    /// Creates an entry. [`SlowLog::record`] assigns its id.
    pub fn new(
        protocol: Protocol,
        operation: &'static str,
        request_id: String,
        took: Duration,
        stats: &RequestStats,
    ) -> Self {
        let RequestTimings { queued, applied, read_index: round, forwarded } = stats.timings;
        let known = |time: Duration| (!time.is_zero()).then(|| millis(time));
        Self {
            id: 0,
            at_ms: wall_ms(),
            took_ms: millis(took),
            request_id,
            protocol: protocol.name(),
            operation,
            keys: stats.keys,
            key_bytes: stats.key_bytes,
            key: None,
            group: stats.group,
            queued_ms: known(queued),
            applied_ms: known(applied),
            read_index_ms: known(round),
            forwarded_ms: known(forwarded),
        }
    }

    /// Adds the operation's first key to the slow log entry.
    pub fn with_key(mut self, key: Option<Vec<u8>>) -> Self {
        let printable = |key: Vec<u8>| key[..key.len().min(SLOW_KEY_BYTES_MAX)].escape_ascii().to_string();
        self.key = key.map(printable);
        self
    }

    fn log(&self, not_logged: u64) {
        tracing::warn!(
            request_id = self.request_id,
            protocol = self.protocol,
            operation = self.operation,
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
    /// The slow log threshold in microseconds. [`NEVER`] disables the slow log.
    threshold_us: AtomicU64,
    max_len: AtomicUsize,
    state: Mutex<SlowLogState>,
    total: AtomicU64,
}

#[derive(Debug, Default)]
struct SlowLogState {
    entries: VecDeque<SlowLogEntry>,
    next_id: u64,
    limiter: LineLimiter,
}

impl SlowLog {
    /// Creates a slow log for operations that take `threshold_ms` or longer. 0 disables it.
    pub fn new(threshold_ms: u64) -> Self {
        let log = Self {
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

    /// Retains and logs a slow operation.
    pub fn record(&self, mut slow: SlowLogEntry) {
        self.total.fetch_add(1, Relaxed);
        let permit = {
            let mut state = self.state.lock();
            slow.id = state.next_id;
            state.next_id += 1;
            state.entries.push_front(slow.clone());
            state.entries.truncate(self.max_len());
            state.limiter.try_acquire(boot_ms())
        };
        if let Some(not_logged) = permit {
            slow.log(not_logged);
        }
    }

    /// Returns the last `count` slow operations, newest first.
    pub fn last(&self, count: usize) -> Vec<SlowLogEntry> {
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
    fn try_acquire(&mut self, now_ms: u64) -> Option<u64> {
        if now_ms / 1000 != self.second {
            (self.second, self.logged) = (now_ms / 1000, 0);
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

    fn slow() -> SlowLogEntry {
        let times = RequestTimings { queued: Duration::from_micros(1500), ..RequestTimings::default() };
        let stats =
            RequestStats { keys: 1, key_bytes: 5, group: Some(2), timings: times, ..RequestStats::default() };
        SlowLogEntry::new(Protocol::Http, "write", "a".into(), Duration::from_millis(120), &stats)
    }

    #[test]
    fn retains_latest_entries_newest_first() {
        let log = SlowLog::new(100);
        assert!(log.is_slow(Duration::from_millis(100)) && !log.is_slow(Duration::from_millis(99)));
        (0..SLOW_KEPT_DEFAULT + 3).for_each(|_| log.record(slow()));
        assert_eq!((log.len(), log.total()), (SLOW_KEPT_DEFAULT, SLOW_KEPT_DEFAULT as u64 + 3));
        let ids: Vec<u64> = log.last(2).iter().map(|slow| slow.id).collect();
        assert_eq!(ids, [SLOW_KEPT_DEFAULT as u64 + 2, SLOW_KEPT_DEFAULT as u64 + 1]);
        log.reset();
        assert!(log.is_empty() && log.total() > 0);
    }

    #[test]
    fn no_threshold_disables_log_and_zero_logs_everything() {
        let log = SlowLog::new(0);
        assert!(!log.is_slow(Duration::from_secs(3600)) && log.threshold().is_none());
        log.set_threshold(Some(Duration::ZERO));
        assert!(log.is_slow(Duration::ZERO));
    }

    #[test]
    fn lowering_max_len_truncates_immediately() {
        let log = SlowLog::new(1);
        (0..5).for_each(|_| log.record(slow()));
        log.set_max_len(2);
        assert_eq!(log.len(), 2);
        log.record(slow());
        assert_eq!((log.len(), log.last(1)[0].id), (2, 5));
        log.set_max_len(usize::MAX);
        assert_eq!(log.max_len(), SLOW_KEPT_MAX);
    }

    #[test]
    fn log_lines_are_rate_limited_and_drops_counted() {
        let mut lines = LineLimiter::default();
        for _ in 0..SLOW_LINES_PER_SECOND_MAX {
            assert_eq!(lines.try_acquire(1_000), Some(0));
        }
        assert_eq!((lines.try_acquire(1_500), lines.try_acquire(1_999)), (None, None));
        assert_eq!((lines.try_acquire(2_000), lines.try_acquire(2_000)), (Some(2), Some(0)));
    }

    #[test]
    fn entry_omits_missing_timings_and_truncates_key() {
        let json = serde_json::to_value(slow()).unwrap();
        assert_eq!((&json["took_ms"], &json["queued_ms"]), (&120.0.into(), &1.5.into()));
        assert!(json.get("key").is_none() && json.get("read_index_ms").is_none(), "{json}");
        let long = vec![b'\n'; SLOW_KEY_BYTES_MAX + 1];
        let key = slow().with_key(Some(long)).key.unwrap();
        assert_eq!(key, "\\n".repeat(SLOW_KEY_BYTES_MAX));
    }
}
