//! Lock queues: the order in which the waiters of a distributed lock get it
//! (`docs/design/leases-and-locks.md#lock-queues`).
//!
//! Only the leader has the queues, and only in memory. They are advisory: all that they decide is which
//! request is woken, and which [`AcquireLock`] enters the log as [reserved](AcquireLock::is_reserved). Mutual
//! exclusion and fencing tokens depend on the log alone.

mod cancellations;
mod queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_primitives::key::{Key, may_contain_lock};
use quorate_primitives::{NodeId, task};
use quorate_state::command::{AcquireLock, Command, Condition, Guarded, decode_commands, encode_commands};
use quorate_state::map::TtlMap;
use quorate_telemetry::metrics::{Histogram, histogram};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use self::cancellations::Cancellations;
use self::queue::LockQueue;
use super::wait_table::WaitTable;
use crate::limits::LOCK_PLACES_MAX;
use crate::{Batch, Group};

/// The upper bounds of the histogram of waiting times, in seconds.
const WAIT_BUCKETS: [f64; 10] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 600.0];

/// A client's node, and that node's number for one request. See [`LockRequest::number`].
type RequestId = (NodeId, u64);

/// Returns the number of the call of which a request is a copy.
fn call_of((_, number): RequestId) -> u32 {
    (number >> u32::BITS) as u32
}

/// One open request of an owner that waits for a lock. All requests of that owner share a *place*, which is
/// the owner's position in the lock's queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest {
    /// The key of the lock.
    pub key: Key,
    /// The owner that wants the lock.
    pub owner: String,
    /// The node that has received the request, and its [number](Self::number) for it.
    pub id: RequestId,
}

impl LockRequest {
    /// Returns the number of a request. `call` is the same for the hedges and retries of one call of a
    /// client, and `copy` distinguishes them.
    pub fn number(call: u32, copy: u32) -> u64 {
        u64::from(call) << u32::BITS | u64::from(copy)
    }
}

/// The reason why a request has not joined a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoPlace {
    /// The replica does not lead the group, or the group does not own the lock's slot.
    NotLeader,
    /// The group's queues have `LOCK_PLACES_MAX` places already.
    Full,
    /// The owner has [cancelled](LockQueues::cancel) its wait.
    Cancelled,
}

/// The queues of a group's locks that have waiters.
#[derive(Debug)]
pub struct LockQueues {
    pub(crate) table: WaitTable<LockQueue>,
    /// To be locked after `table`.
    cancellations: Mutex<Cancellations>,
    /// Whether `cancellations` is not empty. It changes only while that is locked.
    has_cancellations: AtomicBool,
    wait_times: Histogram,
}

impl Default for LockQueues {
    fn default() -> Self {
        Self {
            table: WaitTable::default(),
            cancellations: Mutex::default(),
            has_cancellations: AtomicBool::new(false),
            wait_times: histogram(WAIT_BUCKETS),
        }
    }
}

impl LockQueues {
    /// Returns the number of owners that have a place.
    pub fn waiters(&self) -> usize {
        self.table.lock().waiters()
    }

    /// Returns a histogram of the seconds from taking a place to acquiring the lock.
    pub fn wait_times(&self) -> &Histogram {
        &self.wait_times
    }

    /// Ends a request. With `keeps_place`, its owner's place is kept for the owner's next request.
    pub fn leave(&self, request: &LockRequest, keeps_place: bool) {
        self.table.lock().edit(&request.key, |queue| queue.leave(&request.owner, request.id, keeps_place));
    }

    /// Ends an owner's place, and refuses its attempts for a while. The release that follows can otherwise
    /// overtake an attempt, which would then acquire the lock for a client that has left.
    pub fn cancel(&self, key: &Key, owner: &str) {
        let mut table = self.table.lock();
        let mut cancellations = self.cancellations.lock();
        cancellations.add(key, owner);
        self.has_cancellations.store(true, Ordering::Release);
        table.edit(key, |queue| queue.remove(owner));
    }

    fn is_cancelled(&self, key: &Key, owner: &str) -> bool {
        self.cancellations.lock().contains(key, owner)
    }

    /// Removes the expired cancellations, and returns whether any is left.
    #[cold]
    fn keeps_cancellations(&self) -> bool {
        let mut cancellations = self.cancellations.lock();
        cancellations.remove_expired();
        self.has_cancellations.store(!cancellations.is_empty(), Ordering::Release);
        !cancellations.is_empty()
    }

    /// Tells a queue the state of its lock, so that it wakes the requests that may acquire it.
    fn refresh(&self, key: &Key, queue: &mut LockQueue, map: &TtlMap) {
        match map.lock_owner(key) {
            Ok(Some(owner)) => {
                if let Some(waited) = queue.on_held(&owner) {
                    self.wait_times.observe(waited.as_secs_f64());
                }
            }
            Ok(None) => queue.on_free(),
            // The slot has moved, or the key contains something other than a lock. The waiters learn that
            // from their next attempts.
            Err(_) => *queue = LockQueue::default(),
        }
    }

    /// Applies the queues to one command that is about to be proposed. Returns whether it is an attempt that
    /// would only find that it must wait.
    fn review(&self, command: &mut Command, map: &TtlMap) -> bool {
        let (is_alone, commands) = match command {
            Command::Guarded(Guarded { request, fence, branch, .. }) => {
                // The log replays a stored result, so such a copy must not affect the queue.
                if request.as_ref().is_some_and(|request| map.meets(&request.record_key, Condition::Present))
                {
                    return false;
                }
                (fence.is_none() && branch.then.len() == 1, &mut branch.then[..])
            }
            // A pipeline or a `MULTI` block may contain lock commands, which must not pass a waiter either.
            Command::Txn(txn) => (false, &mut txn.commands[..]),
            Command::Prepare(prepare) => (false, &mut prepare.txn.commands[..]),
            single => (true, std::slice::from_mut(single)),
        };

        let mut table = self.table.lock();
        let mut must_wait = false;
        for command in commands {
            match command {
                // The attempt stops waiting, so that its refusal is stored.
                Command::AcquireLock(acquire) if self.is_cancelled(&acquire.key, &acquire.owner) => {
                    acquire.is_reserved = true;
                    acquire.waits = false;
                }
                Command::AcquireLock(acquire) => {
                    let key = acquire.key.clone();
                    must_wait =
                        table.edit(&key, |queue| self.review_attempt(acquire, queue, map)) == Some(true);
                }
                Command::ReleaseLock(release) => {
                    table.edit(&release.key, |queue| {
                        self.refresh(&release.key, queue, map);
                        queue.remove(&release.owner);
                    });
                }
                _ => {}
            }
        }
        is_alone && must_wait
    }

    /// Marks an attempt as reserved unless its owner is next. Returns whether it will wait after its refusal.
    fn review_attempt(&self, acquire: &mut AcquireLock, queue: &mut LockQueue, map: &TtlMap) -> bool {
        self.refresh(&acquire.key, queue, map);
        acquire.is_reserved = queue.is_reserved_against(&acquire.owner);

        let is_refused = match map.lock_owner(&acquire.key) {
            Ok(Some(owner)) => owner != acquire.owner,
            Ok(None) => acquire.is_reserved,
            Err(_) => false,
        };

        // A request that never waits sends no message when it ends, so it ends a kept place here.
        if is_refused && !acquire.waits {
            queue.end_kept_place(&acquire.owner);
        }
        is_refused && acquire.waits && acquire.check_ttl(map).is_ok()
    }
}

/// A request's wait in a lock's queue. Dropping it interrupts the wait, but leaves the request open.
#[derive(Debug)]
pub struct QueuedWait {
    group: Arc<Group>,
    request: LockRequest,
    /// The queue wakes the request by dropping the sender.
    woken: oneshot::Receiver<()>,
}

impl QueuedWait {
    /// Waits until the request should make another attempt.
    pub async fn woken(&mut self) {
        let _ = (&mut self.woken).await;
    }
}

impl Drop for QueuedWait {
    fn drop(&mut self) {
        self.woken.close();
        let LockRequest { key, owner, id } = &self.request;
        self.group.lock_queues().table.lock().edit(key, |queue| queue.interrupt(owner, *id));
    }
}

impl Group {
    /// Returns the queues of the locks that have waiters. Only a leader has any.
    pub fn lock_queues(&self) -> &LockQueues {
        &self.leadership.applied.lock_queues
    }

    /// Makes a request wait at its owner's place, or at a new one behind all others.
    ///
    /// # Errors
    /// If the request gets no place.
    pub fn join_lock_queue(self: &Arc<Self>, request: &LockRequest) -> Result<QueuedWait, NoPlace> {
        let queues = self.lock_queues();
        let is_leader = self.leads();
        let map = self.map().read();
        if !is_leader || !map.owned().1.contains(request.key.slot()) {
            return Err(NoPlace::NotLeader);
        }

        let mut table = queues.table.lock();
        if queues.is_cancelled(&request.key, &request.owner) {
            return Err(NoPlace::Cancelled);
        }
        let has_place = table.get(&request.key).is_some_and(|queue| queue.has_place(&request.owner));
        if !has_place && table.waiters() >= LOCK_PLACES_MAX {
            return Err(NoPlace::Full);
        }

        let (wakeup, woken) = oneshot::channel();
        let needs_task = table.join(&request.key, |queue| {
            queue.join(&request.owner, request.id, wakeup);
            // The lock may have been released since the request's attempt.
            queues.refresh(&request.key, queue, &map);
        });

        if needs_task {
            task::spawn(self.task_monitor.essential("lock queues", self.clone().serve_lock_queues()));
        }
        Ok(QueuedWait { group: self.clone(), request: request.clone(), woken })
    }

    /// Writes the decisions of the lock queues into a batch that is about to be proposed.
    ///
    /// Returns `true` if every command is an attempt that would be refused and then wait. Such a batch stores
    /// nothing, so it needs no log entry.
    #[inline]
    pub fn review_lock_commands(&self, batch: &mut Batch) -> bool {
        let queues = self.lock_queues();
        let has_cancellations =
            queues.has_cancellations.load(Ordering::Acquire) && queues.keeps_cancellations();
        (has_cancellations || queues.table.is_served())
            && may_contain_lock(&batch.commands)
            && self.review_each_command(batch)
    }

    fn review_each_command(&self, batch: &mut Batch) -> bool {
        // The batcher reports a malformed batch.
        let Ok(mut commands) = decode_commands(batch.commands.clone(), batch.count as usize) else {
            return false;
        };

        let queues = self.lock_queues();
        let map = self.map().read();
        let mut all_wait = !commands.is_empty();
        for command in &mut commands {
            all_wait &= queues.review(command, &map);
        }
        drop(map);

        let is_reserved =
            |command: &Command| matches!(command, Command::AcquireLock(lock) if lock.is_reserved);
        if commands.iter().any(|command| is_reserved(command) || command.nested().any(is_reserved)) {
            batch.commands = encode_commands(&commands);
        }
        all_wait
    }

    /// Wakes requests as their locks become free, until no queue is left.
    async fn serve_lock_queues(self: Arc<Self>) {
        let queues = self.lock_queues();
        queues.table.serve(&self, |key, queue, map| queues.refresh(key, queue, map)).await;
    }
}
