//! A node's buffer for the Pub/Sub messages of transactions, which it delivers in commit order.
//!
//! Before a transaction commits, its sender *announces* to every node which keys it will write. When the
//! messages of a transaction arrive, all earlier commits on its keys have therefore been announced. The
//! messages wait until each of those announcements has been followed by its own messages, or cancelled.
//! They are then delivered in the order of the keys' versions. If the buffer has forgotten an announcement,
//! the order of its messages is unknown, so they are dropped, and the caller disconnects their subscribers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Message;
use crate::limits::{ANNOUNCEMENT_TTL, REORDER_BUFFER_BYTES_MAX};

/// The estimated memory of a key's index entries.
const KEY_EXTRA_BYTES: usize = 512;

/// Delivers a message to the local subscribers and returns their number.
type Deliver<'a> = &'a dyn Fn(&Message) -> u64;

/// The transactions whose messages this node has not delivered yet.
#[derive(Debug, Default)]
pub(crate) struct ReorderBuffer {
    /// The transactions by sequence number, which is the order in which their announcements arrived.
    pending: BTreeMap<u64, Pending>,
    /// The sequence number of each transaction ID.
    sequences: BTreeMap<u64, u64>,
    queues: BTreeMap<Bytes, KeyQueue>,
    next_sequence: u64,
    /// The sum of the `bytes` of the pending transactions.
    bytes: usize,
}

#[derive(Debug)]
struct Pending {
    id: u64,
    sender: NodeId,
    keys: Vec<Bytes>,
    announced_at: Instant,
    /// The estimated memory of the keys and, once they have arrived, of the messages.
    bytes: usize,
    /// Set when the transaction's messages arrive.
    commit: Option<Commit>,
}

#[derive(Debug)]
struct Commit {
    /// One version for each key.
    versions: Vec<u64>,
    messages: Vec<Message>,
    /// The next sequence number when the messages arrived. Transactions from this number on were announced
    /// after this commit, so they commit later and need not be waited for.
    horizon: u64,
    /// Whether `stop_waiting` has been called for this transaction.
    has_timed_out: bool,
    /// Takes the number of receivers of each message. Dropping it reports that the messages were dropped.
    counts_tx: oneshot::Sender<Vec<u64>>,
}

/// The pending transactions that write a key.
#[derive(Debug, Default)]
struct KeyQueue {
    /// The sequence numbers of those whose outcome is not known yet.
    announced: BTreeSet<u64>,
    /// The version and sequence number of those that have committed.
    committed: BTreeSet<(u64, u64)>,
}

impl ReorderBuffer {
    /// Records that a transaction is about to write `keys`. A full buffer ignores the announcement, and
    /// will therefore drop the transaction's messages.
    pub(super) fn announce(&mut self, id: u64, sender: NodeId, keys: Vec<Bytes>, deliver: Deliver<'_>) {
        while let Some((&oldest, pending)) = self.pending.first_key_value()
            && pending.announced_at.elapsed() > ANNOUNCEMENT_TTL
        {
            self.discard(oldest, deliver);
        }
        let bytes: usize = keys.iter().map(|key| key.len() + KEY_EXTRA_BYTES).sum();
        if self.bytes + bytes > REORDER_BUFFER_BYTES_MAX || self.sequences.contains_key(&id) {
            return;
        }
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        for key in &keys {
            self.queues.entry(key.clone()).or_default().announced.insert(sequence);
        }
        self.bytes += bytes;
        self.sequences.insert(id, sequence);
        self.pending.insert(
            sequence,
            Pending { id, sender, keys, announced_at: Instant::now(), bytes, commit: None },
        );
    }

    /// Forgets a transaction that aborted, or whose outcome is unknown.
    pub(super) fn cancel(&mut self, id: u64, deliver: Deliver<'_>) {
        if let Some(&sequence) = self.sequences.get(&id) {
            self.discard(sequence, deliver);
        }
    }

    /// Queues the messages of a committed transaction, which take `bytes`. The returned channel yields their
    /// numbers of receivers, or closes if they are dropped.
    pub(super) fn commit(
        &mut self,
        id: u64,
        versions: Vec<u64>,
        messages: Vec<Message>,
        bytes: usize,
        deliver: Deliver<'_>,
    ) -> oneshot::Receiver<Vec<u64>> {
        let (counts_tx, counts_rx) = oneshot::channel();
        let Some(&sequence) = self.sequences.get(&id) else { return counts_rx };
        let is_expected =
            |pending: &&mut Pending| pending.commit.is_none() && pending.keys.len() == versions.len();
        let Some(pending) = self.pending.get_mut(&sequence).filter(is_expected) else { return counts_rx };
        for (key, &version) in pending.keys.iter().zip(&versions) {
            let queue = self.queues.entry(key.clone()).or_default();
            queue.announced.remove(&sequence);
            queue.committed.insert((version, sequence));
        }
        let horizon = self.next_sequence;
        pending.commit = Some(Commit { versions, messages, horizon, has_timed_out: false, counts_tx });
        pending.bytes += bytes;
        self.bytes += bytes;
        let keys = pending.keys.clone();
        self.release(keys, deliver);
        if self.bytes > REORDER_BUFFER_BYTES_MAX {
            self.discard(sequence, deliver);
        }
        counts_rx
    }

    /// Called each time that the messages of the transaction `id` have waited for `delay_max`. The first
    /// call drops the overdue announcements on its keys, whose senders have probably failed. The second
    /// call drops the transaction itself.
    pub(super) fn stop_waiting(&mut self, id: u64, delay_max: Duration, deliver: Deliver<'_>) {
        let Some(&sequence) = self.sequences.get(&id) else { return };
        let Some(Pending { commit: Some(commit), .. }) = self.pending.get_mut(&sequence) else {
            return;
        };
        if std::mem::replace(&mut commit.has_timed_out, true) {
            return self.discard(sequence, deliver);
        }
        self.discard_announced(sequence, |other| other.announced_at.elapsed() >= delay_max, deliver);
    }

    /// Drops the announcements of failed nodes on the keys of a waiting transaction.
    pub(super) fn cancel_failed(
        &mut self,
        id: u64,
        has_failed: &dyn Fn(NodeId) -> bool,
        deliver: Deliver<'_>,
    ) {
        if let Some(&sequence) = self.sequences.get(&id) {
            self.discard_announced(sequence, |other| has_failed(other.sender), deliver);
        }
    }

    /// Drops the abandoned announcements on the keys of a transaction.
    fn discard_announced(
        &mut self,
        sequence: u64,
        is_abandoned: impl Fn(&Pending) -> bool,
        deliver: Deliver<'_>,
    ) {
        let Some(pending) = self.pending.get(&sequence) else { return };
        let queues = pending.keys.iter().filter_map(|key| self.queues.get(key));
        let announced: BTreeSet<u64> = queues.flat_map(|queue| queue.announced.iter().copied()).collect();
        for other in announced {
            if self.pending.get(&other).is_some_and(&is_abandoned) {
                self.discard(other, deliver);
            }
        }
    }

    fn discard(&mut self, sequence: u64, deliver: Deliver<'_>) {
        if let Some(pending) = self.remove(sequence) {
            self.release(pending.keys, deliver);
        }
    }

    /// Delivers the transactions that can proceed after a change to the queues of `keys`.
    fn release(&mut self, mut keys: Vec<Bytes>, deliver: Deliver<'_>) {
        let mut blocked = BTreeSet::new();
        while let Some(key) = keys.pop() {
            let first = self.queues.get(&key).and_then(|queue| queue.committed.first());
            let Some(&(_, sequence)) = first else { continue };
            // Check a transaction with many keys once, not once per key.
            if !blocked.insert(sequence) || !self.is_next(sequence) {
                continue;
            }
            blocked.clear();
            if let Some(Pending { keys: freed, commit: Some(commit), .. }) = self.remove(sequence) {
                let _ = commit.counts_tx.send(commit.messages.iter().map(deliver).collect());
                keys.extend(freed);
            }
        }
    }

    /// Returns whether no pending transaction can have committed before this one on any of its keys.
    fn is_next(&self, sequence: u64) -> bool {
        let Some(Pending { keys, commit: Some(commit), .. }) = self.pending.get(&sequence) else {
            return false;
        };
        keys.iter().filter_map(|key| self.queues.get(key)).all(|queue| {
            queue.committed.first().is_some_and(|&(_, first)| first == sequence)
                && queue.announced.first().is_none_or(|&first| first >= commit.horizon)
        })
    }

    fn remove(&mut self, sequence: u64) -> Option<Pending> {
        let pending = self.pending.remove(&sequence)?;
        self.sequences.remove(&pending.id);
        self.bytes -= pending.bytes;
        for (index, key) in pending.keys.iter().enumerate() {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            match &pending.commit {
                Some(commit) => queue.committed.remove(&(commit.versions[index], sequence)),
                None => queue.announced.remove(&sequence),
            };
            if queue.announced.is_empty() && queue.committed.is_empty() {
                self.queues.remove(key);
            }
        }
        Some(pending)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[derive(Default)]
    struct Receiver {
        buffer: ReorderBuffer,
        delivered: RefCell<Vec<u8>>,
    }

    impl Receiver {
        fn with(&mut self, action: impl FnOnce(&mut ReorderBuffer, Deliver<'_>)) -> Vec<u8> {
            let delivered = &self.delivered;
            action(&mut self.buffer, &|message: &Message| {
                delivered.borrow_mut().push(message.text[0]);
                1
            });
            delivered.take()
        }

        /// Announces a transaction of the node with the same number.
        fn announce(&mut self, id: u8, keys: &[&'static str]) {
            let keys = keys.iter().map(|&key| Bytes::from(key)).collect();
            self.with(|buffer, deliver| buffer.announce(id.into(), id.into(), keys, deliver));
        }

        /// Commits a transaction with one version for each announced key, in the same order. Returns the
        /// IDs of the transactions that were delivered as a result.
        fn commit(&mut self, id: u8, versions: &[u64]) -> Vec<u8> {
            let messages = vec![Message { is_shard: false, channel: Bytes::new(), text: vec![id].into() }];
            self.with(|buffer, deliver| {
                drop(buffer.commit(id.into(), versions.to_vec(), messages, 1, deliver))
            })
        }
    }

    #[test]
    fn messages_wait_only_for_possibly_earlier_commits_on_their_keys() {
        let mut node = Receiver::default();
        node.announce(2, &["b", "c"]);
        node.announce(1, &["a", "b"]);
        node.announce(3, &["d"]);

        // Transaction 2 waits for 1, which may have written `b` before it.
        assert!(node.commit(2, &[8, 1]).is_empty());
        assert_eq!(node.commit(3, &[9]), [3]);

        // Transaction 4 is announced after 2 has committed, so 2 need not wait for it.
        node.announce(4, &["c"]);

        // Transaction 1 wrote version 7 of `b`, and 2 wrote version 8.
        assert_eq!(node.commit(1, &[50, 7]), [1, 2]);
        assert_eq!(node.commit(4, &[2]), [4]);
        assert!(node.commit(4, &[2]).is_empty());
        assert_eq!((node.buffer.bytes, node.buffer.queues.len()), (0, 0));
    }

    #[test]
    fn messages_do_not_wait_for_a_failed_sender() {
        let mut node = Receiver::default();
        node.announce(1, &["a"]);
        node.announce(2, &["a"]);
        assert!(node.commit(2, &[2]).is_empty());

        // Transaction 2 waits for node 1, so the failure of node 3 changes nothing.
        assert!(
            node.with(|buffer, deliver| buffer.cancel_failed(2, &|sender| sender == 3, deliver)).is_empty()
        );
        assert_eq!(node.with(|buffer, deliver| buffer.cancel_failed(2, &|sender| sender == 1, deliver)), [2]);
        assert!(node.commit(1, &[1]).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn late_messages_are_dropped_instead_of_reordered() {
        let mut node = Receiver::default();
        node.announce(1, &["a"]);
        node.announce(2, &["a"]);
        assert!(node.commit(2, &[2]).is_empty());
        let delay_max = Duration::from_secs(2);
        tokio::time::advance(delay_max).await;
        assert_eq!(node.with(|buffer, deliver| buffer.stop_waiting(2, delay_max, deliver)), [2]);
        assert!(node.commit(1, &[1]).is_empty());
    }
}
