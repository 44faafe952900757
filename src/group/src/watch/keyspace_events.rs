//! A queue of the keyspace events (Redis's keyspace notifications) of this node's groups. Each group adds
//! the events of an entry when it applies that entry, and a task of the node takes them and delivers them
//! to subscribers.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use quorate_config::resource_plan::MemoryPlan;
use quorate_primitives::GroupId;
use quorate_state::map::KeyEvent;
use tokio::sync::Notify;

/// The keyspace events of one log entry.
#[derive(Debug)]
pub struct EntryEvents {
    /// The group whose log has the entry.
    pub group: GroupId,
    /// The term of the entry.
    pub term: u64,
    /// The log index of the entry.
    pub index: u64,
    /// The events, or `None` if they were dropped because the queue was full. Such a marker also stands for
    /// the earlier entries of the group whose events were dropped.
    pub events: Option<Vec<KeyEvent>>,
}

/// A queue of undelivered keyspace events. When it is full, new events are replaced with a marker.
#[derive(Debug)]
pub struct KeyEventFeed {
    bytes_max: usize,
    is_enabled: AtomicBool,
    waiting: Mutex<Vec<EntryEvents>>,
    /// The size of the events in `waiting`.
    bytes: AtomicUsize,
    arrived: Notify,
}

impl Default for KeyEventFeed {
    fn default() -> Self {
        Self::new(&MemoryPlan::default())
    }
}

impl KeyEventFeed {
    /// Creates the queue of a node, with the size limit that `plan` sets.
    pub fn new(plan: &MemoryPlan) -> Self {
        Self {
            bytes_max: plan.backlog_bytes as usize,
            is_enabled: AtomicBool::default(),
            waiting: Mutex::default(),
            bytes: AtomicUsize::default(),
            arrived: Notify::new(),
        }
    }

    /// Enables or disables the collection of events.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    pub(crate) fn add(&self, group: GroupId, term: u64, index: u64, events: Vec<KeyEvent>) {
        let mut waiting = self.waiting.lock();
        let before = self.bytes.load(Relaxed);
        if before <= self.bytes_max {
            self.bytes.store(before + events.iter().map(KeyEvent::bytes).sum::<usize>(), Relaxed);
            waiting.push(EntryEvents { group, term, index, events: Some(events) });
        } else {
            let mut markers = waiting.iter_mut().rev().take_while(|other| other.events.is_none());
            match markers.find(|marker| marker.group == group) {
                Some(marker) => {
                    marker.term = term;
                    marker.index = index;
                }
                None => {
                    tracing::warn!(group, "the keyspace event queue is full; dropping events");
                    waiting.push(EntryEvents { group, term, index, events: None });
                }
            }
        }
        self.arrived.notify_one();
    }

    /// Returns whether the queue is half full, so that delivery must not wait for slow subscribers.
    pub fn is_filling(&self) -> bool {
        self.bytes.load(Relaxed) > self.bytes_max / 2
    }

    /// Waits for events, and takes them.
    pub async fn take(&self) -> Vec<EntryEvents> {
        loop {
            {
                let mut waiting = self.waiting.lock();
                if !waiting.is_empty() {
                    self.bytes.store(0, Relaxed);
                    return std::mem::take(&mut *waiting);
                }
            }
            self.arrived.notified().await;
        }
    }
}
