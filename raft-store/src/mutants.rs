//! Mutants (seeded bugs) in the openraft adapters.

use std::collections::BTreeMap;

use quorate_primitives::mutant;
use quorate_state::command::{BatchBuilder, CommandBatch};

use crate::types::Membership;

/// Returns the configuration that is written to the log. With the bug, a removal of nodes writes the final
/// configuration at once, without the joint one.
pub(crate) fn stored(config: Membership) -> Membership {
    match &config.get_joint_config()[..] {
        [old, new] if mutant!(RemoveWithoutJoint) && new.is_subset(old) => {
            let nodes: BTreeMap<_, _> = config.nodes().map(|(&id, node)| (id, node.clone())).collect();
            Membership::new(vec![new.clone()], nodes).unwrap_or_else(|_| config.clone())
        }
        _ => config,
    }
}

/// Returns a copy of an entry without its proposal ids. The `ApplyTwice` mutant needs this, because the ids
/// would make a second application harmless.
pub(crate) fn untagged(entry: &CommandBatch) -> CommandBatch {
    let mut copy = BatchBuilder::new();
    for command in entry.commands().flatten() {
        copy.push(&command);
    }
    copy.finish(entry.time_ms(), entry.wall_ms())
}
