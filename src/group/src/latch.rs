//! Latches: the leader's in-memory queues, which keep other writes off the keys of a read-modify-write
//! transaction, so that its commit does not keep failing because of conflicts.
//!
//! A latch differs from a *lock*. A lock is replicated: a cross-group transaction takes it with its
//! `Prepare` command (a *prepare*), and keeps it until its `Finish`. Latches are not replicated, so they
//! ensure only progress, not correctness: the holder's commit still validates what it read. A request joins
//! the queues of all its keys at once, so requests within one group cannot deadlock.
//!
//! Requests that wait for a transaction's lock join the same queues, and later transactions may not lock
//! their keys first. Otherwise transactions that follow each other on a busy key would starve those
//! requests.
//! A *batch* is a list of commands that is proposed as a unit. A *ticket* is a request's place in the
//! queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use quorate_state::command::{Access, Command, Condition, Delete, Invalidation, TxnId, decode_commands};
use quorate_state::map::TtlMap;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::leadership::Leadership;
use crate::limits::LATCH_TICKETS_MAX;
use crate::propose::{Batch, Batcher, LatchId};

/// The reason why a request may not wait for its keys. Nothing was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contended {
    /// The batch belongs to a latch holder, for which waiting could deadlock.
    WouldDeadlock,
    /// The batch contains the writes of several clients, and some of them may not need to wait.
    Joined,
    /// Too many requests are waiting already.
    QueueFull,
    /// The batch is a prepare, and its coordinator has withdrawn it. See [`wait_id_of`].
    Withdrawn,
}

/// Returns the id under which a transaction's prepare waits for its keys. Releasing this id, like that of a
/// latch, *withdraws* the prepare: it leaves the queues, and is never proposed.
pub fn wait_id_of(txn: TxnId) -> LatchId {
    txn.0 as LatchId
}

/// The latches of one group, and the writes that wait for them.
#[derive(Debug, Default)]
struct LatchTable {
    /// Whether any request is queued, so that writes otherwise need not take the mutex.
    has_requests: AtomicBool,
    state: Mutex<Queues>,
    /// Notified when a ticket is dropped.
    ticket_dropped: Notify,
}

/// The waiting and the granted requests. Each is identified by a number that increases in arrival order.
#[derive(Debug, Default)]
struct Queues {
    last_number: u64,
    requests: BTreeMap<u64, Request>,
    by_key: BTreeMap<Key, KeyQueue>,
    /// The request number of each latch.
    by_id: BTreeMap<LatchId, u64>,
    /// The invalidations (deletions of all keys with a tag or prefix) that wait for a lock.
    invalidations: BTreeMap<u64, Vec<Invalidation>>,
}

#[derive(Debug)]
struct Request {
    /// `None` for a write.
    latch: Option<LatchId>,
    /// Whether the request will keep others off its keys: it is a latch, or a write that prepares a
    /// transaction.
    is_exclusive: bool,
    keys: Vec<Key>,
    /// When it was granted. Until then, when it arrived.
    since: Instant,
    /// Wakes the owner of the ticket when the request may be able to proceed, or was removed.
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
// Each set contains the numbers of the requests that are queued for one key.
struct KeyQueue {
    latches: BTreeSet<u64>,
    writes: BTreeSet<u64>,
    /// Those of `writes` that wait for a lock, and so not for a latch.
    lock_waiters: BTreeSet<u64>,
}

/// The place of a latch or a write in the queues of its keys. Dropping the ticket gives it up.
#[derive(Debug)]
pub struct LatchTicket {
    table: Arc<LatchTable>,
    number: u64,
    changed: Arc<Notify>,
}

impl Queues {
    /// Returns whether a request has no earlier one to wait for. A write waits for earlier latches. A latch
    /// or a prepare also waits for earlier writes.
    fn may_proceed(&self, number: u64) -> bool {
        let Some(request) = self.requests.get(&number) else { return true };
        let has_earlier = |numbers: &BTreeSet<u64>| numbers.first().is_some_and(|&first| first < number);
        let mut queues = request.keys.iter().filter_map(|key| self.by_key.get(key));
        !queues
            .any(|queue| has_earlier(&queue.latches) || (request.is_exclusive && has_earlier(&queue.writes)))
    }

    fn first_latch(&self, key: &Key) -> Option<u64> {
        self.by_key.get(key)?.latches.first().copied()
    }

    /// Returns whether a prepare would bypass the queues, and take a read lock on a key for whose lock a
    /// request is already waiting. Only the requests up to number `last` count.
    fn starves_lock_waiter(&self, prepare: &Command, last: u64) -> bool {
        let read = prepare.uses().filter(|(_, access)| *access == Access::Reads);
        let mut waiters = read.filter_map(|(key, _)| self.by_key.get(key)?.lock_waiters.first().copied());
        !queues_for_reads(prepare) && waiters.any(|number| number <= last)
    }

    /// Returns whether a prepare would lock a key that a waiting invalidation up to number `last` covers.
    fn starves_invalidation(&self, prepare: &Command, last: u64, map: &TtlMap) -> bool {
        let mut waiting = self.invalidations.range(..=last).flat_map(|(_, all)| all);
        waiting.any(|invalidation| map.would_block_invalidation(prepare, invalidation))
    }

    fn remove(&mut self, number: u64) {
        let Some(request) = self.requests.remove(&number) else { return };
        self.invalidations.remove(&number);

        let mut woken = BTreeSet::new();
        for key in &request.keys {
            let Some(queue) = self.by_key.get_mut(key) else { continue };
            queue.writes.remove(&number);
            queue.lock_waiters.remove(&number);
            let was_latch = queue.latches.remove(&number);
            let next_latch = queue.latches.first().copied();
            woken.extend(next_latch);
            woken.extend(queue.writes.first().copied());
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
    fn enqueue(
        self: &Arc<Self>,
        latch: Option<LatchId>,
        is_prepare: bool,
        keys: Vec<Key>,
    ) -> Result<LatchTicket, Contended> {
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
        }

        self.has_requests.store(true, Ordering::Release);
        for key in &keys {
            let queue = state.by_key.entry(key.clone()).or_default();
            let numbers = if latch.is_some() { &mut queue.latches } else { &mut queue.writes };
            numbers.insert(number);
        }

        let changed = Arc::new(Notify::new());
        let is_exclusive = latch.is_some() || is_prepare;
        state.requests.insert(
            number,
            Request { latch, is_exclusive, keys, since: Instant::now(), changed: changed.clone() },
        );
        Ok(LatchTicket { table: self.clone(), number, changed })
    }

    fn remove(&self, number: u64) {
        let mut state = self.state.lock();
        if mutant!(KeepLatches) && state.requests.get(&number).is_some_and(|request| request.latch.is_some())
        {
            return;
        }
        state.remove(number);
        self.has_requests.store(!state.requests.is_empty(), Ordering::Release);
        drop(state);
        self.ticket_dropped.notify_waiters();
    }

    /// Queues a request that waits for a lock. Returns `None` if the queues are full.
    fn enqueue_lock_waiter(
        self: &Arc<Self>,
        keys: Vec<Key>,
        invalidations: Vec<Invalidation>,
    ) -> Option<LatchTicket> {
        let ticket = self.enqueue(None, false, keys.clone()).ok()?;
        let mut state = self.state.lock();
        for key in keys {
            state.by_key.entry(key).or_default().lock_waiters.insert(ticket.number);
        }
        if !invalidations.is_empty() {
            state.invalidations.insert(ticket.number, invalidations);
        }
        drop(state);
        Some(ticket)
    }

    /// Makes the batch wait while one of its prepares would starve a request that is queued now. `starves`
    /// decides that, given the prepare and the number of the last such request.
    async fn give_way(
        &self,
        batch: &Batch,
        starves: impl Fn(&Command, u64) -> bool,
    ) -> Result<(), Contended> {
        if !self.has_requests.load(Ordering::Acquire) {
            return Ok(());
        }
        let mut prepares = decode_commands(batch.commands.clone(), batch.count as usize).unwrap_or_default();
        prepares.retain(is_prepare);
        let last = self.state.lock().last_number;
        loop {
            let ticket_dropped = self.ticket_dropped.notified();
            if !prepares.iter().any(|prepare| starves(prepare, last)) {
                return Ok(());
            }
            if batch.latch.is_some() {
                return Err(Contended::WouldDeadlock);
            }
            if batch.is_joined() {
                return Err(Contended::Joined);
            }
            ticket_dropped.await;
        }
    }

    fn has_invalidations(&self) -> bool {
        self.has_requests.load(Ordering::Acquire) && !self.state.lock().invalidations.is_empty()
    }

    /// Queues a batch if one of its keys is latched, or if it would lock a key for which others are waiting.
    fn admit(self: &Arc<Self>, batch: &Batch) -> Result<Option<LatchTicket>, Contended> {
        if !self.has_requests.load(Ordering::Acquire) {
            return Ok(None);
        }

        let Ok(commands) = decode_commands(batch.commands.clone(), batch.count as usize) else {
            return Ok(None);
        };
        let keys: Vec<Key> = commands.iter().flat_map(contended_keys).cloned().collect();
        let state = self.state.lock();
        let latches: BTreeSet<u64> = keys.iter().filter_map(|key| state.first_latch(key)).collect();

        if let Some(id) = batch.latch {
            // A latch that is requested but not yet granted does not block this batch, because that request
            // may itself be waiting for the batch's own latch.
            let own = state.by_id.get(&id).copied();
            let is_blocked = latches.iter().any(|&number| Some(number) != own && state.may_proceed(number));
            return if is_blocked { Err(Contended::WouldDeadlock) } else { Ok(None) };
        }

        let has_prepare = commands.iter().any(is_prepare);
        let would_overtake = has_prepare && keys.iter().any(|key| state.by_key.contains_key(key));
        drop(state);

        if latches.is_empty() && !would_overtake {
            Ok(None)
        } else if batch.is_joined() {
            Err(Contended::Joined)
        } else {
            self.enqueue(None, has_prepare, keys).map(Some)
        }
    }
}

/// Returns the keys on which a command could make a latch holder's commit fail.
fn contended_keys(command: &Command) -> impl Iterator<Item = &Key> {
    let locks_reads = queues_for_reads(command);
    command.uses().filter(move |(_, access)| locks_reads || *access != Access::Reads).map(|(key, _)| key)
}

/// Returns whether a command also queues for the keys that it only reads. A prepare locks those keys too,
/// so it normally does. A prepare that may belong to a multi-group read does not, because the reader may
/// itself hold their latch. Such a prepare only yields to requests that wait for a lock.
fn queues_for_reads(command: &Command) -> bool {
    matches!(command.without_delegation(), Command::Prepare(prepare) if prepare.is_pipeline || !prepare.txn.watched.is_empty())
}

fn invalidations_in(commands: &[Command]) -> impl Iterator<Item = &Invalidation> {
    commands.iter().flat_map(|command| match command {
        Command::Invalidate(invalidate) => invalidate.invalidations.as_slice(),
        _ => &[],
    })
}

/// Returns a command that conflicts with the same locks as any other write to the key.
fn write_to(key: &Key) -> Command {
    Command::Delete(Delete { key: key.clone(), condition: Condition::None })
}

/// Decodes a batch to compare it with locks. An import does not declare its keys, so a write stands for each.
fn lockable_commands(batch: &Batch) -> Vec<Command> {
    let mut commands = decode_commands(batch.commands.clone(), batch.count as usize).unwrap_or_default();
    let mut imported = Vec::new();
    for command in &commands {
        if let Command::Import(import) = command {
            imported.extend(import.keys.iter().map(|copied| write_to(&copied.key)));
        }
    }
    commands.append(&mut imported);
    commands
}

fn is_prepare(command: &Command) -> bool {
    matches!(command.without_delegation(), Command::Prepare(_))
}

/// Returns the transaction that a batch prepares, if that is its only command.
fn prepared_by(batch: &Batch) -> Option<TxnId> {
    let commands = decode_commands(batch.commands.clone(), batch.count as usize).ok()?;
    let [command] = commands.as_slice() else { return None };
    if let Command::Prepare(prepare) = command.without_delegation() { Some(prepare.id) } else { None }
}

impl LatchTicket {
    async fn ready(&self) {
        self.wait_until(|queues| queues.may_proceed(self.number)).await;
        if let Some(request) = self.table.state.lock().requests.get_mut(&self.number) {
            request.since = Instant::now();
        }
    }

    /// Waits until [`ReplicaLatches::release`] is called for this latch.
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

/// Makes writes and read-modify-write transactions wait for their keys at the leader.
pub struct ReplicaLatches {
    table: Arc<LatchTable>,
    leadership: Leadership,
    batcher: Batcher,
}

impl ReplicaLatches {
    pub(crate) fn new(leadership: Leadership, batcher: Batcher) -> Self {
        Self { table: Arc::default(), leadership, batcher }
    }

    /// Latches keys, after the latches and writes that arrived earlier. On return, those writes are applied
    /// and no cross-group transaction locks the keys.
    ///
    /// # Errors
    ///
    /// [`Contended::QueueFull`] if too many requests are waiting. No key is latched.
    pub async fn acquire(&self, id: LatchId, keys: &[Key]) -> Result<LatchTicket, Contended> {
        let ticket = self.table.enqueue(Some(id), false, keys.to_vec())?;
        ticket.ready().await;

        // A request that was released must stop waiting, because its wait holds back other transactions.
        tokio::select! {
            biased;
            () = ticket.released() => {}
            () = self.await_unlocked(keys) => {}
        }
        Ok(ticket)
    }

    /// Waits until the earlier writes are applied, and no cross-group transaction locks the keys.
    async fn await_unlocked(&self, keys: &[Key]) {
        // Have the queued `Finish` commands, which release locks, proposed without their usual delay.
        let _expedited = self.batcher.cleanup.expedite();

        // Wait until the batches that the leader has already accepted are applied or have failed.
        self.batcher.async_writes.await_admitted().await;
        let writes: Vec<Command> = keys.iter().map(write_to).collect();
        let is_locked = || {
            let map = self.leadership.map.read();
            writes.iter().any(|write| map.view().is_blocked_by_lock(write))
        };
        if is_locked() {
            let _waiting = self.hold_back_prepares(keys.to_vec());
            self.wait_while(is_locked).await;
        }
    }

    /// Releases a latch, cancels the request for it, or withdraws a waiting prepare.
    pub fn release(&self, id: LatchId) {
        let number = self.table.state.lock().by_id.get(&id).copied();
        if let Some(number) = number {
            self.table.remove(number);
        }
    }

    /// Waits until the batch's keys are neither latched nor locked by a cross-group transaction. A
    /// transaction whose `Finish` is already queued does not count. Prepares may deadlock, so the caller
    /// limits the wait to the batch's lock timeout. The caller keeps the tickets until it has proposed the
    /// batch, so that later latches and prepares wait for it.
    ///
    /// # Errors
    ///
    /// Nothing was proposed in any of these cases:
    ///
    /// - [`Contended::WouldDeadlock`] if the batch of a latch holder would have to wait.
    /// - [`Contended::Joined`] if a batch that joins several requests would have to wait.
    /// - [`Contended::QueueFull`] if too many requests are waiting.
    /// - [`Contended::Withdrawn`] if the batch is a prepare whose transaction was cancelled meanwhile.
    pub async fn await_keys(&self, batch: &Batch) -> Result<Vec<LatchTicket>, Contended> {
        // Only prepares have a lock timeout. The second branch does not start unless the batch must wait.
        tokio::select! {
            biased;
            tickets = self.await_free_keys(batch) => tickets,
            () = self.await_withdrawal(batch), if batch.lock_timeout.is_some() => Err(Contended::Withdrawn),
        }
    }

    /// Returns once the coordinator has withdrawn the batch's prepare. The prepare holds a latch without keys
    /// meanwhile, which blocks nothing and which the coordinator can release.
    async fn await_withdrawal(&self, batch: &Batch) {
        let enqueue = |txn| self.table.enqueue(Some(wait_id_of(txn)), false, Vec::new()).ok();
        match prepared_by(batch).and_then(enqueue) {
            Some(ticket) => ticket.released().await,
            None => std::future::pending().await,
        }
    }

    async fn await_free_keys(&self, batch: &Batch) -> Result<Vec<LatchTicket>, Contended> {
        // Read locks are shared, so overlapping readers could keep a key locked forever. Yield to the
        // requests that wait for the lock. This happens before the batch has a ticket, so that two readers
        // cannot wait for each other.
        if batch.latch.is_none() {
            let starves =
                |prepare: &Command, last| self.table.state.lock().starves_lock_waiter(prepare, last);
            self.table.give_way(batch, starves).await?;
        }
        let tickets = self.queue_for_keys(batch).await?;
        // Invalidations are checked last, because one may have arrived while the batch waited for its keys.
        // An invalidation waits for no ticket, so the batch can keep its tickets without a deadlock.
        if self.table.has_invalidations() {
            let starves = |prepare: &Command, last| {
                let map = self.leadership.map.read();
                self.table.state.lock().starves_invalidation(prepare, last, &map)
            };
            self.table.give_way(batch, starves).await?;
        }
        Ok(tickets)
    }

    async fn queue_for_keys(&self, batch: &Batch) -> Result<Vec<LatchTicket>, Contended> {
        let mut tickets = Vec::new();
        if let Some(ticket) = self.table.admit(batch)? {
            ticket.ready().await;
            tickets.push(ticket);
        }

        if batch.latch.is_some() || !self.leadership.applied.has_locked_keys() {
            return Ok(tickets);
        }
        let commands = lockable_commands(batch);
        if !self.stays_locked(&commands) {
            return Ok(tickets);
        }
        if batch.is_joined() {
            return Err(Contended::Joined);
        }

        // The batch must not wait for earlier requests here: `keys` includes keys that the batch only reads,
        // and the reader itself may have latched them.
        let keys: Vec<Key> = commands.iter().flat_map(Command::keys).cloned().collect();
        let invalidations: Vec<Invalidation> = invalidations_in(&commands).cloned().collect();
        tickets.extend(self.table.enqueue_lock_waiter(keys, invalidations));
        if invalidations_in(&commands).next().is_some() {
            // Transaction prepares that have already been proposed may lock more of the keys, so wait for
            // them first.
            self.batcher.async_writes.await_admitted().await;
        }

        self.wait_while(|| self.stays_locked(&commands)).await;
        Ok(tickets)
    }

    /// Returns whether a prepare would wait for a lock, a latch or a queued request that is at least `age`
    /// old.
    pub fn is_blocked_for(&self, prepare: &Command, age: Duration) -> bool {
        let now_ms = self.leadership.now_ms();
        let map = self.leadership.map.read();
        let recent_ms = now_ms.minus_ms(age.as_millis() as u64);
        let ends_soon = |id| {
            map.txns().prepared_since(id) > Some(recent_ms) || self.batcher.cleanup.finishing().contains(&id)
        };
        if map.view().stays_blocked(prepare, now_ms, ends_soon) {
            return true;
        }
        let state = self.table.state.lock();
        let is_old =
            |number: &u64| state.requests.get(number).is_some_and(|request| request.since.elapsed() >= age);
        for queue in prepare.keys().filter_map(|key| state.by_key.get(key)) {
            let first = queue.latches.first().into_iter().chain(queue.writes.first()).min();
            if first.is_some_and(is_old) {
                return true;
            }
        }
        let last_old = state.invalidations.keys().copied().rfind(is_old);
        last_old.is_some_and(|last| state.starves_invalidation(prepare, last, &map))
    }

    /// Makes later prepares and latches on these keys wait until the ticket is dropped, unless the queues are
    /// full.
    pub(crate) fn hold_back_prepares(&self, keys: Vec<Key>) -> Option<LatchTicket> {
        self.table.enqueue_lock_waiter(keys, Vec::new())
    }

    /// Returns whether commands would meet a lock if they were proposed now.
    fn stays_locked(&self, commands: &[Command]) -> bool {
        let now_ms = self.leadership.now_ms();
        let map = self.leadership.map.read();
        if invalidations_in(commands).any(|invalidation| map.blocks_invalidation(invalidation)) {
            return true;
        }
        let finishing = self.batcher.cleanup.finishing();
        commands.iter().any(|command| map.view().stays_blocked(command, now_ms, |id| finishing.contains(&id)))
    }

    /// Waits until `is_locked` returns `false`, or the replica stops.
    async fn wait_while(&self, is_locked: impl Fn() -> bool) {
        loop {
            let queued = self.batcher.cleanup.next_queued();
            let next = self.leadership.progress.index().map_or(0, |index| index + 1);
            if !is_locked() {
                return;
            }
            tokio::select! {
                biased;
                is_running = self.leadership.progress.reached(next) => if !is_running { return },
                () = queued => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_state::command::{Get, Prepare, Txn};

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

        // `Some(1)` is the id of a latch, which reserves its keys until its ticket is dropped. `admit`
        // returns a ticket only if the write has to queue.
        let first = table.enqueue(Some(1), false, vec![key("a")]).unwrap();
        let early = table.admit(&write("a")).unwrap().unwrap();
        let second = table.enqueue(Some(2), false, vec![key("a"), key("b")]).unwrap();
        let late = table.admit(&write("b")).unwrap().unwrap();
        assert_eq!([&first, &early, &second, &late].map(is_ready), [true, false, false, false]);
        drop(first);
        assert_eq!([&early, &second, &late].map(is_ready), [true, false, false]);
        drop(early);
        assert_eq!([&second, &late].map(is_ready), [true, false]);
        drop(second);
        assert!(is_ready(&late));
        drop(late);
        assert!(table.state.lock().by_key.is_empty() && !table.has_requests.load(Ordering::Acquire));
    }

    #[test]
    fn prepare_does_not_overtake_a_write_that_waits_for_a_lock() {
        let table = Arc::<LatchTable>::default();
        let txn = Txn::new(Vec::new(), vec![Command::Get(Get::full(key("a")))]);
        let prepare = Command::Prepare(Prepare { is_pipeline: true, ..Prepare::lock(TxnId(1), txn) });

        // A request without a latch id is a waiting write.
        let waiting = table.enqueue(None, false, vec![key("a")]).unwrap();
        let queued = table.admit(&Batch::new(&[prepare])).unwrap().unwrap();
        assert!(table.admit(&write("a")).unwrap().is_none(), "writes lock nothing, so they need not queue");
        assert!(!is_ready(&queued));
        drop(waiting);
        assert!(is_ready(&queued));
    }

    #[test]
    fn holders_and_writes_to_other_keys_never_wait() {
        let table = Arc::<LatchTable>::default();
        let _granted = table.enqueue(Some(1), false, vec![key("a")]).unwrap();
        let _requested = table.enqueue(Some(2), false, vec![key("a"), key("b")]).unwrap();
        let waits = |batch: Batch| table.admit(&batch).map(|ticket| ticket.is_some());
        assert_eq!(waits(write("c")), Ok(false));
        assert_eq!(waits(write("a").with_latch(Some(1))), Ok(false));
        assert_eq!(waits(write("b").with_latch(Some(1))), Ok(false));

        // Latch 3 was never granted, and a batch that names a latch must not wait.
        assert_eq!(waits(write("a").with_latch(Some(3))), Err(Contended::WouldDeadlock));
        assert_eq!(waits(Batch::joined(&[write("a"), write("c")])), Err(Contended::Joined));
    }
}
