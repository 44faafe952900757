//! Decides which single commands run like scripts because of the size or the location of their values.

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_node::Node;
use quorate_redis::commands::spec::{Property, Spec};
use quorate_redis::plan::Plan;
use quorate_state::command::Command;

use crate::limits::RESP_INLINE_DUMP_BYTES_MAX;

/// Returns whether planning a command would stall the event loop, as for a large `RESTORE`.
pub(crate) fn is_slow_to_plan(spec: &Spec, arguments: &[Bytes]) -> bool {
    spec.has(Property::SlowToPlan)
        && arguments.iter().any(|argument| argument.len() > RESP_INLINE_DUMP_BYTES_MAX)
}

/// Returns whether a plan should run like a script: on a worker thread, and with remote collections left where they are.
pub(crate) fn is_offloaded(node: &Node, spec: &Spec, plan: &Plan) -> bool {
    let is_remote = |key: &Key| node.group_of(key).is_ok_and(|group| !node.has_replica(group));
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
