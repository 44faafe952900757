//! Latches: the leader's in-memory queues, which keep other writes off the keys of a read-modify-write transaction.
//!
//! Latches only give progress. They are not replicated, so the holder's commit still validates what it read. A request
//! joins the queues of all its keys at once, so requests within one group cannot deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_base::key::Key;
use quorate_base::mutant;
use quorate_state::command::{Access, Command, Condition, Decide, Delete, Prepare, decode_commands};
use tokio::sync::Notify;

use crate::limits::LATCH_TICKETS_MAX;
use crate::{Batch, Group};

/// The random id of a transaction's latches. It is the same in all groups.
pub type LatchId = u64;

/// The reason why a request may not wait for its keys. Nothing was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contended {
    /// Waiting could deadlock.
    WouldDeadlock,
    /// The batch contains the writes of several clients, and some of them may not need to wait.
    Joined,
    /// Too many requests are waiting already.
    QueueFull,
}

/// The latches of one group, and the writes that wait for them.
#[derive(Debug, Default)]
pub(crate) struct LatchTable {
    /// Whether any latch is granted or requested, so that writes otherwise need not take the mutex.
    has_latches: AtomicBool,
    state: Mutex<Queues>,
}

/// Requests are identified by a number that increases in arrival order.
#[derive(Debug, Default)]
struct Queues {
    last_number: u64,
    requests: BTreeMap<u64, Request>,
    by_key: BTreeMap<Key, KeyQueue>,
    by_id: BTreeMap<LatchId, u64>,
}

#[derive(Debug)]
struct Request {
    /// `None` for a write.
    latch: Option<LatchId>,
    keys: Vec<Key>,
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct KeyQueue {
    latches: BTreeSet<u64>,
    writes: BTreeSet<u64>,
}

/// The place of a latch or a write in the queues of its keys. Dropping the ticket gives it up.
#[derive(Debug)]
pub struct LatchTicket {
    table: Arc<LatchTable>,
    number: u64,
    changed: Arc<Notify>,
}

impl Queues {
    /// A write waits for earlier latches. A latch also waits for earlier writes.
    fn may_proceed(&self, number: u64) -> bool {
        let Some(request) = self.requests.get(&number) else { return true };
        let has_earlier = |numbers: &BTreeSet<u64>| numbers.first().is_some_and(|&first| first < number);
        let mut queues = request.keys.iter().filter_map(|key| self.by_key.get(key));
        !queues.any(|queue| {
            has_earlier(&queue.latches) || (request.latch.is_some() && has_earlier(&queue.writes))
        })
    }

    fn first_latch(&self, key: &Key) -> Option<u64> {
        self.by_key.get(key)?.latches.first().copied()
    }

    fn remove(&mut self, number: u64) {
        let Some(request) = self.requests.remove(&number) else { return };
        let mut woken = BTreeSet::new();
        for key in &request.keys {
            let Some(queue) = self.by_key.get_mut(key) else { continue };
            queue.writes.remove(&number);
            let was_latch = queue.latches.remove(&number);
            let next_latch = queue.latches.first().copied();
            woken.extend(next_latch);
            if was_latch {
                woken.extend(queue.writes.range(..next_latch.unwrap_or(u64::MAX)).copied());
            }
            if queue.latches.is_empty() && queue.writes.is_empty() {
                self.by_key.remove(key);
            }
        }
        if let Some(id) = request.latch {
            self.by_id.remove(&id);
        }
        request.changed.notify_one();
        for next in woken.iter().filter_map(|number| self.requests.get(number)) {
            next.changed.notify_one();
        }
    }
}

impl LatchTable {
    fn enqueue(self: &Arc<Self>, latch: Option<LatchId>, keys: Vec<Key>) -> Result<LatchTicket, Contended> {
        let mut state = self.state.lock();
        if state.requests.len() >= LATCH_TICKETS_MAX {
            return Err(Contended::QueueFull);
        }
        state.last_number += 1;
        let number = state.last_number;
        if let Some(id) = latch {
            // A request that is repeated after a lost response replaces the first one.
            if let Some(earlier) = state.by_id.get(&id).copied() {
                state.remove(earlier);
            }
            state.by_id.insert(id, number);
            self.has_latches.store(true, Ordering::Release);
        }
        for key in &keys {
            let queue = state.by_key.entry(key.clone()).or_default();
            let numbers = if latch.is_some() { &mut queue.latches } else { &mut queue.writes };
            numbers.insert(number);
        }
        let changed = Arc::new(Notify::new());
        state.requests.insert(number, Request { latch, keys, changed: changed.clone() });
        Ok(LatchTicket { table: self.clone(), number, changed })
    }

    fn remove(&self, number: u64) {
        let mut state = self.state.lock();
        if mutant!(KeepLatches) && state.requests.get(&number).is_some_and(|request| request.latch.is_some())
        {
            return;
        }
        state.remove(number);
        self.has_latches.store(!state.by_id.is_empty(), Ordering::Release);
    }

    /// Queues a batch if one of its keys is latched.
    fn admit(self: &Arc<Self>, batch: &Batch) -> Result<Option<LatchTicket>, Contended> {
        if !self.has_latches.load(Ordering::Acquire) {
            return Ok(None);
        }
        let Ok(commands) = decode_commands(batch.commands.clone(), batch.count as usize) else {
            return Ok(None);
        };
        let keys: Vec<Key> = commands.iter().flat_map(contended_keys).cloned().collect();
        let state = self.state.lock();
        let latches: BTreeSet<u64> = keys.iter().filter_map(|key| state.first_latch(key)).collect();
        if let Some(id) = batch.latch {
            // Latches that are only requested do not count: they may be waiting for this holder.
            let own = state.by_id.get(&id).copied();
            let is_blocked = latches.iter().any(|&number| Some(number) != own && state.may_proceed(number));
            return if is_blocked { Err(Contended::WouldDeadlock) } else { Ok(None) };
        }
        drop(state);
        if latches.is_empty() {
            Ok(None)
        } else if batch.is_joined {
            Err(Contended::Joined)
        } else if commands.iter().all(may_wait) {
            self.enqueue(None, keys).map(Some)
        } else {
            Err(Contended::WouldDeadlock)
        }
    }
}

/// Returns the keys on which a command could make a latch holder's commit fail. A prepare locks even the keys that it
/// only reads. One that belongs to a multi-group read is exempt, because the reader may be the holder.
fn contended_keys(command: &Command) -> impl Iterator<Item = &Key> {
    let locks_reads = matches!(command, Command::Prepare(prepare) if !prepare.txn.watched.is_empty());
    command.uses().filter(move |(_, access)| locks_reads || *access != Access::Reads).map(|(key, _)| key)
}

/// Steps of transactions wait only if they lock their groups in ascending order, which rules out deadlock.
fn may_wait(command: &Command) -> bool {
    let is_unordered = matches!(
        command.without_delegation(),
        Command::Prepare(Prepare { in_order: false, .. }) | Command::Decide(Decide { in_order: false, .. })
    );
    !is_unordered || mutant!(TxnDeadlock)
}

impl LatchTicket {
    async fn ready(&self) {
        self.wait_until(|queues| queues.may_proceed(self.number)).await;
    }

    /// Waits until [`Group::release_latch`] is called for this latch.
    pub async fn released(&self) {
        self.wait_until(|queues| !queues.requests.contains_key(&self.number)).await;
    }

    async fn wait_until(&self, condition: impl Fn(&Queues) -> bool) {
        loop {
            let is_met = condition(&self.table.state.lock());
            if is_met {
                return;
            }
            self.changed.notified().await;
        }
    }
}

impl Drop for LatchTicket {
    fn drop(&mut self) {
        self.table.remove(self.number);
    }
}

impl Group {
    /// Latches keys, after the latches and writes that arrived earlier. On return, those writes are applied and no
    /// cross-group transaction locks the keys.
    pub async fn latch(&self, id: LatchId, keys: &[Key]) -> Result<LatchTicket, Contended> {
        let ticket = self.latches.enqueue(Some(id), keys.to_vec())?;
        ticket.ready().await;
        self.batcher.async_writes.await_admitted().await;
        let write = |key: &Key| Command::Delete(Delete { key: key.clone(), condition: Condition::None });
        let writes: Vec<Command> = keys.iter().map(write).collect();
        self.await_unlocked(&writes).await;
        Ok(ticket)
    }

    /// Releases a latch, or cancels the request for it.
    pub fn release_latch(&self, id: LatchId) {
        let number = self.latches.state.lock().by_id.get(&id).copied();
        if let Some(number) = number {
            self.latches.remove(number);
        }
    }

    /// Waits until no latch and no cross-group transaction holds a key that the batch needs. The caller keeps the ticket
    /// until it has proposed the batch, so that later latches wait for it. A latch holder's own batch never waits.
    pub async fn await_keys(&self, batch: &Batch) -> Result<Option<LatchTicket>, Contended> {
        loop {
            let ticket = self.latches.admit(batch)?;
            if let Some(ticket) = &ticket {
                ticket.ready().await;
            }
            if batch.latch.is_some() || !self.leadership.applied.has_locked_keys() {
                return Ok(ticket);
            }
            let commands = decode_commands(batch.commands.clone(), batch.count as usize).unwrap_or_default();
            if !self.is_locked(&commands) {
                return Ok(ticket);
            }
            if batch.is_joined {
                return Err(Contended::Joined);
            }
            // Without a ticket, check again: a latch may have been requested in the meantime.
            if !self.await_unlocked(&commands).await || ticket.is_some() {
                return Ok(ticket);
            }
        }
    }

    fn is_locked(&self, commands: &[Command]) -> bool {
        let map = self.map.read();
        commands.iter().any(|command| may_wait(command) && map.txns().is_blocked_by_lock(command))
    }

    /// Returns `false` if the replica stopped first.
    async fn await_unlocked(&self, commands: &[Command]) -> bool {
        loop {
            let next = self.leadership.progress.index().map_or(0, |index| index + 1);
            if !self.is_locked(commands) {
                return true;
            }
            if !self.leadership.progress.reached(next).await {
                return false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn write(name: &str) -> Batch {
        Batch::new(&[Command::Delete(Delete { key: key(name), condition: Condition::None })])
    }

    fn is_ready(ticket: &LatchTicket) -> bool {
        ticket.ready().now_or_never().is_some()
    }

    #[test]
    fn latches_and_writes_proceed_in_arrival_order() {
        let table = Arc::<LatchTable>::default();
        let first = table.enqueue(Some(1), vec![key("a")]).unwrap();
        let early = table.admit(&write("a")).unwrap().unwrap();
        let second = table.enqueue(Some(2), vec![key("a"), key("b")]).unwrap();
        let late = table.admit(&write("b")).unwrap().unwrap();
        assert_eq!([&first, &early, &second, &late].map(is_ready), [true, false, false, false]);
        drop(first);
        assert_eq!([&early, &second, &late].map(is_ready), [true, false, false]);
        drop(early);
        assert_eq!([&second, &late].map(is_ready), [true, false]);
        drop(second);
        assert!(is_ready(&late));
        drop(late);
        assert!(table.state.lock().by_key.is_empty() && !table.has_latches.load(Ordering::Acquire));
    }

    #[test]
    fn holders_and_writes_to_other_keys_never_wait() {
        let table = Arc::<LatchTable>::default();
        let _granted = table.enqueue(Some(1), vec![key("a")]).unwrap();
        let _requested = table.enqueue(Some(2), vec![key("a"), key("b")]).unwrap();
        let waits = |batch: Batch| table.admit(&batch).map(|ticket| ticket.is_some());
        assert_eq!(waits(write("c")), Ok(false));
        assert_eq!(waits(write("a").with_latch(Some(1))), Ok(false));
        assert_eq!(waits(write("b").with_latch(Some(1))), Ok(false));
        assert_eq!(waits(write("a").with_latch(Some(3))), Err(Contended::WouldDeadlock));
        assert_eq!(waits(Batch::joined([write("a"), write("c")].iter())), Err(Contended::Joined));
    }
}
