//! What happens to the keys of this node's groups, for those who tell subscribers of it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_state::map::KeyEvent;
use tokio::sync::Notify;

use quorate_common::limits::KEY_EVENTS_WAITING_MAX;

/// Events of one group, in the order of its log.
pub(crate) type GroupEvents = (GroupId, Vec<KeyEvent>);

/// The events that nobody has taken yet. If there are too many, later ones are lost.
#[derive(Debug, Default)]
pub struct KeyEventFeed {
    is_wanted: AtomicBool,
    waiting: Mutex<Vec<GroupEvents>>,
    count: AtomicUsize,
    come: Notify,
}

impl KeyEventFeed {
    /// Says whether anybody wants to know of events.
    pub fn want(&self, is_wanted: bool) {
        self.is_wanted.store(is_wanted, Relaxed);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Relaxed)
    }

    /// Adds what one log entry did.
    pub(crate) fn add(&self, group: GroupId, events: Vec<KeyEvent>) {
        let before = self.count.fetch_add(events.len(), Relaxed);
        if before > KEY_EVENTS_WAITING_MAX {
            self.count.fetch_sub(events.len(), Relaxed);
            return;
        }
        if before + events.len() > KEY_EVENTS_WAITING_MAX {
            tracing::warn!(group, "more key events than subscribers can be told of; some are lost");
        }
        self.waiting.lock().push((group, events));
        self.come.notify_one();
    }

    /// Waits for events, and takes them.
    pub async fn take(&self) -> Vec<GroupEvents> {
        loop {
            let taken = std::mem::take(&mut *self.waiting.lock());
            if !taken.is_empty() {
                self.count.fetch_sub(taken.iter().map(|(_, events)| events.len()).sum(), Relaxed);
                return taken;
            }
            self.come.notified().await;
        }
    }
}
