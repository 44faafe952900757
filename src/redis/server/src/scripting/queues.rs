//! The queues of the script scheduler. A *job* (the scripts of one client) waits behind the running batch
//! that has the same first key. The waiting jobs then form the next batch, which has one commit, so a hot
//! key causes no conflicts between them.
//!
//! A job whose keys span groups also waits behind a running batch with which it has any other key in
//! common. If the two ran separately, they would conflict, and then each would need a whole cross-group
//! commit of its own, one after the other. In one queue, such jobs share the next commit.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use quorate_primitives::GroupId;
use quorate_primitives::key::Key;

use crate::limits::{SCRIPT_BATCH_MAX, SCRIPTS_WAITING_MAX};

/// A key of a cross-group job, with the group of the job's first key. Jobs that were forwarded to different
/// groups cannot share a commit.
pub(super) type SharedKey = (GroupId, Key);

/// A job with the properties that select its queue and its batch.
pub(super) struct Waiting<T> {
    pub(super) job: T,
    /// Empty unless the job's keys span groups.
    pub(super) shared_keys: Vec<SharedKey>,
    /// Whether the job must be the only one in its batch, as one with `WATCH`ed keys must.
    pub(super) runs_alone: bool,
}

/// The result of [`Queues::push`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pushed<T> {
    /// The job has started a queue. The caller must execute it, and then the queue's next batches.
    Started(T),
    Queued,
    QueueFull,
}

struct Queue<T> {
    waiting: VecDeque<Waiting<T>>,
    /// This queue's entries in `Queues::by_shared_key`.
    shared_keys: Vec<SharedKey>,
}

/// One queue for each running batch, identified by the first key of the job that started it.
pub(super) struct Queues<T> {
    by_first_key: BTreeMap<Key, Queue<T>>,
    /// For each shared key of a running batch, the first key that identifies that batch's queue.
    by_shared_key: BTreeMap<SharedKey, Key>,
}

impl<T> Default for Queues<T> {
    fn default() -> Self {
        Self { by_first_key: BTreeMap::new(), by_shared_key: BTreeMap::new() }
    }
}

impl<T> Queues<T> {
    /// Returns whether no batch is running.
    pub(super) fn is_empty(&self) -> bool {
        self.by_first_key.is_empty()
    }

    /// Queues a job behind the batch with which it has a shared key, or else the first key, in common. If
    /// there is none, starts a queue.
    pub(super) fn push(&mut self, first_key: &Key, job: Waiting<T>) -> Pushed<T> {
        let shared = job.shared_keys.iter().find_map(|key| self.by_shared_key.get(key));
        let Some(queue) = self.by_first_key.get_mut(shared.unwrap_or(first_key)) else {
            let shared_keys = self.register(first_key, job.shared_keys);
            self.by_first_key.insert(first_key.clone(), Queue { waiting: VecDeque::new(), shared_keys });
            return Pushed::Started(job.job);
        };
        if queue.waiting.len() >= SCRIPTS_WAITING_MAX {
            return Pushed::QueueFull;
        }
        queue.waiting.push_back(job);
        Pushed::Queued
    }

    /// Takes the next batch from a queue. If the queue is empty, removes it.
    pub(super) fn next_batch(&mut self, first_key: &Key) -> Vec<T> {
        let Some(Queue { mut waiting, shared_keys }) = self.by_first_key.remove(first_key) else {
            return Vec::new();
        };
        for key in &shared_keys {
            self.by_shared_key.remove(key);
        }
        if waiting.is_empty() {
            return Vec::new();
        }
        let len = waiting.iter().take(SCRIPT_BATCH_MAX).take_while(|next| !next.runs_alone).count().max(1);
        let mut batch = Vec::with_capacity(len);
        let mut shared_keys = Vec::new();
        for next in waiting.drain(..len) {
            shared_keys.extend(self.register(first_key, next.shared_keys));
            batch.push(next.job);
        }
        self.by_first_key.insert(first_key.clone(), Queue { waiting, shared_keys });
        batch
    }

    /// Directs the jobs with these keys to a queue. Returns the keys that had no queue yet.
    fn register(&mut self, first_key: &Key, keys: Vec<SharedKey>) -> Vec<SharedKey> {
        let mut registered = Vec::new();
        for key in keys {
            if let Entry::Vacant(entry) = self.by_shared_key.entry(key) {
                registered.push(entry.key().clone());
                entry.insert(first_key.clone());
            }
        }
        registered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    /// Pushes a job that is named after its first key, which is in `group`.
    fn push(queues: &mut Queues<char>, name: char, group: GroupId, shared: &[&str]) -> Pushed<char> {
        let shared_keys = shared.iter().map(|shared| (group, key(shared))).collect();
        queues.push(&key(&name.to_string()), Waiting { job: name, shared_keys, runs_alone: false })
    }

    #[test]
    fn cross_group_jobs_with_a_common_key_share_a_batch() {
        let mut queues = Queues::default();
        assert_eq!(push(&mut queues, 'a', 1, &["a", "hot"]), Pushed::Started('a'));
        assert_eq!(push(&mut queues, 'b', 1, &["b", "hot"]), Pushed::Queued);
        assert_eq!(push(&mut queues, 'c', 1, &["c", "hot"]), Pushed::Queued);
        assert_eq!(push(&mut queues, 'd', 1, &["d", "cold"]), Pushed::Started('d'));

        // A job of another group cannot share the commit, although it has the same hot key.
        assert_eq!(push(&mut queues, 'e', 2, &["e", "hot"]), Pushed::Started('e'));
        assert_eq!(queues.next_batch(&key("a")), ['b', 'c']);
        assert_eq!(push(&mut queues, 'f', 1, &["f", "hot"]), Pushed::Queued);
        assert_eq!(push(&mut queues, 'a', 1, &[]), Pushed::Queued);
        assert_eq!(queues.next_batch(&key("a")), ['f', 'a']);
        for name in ["a", "d", "e"] {
            assert!(queues.next_batch(&key(name)).is_empty());
        }
        assert!(queues.by_first_key.is_empty() && queues.by_shared_key.is_empty());
    }
}
