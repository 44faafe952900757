//! The ACL log: the latest denied commands and failed logins of this node.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_primitives::time::UnixTime;

use crate::limits::{
    ACL_LOG_ENTRIES_MAX, ACL_LOG_GROUPED_ENTRIES, ACL_LOG_GROUPED_WITHIN, ACL_LOG_TEXT_BYTES_MAX,
};

/// What was denied, to whom and why, in the terms of `ACL LOG`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// `command`, `key`, `channel` or `auth`.
    pub reason: &'static str,
    /// `toplevel`, `multi`, `lua` or `http`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: Vec<u8>,
    /// The user, or the name with which the client tried to log in.
    pub username: Vec<u8>,
}

impl Denial {
    /// Creates a denial, with long texts cut.
    pub fn new(reason: &'static str, context: &'static str, object: &[u8], username: &[u8]) -> Self {
        Self { reason, context, object: cut(object), username: cut(username) }
    }
}

/// One entry of the log. It counts the repetitions of a denial that occur within a short time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclLogEntry {
    /// The number of entries that the node created before this one.
    pub id: u64,
    /// What was denied.
    pub denial: Denial,
    /// How often it was denied.
    pub count: u64,
    /// The last client, in the format of `CLIENT LIST`.
    pub client: Vec<u8>,
    /// The time of the first denial.
    pub created_ms: UnixTime,
    /// The time of the last denial.
    pub updated_ms: UnixTime,
}

/// The log. It keeps a limited number of entries.
#[derive(Debug)]
pub struct AclLog(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The newest first.
    entries: VecDeque<AclLogEntry>,
    max_len: usize,
    next_id: u64,
}

impl AclLog {
    pub(crate) fn new(max_len: usize) -> Self {
        Self(Mutex::new(State {
            entries: VecDeque::new(),
            max_len: max_len.min(ACL_LOG_ENTRIES_MAX),
            next_id: 0,
        }))
    }

    /// Records a denial.
    pub fn record(&self, denial: Denial, client: &str, wall_ms: UnixTime) {
        let mut state = self.0.lock();
        let is_same = |entry: &AclLogEntry| {
            entry.denial == denial
                && u128::from(wall_ms.ms_apart(entry.updated_ms)) <= ACL_LOG_GROUPED_WITHIN.as_millis()
        };
        let at = state.entries.iter().take(ACL_LOG_GROUPED_ENTRIES).position(is_same);
        let (id, count, created_ms) = match at.and_then(|at| state.entries.remove(at)) {
            Some(earlier) => (earlier.id, earlier.count + 1, earlier.created_ms),
            None => {
                state.next_id += 1;
                (state.next_id - 1, 1, wall_ms)
            }
        };
        let client = cut(client.trim_end().as_bytes());
        state.entries.push_front(AclLogEntry { id, denial, count, client, created_ms, updated_ms: wall_ms });
        let max_len = state.max_len;
        state.entries.truncate(max_len);
    }

    /// Returns up to `count` entries, the newest first.
    pub fn latest(&self, count: usize) -> Vec<AclLogEntry> {
        self.0.lock().entries.iter().take(count).cloned().collect()
    }

    /// Removes all entries.
    pub fn clear(&self) {
        self.0.lock().entries.clear();
    }

    /// Returns the number of entries that the log keeps.
    pub fn max_len(&self) -> usize {
        self.0.lock().max_len
    }

    /// Changes the number of entries that the log keeps, from the next denial on.
    pub fn set_max_len(&self, max_len: usize) {
        self.0.lock().max_len = max_len.min(ACL_LOG_ENTRIES_MAX);
    }
}

fn cut(text: &[u8]) -> Vec<u8> {
    text[..text.len().min(ACL_LOG_TEXT_BYTES_MAX)].to_vec()
}
