//! Decides for each command of a log entry whether it is applied now, and keeps the replies for its sender.
//!
//! A command is rejected without an effect if its proposal must not be applied, if the entry has used up its
//! budget, or if its keys are locked. Its sender then sends it again.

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
    /// The sum of the commands' weights. The more keys an entry can write, the more expired keys it removes.
    pub(super) weight: usize,
}

/// What the commands of a log entry have used so far.
///
/// Each command has a budget of its own, so that one client cannot make the command of another fail. This one
/// limits their sum: all key commands after the one that fills it are retried in a later entry, in order.
/// Once its work is used up, only the expensive commands are.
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

/// The commands of a log entry that their senders will retry. Later commands of the same sender must not
/// overtake them.
#[derive(Debug, Default)]
struct Retried {
    /// The end of the latest request with such a command, and the rejection. The rest of that request is
    /// retried too.
    request: Option<(usize, Rejection)>,
    /// The keys of such commands that belong to no proposal, as in `async` namespaces. Their sender is
    /// unknown, so they keep only the order of each key, as in `MSET a 1 b 1; INCR a`.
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
        let mut weight: usize = commands.iter().map(Command::weight).sum();

        let replies = self.apply_each(commands, |map, position, command, at| {
            if refused.contains(&position) {
                return Reply::Rejected(Rejection::NotAdmitted);
            }

            // A large command has arrived in chunks, in earlier entries. This entry only refers to it.
            let staged = if let Command::ApplyStaged(apply) = command { apply.take(map) } else { None };
            weight += staged.as_ref().map_or(0, Command::weight);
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

    /// Admits the proposals of a log entry to their senders' sessions. Returns the positions of the commands
    /// that must not be applied.
    pub(super) fn admit_proposals(&mut self, proposals: &[TaggedProposal]) -> BTreeSet<usize> {
        let now_ms = self.keyspace.time_ms();
        let mut refused = BTreeSet::new();
        for proposal in proposals {
            if !self.sessions.admit(proposal, now_ms) {
                refused.extend(proposal.commands.clone());
            }
        }
        refused
    }

    /// Readies the keys of a command of a log entry. Returns `false` if it must be retried, because they are
    /// locked or have more due fields than `field_budget`.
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
