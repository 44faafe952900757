//! Decides which writes are answered before they are replicated (`async`). They take the same way through the log as
//! all others.
//!
//! A write is answered early only if nothing but the end of the leadership can keep it from being applied:
//!
//! - It sets keys without a condition, in slots that the group owns, while no transaction holds keys.
//! - No `sync` command is on its way before it. Only those give slots away or hold keys.
//! - It is packed at the front of its log entry, where no other command can have used up the budget of the entry.
//! - The leader has applied a write that it took within [`ASYNC_LAG_MAX`], and none has failed since.
//! - At most [`ASYNC_BYTES_MAX`] are answered and not applied.
//!
//! The last two bound what a leader takes with it. Any other write waits, as with `semi-sync`. Reads and a hand-over of
//! the leadership wait until what was answered before them is applied.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_state::command::{Command, Replies, Reply, decode_commands};
use quorate_base::mutant;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Batch;
use crate::election::leadership::Leadership;
use quorate_common::limits::{ASYNC_BYTES_MAX, ASYNC_LAG_MAX};
use quorate_common::namespace::Replication;

/// The writes of one group that were answered early.
pub(crate) struct EarlyWrites {
    leadership: Leadership,
    backlog: Mutex<Backlog>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Backlog {
    /// The number of `sync` batches and hand-overs under way.
    barriers: usize,
    /// When the newest applied batch was taken, unless one has failed since.
    applied_until: Option<Instant>,
    /// The bytes that were answered early since the start, and how many of them are no longer under way.
    answered_bytes: u64,
    ended_bytes: u64,
    /// The number of commands that were answered early and failed.
    failed: u64,
}

#[derive(Debug, Clone, Copy)]
enum TicketKind {
    /// Nothing behind it is answered early.
    Barrier,
    Waits,
    /// It was answered, which brought the answered bytes to `upto`.
    Early {
        upto: u64,
        commands: u32,
    },
}

/// A batch's place in the backlog. It counts as failed if it is dropped without [`Self::applied`].
pub(crate) struct BacklogTicket {
    writes: Arc<EarlyWrites>,
    kind: TicketKind,
    taken: Instant,
    is_applied: bool,
}

impl EarlyWrites {
    pub(crate) fn new(leadership: Leadership) -> Self {
        Self { leadership, backlog: Mutex::default(), ended: Notify::new() }
    }

    /// Passes a batch with its ticket to `enqueue`, so that tickets have the order of the log. Returns the replies if the
    /// batch is answered early.
    pub(crate) fn take(
        self: &Arc<Self>,
        batch: Batch,
        now: Instant,
        enqueue: impl FnOnce(Batch, BacklogTicket),
    ) -> Option<Replies> {
        let mut backlog = self.backlog.lock();
        let (upto, commands) = (backlog.answered_bytes + batch.commands.len() as u64, batch.count);
        let kind = match batch.replication {
            Replication::Sync if commands > 0 => {
                backlog.barriers += 1;
                TicketKind::Barrier
            }
            Replication::Async if backlog.has_room(upto, now) && self.will_succeed(&batch) => {
                backlog.answered_bytes = upto;
                TicketKind::Early { upto, commands }
            }
            _ => TicketKind::Waits,
        };
        enqueue(batch, BacklogTicket { writes: self.clone(), kind, taken: now, is_applied: false });
        matches!(kind, TicketKind::Early { .. }).then(|| Replies {
            time_ms: self.leadership.applied.clock.now_ms(),
            replies: vec![Reply::Done; commands as usize],
        })
    }

    fn will_succeed(&self, batch: &Batch) -> bool {
        let Ok(commands) = decode_commands(batch.commands.clone(), batch.count as usize) else {
            return false;
        };
        let leads =
            self.leadership.current().is_ok_and(|leader| self.leadership.applied.clock.leads(&leader));
        if !leads || !self.leadership.has_steady_voters() || !commands.iter().all(Command::always_sets) {
            return false;
        }
        let map = self.leadership.map.read();
        !map.holds_keys()
            && commands.iter().flat_map(Command::keys).all(|key| map.owned().1.contains(key.slot()))
    }

    /// Returns whether no write is under way that was answered.
    pub(crate) fn have_ended(&self) -> bool {
        let backlog = self.backlog.lock();
        backlog.ended_bytes == backlog.answered_bytes
    }

    /// Waits until the writes that were answered before the call are applied, or have failed.
    pub(crate) async fn await_end(&self) {
        let upto = self.backlog.lock().answered_bytes;
        loop {
            let ended = self.ended.notified();
            if self.backlog.lock().ended_bytes >= upto || mutant!(ReadBeforeEarlyWrites) {
                return;
            }
            ended.await;
        }
    }

    /// Waits as [`Self::await_end`] does, and answers no more writes early while the ticket lives.
    pub(crate) async fn pause(self: &Arc<Self>) -> BacklogTicket {
        self.backlog.lock().barriers += 1;
        let (kind, taken) = (TicketKind::Barrier, Instant::now());
        let ticket = BacklogTicket { writes: self.clone(), kind, taken, is_applied: false };
        self.await_end().await;
        ticket
    }

    /// Returns the number of commands that were answered and then failed. The next leader may still have applied them.
    pub(crate) fn failed(&self) -> u64 {
        self.backlog.lock().failed
    }
}

impl Backlog {
    fn has_room(&self, upto: u64, now: Instant) -> bool {
        let is_recent = |taken| now < taken + ASYNC_LAG_MAX || mutant!(AnswerEarlyForEver);
        self.barriers == 0
            && upto - self.ended_bytes <= ASYNC_BYTES_MAX
            && self.applied_until.is_some_and(is_recent)
    }
}

impl BacklogTicket {
    /// Returns whether the batch was acknowledged before it was applied.
    pub(crate) fn is_acknowledged(&self) -> bool {
        matches!(self.kind, TicketKind::Early { .. })
    }

    /// Ends the batch as applied.
    pub(crate) fn applied(mut self) {
        self.is_applied = true;
    }
}

impl Drop for BacklogTicket {
    fn drop(&mut self) {
        let mut backlog = self.writes.backlog.lock();
        backlog.applied_until = backlog.applied_until.max(Some(self.taken)).filter(|_| self.is_applied);
        match self.kind {
            TicketKind::Barrier => backlog.barriers -= 1,
            TicketKind::Waits => {}
            TicketKind::Early { upto, commands } => {
                backlog.ended_bytes = backlog.ended_bytes.max(upto);
                backlog.failed += if self.is_applied { 0 } else { u64::from(commands) };
                self.writes.ended.notify_waiters();
            }
        }
    }
}
