//! The one place that decides how a data command is executed, in a pipeline, in a `MULTI` block or over
//! HTTP.
//!
//! There are two ways to execute a command. Most commands go directly to their group, as reads or as state
//! machine commands in the Raft log. Consecutive ones form a *run*, which is one request to the node. A
//! command that needs intermediate results or much time runs on an [overlay](crate::scripting) instead: on
//! a worker thread, against private copies of its keys, and its writes are committed afterwards. Scripts
//! always run on an overlay.

use bytes::Bytes;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::Plan;
use quorate_commands::planners::collections::block_timeout;
use quorate_commands::planners::spec::{KeyPositions, Property, Spec};
use quorate_primitives::key::Key;
use quorate_primitives::limits::IMPORT_EXPANSION_MAX;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_state::command::Command;
use quorate_state::rdb::RdbValue;

use crate::limits::RESP_INLINE_DUMP_BYTES_MAX;

/// How a planned command is executed. Planning translates its arguments into reads and state machine
/// commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecutionMode {
    /// The command is batched with its neighbours, in a run or in the transaction of a `MULTI` block.
    Shared,
    /// The command joins a run. In the transaction of a `MULTI` block, its conditions would guard the other
    /// commands too, so such a block needs an overlay.
    Conditional,
    /// The command may block, so it is executed alone. In a `MULTI` block, where nothing blocks, it is
    /// treated like `Shared`.
    Blocking,
    /// The command is a pop that does not block. It may join a run, or share a transaction with identical
    /// pops. A `MULTI` block that contains it needs an overlay.
    Pop,
    /// The command may take several requests, so it is executed alone. A `MULTI` block that contains it
    /// needs an overlay.
    Alone,
    /// The command is executed like a script, on a worker thread. Large collections on other nodes need not
    /// be copied to this one.
    Overlay,
}

/// Returns whether planning a command would stall the event loop. Such a command goes to an overlay
/// unplanned, and is planned on the worker thread.
#[inline]
pub(crate) fn is_slow_to_plan(spec: &Spec, arguments: &[Bytes]) -> bool {
    // A payload of `RESTORE` is large if it is long, or if it decompresses to a large value. The latter is
    // only examined if the greatest possible expansion, `IMPORT_EXPANSION_MAX`, could exceed the limit.
    let is_large = |argument: &Bytes| {
        argument.len() > RESP_INLINE_DUMP_BYTES_MAX
            || argument.len() * IMPORT_EXPANSION_MAX > RESP_INLINE_DUMP_BYTES_MAX
                && RdbValue::expands_beyond(argument, RESP_INLINE_DUMP_BYTES_MAX)
    };
    spec.has(Property::SlowToPlan) && arguments.iter().any(is_large)
}

/// Returns the execution mode of a plan, and adds the values that planning has decoded to a client's memory
/// `charge`.
#[inline(always)]
pub(crate) fn classify(
    node: &ClusterNode,
    spec: &Spec,
    arguments: &[Bytes],
    plan: &Plan,
    charge: &mut MemoryCharge,
) -> ExecutionMode {
    let is_remote = |key: &Key| node.group_of(key).is_ok_and(|group| !node.storage().has_replica(group));

    match plan {
        Plan::Immediate(_) => ExecutionMode::Shared,
        // `XREAD` is the only such plan that may block.
        Plan::Read { .. } if spec.keys == KeyPositions::STREAMS => ExecutionMode::Blocking,
        Plan::Read { reads, .. } => {
            // Encoding a large value (`DUMP`) would stall the event loop. A value without a replica on this
            // node has an unknown size, so it counts as large.
            let is_slow = |(key, part): &(Key, _)| {
                is_remote(key) || node.estimate_read_bytes(key, part) > RESP_INLINE_DUMP_BYTES_MAX
            };
            if spec.has(Property::EncodesValue) && reads.iter().any(is_slow) {
                ExecutionMode::Overlay
            } else {
                ExecutionMode::Shared
            }
        }
        Plan::Write { commands, .. } => {
            if spec.has(Property::SlowToPlan) {
                // The value is charged twice, because it also exists in its encoded form while it
                // is proposed.
                charge.set(charge.bytes() + 2 * commands.iter().map(Command::bytes).sum::<usize>());
            }

            match &commands[..] {
                [moved @ Command::MoveMember(_)] if node.spans_groups(moved.keys()) => ExecutionMode::Overlay,
                // If the state machine rejects this write as too costly, it is repeated on an
                // overlay. It runs alone, so that no later command can overtake it.
                [write] if write.may_be_too_costly() => ExecutionMode::Alone,
                _ if block_timeout(spec, arguments).is_some() => ExecutionMode::Blocking,
                writes if writes.iter().any(has_conditions) => ExecutionMode::Conditional,
                _ => ExecutionMode::Shared,
            }
        }
        Plan::Wait(_) => ExecutionMode::Blocking,
        Plan::Pop(..) if block_timeout(spec, arguments).is_none() => ExecutionMode::Pop,
        Plan::Pop(..) | Plan::Keyspace(_) => ExecutionMode::Alone,
        Plan::Steps(_) => ExecutionMode::Overlay,
    }
}

/// Returns whether a command cannot simply be merged into the transaction of a `MULTI` block: it has
/// conditions that guard a whole transaction, or it cannot be nested at all.
fn has_conditions(command: &Command) -> bool {
    match command {
        Command::Txn(txn) => !txn.watched.is_empty(),
        // Replicas could not decode a transaction that contains such a command.
        other => !other.can_be_nested(),
    }
}
