//! What the commands of a transaction must achieve, or else none of them is applied.
//!
//! The map cannot roll back, so such commands first run on a scratch map, which is a copy of their keys. A
//! prepare runs there anyway.

use std::collections::BTreeSet;

use quorate_primitives::mutant;
use quorate_primitives::version::{ClusterVersion, Gate};

use super::{Command, Condition, Delete, IdempotentRequest, Persist, Rejection, Reply, ReplyShape, Touch};
use crate::map::TtlMap;
use crate::rejection::{FailedOperation, FailureCause};

/// The requirements of a transaction. By default it has none, like `MULTI`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requirements {
    /// No command may fail. Otherwise the transaction is rejected with [`Rejection::OperationFailed`].
    pub success: bool,
    /// The result must fit into the request's idempotency record, because the transaction changes data that
    /// it has read. A client that lost the first response could otherwise never get that data.
    pub stored_result: bool,
}

impl Requirements {
    /// Returns the requirements of the commands that a request executes.
    #[inline]
    pub fn of(
        commands: &[Command],
        shape: ReplyShape,
        request: Option<&IdempotentRequest>,
        version: ClusterVersion,
    ) -> Self {
        if !version.has(Gate::TXN_REQUIREMENTS) {
            return Self::default();
        }

        let mut writes = commands.iter().filter(|command| command.written_keys().next().is_some());
        Self {
            success: shape == ReplyShape::Branch && commands.len() > 1 && writes.nth(1).is_some(),
            stored_result: request.is_some()
                && commands.iter().any(Command::may_return_data)
                && changes_what_it_reads(commands),
        }
    }

    /// Returns whether only a dry run can show that the commands meet the requirements.
    #[inline]
    pub(super) fn needs_dry_run(self, commands: &[Command]) -> bool {
        self.stored_result || self.success && commands.iter().any(can_fail)
    }

    /// Checks the requirement of success against the replies to the commands.
    pub(super) fn check_success(
        self,
        commands: &[Command],
        replies: &[Reply],
        is_in_else: bool,
    ) -> Result<(), Rejection> {
        if !self.success || mutant!(IgnoreFailedOperation) {
            return Ok(());
        }

        for (position, (command, reply)) in commands.iter().zip(replies).enumerate() {
            match (command, reply) {
                // Like a read or a deletion, a change of the TTL has nothing to do for a missing key.
                (Command::Touch(_) | Command::Persist(_), Reply::Rejected(Rejection::Missing)) => {}
                (_, Reply::Rejected(rejection)) => {
                    let cause = FailureCause::of(rejection).ok_or_else(|| rejection.clone())?;
                    return Err(Rejection::OperationFailed(FailedOperation { is_in_else, position, cause }));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns whether a command writes a key whose data it, or an earlier command, returns.
fn changes_what_it_reads(commands: &[Command]) -> bool {
    let mut read = BTreeSet::new();
    commands.iter().any(|command| {
        if command.may_return_data() {
            read.extend(command.keys());
        }
        command.written_keys().any(|key| read.contains(key))
    })
}

fn can_fail(command: &Command) -> bool {
    match command {
        Command::Set(set) => !set.always_succeeds(),
        Command::Delete(Delete { condition, .. })
        | Command::Touch(Touch { condition, .. })
        | Command::Persist(Persist { condition, .. }) => *condition != Condition::None,
        _ => true,
    }
}

impl TtlMap {
    /// Executes commands on a copy of their keys, and lets `check` judge the replies. If it rejects them, the
    /// bytes that they have charged count towards this map's budget, because the work was done.
    pub(super) fn check_dry_run(
        &mut self,
        commands: &[Command],
        check: impl FnOnce(Vec<Reply>, &Self) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let mut scratch = self.scratch_copy(&commands.iter().flat_map(Command::keys).collect());
        let replies = scratch.apply_nested(commands);
        check(replies, self).inspect_err(|_| self.budget = scratch.budget)
    }
}
