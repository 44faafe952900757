//! Keyspace events of this node's groups, queued for delivery to subscribers.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_state::map::KeyEvent;
use tokio::sync::Notify;

use crate::limits::KEY_EVENTS_WAITING_BYTES_MAX;

/// Events of one group, in the order of its log.
pub(crate) type GroupEvents = (GroupId, Vec<KeyEvent>);

/// A queue of undelivered keyspace events. When it is full, new events are dropped.
#[derive(Debug, Default)]
pub struct KeyEventFeed {
    is_enabled: AtomicBool,
    waiting: Mutex<Vec<GroupEvents>>,
    bytes: AtomicUsize,
    arrived: Notify,
}

impl KeyEventFeed {
    /// Enables or disables the collection of events.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    pub(crate) fn add(&self, group: GroupId, events: Vec<KeyEvent>) {
        let bytes = bytes_of(&events);
        let before = self.bytes.fetch_add(bytes, Relaxed);
        if before > KEY_EVENTS_WAITING_BYTES_MAX {
            self.bytes.fetch_sub(bytes, Relaxed);
            return;
        }
        if before + bytes > KEY_EVENTS_WAITING_BYTES_MAX {
            tracing::warn!(group, "the keyspace event queue is full; dropping events");
        }
        self.waiting.lock().push((group, events));
        self.arrived.notify_one();
    }

    /// Returns whether the queue is half full, so that delivery must not wait for slow subscribers.
    pub fn is_filling(&self) -> bool {
        self.bytes.load(Relaxed) > KEY_EVENTS_WAITING_BYTES_MAX / 2
    }

    /// Waits for events, and takes them.
    pub async fn take(&self) -> Vec<GroupEvents> {
        loop {
            let taken = std::mem::take(&mut *self.waiting.lock());
            if !taken.is_empty() {
                self.bytes.fetch_sub(taken.iter().map(|(_, events)| bytes_of(events)).sum(), Relaxed);
                return taken;
            }
            self.arrived.notified().await;
        }
    }
}

fn bytes_of(events: &[KeyEvent]) -> usize {
    events.iter().map(KeyEvent::bytes).sum()
}
