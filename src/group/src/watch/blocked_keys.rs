//! Clients that wait until a key holds something to take, such as those of `BLPOP`.
//!
//! Only the leader keeps them. When a key has parts, the client that has waited for longest gets a hint, and then tries to take
//! one, as any other client does. The next one gets its hint once the key has changed, or after [`HINT_USED_WITHIN`] if it does
//! not. So nothing depends on a hint: one that is lost or comes in vain costs some time, and no part.
//!
//! Reading from a stream takes nothing away. So all its clients get a hint as soon as it has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_state::collection::CollectionKind;
use quorate_state::command::Content;
use quorate_base::key::Key;
use quorate_state::map::{Lookup, TtlMap, ValuePart};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::Group;
use quorate_common::limits::HINT_USED_WITHIN;

/// The place of a client: who came first, waits in front.
type WaitingPlace = (Instant, u64);

/// What is known about the time of a client that waits.
#[derive(Debug, Clone, Copy)]
pub struct WaitingTime {
    /// When it began to wait.
    pub since: Instant,
    /// When it last tried to take a part.
    pub tried: Instant,
}

/// The keys for which clients wait.
#[derive(Debug, Default)]
pub(crate) struct AwaitedKeys {
    keys: Mutex<BTreeMap<Key, AwaitedKey>>,
    /// Whether there are any.
    are_any: AtomicBool,
    /// Notified when one of them may have changed.
    changed: Notify,
    /// The number of the last client.
    last: AtomicU64,
}

#[derive(Debug, Default)]
struct AwaitedKey {
    clients: BTreeMap<WaitingPlace, HintedClient>,
    /// The version of the key when a client last got a hint, and when that was.
    hinted: Option<(u64, Instant)>,
    /// Whether the key held a stream then.
    was_stream: bool,
}

#[derive(Debug)]
struct HintedClient {
    woken: Arc<Notify>,
    tried: Instant,
}

/// A key that holds a collection.
#[derive(Debug, Clone, Copy)]
struct HeldParts {
    version: u64,
    is_stream: bool,
}

impl AwaitedKeys {
    /// Notes that an entry was applied.
    pub(crate) fn look_again(&self) {
        if self.are_any.load(Ordering::Acquire) {
            self.changed.notify_one();
        }
    }

    /// Gives hints for keys that have parts. Returns whether clients are left.
    fn give_hints(&self, map: &TtlMap) -> bool {
        let mut keys = self.keys.lock();
        keys.retain(|key, awaited| {
            if !map.owned().1.contains(key.slot()) {
                awaited.give_up();
                return false;
            }
            awaited.give_hints(held_parts(map, key));
            // A client that finds nothing comes back at once, and must not get the same hint again.
            !awaited.clients.is_empty()
                || awaited.hinted.is_some_and(|(_, at)| at.elapsed() < HINT_USED_WITHIN)
        });
        self.are_any.store(!keys.is_empty(), Ordering::Release);
        !keys.is_empty()
    }

    /// Wakes all clients, to ask another leader.
    fn give_up(&self) {
        let mut all = self.keys.lock();
        let mut keys = std::mem::take(&mut *all);
        self.are_any.store(false, Ordering::Release);
        drop(all);
        keys.values_mut().for_each(AwaitedKey::give_up);
    }
}

impl AwaitedKey {
    /// Wakes all clients, to ask another leader or group.
    fn give_up(&mut self) {
        std::mem::take(&mut self.clients).into_values().for_each(|client| client.woken.notify_one());
    }

    fn give_hints(&mut self, held: Option<HeldParts>) {
        let Some(held) = held else {
            // Consumers of a group are told that their stream is gone.
            if std::mem::take(&mut self.was_stream) {
                self.give_up();
            }
            return;
        };
        self.was_stream = held.is_stream;
        let last = self.hinted.filter(|(version, _)| *version == held.version);
        if held.is_stream {
            let (_, changed) = *self.hinted.insert(last.unwrap_or_else(|| (held.version, Instant::now())));
            let behind = self.clients.extract_if(.., |_, client| client.tried < changed);
            behind.for_each(|(_, client)| client.woken.notify_one());
        } else if last.is_none_or(|(_, at)| at.elapsed() >= HINT_USED_WITHIN)
            && let Some((_, client)) = self.clients.pop_first()
        {
            client.woken.notify_one();
            self.hinted = Some((held.version, Instant::now()));
        }
    }
}

/// Looks whether a key holds a collection, which always has parts.
fn held_parts(map: &TtlMap, key: &Key) -> Option<HeldParts> {
    let Lookup::Hit(entry) = map.get_part(key, &ValuePart::Head) else { return None };
    let Content::Collection(collection) = &entry.content else { return None };
    Some(HeldParts { version: entry.version, is_stream: collection.kind() == CollectionKind::Stream })
}

/// A client that waits for some keys. Dropping it ends the wait.
struct WaitingClient<'a> {
    awaited: &'a AwaitedKeys,
    keys: &'a [Key],
    place: WaitingPlace,
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        let mut keys = self.awaited.keys.lock();
        for key in self.keys {
            keys.get_mut(key).into_iter().for_each(|awaited| drop(awaited.clients.remove(&self.place)));
        }
    }
}

impl Group {
    /// Waits until one of the keys probably has a part for this client. Returns at once if this replica does not lead.
    pub async fn await_parts(self: &Arc<Self>, keys: &[Key], time: WaitingTime) {
        if !self.leads() {
            return;
        }
        let awaited = &self.leadership.applied.awaited;
        let (woken, number) = (Arc::new(Notify::new()), awaited.last.fetch_add(1, Ordering::Relaxed));
        let client = WaitingClient { awaited, keys, place: (time.since, number) };
        let is_first = {
            let mut all = awaited.keys.lock();
            for key in keys {
                let hinted = HintedClient { woken: woken.clone(), tried: time.tried };
                all.entry(key.clone()).or_default().clients.insert(client.place, hinted);
            }
            !awaited.are_any.swap(true, Ordering::AcqRel)
        };
        if is_first {
            tokio::spawn(self.task_monitor.essential("blocked clients", self.clone().serve_awaited()));
        }
        // Parts may have come before this client.
        awaited.changed.notify_one();
        woken.notified().await;
        drop(client);
    }

    /// Gives hints until no client waits.
    async fn serve_awaited(self: Arc<Self>) {
        let awaited = &self.leadership.applied.awaited;
        loop {
            // The time is for hints that nobody has used.
            let _ = timeout(HINT_USED_WITHIN, awaited.changed.notified()).await;
            if !self.leads() {
                return awaited.give_up();
            }
            if !awaited.give_hints(&self.map.read()) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a key for which clients wait that have tried just now, and their bells.
    fn awaited(numbers: [u64; 3]) -> (AwaitedKey, [Arc<Notify>; 3]) {
        let (mut awaited, tried) = (AwaitedKey::default(), Instant::now());
        let bells = numbers.map(|number| {
            let woken = Arc::new(Notify::new());
            awaited.clients.insert((tried, number), HintedClient { woken: woken.clone(), tried });
            woken
        });
        (awaited, bells)
    }

    #[tokio::test(start_paused = true)]
    async fn who_came_first_gets_the_first_hint_and_the_next_one_waits_for_a_change() {
        let list = |version| Some(HeldParts { version, is_stream: false });
        let (mut awaited, [_, first, second]) = awaited([2, 0, 1]);
        for _ in 0..3 {
            awaited.give_hints(list(7));
        }
        first.notified().await;
        assert_eq!(awaited.clients.len(), 2);
        awaited.give_hints(list(8));
        second.notified().await;
        tokio::time::advance(HINT_USED_WITHIN).await;
        awaited.give_hints(list(8));
        assert!(awaited.clients.is_empty(), "the second hint was not used");
    }

    #[tokio::test(start_paused = true)]
    async fn all_clients_of_a_stream_get_a_hint_once_for_each_change() {
        let stream = |version| Some(HeldParts { version, is_stream: true });
        let (mut awaited, bells) = awaited([0, 1, 2]);
        tokio::time::advance(HINT_USED_WITHIN).await;
        awaited.give_hints(stream(7));
        for bell in &bells {
            bell.notified().await;
        }
        // One has looked after the change. Another one had looked before it, and comes only now.
        let (now, woken) = (Instant::now(), Arc::new(Notify::new()));
        for (number, tried) in [(3, now), (4, now - HINT_USED_WITHIN)] {
            awaited.clients.insert((now, number), HintedClient { woken: woken.clone(), tried });
        }
        awaited.give_hints(stream(7));
        assert_eq!(awaited.clients.keys().map(|(_, number)| *number).collect::<Vec<_>>(), [3]);
        awaited.give_hints(None);
        awaited.give_hints(None);
        assert!(awaited.clients.is_empty(), "the stream is gone");
    }
}
