//! A run: consecutive commands of a pipeline that are sent to the node as one request. The executor adds
//! commands to a `CommandRun`, submits its reads or writes, and then builds each command's reply from its
//! `Step`.
//!
//! A run without writes is a list of reads. From its first write on, it is a list of *store commands*
//! (commands of the state machine, which go through the Raft log). A read then becomes a `Get` command, a
//! *logged read*, so that it keeps its position among the writes.
//!
//! The node may stop such a run early, between two store commands. Each Redis command therefore has at most
//! one store command, so that none is executed in part. The exception is a `DEL` that is too large for a
//! transaction, which is a run of its own.

use std::mem::take;

use quorate_cluster::ClusterNode;
use quorate_commands::plan::{FillPlan, ReadReplyBuilder, WriteReplyBuilder};
use quorate_commands::planners::hyperloglog::logged_count;
use quorate_commands::planners::spec::{Property, Spec};
use quorate_commands::protocol::Value;
use quorate_node::{Consistency, Read};
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Get, Txn};
use quorate_state::map::ValuePart;

use crate::command_table::{CommandEntry, CommandKind};
use crate::limits::{
    ATOMIC_DELETE_BYTES_MAX, ATOMIC_DELETE_KEYS_MAX, RESP_BATCH_TXNS_MAX, RESP_LOGGED_VALUE_BYTES_MAX,
    RESP_RUN_CROSS_SLOT_MAX, RESP_RUN_READ_BYTES_MAX, RESP_RUN_TXN_COMMANDS_MAX, RESP_RUN_WRITE_BYTES_MAX,
};
use crate::server::ServerCommand;
use crate::transaction::{BatchedExec, spans_slots};

/// The work that remains to build the reply of one command in a run.
pub(super) enum Step {
    /// The reply is already known.
    Ready(Value),
    /// The command was refused with this error before its execution.
    Rejected(Value),
    /// The command was queued for `EXEC`.
    Queued,
    /// The command consumes this many of the run's read results or, if the run has writes, one write
    /// result. With a `FillPlan`, a miss makes the command try to acquire the key's fill lease (the
    /// exclusive right to load it).
    Read(usize, ReadReplyBuilder, Option<Box<FillPlan>>),
    /// The command consumes this many of the run's write results.
    Write(usize, WriteReplyBuilder),
    /// An `EXEC`, with the index of its `MULTI` among the steps. It consumes one write result.
    Exec(usize, BatchedExec),
}

/// Consecutive commands that are sent to the node as one request.
#[derive(Default)]
pub(super) struct CommandRun {
    /// One step per command, with the command's row in the command table.
    pub(super) steps: Few<(Option<usize>, Step)>,
    /// Empty if the run has writes.
    pub(super) reads: Few<Read>,
    /// The writes, logged reads and transactions, in pipeline order.
    pub(super) writes: Few<Command>,
    /// Whether any client reply may depend on a write's result, such as the previous value or the version.
    pub(super) needs_replies: bool,
    /// Whether the run has a read that must not be logged, so that no write can join it.
    pub(super) is_read_only: bool,
    /// The index of the `MULTI` of the open transaction, if it is in this run.
    pub(super) multi_at: Option<usize>,
    /// The number of commands that remained in the batch when the run began, which is the most that can
    /// join it.
    pub(super) capacity: usize,
    /// Whether reads, writes and `MULTI` blocks may share the run.
    pub(super) may_mix: bool,
    /// Whether the command that is offered next is a read that may go through the log.
    pub(super) is_next_loggable: bool,
    /// The number of store commands whose keys are in several slots.
    cross_slot: usize,
    /// How many of the first `examined` store commands may need a cross-group transaction of their own.
    txns: usize,
    examined: usize,
    /// The total size of the store commands.
    write_bytes: usize,
    /// The estimated size of the values that logged reads and transactions return.
    read_bytes: usize,
}

impl CommandRun {
    pub(super) fn new(capacity: usize, may_mix: bool) -> Self {
        Self { capacity, may_mix, ..Self::default() }
    }

    /// Returns whether the name of a command outside `MULTI` shows that it cannot join the run.
    pub(super) fn excludes(&self, entry: &CommandEntry) -> bool {
        if entry.writes || matches!(entry.kind, CommandKind::Server(ServerCommand::Multi)) {
            self.is_read_only
        } else {
            !self.writes.is_empty() && !self.is_next_loggable
        }
    }

    /// Returns whether the store commands of the run have keys in several slots.
    pub(super) fn spans_slots(&self) -> bool {
        let slot_of = |write: &Command| write.key().map(Key::slot);
        self.cross_slot > 0 || self.writes.windows(2).any(|pair| slot_of(&pair[0]) != slot_of(&pair[1]))
    }

    #[inline]
    pub(super) fn is_full(&mut self, node: &ClusterNode) -> bool {
        self.cross_slot >= RESP_BATCH_TXNS_MAX && self.has_many_txns(node)
            || self.write_bytes >= RESP_RUN_WRITE_BYTES_MAX
            || self.read_bytes > RESP_RUN_READ_BYTES_MAX
    }

    /// Returns whether the run has reached a limit on commands with keys in several slots. Their groups are
    /// looked up only here, because most runs have too few such commands to reach one.
    #[cold]
    fn has_many_txns(&mut self, node: &ClusterNode) -> bool {
        let is_txn = |write: &&Command| may_commit_alone(write) && node.spans_groups(write.keys());
        self.txns += self.writes[self.examined..].iter().filter(is_txn).count();
        self.examined = self.writes.len();
        self.cross_slot >= RESP_RUN_CROSS_SLOT_MAX || self.txns >= RESP_BATCH_TXNS_MAX
    }

    /// Accounts for reads if they follow a write. Returns `false` if the run must end before them.
    #[inline(always)]
    pub(super) fn reserve_logged_reads(&mut self, node: &ClusterNode, reads: &[(Key, ValuePart)]) -> bool {
        let sizes = reads.iter().map(|(key, part)| node.estimate_read_bytes(key, part));
        self.writes.is_empty() || self.is_next_loggable && reserve(&mut self.read_bytes, sizes)
    }

    /// Accounts for the run's earlier reads, which become logged reads when its first write is added.
    /// Returns `false` if they are too large for the log, so that the run must end before that write.
    pub(super) fn reserve_earlier_reads(&mut self, node: &ClusterNode) -> bool {
        reserve(
            &mut self.read_bytes,
            self.reads.iter().map(|read| node.estimate_read_bytes(&read.key, &read.part)),
        )
    }

    /// Accounts for the reads of a `MULTI` block. They are logged whatever their size, but may fill the run.
    pub(super) fn count_txn_reads(&mut self, node: &ClusterNode, txn: &Txn) {
        for command in &txn.commands {
            if let Command::Get(Get { key, part }) = command {
                self.read_bytes += node.estimate_read_bytes(key, part);
            }
        }
    }

    #[inline]
    pub(super) fn push_step(&mut self, row: Option<usize>, step: Step) {
        add(&mut self.steps, (row, step), self.capacity);
    }

    #[inline(always)]
    pub(super) fn push_read(
        &mut self,
        row: Option<usize>,
        reads: &mut [(Key, ValuePart)],
        consistency: Consistency,
        builder: ReadReplyBuilder,
    ) {
        self.is_read_only |= !self.is_next_loggable;
        self.push_step(row, Step::Read(reads.len(), builder, None));
        if self.writes.is_empty() {
            let capacity = self.capacity.max(reads.len());
            for (key, part) in reads {
                add(&mut self.reads, Read::new(key.clone(), consistency, take(part)), capacity);
            }
        } else {
            self.push_command(logged_read(reads.iter_mut().map(|(key, part)| (key.clone(), take(part)))));
            self.needs_replies = true;
        }
    }

    /// Appends the `PFCOUNT` of one key to a run that has writes.
    pub(super) fn push_logged_count(&mut self, row: Option<usize>, key: Key) {
        let (command, builder) = logged_count(key);
        self.push_step(row, Step::Read(1, builder, None));
        self.push_command(command);
        self.needs_replies = true;
    }

    /// Appends the store commands of one Redis command if they can join. Returns `false` if the run ends,
    /// with or without them.
    #[inline(always)]
    pub(super) fn add_write(
        &mut self,
        node: &ClusterNode,
        row: Option<usize>,
        spec: &Spec,
        writes: Few<Command>,
        builder: WriteReplyBuilder,
    ) -> bool {
        if self.is_read_only || !self.reserve_earlier_reads(node) {
            return false;
        }
        if writes.len() == 1 {
            self.needs_replies |= !spec.has(Property::AsyncAck);
            self.push_write(row, Step::Write(1, builder), writes);
            return true;
        }

        let shares_run = self.may_mix && writes.len() <= RESP_RUN_TXN_COMMANDS_MAX;
        if !shares_run && !self.steps.is_empty() {
            return false;
        }
        self.needs_replies = true;
        if shares_run || fits_one_transaction(&writes) {
            let txn = Command::Txn(Txn::new(Vec::new(), writes.into_vec()));
            self.push_write(row, Step::Write(1, builder.for_transaction()), Few::from([txn]));
        } else {
            self.push_write(row, Step::Write(writes.len(), builder), writes);
        }
        shares_run
    }

    /// Appends a step that writes. The reads before the first write become logged reads.
    pub(super) fn push_write(&mut self, row: Option<usize>, step: Step, writes: Few<Command>) {
        if !self.reads.is_empty() {
            let mut reads = take(&mut self.reads).into_iter().map(|read| (read.key, read.part));
            for (_, step) in &self.steps {
                if let Step::Read(count, ..) = step {
                    add(&mut self.writes, logged_read(reads.by_ref().take(*count)), self.capacity);
                }
            }
            self.needs_replies = true;
        }
        self.push_step(row, step);
        for write in writes {
            self.push_command(write);
        }
    }

    fn push_command(&mut self, command: Command) {
        self.cross_slot += usize::from(spans_slots(&command));
        self.write_bytes += command.bytes();
        add(&mut self.writes, command, self.capacity);
    }

    /// Returns the number of keys of the run's first read command.
    pub(super) fn first_command_reads(&self) -> usize {
        let count =
            |(_, step): &(_, Step)| if let Step::Read(count, ..) = step { Some(*count) } else { None };
        self.steps.iter().find_map(count).unwrap_or(0)
    }

    /// Returns the index of the first step of the command that has the write at `index`.
    pub(super) fn step_of_write(&self, index: usize) -> usize {
        let mut starts = self.steps.iter().enumerate().filter_map(|(at, (_, step))| match step {
            Step::Read(..) | Step::Write(..) => Some(at),
            Step::Exec(multi_at, _) => Some(*multi_at),
            Step::Ready(_) | Step::Rejected(_) | Step::Queued => None,
        });
        starts.nth(index).expect("each step of a run that can stop has one write")
    }
}

/// Returns whether the store commands of a `DEL` are few and small enough to be applied atomically.
fn fits_one_transaction(deletes: &[Command]) -> bool {
    let bytes: usize = deletes.iter().filter_map(Command::key).map(|key| key.user_key().len()).sum();
    deletes.len() <= ATOMIC_DELETE_KEYS_MAX && bytes <= ATOMIC_DELETE_BYTES_MAX
}

/// Adds the sizes of values to `total`, unless one of them or the sum is too large for the log.
fn reserve(total: &mut usize, mut sizes: impl Iterator<Item = usize>) -> bool {
    let add = |sum: usize, bytes| {
        Some(sum + bytes)
            .filter(|sum| bytes <= RESP_LOGGED_VALUE_BYTES_MAX && *sum <= RESP_RUN_READ_BYTES_MAX)
    };
    sizes.try_fold(*total, add).map(|sum| *total = sum).is_some()
}

/// Converts the reads of one Redis command to a store command. Several keys are read atomically.
fn logged_read(reads: impl Iterator<Item = (Key, ValuePart)>) -> Command {
    let gets: Few<Command> = reads.map(|(key, part)| Command::Get(Get { key, part })).collect();
    match gets.into_inner() {
        Ok([get]) => get,
        Err(gets) => Command::Txn(Txn::new(Vec::new(), gets.into_vec())),
    }
}

/// Returns whether a write whose keys span groups may be unable to share a transaction with other writes.
fn may_commit_alone(write: &Command) -> bool {
    match write {
        Command::Txn(txn) => !txn.watched.is_empty() || txn.commands.iter().any(spans_slots),
        _ => true,
    }
}

/// Appends an item. When the second item is added, capacity is reserved for one item per command, which is
/// what most runs need. A single item needs no allocation.
#[inline(always)]
fn add<T>(all: &mut Few<T>, item: T, commands: usize) {
    if all.len() == 1 {
        all.reserve_exact(commands.saturating_sub(1));
    }
    all.push(item);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_commands::protocol::parse::Frame;

    use crate::command_table;

    /// A *logged* read goes through the Raft log, where every replica executes it, so only cheap reads
    /// qualify.
    #[test]
    fn reads_that_cost_more_than_their_reply_are_not_logged() {
        let is_cheap = |line: &'static str| {
            let frame: Frame = line.split(' ').map(Bytes::from).collect();
            command_table::find(&frame[0]).unwrap().is_cheap_read(&frame)
        };
        assert_eq!(["GET k", "HGETALL k", "GETBIT k 0", "BITFIELD_RO k GET u8 0"].map(is_cheap), [true; 4]);
        assert_eq!(["BITCOUNT k", "LPOS k x"].map(is_cheap), [false; 2]);
    }
}
