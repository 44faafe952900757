//! Pops from the first non-empty of some keys, as `LMPOP` and `BLPOP` do.
//!
//! The keys are read first, so that no log entry is written if all are empty. The pop is then a write with
//! the condition that its key is still the first that exists. Concurrent pushes and pops cause a conflict
//! only if they change which key that is. A pop from a single key needs no condition.

use quorate_api::error::Result;
use quorate_commands::plan::PopPlan;
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_node::{Read, ReadOk};
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use quorate_state::command::{Command, Condition, Reply, Txn};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::{Executor, may_be_torn};
use crate::limits::POP_CONFLICTS_MAX;
use crate::reply::write_reply;

impl Executor<'_> {
    /// Returns the reply, or `None` if nothing was popped because other clients kept changing the keys.
    /// `pops` has one plan for each key, in the command's order.
    pub(super) async fn pop(
        &self,
        mut pops: Few<PopPlan>,
        empty_reply: Value,
        read_deadline: Instant,
    ) -> Result<Option<Value>> {
        let keys: Few<Key> = pops.iter().filter_map(|pop| pop.command.key()).cloned().collect();

        // `mutant!` enables a deliberate bug for testing the tests, and is otherwise false.
        let is_unconditional = keys.len() == 1 || mutant!(PopIgnoresOtherKeys);
        // A pop is a write, so its reply must not be stale even if the client accepts stale reads.
        let consistency = match self.session.read_consistency() {
            Consistency::Local => Consistency::Linearizable,
            other => other,
        };

        for _ in 0..POP_CONFLICTS_MAX {
            let reads =
                keys.iter().map(|key| Read::new(key.clone(), consistency, ValuePart::Metadata)).collect();
            let found = self.node.read_many(reads, read_deadline).await;
            let Some(first) = first_present(&found)? else {
                // The keys may have been read at different times, so finding each one empty does not prove
                // that they were ever empty at the same time.
                if is_unconditional || self.is_snapshot(&keys, &found, read_deadline).await? {
                    return Ok(Some(empty_reply));
                }
                continue;
            };

            if is_unconditional {
                let PopPlan { command, builder } = pops.swap_remove(first);
                let written = self.node.write(command, self.deadline).await;
                let reply = write_reply(&self.context, [written].into_iter(), builder);
                return Ok(Some(if reply.is_null() { empty_reply } else { reply }));
            }

            // Pop in a transaction that is rejected unless this is still the first key that exists.
            let mut watched: Vec<_> =
                keys[..first].iter().map(|key| (key.clone(), Condition::Absent)).collect();
            watched.push((keys[first].clone(), Condition::Present));
            let txn = Txn::new(watched, vec![pops[first].command.clone()]);
            let written = self.node.write(Command::Txn(txn), self.deadline).await;
            if !written.as_ref().is_ok_and(|written| matches!(written.reply, Reply::Rejected(_))) {
                let builder = pops.swap_remove(first).builder.for_transaction();
                return Ok(Some(write_reply(&self.context, [written].into_iter(), builder)));
            }
        }

        Ok(None)
    }

    /// Returns whether there was a moment at which all keys were as they have been read.
    async fn is_snapshot(&self, keys: &[Key], found: &[Result<ReadOk>], deadline: Instant) -> Result<bool> {
        if !may_be_torn(found) {
            return Ok(true);
        }
        let watched: Vec<_> =
            keys.iter().cloned().zip(found.iter().flatten().map(ReadOk::unchanged)).collect();
        self.node.are_unchanged(&watched, deadline).await
    }
}

/// Returns the index of the first key that exists. The keys after it do not matter, even if their reads have
/// failed.
fn first_present(found: &[Result<ReadOk>]) -> Result<Option<usize>> {
    for (index, found) in found.iter().enumerate() {
        if found.as_ref().map_err(Clone::clone)?.entry.is_some() {
            return Ok(Some(index));
        }
    }
    Ok(None)
}
