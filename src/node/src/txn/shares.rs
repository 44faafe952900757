//! A cross-group transaction, divided into one *share* of conditions and commands for each group. This file
//! also has the ways in which an attempt to commit can fail, and merges the groups' replies.

use std::collections::BTreeMap;

use quorate_api::error::{Error, Result};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{
    Command, Condition, Delegated, DelegatedResult, ProposalTag, Replies, Reply, Requirements, Txn, TxnId,
};
use serde::{Deserialize, Serialize};

use crate::WriteOk;
use crate::errors::missing_reply;
use crate::limits::TXN_LARGE_BYTES;
use crate::writes::large_command::unstaged_bytes_max;

pub(super) type Shares = BTreeMap<GroupId, GroupShare>;

/// The result of one attempt: each participant's replies to its share, if the transaction has committed.
pub(super) type AttemptResult = Result<BTreeMap<GroupId, Replies>, Failure>;

/// Why an attempt has not committed. Nothing was changed, unless it is an error with an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Failure {
    /// Another transaction has locked one of the keys, or has latched it to make other writes wait. Or a
    /// resolver has aborted this transaction.
    Conflict(GroupId),
    /// A group did not own a slot.
    Moving(GroupId),
    /// A group had no reachable leader.
    Leaderless(GroupId, Error),
    Error(Error),
    /// A request that was forwarded to another node was not received, or a group has refused the id (the
    /// *proposal id*) under which it would store the replies. The request can be sent again with new ids.
    Fenced,
    /// A request is too large for a commit round (the transaction that many clients' writes share) in this
    /// group.
    OverBudget(GroupId),
    /// A group has rejected its share with this reply. A commit round has no conditions, so it never reports
    /// this.
    #[serde(skip)]
    Rejected(WriteOk),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

/// One group's share of a transaction: the conditions and commands on its keys.
#[derive(Debug, Clone, Default)]
pub(super) struct GroupShare {
    /// The conditions on keys, all of which must hold for the transaction to commit.
    pub(super) watched: Vec<(Key, Condition)>,
    pub(super) commands: Vec<Command>,
    /// Set if the commands are the result of a trial execution; see [`Txn::dry_run_epoch`].
    pub(super) dry_run_epoch: Option<u64>,
    /// Whether a leader with full memory may still accept the share; see [`Txn::allows_oom`].
    pub(super) allows_oom: bool,
    /// A read lock that the commit releases; see [`Txn::unlocks`].
    pub(super) unlocks: Option<TxnId>,
    /// The requirements of the whole transaction.
    pub(super) required: Requirements,
    /// Whether the commands are independent of each other; see [`Prepare::is_pipeline`].
    ///
    /// [`Prepare::is_pipeline`]: quorate_state::command::Prepare::is_pipeline
    pub(super) is_pipeline: bool,
    /// The index of each command in the full transaction.
    pub(super) indexes: Vec<usize>,
    /// The results that the group stores for other nodes that have forwarded their requests, so that those
    /// nodes can recover them if a response is lost.
    pub(super) results: Vec<(ProposalTag, DelegatedResult)>,
}

impl GroupShare {
    pub(super) fn txn(&self) -> Txn {
        let Self { dry_run_epoch, allows_oom, unlocks, required, .. } = *self;
        Txn {
            watched: self.watched.clone(),
            commands: self.commands.clone(),
            dry_run_epoch,
            allows_oom,
            unlocks,
            required,
        }
    }

    /// Appends the share of another request. Neither has conditions.
    pub(super) fn append(&mut self, other: &Self) {
        let first = self.commands.len();
        self.commands.extend_from_slice(&other.commands);
        for (tag, _) in &other.results {
            self.results.push((tag.clone(), DelegatedResult::Replies(first..self.commands.len())));
        }
    }

    /// Makes a commit store the results of other nodes' proposals, if there are any.
    pub(super) fn with_results(&self, commit: Command) -> Command {
        if self.results.is_empty() {
            return commit;
        }
        Command::Delegated(Delegated { results: self.results.clone(), commit: Box::new(commit) })
    }

    /// Returns whether the share is so large that transferring and applying it may take much longer than a
    /// usual prepare.
    pub(super) fn is_large(&self) -> bool {
        let watched = self.watched.iter().map(|watched| size_of_val(watched) + watched.0.as_bytes().len());
        watched.chain(self.commands.iter().map(Command::total_bytes)).sum::<usize>()
            >= TXN_LARGE_BYTES.min(unstaged_bytes_max())
    }
}

/// Returns the estimated size of all commands, in bytes.
pub(super) fn total_bytes(shares: &Shares) -> usize {
    shares.values().flat_map(|share| &share.commands).map(Command::total_bytes).sum()
}

/// Merges the groups' replies into command order. Each group has its own clock, so the times in the replies
/// are converted to that of the last group.
pub(super) fn merge_replies(mut responses: BTreeMap<GroupId, Replies>, shares: &Shares) -> Result<WriteOk> {
    let (group, time_ms) =
        responses.last_key_value().map_or((0, GroupTime::ZERO), |(&group, last)| (group, last.time_ms));
    // Each command belongs to one share, so all of these are overwritten.
    let mut all = vec![Reply::Done; shares.values().map(|share| share.indexes.len()).sum()];
    for (&group, share) in shares {
        let response = responses.remove(&group).unwrap_or_default();
        if response.replies.len() < share.indexes.len() {
            return Err(missing_reply(group));
        }
        let by_ms = time_ms.ms_ahead_of(response.time_ms);
        for (&index, reply) in share.indexes.iter().zip(response.replies) {
            all[index] = reply.shifted(by_ms);
        }
    }
    Ok(WriteOk::new(group, time_ms, Reply::Many(all)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_reply_of_any_group_makes_the_outcome_unknown() {
        let share = |indexes: &[usize]| GroupShare { indexes: indexes.to_vec(), ..GroupShare::default() };
        let shares = Shares::from([(1, share(&[0, 2])), (2, share(&[1]))]);

        // Group 1 has two commands and group 2 has one. `counts` says how many replies each group returns.
        let merge = |counts: &[(GroupId, usize)]| {
            let replies =
                |count| Replies { time_ms: GroupTime::ZERO, replies: vec![Reply::Found(None); count] };
            let responses = counts.iter().map(|&(group, count)| (group, replies(count))).collect();
            merge_replies(responses, &shares).map(|written| written.reply)
        };
        assert_eq!(merge(&[(1, 2), (2, 1)]), Ok(Reply::Many(vec![Reply::Found(None); 3])));
        assert_eq!(merge(&[(1, 1), (2, 1)]), Err(missing_reply(1)));
        assert_eq!(merge(&[(1, 2)]), Err(missing_reply(2)));
    }
}
