//! Asynchronous acknowledgement: decides which `async` writes are acknowledged before they are replicated.
//! They go through the log like all other writes. An acknowledged write is *settled* once it has been
//! applied or has failed.
//!
//! A write is acknowledged early only if nothing but a loss of leadership can prevent it from being
//! applied:
//!
//! - It sets keys unconditionally, in slots that the group owns, while no key is locked by a transaction.
//! - Its sender knows the same settings of its namespaces as the group.
//! - No earlier `sync` command is in flight. Only those migrate slots, lock keys or change namespaces.
//! - It is packed at the front of its log entry, where no other command can have used up the entry's
//!   budget of bytes, beyond which its remaining commands are rejected.
//! - The leader has applied a write that it accepted within [`ASYNC_LAG_MAX`], and none has failed since.
//! - At most [`ASYNC_BYTES_MAX`] are acknowledged but not yet applied.
//!
//! The last two conditions limit the data lost when a leader fails. Any other write waits, as with
//! `semi-sync`. Reads and leadership transfers wait until all earlier acknowledged writes are applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_config::namespace::ReplicationMode;
use quorate_primitives::mutant;
use quorate_state::command::{Command, Replies, Reply, decode_commands};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Batch;
use crate::leadership::Leadership;
use crate::limits::{ASYNC_BYTES_MAX, ASYNC_LAG_MAX};

/// The writes of one group that were acknowledged before they were applied.
pub(crate) struct AsyncWrites {
    leadership: Leadership,
    backlog: Mutex<Backlog>,
    /// Whether every acknowledged write has been applied or has failed. It changes only under the backlog
    /// lock, but is atomic so that reads need not take that lock.
    is_settled: AtomicBool,
    /// Notified when an acknowledged batch is settled.
    settled: Notify,
    /// Notified when `Backlog::finished` grows.
    finished: Notify,
}

#[derive(Debug, Default)]
struct Backlog {
    /// The number of `sync` batches in flight, plus the number of pauses (for example for a leadership
    /// transfer or a backup). Each of them blocks early acks.
    barriers: usize,
    /// When the newest applied batch was accepted, unless a batch has failed since.
    applied_until: Option<Instant>,
    /// Total bytes acknowledged early, and how many of those have since been applied or have failed.
    acked_bytes: u64,
    settled_bytes: u64,
    /// The number of commands that were acknowledged early and then failed.
    failed: u64,
    /// The number of batches admitted, and the number of the newest one that has been applied or has failed.
    admitted: u64,
    finished: u64,
}

/// How a ticket affects early acks. A batch that `Waits` gets none itself, and does not block later ones.
#[derive(Debug, Clone, Copy)]
enum TicketKind {
    /// Prevents later writes from being acknowledged early.
    Barrier,
    Waits,
    /// A batch acknowledged before it was applied, which raised `acked_bytes` to `upto`.
    Acknowledged {
        upto: u64,
        commands: u32,
    },
}

/// A batch's entry in the backlog. The batch counts as failed if this is dropped without [`Self::applied`].
pub(crate) struct BacklogTicket {
    writes: Arc<AsyncWrites>,
    kind: TicketKind,
    /// The position in the order of admission, or 0 without a batch.
    number: u64,
    accepted_at: Instant,
    is_applied: bool,
}

impl AsyncWrites {
    pub(crate) fn new(leadership: Leadership) -> Self {
        Self {
            leadership,
            backlog: Mutex::default(),
            is_settled: AtomicBool::new(true),
            settled: Notify::new(),
            finished: Notify::new(),
        }
    }

    /// Passes a batch and its ticket to `enqueue` under the backlog lock, so that tickets are in log order.
    /// Returns the replies if the batch is acknowledged asynchronously, that is, before its commit.
    pub(crate) fn admit(
        self: &Arc<Self>,
        batch: Batch,
        now: Instant,
        enqueue: impl FnOnce(Batch, BacklogTicket),
    ) -> Option<Replies> {
        let mut backlog = self.backlog.lock();
        let upto = backlog.acked_bytes + batch.commands.len() as u64;
        let commands = batch.count;

        let kind = match batch.replication {
            ReplicationMode::Sync if commands > 0 => {
                backlog.barriers += 1;
                TicketKind::Barrier
            }
            ReplicationMode::Async if backlog.can_acknowledge(upto, now) && self.will_succeed(&batch) => {
                backlog.acked_bytes = upto;
                self.is_settled.store(false, Ordering::Release);
                TicketKind::Acknowledged { upto, commands }
            }
            _ => TicketKind::Waits,
        };

        backlog.admitted += 1;
        let number = backlog.admitted;
        enqueue(
            batch,
            BacklogTicket { writes: self.clone(), kind, number, accepted_at: now, is_applied: false },
        );

        matches!(kind, TicketKind::Acknowledged { .. }).then(|| Replies {
            time_ms: self.leadership.applied.clock.now_ms(),
            replies: vec![Reply::Done; commands as usize],
        })
    }

    /// Returns whether only a loss of leadership can keep the batch from being applied. That includes that
    /// this leader has applied all entries of earlier terms, and that no membership change is in progress.
    fn will_succeed(&self, batch: &Batch) -> bool {
        let Ok(commands) = decode_commands(batch.commands.clone(), batch.count as usize) else {
            return false;
        };
        let leads =
            self.leadership.current().is_ok_and(|leader| self.leadership.applied.clock.leads(&leader));
        if !leads
            || !self.leadership.has_stable_voters()
            || !commands.iter().all(Command::is_unconditional_set)
        {
            return false;
        }
        let map = self.leadership.map.read();
        !map.txns().has_locked_keys()
            && batch.namespaces.check(&map.namespaces().epochs).is_ok()
            && commands.iter().flat_map(Command::keys).all(|key| map.owned().1.contains(key.slot()))
    }

    /// Returns whether every acknowledged write has been applied or has failed.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    /// Waits until all writes acknowledged before the call have been applied or have failed.
    pub(crate) async fn await_settled(&self) {
        if self.is_settled() {
            return;
        }
        let upto = self.backlog.lock().acked_bytes;
        loop {
            let settled = self.settled.notified();
            if self.backlog.lock().settled_bytes >= upto || mutant!(ReadBeforeAsyncWrites) {
                return;
            }
            settled.await;
        }
    }

    /// Waits until all batches admitted before the call have been applied or have failed.
    pub(crate) async fn await_admitted(&self) {
        let upto = self.backlog.lock().admitted;
        loop {
            let finished = self.finished.notified();
            if self.backlog.lock().finished >= upto {
                return;
            }
            finished.await;
        }
    }

    /// Waits like [`Self::await_settled`], and suspends early acknowledgement until the ticket is dropped.
    pub(crate) async fn pause(self: &Arc<Self>) -> BacklogTicket {
        self.backlog.lock().barriers += 1;
        let kind = TicketKind::Barrier;
        let accepted_at = Instant::now();
        let ticket = BacklogTicket { writes: self.clone(), kind, number: 0, accepted_at, is_applied: false };
        self.await_settled().await;
        ticket
    }

    /// Returns the number of commands that were acknowledged and then failed. The next leader may still have
    /// applied them.
    pub(crate) fn failed(&self) -> u64 {
        self.backlog.lock().failed
    }
}

impl Backlog {
    /// Returns whether a batch that would raise `acked_bytes` to `upto` may be acknowledged early.
    fn can_acknowledge(&self, upto: u64, now: Instant) -> bool {
        let is_recent = |accepted_at| now < accepted_at + ASYNC_LAG_MAX || mutant!(UnboundedAsyncAck);
        self.barriers == 0
            && upto - self.settled_bytes <= ASYNC_BYTES_MAX
            && self.applied_until.is_some_and(is_recent)
    }
}

impl BacklogTicket {
    /// Returns whether the batch was acknowledged before it was applied.
    pub(crate) fn is_acknowledged(&self) -> bool {
        matches!(self.kind, TicketKind::Acknowledged { .. })
    }

    pub(crate) fn applied(mut self) {
        self.is_applied = true;
    }
}

impl Drop for BacklogTicket {
    fn drop(&mut self) {
        let mut backlog = self.writes.backlog.lock();

        // A failure resets this to `None`, which stops early acks until another batch has been applied.
        backlog.applied_until = backlog.applied_until.max(Some(self.accepted_at)).filter(|_| self.is_applied);
        if self.number > backlog.finished {
            backlog.finished = self.number;
            self.writes.finished.notify_waiters();
        }
        match self.kind {
            TicketKind::Barrier => backlog.barriers -= 1,
            TicketKind::Waits => {}
            TicketKind::Acknowledged { upto, commands } => {
                backlog.settled_bytes = backlog.settled_bytes.max(upto);
                self.writes.is_settled.store(backlog.settled_bytes == backlog.acked_bytes, Ordering::Release);
                backlog.failed += if self.is_applied { 0 } else { u64::from(commands) };
                self.writes.settled.notify_waiters();
            }
        }
    }
}
