//! The loop over the commands of one log entry. It decides for each command whether it is applied now, and
//! keeps the replies for the node that sent it.
//!
//! A log entry combines *proposals*, each of which is one attempt of a node (the *sender*) to execute the
//! commands of one or more client requests. A command is rejected without being executed in four cases: the
//! group refuses its proposal, earlier commands have used up the entry's budget, a transaction has locked
//! its keys, or they have too many expired hash fields to remove first. The last three are all reported as
//! `Rejection::Locked`. The sender then sends the command again. To keep the order of a client's commands,
//! the request's later commands on keys are rejected with it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    CHEAP_WORK_BYTES_MAX, ENTRY_BUDGET_BYTES, EXPIRED_FIELDS_BEFORE_COMMANDS_MAX, WORK_BYTES_MAX,
};

use super::TtlMap;
use crate::command::{Command, Rejection, Reply, TaggedProposal};
use crate::reply_budget::ReplyBudget;

/// The result of the commands of one log entry.
pub(super) struct AppliedCommands {
    /// The reply to each command.
    pub(super) replies: Vec<Reply>,
    /// The sum of the commands' weights. A command's weight is the most keys that it may create, and the
    /// entry removes expired keys in proportion to the sum.
    pub(super) weight: usize,
}

/// What the commands of a log entry have used so far: the stored data that they have copied, and their
/// *work*, which is the stored bytes that they have processed.
///
/// Each command has a reply budget of its own, so that one client cannot make the command of another fail.
/// The entry's budget limits the sum. Once the limit on copied data is reached, all further commands on
/// keys are retried in a later entry, in order. Once the limit on work is reached, only the expensive
/// commands are retried.
#[derive(Debug, Default)]
struct EntryBudget {
    /// The stored data that the commands have copied.
    charged_bytes: usize,
    work_bytes: usize,
}

impl EntryBudget {
    fn admits(&self, command: &Command, map: &TtlMap) -> bool {
        let is_full = self.charged_bytes >= ENTRY_BUDGET_BYTES && command.key().is_some();
        !(is_full || self.work_bytes >= WORK_BYTES_MAX && command.work_bytes(map) > CHEAP_WORK_BYTES_MAX)
    }

    fn charge(&mut self, used: &ReplyBudget) {
        self.charged_bytes += used.used_bytes();
        self.work_bytes += used.work_bytes();
    }
}

/// Remembers which commands of a log entry were rejected and will be retried by their senders. Later
/// commands of the same request must not overtake them, and are rejected too.
#[derive(Debug, Default)]
struct Retried {
    /// For the latest request that has a retried command: the position after its last command, and the
    /// rejection. The remaining commands of that request get the same rejection.
    request: Option<(usize, Rejection)>,
    /// The keys of retried commands that belong to no proposal, as in namespaces with `async` replication.
    /// The request of such a command is unknown, so only the order of the commands on each key is kept. For
    /// example, in `MSET a 1 b 1; INCR a`, the `INCR` is retried if the `MSET` is.
    keys: BTreeMap<Key, Rejection>,
}

impl Retried {
    fn rejection_of(&self, position: usize, command: &Command) -> Option<Rejection> {
        match &self.request {
            Some((end, rejection)) if position < *end => command.key().map(|_| rejection.clone()),
            _ if self.keys.is_empty() => None,
            _ => command.keys().find_map(|key| self.keys.get(key)).cloned(),
        }
    }

    fn record(&mut self, position: usize, command: &Command, reply: &Reply, proposals: &[TaggedProposal]) {
        let Reply::Rejected(rejection @ (Rejection::Locked | Rejection::NotOwner)) = reply else { return };
        let index = proposals.partition_point(|proposal| proposal.commands.end <= position);
        match proposals.get(index).filter(|proposal| proposal.commands.contains(&position)) {
            Some(proposal) => self.request = Some((proposal.request_end(position), rejection.clone())),
            None => self.keys.extend(command.keys().map(|key| (key.clone(), rejection.clone()))),
        }
    }
}

impl TtlMap {
    /// Applies the commands of a log entry in order. [`Self::apply_observed`] describes `observe`.
    pub(super) fn apply_commands(
        &mut self,
        commands: &[Command],
        proposals: &[TaggedProposal],
        mut observe: impl FnMut(Option<(usize, &Command)>),
    ) -> AppliedCommands {
        let refused = self.admit_proposals(proposals);
        let mut budget = EntryBudget::default();
        let mut field_budget = EXPIRED_FIELDS_BEFORE_COMMANDS_MAX;
        let mut retried = Retried::default();
        let version = self.cluster_version();
        let mut weight: usize = commands.iter().map(|command| command.weight(version)).sum();

        let replies = self.apply_each(commands, |map, position, command, at| {
            if refused.contains(&position) {
                return Reply::Rejected(Rejection::NotAdmitted);
            }

            // A large command has arrived in chunks, in earlier entries. This entry only refers to it.
            let staged = if let Command::ApplyStaged(apply) = command { apply.take(map) } else { None };
            weight += staged.as_ref().map_or(0, |command| command.weight(version));
            let command = staged.as_ref().unwrap_or(command);

            let is_within_budget = budget.admits(command, map);
            let reply = if let Some(rejection) = retried.rejection_of(position, command) {
                Reply::Rejected(rejection)
            } else if !is_within_budget || !map.ready_keys(command, &mut field_budget) {
                Reply::Rejected(Rejection::Locked)
            } else {
                observe(Some((position, command)));
                map.budget = ReplyBudget::default();
                let reply = command.apply(at, map);
                budget.charge(&map.budget);
                reply
            };

            map.keeps_due_fields = false;
            retried.record(position, command, &reply, proposals);
            reply
        });
        observe(None);

        self.last_entry_bytes = budget.charged_bytes + budget.work_bytes;
        self.store_replies(proposals, &refused, &replies);
        AppliedCommands { replies, weight }
    }

    /// Registers the proposals of a log entry in their senders' sessions, where the group keeps their
    /// replies. Returns the positions of the commands whose proposals are refused, for example because the
    /// sender has already learned that they were not applied.
    fn admit_proposals(&mut self, proposals: &[TaggedProposal]) -> BTreeSet<usize> {
        let now_ms = self.keyspace.time_ms();
        let mut refused = BTreeSet::new();
        for proposal in proposals {
            if !self.sessions.admit(proposal, now_ms) {
                refused.extend(proposal.commands.clone());
            }
        }
        refused
    }

    /// Prepares the keys of a command: releases the read lock that its transaction names, if any, and
    /// removes their expired hash fields. Returns `false` if the command must be retried, because its keys
    /// are locked or have more expired fields than `field_budget` allows to remove.
    fn ready_keys(&mut self, command: &Command, field_budget: &mut usize) -> bool {
        if let Some(lock) = command.txn().and_then(|txn| txn.unlocks).filter(|id| self.txns.is_prepared(*id))
        {
            self.finish_txn(lock, false);
            self.keeps_due_fields = true;
        }
        !self.view().is_blocked_by_lock(command) && self.expire_fields_within(command, field_budget)
    }

    /// Keeps the replies to each admitted proposal, so that its sender can recover them after a failover.
    fn store_replies(&mut self, proposals: &[TaggedProposal], refused: &BTreeSet<usize>, replies: &[Reply]) {
        let mut buffer = Vec::new();
        for TaggedProposal { tag, commands, .. } in proposals {
            if !refused.contains(&commands.start) {
                self.sessions.store(tag.id, self.keyspace.time_ms(), &replies[commands.clone()], &mut buffer);
            }
        }
    }
}
