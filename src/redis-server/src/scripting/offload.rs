//! Decides which single commands run like scripts because of the size or the location of their values.

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_base::limits::IMPORT_EXPANSION_MAX;
use quorate_cluster::ClusterNode;
use quorate_commands::commands::spec::{Property, Spec};
use quorate_commands::plan::Plan;
use quorate_common::client_memory::MemoryCharge;
use quorate_state::command::Command;
use quorate_state::rdb::RdbValue;

use crate::limits::RESP_INLINE_DUMP_BYTES_MAX;

/// Returns whether planning a command would stall the event loop, as for a large `RESTORE`.
pub(crate) fn is_slow_to_plan(spec: &Spec, arguments: &[Bytes]) -> bool {
    let is_large = |argument: &Bytes| {
        argument.len() > RESP_INLINE_DUMP_BYTES_MAX
            || argument.len() * IMPORT_EXPANSION_MAX > RESP_INLINE_DUMP_BYTES_MAX
                && RdbValue::expands_beyond(argument, RESP_INLINE_DUMP_BYTES_MAX)
    };
    spec.has(Property::SlowToPlan) && arguments.iter().any(is_large)
}

/// Adds the values that planning a command has decoded to a client's charge.
pub(crate) fn charge_decoded(charge: &mut MemoryCharge, spec: &Spec, plan: &Plan) {
    if let Plan::Write { commands, .. } = plan
        && spec.has(Property::SlowToPlan)
    {
        // The value also exists in its encoded form while it is proposed.
        charge.set(charge.bytes() + 2 * commands.iter().map(Command::bytes).sum::<usize>());
    }
}

/// Returns whether a plan should run like a script: on a worker thread, and with remote collections left where they are.
pub(crate) fn is_offloaded(node: &ClusterNode, spec: &Spec, plan: &Plan) -> bool {
    let is_remote = |key: &Key| node.group_of(key).is_ok_and(|group| !node.storage().has_replica(group));
    match plan {
        Plan::Read { keys, part, .. } if spec.has(Property::EncodesValue) => keys
            .iter()
            .any(|key| is_remote(key) || node.estimate_read_bytes(key, part) > RESP_INLINE_DUMP_BYTES_MAX),
        Plan::Write { commands, .. } => {
            let [Command::MoveMember(moved)] = &commands[..] else { return false };
            let keys = [moved.from.clone(), moved.to.clone()];
            node.spans_groups(&keys) && keys.iter().any(is_remote)
        }
        _ => false,
    }
}
