//! The wait table: the queues of the clients that wait at a group's leader, one queue for each key.
//!
//! A queue is *checked* against the map when its key or its waiters have changed, or at a time that it has
//! requested. The cost of a write therefore does not depend on the queues of other keys. A periodic sweep
//! checks all queues, for the changes that name no key, such as the invalidation of a tag.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use quorate_primitives::key::Key;
use quorate_state::command::Invalidation;
use quorate_state::map::{ChangeKind, ChangeRecord, TtlMap};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::Group;
use crate::limits::WAIT_SWEEP_INTERVAL;

/// The waiters of one key. Dropping the queue must wake them, so that they try another leader or group.
pub(crate) trait WaitQueue: Default {
    /// Returns the number of waiters.
    fn len(&self) -> usize;

    /// Returns when the queue must be checked even if nothing changes. An empty queue is kept until then.
    fn next_check(&self) -> Option<Instant>;

    /// Does the work that is too slow for every check.
    fn sweep(&mut self) {}
}

/// The queues of one kind in a group. Only a leader has any.
#[derive(Debug, Default)]
pub(crate) struct WaitTable<Q> {
    queues: Mutex<Queues<Q>>,
    /// Whether a task runs [`Self::serve`]. It changes only while `queues` is locked.
    is_served: AtomicBool,
    has_work: Notify,
}

#[derive(Debug, Default)]
struct Queues<Q> {
    by_key: BTreeMap<Key, Scheduled<Q>>,
    /// The sum of the queues' lengths.
    waiters: usize,
    /// The keys whose queues are to be checked now.
    changed: BTreeSet<Key>,
    timers: BTreeSet<(Instant, Key)>,
    /// The term of the last applied entry, and the epoch of the group's slots after it.
    ownership: (u64, u64),
    /// The number of checks outside sweeps.
    #[cfg(test)]
    checks: usize,
}

#[derive(Debug, Default)]
struct Scheduled<Q> {
    queue: Q,
    /// The time of this key's entry in `timers`.
    timer: Option<Instant>,
}

/// Exclusive access to a table.
pub(crate) struct LockedTable<'a, Q> {
    table: &'a WaitTable<Q>,
    queues: MutexGuard<'a, Queues<Q>>,
}

impl<Q: WaitQueue> LockedTable<'_, Q> {
    /// Returns the number of waiters in all queues.
    pub(crate) fn waiters(&self) -> usize {
        self.queues.waiters
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Q> {
        self.queues.by_key.get(key).map(|scheduled| &scheduled.queue)
    }

    /// Changes the queue of a key, if it has one, and has it checked.
    pub(crate) fn edit<T>(&mut self, key: &Key, change: impl FnOnce(&mut Q) -> T) -> Option<T> {
        let result = self.queues.edit(key, change)?;
        if self.queues.mark_changed(key) {
            self.table.has_work.notify_one();
        }
        Some(result)
    }

    /// Like [`Self::edit`], but creates the queue. If this returns `true`, the caller must start a task that
    /// runs [`WaitTable::serve`].
    #[must_use]
    pub(crate) fn join(&mut self, key: &Key, add: impl FnOnce(&mut Q)) -> bool {
        // The copy keeps the queue from retaining a connection's read buffer.
        self.queues.by_key.entry(key.detached()).or_default();
        self.edit(key, add);
        !self.table.is_served.swap(true, Ordering::AcqRel)
    }
}

impl<Q: WaitQueue> Queues<Q> {
    /// Changes the queue of a key, and then updates the count and the timer, or removes the queue.
    fn edit<T>(&mut self, key: &Key, change: impl FnOnce(&mut Q) -> T) -> Option<T> {
        let Scheduled { queue, timer } = self.by_key.get_mut(key)?;
        self.waiters -= queue.len();
        let result = change(queue);
        self.waiters += queue.len();

        // A timer that is too early only causes a needless check, which is cheaper than moving it each time.
        let next_check = queue.next_check();
        let is_finished = queue.len() == 0 && next_check.is_none();
        if is_finished || next_check.is_some_and(|next| timer.is_none_or(|set| next < set)) {
            if let Some(replaced) = std::mem::replace(timer, next_check) {
                self.timers.remove(&(replaced, key.clone()));
            }
            self.timers.extend(next_check.map(|at| (at, key.detached())));
        }

        if is_finished {
            self.by_key.remove(key);
        }
        Some(result)
    }

    /// Has the queue of a key checked. Returns whether there is one.
    fn mark_changed(&mut self, key: &Key) -> bool {
        let Some((stored, _)) = self.by_key.get_key_value(key) else { return false };
        self.changed.insert(stored.clone());
        true
    }

    fn mark_all_changed(&mut self) {
        self.changed = self.by_key.keys().cloned().collect();
    }

    fn mark_change(&mut self, change: &ChangeKind) {
        match change {
            ChangeKind::Put(key) | ChangeKind::Removed(key, _) => _ = self.mark_changed(key),
            ChangeKind::Invalidated(
                Invalidation::Prefix(namespace, prefix) | Invalidation::PrefixExceptLocks(namespace, prefix),
                _,
            ) => {
                let Ok(first) = Key::new(*namespace, prefix) else { return };
                let from_first = self.by_key.range(&first..).map(|(key, _)| key);
                let matching = from_first.take_while(|key| key.as_bytes().starts_with(first.as_bytes()));
                self.changed.extend(matching.cloned());
            }
            ChangeKind::Flushed(..) => self.mark_all_changed(),
            ChangeKind::Invalidated(..) | ChangeKind::AcquiredSlots(..) => {}
        }
    }

    /// Marks the queues whose timers have expired as changed.
    fn fire_timers(&mut self) {
        let now = Instant::now();
        while self.timers.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, key)) = self.timers.pop_first()
        {
            if let Some(scheduled) = self.by_key.get_mut(&key) {
                scheduled.timer = None;
            }
            self.changed.insert(key);
        }
    }

    /// Checks the queues that are due, or all of them in a sweep.
    fn check(&mut self, map: &TtlMap, is_sweep: bool, check: impl Fn(&Key, &mut Q, &TtlMap)) {
        self.fire_timers();
        #[cfg(test)]
        {
            self.checks += self.changed.len();
        }
        if is_sweep {
            self.mark_all_changed();
        }

        for key in std::mem::take(&mut self.changed) {
            self.edit(&key, |queue| {
                if !map.owned().1.contains(key.slot()) {
                    *queue = Q::default();
                    return;
                }
                if is_sweep {
                    queue.sweep();
                }
                check(&key, queue, map);
            });
        }
    }
}

impl<Q: WaitQueue> WaitTable<Q> {
    /// Locks the table. A caller that also needs the map must lock that first.
    pub(crate) fn lock(&self) -> LockedTable<'_, Q> {
        LockedTable { table: self, queues: self.queues.lock() }
    }

    /// Returns `false` if the table certainly has no queue.
    #[inline]
    pub(crate) fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Acquire)
    }

    /// Drops all queues, which wakes their waiters and ends the task that serves them. That task would
    /// otherwise keep a closed replica's files open until its next sweep.
    pub(crate) fn clear(&self) {
        *self.queues.lock() = Queues::default();
        self.has_work.notify_one();
    }

    /// Is called with the changes of each applied entry, and the map after it.
    #[inline]
    pub(crate) fn on_changes(&self, term: u64, map: &TtlMap, changes: &[ChangeRecord]) {
        if !self.is_served() {
            return;
        }

        let mut queues = self.queues.lock();
        let ownership = (term, map.owned().0);
        if std::mem::replace(&mut queues.ownership, ownership) != ownership {
            queues.mark_all_changed();
        }
        for change in changes {
            queues.mark_change(&change.kind);
        }

        if !queues.changed.is_empty() {
            self.has_work.notify_one();
        }
    }

    /// Calls `check` for each queue that is due, until no queue is left. `check` wakes the waiters that may
    /// proceed.
    pub(crate) async fn serve(&self, group: &Group, check: impl Fn(&Key, &mut Q, &TtlMap)) {
        let mut next_sweep = Instant::now() + WAIT_SWEEP_INTERVAL;
        loop {
            let is_sweep = next_sweep <= Instant::now();
            if is_sweep {
                next_sweep = Instant::now() + WAIT_SWEEP_INTERVAL;
            }

            let next_timer = {
                let is_leader = group.leads();
                let map = group.map().read();
                let mut queues = self.queues.lock();
                if is_leader {
                    queues.check(&map, is_sweep, &check);
                }
                if !is_leader || queues.by_key.is_empty() {
                    *queues = Queues::default();
                    self.is_served.store(false, Ordering::Release);
                    return;
                }
                queues.timers.first().map_or(next_sweep, |(at, _)| *at)
            };
            let _ = timeout_at(next_timer.min(next_sweep), self.has_work.notified()).await;
        }
    }

    /// Returns the number of checks outside sweeps, or `None` while some are pending.
    #[cfg(test)]
    pub(crate) fn checks(&self) -> Option<usize> {
        let queues = self.queues.lock();
        queues.changed.is_empty().then_some(queues.checks)
    }
}
