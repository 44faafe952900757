//! Blocked keys: clients that wait for a key to have an element, as with `BLPOP`.
//!
//! Only the leader tracks waiters. When a key has elements, the longest-waiting client is woken and tries
//! to pop one like any other client. The next waiter is woken once the key has changed, or after
//! [`WAKEUP_TIMEOUT`] if it has not. Wake-ups are only hints: a lost or spurious one costs time but never
//! loses an element.
//!
//! Waking the clients one at a time costs one commit for each. If more than [`WAKEUPS_IN_ORDER_MAX`]
//! clients wait, one client is therefore woken for each element at once, and their pops share log entries.
//!
//! Reading a stream consumes nothing, so all of its waiters are woken whenever it changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_primitives::key::Key;
use quorate_primitives::task;
use quorate_state::collection::CollectionKind;
use quorate_state::command::Content;
use quorate_state::map::{Lookup, TtlMap, ValuePart};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::wait_table::{WaitQueue, WaitTable};
use crate::Group;
use crate::limits::{WAKEUP_TIMEOUT, WAKEUPS_IN_ORDER_MAX};

/// A waiter's position in the FIFO queue: its arrival time and a tie-breaking id.
type QueuePosition = (Instant, u64);

/// Timestamps of a blocked client.
#[derive(Debug, Clone, Copy)]
pub struct WaitingTime {
    /// When the client first blocked.
    pub since: Instant,
    /// When the blocked client last tried to pop an element.
    pub last_attempt: Instant,
}

/// The keys on which clients are blocked.
#[derive(Debug, Default)]
pub(crate) struct BlockedKeyTable {
    pub(crate) table: WaitTable<BlockedKey>,
    /// The source of the tie-breaking ids in queue positions.
    last_id: AtomicU64,
}

/// The clients that are blocked on one key.
#[derive(Debug, Default)]
pub(crate) struct BlockedKey {
    clients: BTreeMap<QueuePosition, KeyWaiter>,
    /// The key's version and the time at the last wake-up. The version grows with every write to the key.
    last_wakeup: Option<(u64, Instant)>,
    /// An estimate of the number of woken clients that have yet to pop.
    woken: usize,
    /// Whether the key was a stream at the last check.
    was_stream: bool,
}

#[derive(Debug)]
struct KeyWaiter {
    wakeup: Arc<Notify>,
    last_attempt: Instant,
}

/// The state of a key that holds a collection.
#[derive(Debug, Clone, Copy)]
struct CollectionState {
    version: u64,
    len: usize,
    is_stream: bool,
}

impl WaitQueue for BlockedKey {
    fn len(&self) -> usize {
        self.clients.len()
    }

    /// The next waiter is woken if no client acts on a wake-up. An empty queue is kept for as long, because
    /// a client that finds nothing returns at once, and must not be woken again for the same version.
    fn next_check(&self) -> Option<Instant> {
        self.last_wakeup.map(|(_, at)| at + WAKEUP_TIMEOUT).filter(|end| Instant::now() < *end)
    }
}

impl Drop for BlockedKey {
    fn drop(&mut self) {
        self.wake_all();
    }
}

impl BlockedKey {
    /// Lets the next waiter be woken although the key has not changed.
    fn forget_wakeup(&mut self) {
        // The waiters of a stream do not wait for each other.
        if !self.was_stream {
            self.last_wakeup = None;
        }
    }

    /// Wakes all waiters so that they retry at another leader or group.
    fn wake_all(&mut self) {
        for client in std::mem::take(&mut self.clients).into_values() {
            client.wakeup.notify_one();
        }
    }

    fn wake_ready(&mut self, collection: Option<CollectionState>) {
        let Some(collection) = collection else {
            // Consumer group clients must learn that their stream was deleted.
            if std::mem::take(&mut self.was_stream) {
                self.wake_all();
            }
            return;
        };
        self.was_stream = collection.is_stream;
        let last = self.last_wakeup.filter(|(version, _)| *version == collection.version);
        if collection.is_stream {
            let (_, changed) =
                *self.last_wakeup.insert(last.unwrap_or_else(|| (collection.version, Instant::now())));
            let behind = self.clients.extract_if(.., |_, client| client.last_attempt < changed);
            for (_, client) in behind {
                client.wakeup.notify_one();
            }
        } else {
            self.wake_first(collection);
            self.wake_batch(collection);
        }
    }

    /// Wakes one waiter if the key has changed or the last wake-up has timed out. This does not depend on the
    /// estimate of woken clients, so a wrong estimate cannot stall the queue.
    fn wake_first(&mut self, collection: CollectionState) {
        let recent = self.last_wakeup.filter(|(_, at)| at.elapsed() < WAKEUP_TIMEOUT);
        // Each pop advances the version, so the version difference is an upper bound on the number of pops
        // since the last wake-up.
        let pops = recent.map_or(usize::MAX, |(version, _)| collection.version.abs_diff(version) as usize);
        if pops > 0
            && let Some((_, client)) = self.clients.pop_first()
        {
            client.wakeup.notify_one();
            self.woken = (self.woken.saturating_sub(pops) + 1).min(collection.len);
            self.last_wakeup = Some((collection.version, Instant::now()));
        }
    }

    /// If the queue is long, wakes a waiter for each element that no woken client is about to pop.
    fn wake_batch(&mut self, collection: CollectionState) {
        let Some((_, changed)) = self.last_wakeup else { return };
        if self.clients.len() + self.woken <= WAKEUPS_IN_ORDER_MAX {
            return;
        }
        // Skip the clients that have already tried since the change. They cannot pop from this key, for
        // example because of its type.
        let behind = self.clients.extract_if(.., |_, client| client.last_attempt < changed);
        for (_, client) in behind.take(collection.len.saturating_sub(self.woken)) {
            client.wakeup.notify_one();
            self.woken += 1;
        }
    }
}

/// Returns the state of a key if it holds a collection, which is never empty.
fn collection_state(map: &TtlMap, key: &Key) -> Option<CollectionState> {
    // Read the full value, because the metadata has no element count. That is cheap, since the value shares
    // its data with the map.
    let Lookup::Hit(entry) = map.get_part(key, &ValuePart::Full) else { return None };
    let Content::Collection(collection) = &entry.content else { return None };
    Some(CollectionState {
        version: entry.version,
        len: collection.len(),
        is_stream: collection.kind() == CollectionKind::Stream,
    })
}

/// A client that waits for some keys. Dropping it ends the wait.
struct WaitingClient<'a> {
    blocked: &'a BlockedKeyTable,
    keys: &'a [Key],
    position: QueuePosition,
    /// Whether the client has received its wake-up, and so will try to pop.
    is_awake: bool,
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        let mut table = self.blocked.table.lock();
        for key in self.keys {
            table.edit(key, |blocked| {
                // Waking a client removes it from the queue. If it leaves without acting on that, the next
                // one is woken.
                let was_woken = blocked.clients.remove(&self.position).is_none();
                if was_woken && !self.is_awake {
                    blocked.forget_wakeup();
                }
            });
        }
    }
}

impl Group {
    /// Waits until one of the keys probably has an element for this client. Returns at once if this replica
    /// is not the leader.
    pub async fn await_elements(self: &Arc<Self>, keys: &[Key], time: WaitingTime) {
        if !self.leads() {
            return;
        }
        let blocked = &self.leadership.applied.blocked_keys;
        let wakeup = Arc::new(Notify::new());
        let number = blocked.last_id.fetch_add(1, Ordering::Relaxed);
        let mut client = WaitingClient { blocked, keys, position: (time.since, number), is_awake: false };

        let mut needs_task = false;
        {
            let mut table = blocked.table.lock();
            for key in keys {
                let waiter = KeyWaiter { wakeup: wakeup.clone(), last_attempt: time.last_attempt };
                needs_task |= table.join(key, |queue| _ = queue.clients.insert(client.position, waiter));
            }
        }
        if needs_task {
            task::spawn(self.task_monitor.essential("blocked clients", self.clone().serve_blocked_keys()));
        }

        wakeup.notified().await;
        client.is_awake = true;
        drop(client);
    }

    /// Wakes the next waiters of these keys, because a client of another node left after it was woken.
    pub fn pass_on_wakeups(&self, keys: &[Key]) {
        let mut table = self.leadership.applied.blocked_keys.table.lock();
        for key in keys {
            table.edit(key, BlockedKey::forget_wakeup);
        }
    }

    /// Wakes waiters as their keys become ready, until none is left.
    async fn serve_blocked_keys(self: Arc<Self>) {
        let table = &self.leadership.applied.blocked_keys.table;
        table.serve(&self, |key, blocked, map| blocked.wake_ready(collection_state(map, key))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a key with three waiters that have just tried to pop, and their notifiers.
    fn blocked_key(numbers: [u64; 3]) -> (BlockedKey, [Arc<Notify>; 3]) {
        let mut blocked = BlockedKey::default();
        let last_attempt = Instant::now();
        let wakeups = numbers.map(|number| {
            let wakeup = Arc::new(Notify::new());
            blocked
                .clients
                .insert((last_attempt, number), KeyWaiter { wakeup: wakeup.clone(), last_attempt });
            wakeup
        });
        (blocked, wakeups)
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_wake_in_fifo_order_one_per_change() {
        let list = |version| Some(CollectionState { version, len: 3, is_stream: false });

        // The waiters arrive at the same instant, so their numbers decide the order.
        let (mut blocked, [_, first, second]) = blocked_key([2, 0, 1]);
        for _ in 0..3 {
            blocked.wake_ready(list(7));
        }
        first.notified().await;
        assert_eq!(blocked.clients.len(), 2);
        blocked.wake_ready(list(8));
        second.notified().await;

        // The second waiter pops nothing, so the third is woken after the timeout although the version is
        // the same.
        tokio::time::advance(WAKEUP_TIMEOUT).await;
        blocked.wake_ready(list(8));
        assert!(blocked.clients.is_empty(), "the second hint was not used");
    }

    #[tokio::test(start_paused = true)]
    async fn long_queue_wakes_one_waiter_per_element() {
        let list = |version, len| Some(CollectionState { version, len, is_stream: false });
        let mut blocked = BlockedKey::default();
        let last_attempt = Instant::now();
        for number in 0..100 {
            blocked
                .clients
                .insert((last_attempt, number), KeyWaiter { wakeup: Arc::default(), last_attempt });
        }
        tokio::time::advance(WAKEUP_TIMEOUT).await;
        blocked.wake_ready(list(7, 1));
        assert_eq!(blocked.clients.len(), 99);

        // The queue is long, so 40 more waiters are woken, one for each element. Repeating the check wakes
        // no more.
        for _ in 0..3 {
            blocked.wake_ready(list(9, 40));
        }
        assert_eq!(blocked.clients.keys().next(), Some(&(last_attempt, 41)));

        // Ten clients have popped, and the other 30 will take what is left. Every change still wakes one
        // waiter.
        blocked.wake_ready(list(19, 30));
        assert_eq!(blocked.clients.len(), 58, "the remaining elements already have woken clients");
    }

    #[tokio::test(start_paused = true)]
    async fn wakeup_of_a_departed_client_passes_to_the_next_waiter() {
        let list = Some(CollectionState { version: 7, len: 3, is_stream: false });
        let all = BlockedKeyTable::default();
        let keys = [Key::new(0, b"k").unwrap()];
        let (mut blocked, _) = blocked_key([0, 1, 2]);
        let position = *blocked.clients.keys().next().unwrap();
        blocked.wake_ready(list);
        let _ = all.table.lock().join(&keys[0], |queue| *queue = blocked);
        drop(WaitingClient { blocked: &all, keys: &keys, position, is_awake: false });
        all.table.lock().edit(&keys[0], |blocked| blocked.wake_ready(list));
        assert_eq!(all.table.lock().waiters(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn all_stream_waiters_wake_once_per_change() {
        let stream = |version| Some(CollectionState { version, len: 3, is_stream: true });
        let (mut blocked, wakeups) = blocked_key([0, 1, 2]);
        tokio::time::advance(WAKEUP_TIMEOUT).await;
        blocked.wake_ready(stream(7));
        for bell in &wakeups {
            bell.notified().await;
        }
        // One waiter tried after the change. The other tried before it, but registers only now.
        let now = Instant::now();
        let wakeup = Arc::new(Notify::new());
        for (number, last_attempt) in [(3, now), (4, now - WAKEUP_TIMEOUT)] {
            blocked.clients.insert((now, number), KeyWaiter { wakeup: wakeup.clone(), last_attempt });
        }
        blocked.wake_ready(stream(7));
        assert_eq!(blocked.clients.keys().map(|(_, number)| *number).collect::<Vec<_>>(), [3]);
        blocked.wake_ready(None);
        blocked.wake_ready(None);
        assert!(blocked.clients.is_empty(), "the stream is gone");
    }
}
