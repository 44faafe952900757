//! The latency spikes that `LATENCY` reports: the batches (one or more pipelined commands that are executed
//! as one request) that took at least `latency-monitor-threshold`.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_runtime::clock::wall_ms;

use crate::limits::LATENCY_SPIKES_MAX;

/// The highest latency within one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Spike {
    /// The Unix time, in seconds.
    pub(crate) at_s: u64,
    pub(crate) latency_ms: u64,
}

/// The spikes since the last reset.
#[derive(Debug, Clone, Default)]
pub(crate) struct SpikeHistory {
    /// The latest spikes, the oldest first.
    pub(crate) spikes: VecDeque<Spike>,
    /// The highest latency, including that of spikes that are no longer kept.
    pub(crate) max_ms: u64,
}

impl SpikeHistory {
    fn add(&mut self, spike: Spike) {
        self.max_ms = self.max_ms.max(spike.latency_ms);
        match self.spikes.back_mut() {
            Some(last) if last.at_s == spike.at_s => last.latency_ms = last.latency_ms.max(spike.latency_ms),
            _ => self.spikes.push_back(spike),
        }
        if self.spikes.len() > LATENCY_SPIKES_MAX {
            self.spikes.pop_front();
        }
    }
}

/// Records latency spikes.
#[derive(Debug)]
pub(crate) struct LatencySpikes {
    /// The lowest latency that is a spike. 0 disables the recording.
    threshold_ms: AtomicU64,
    history: Mutex<SpikeHistory>,
}

impl LatencySpikes {
    pub(crate) fn new(threshold_ms: u64) -> Self {
        Self { threshold_ms: AtomicU64::new(threshold_ms), history: Mutex::default() }
    }

    /// Records a latency if it is a spike.
    #[inline]
    pub(crate) fn observe(&self, took: Duration) {
        let threshold_ms = self.threshold_ms();
        if threshold_ms > 0 && took >= Duration::from_millis(threshold_ms) {
            self.history
                .lock()
                .add(Spike { at_s: wall_ms().as_ms() / 1000, latency_ms: took.as_millis() as u64 });
        }
    }

    pub(crate) fn threshold_ms(&self) -> u64 {
        self.threshold_ms.load(Relaxed)
    }

    pub(crate) fn set_threshold_ms(&self, threshold_ms: u64) {
        self.threshold_ms.store(threshold_ms, Relaxed);
    }

    pub(crate) fn history(&self) -> SpikeHistory {
        self.history.lock().clone()
    }

    /// Discards the spikes. Returns whether there were any.
    pub(crate) fn reset(&self) -> bool {
        !std::mem::take(&mut *self.history.lock()).spikes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_the_highest_latency_of_each_of_the_latest_seconds() {
        let mut history = SpikeHistory::default();
        history.add(Spike { at_s: 0, latency_ms: 900 });
        for at_s in 1..=LATENCY_SPIKES_MAX as u64 {
            for latency_ms in [5, 7, 6] {
                history.add(Spike { at_s, latency_ms });
            }
        }
        assert_eq!((history.spikes.len(), history.max_ms), (LATENCY_SPIKES_MAX, 900));
        assert_eq!(history.spikes[0], Spike { at_s: 1, latency_ms: 7 });
    }
}
