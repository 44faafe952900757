//! What a process is by its own account, as the invariants take it.

use quorate_group::probe::{GroupProbe, Role, VoteProbe};
use quorate_state::command::{Command, Victim};
use quorate_base::key::Key;
use quorate_state::map::SlotSet;
use raft_store::types::Payload;
use raft_store::from_stored;
use quorate_wal::{EntryId, LogEntry};

use crate::invariants::{Id, Leadership, Members, Replica};
use crate::machine::Machine;
use crate::process::Process;

/// Bytes of entries read at once when ids of a log are looked at.
const READ_BYTES_MAX: u64 = 1 << 20;

impl Process {
    /// A replica of this process as it is now, without its new entries, its slots and its digest.
    pub(crate) fn probe(&self, machine: &Machine, group: u32) -> Option<Replica> {
        let probe = self.node()?.probe(group, false)?;
        Some(Replica { log_failed: self.log().health().is_err(), ..replica(machine, probe) })
    }

    /// A checksum of a replica's whole state.
    pub(crate) fn digest(&self, group: u32) -> Option<u64> {
        self.node()?.probe(group, true)?.digest
    }

    /// Slots of clients' keys that a replica takes for its group's, by what it does with the keys.
    pub(crate) fn slots(&self, group: u32, keys: &[Key]) -> SlotSet {
        let looked_up = self.node().map(|node| node.looks_up(group, keys)).unwrap_or_default();
        let mut slots = SlotSet::none();
        looked_up.iter().for_each(|key| slots.insert(key.slot()));
        slots
    }

    /// Ids of the entries from `first` to before `end` that a group's log has.
    pub(crate) fn log_ids(&self, group: u32, first: u64, end: u64) -> Vec<Id> {
        self.entries(group, first, end).map(|entry| id(entry.id)).collect()
    }

    /// What the entries from `first` to before `end` of a group's log evict.
    pub(crate) fn evicted(&self, group: u32, first: u64, end: u64) -> Vec<Victim> {
        let packed = |entry| match from_stored(entry).ok()?.payload {
            Payload::Normal(packed) => Some(packed),
            _ => None,
        };
        let victims =
            |command| if let Ok(Command::Evict(evict)) = command { evict.victims } else { Vec::new() };
        let entries = self.entries(group, first, end).filter_map(packed);
        entries.flat_map(|packed| packed.commands().flat_map(victims).collect::<Vec<_>>()).collect()
    }

    /// The entries from `first` to before `end` of a group's log. A log that failed shows none.
    fn entries(&self, group: u32, first: u64, end: u64) -> impl Iterator<Item = LogEntry> + '_ {
        let mut next = first;
        let part = move || {
            let entries = self.log().read(group, next, end, READ_BYTES_MAX).ok()?;
            next = entries.last()?.id.index + 1;
            Some(entries)
        };
        std::iter::from_fn(part).flatten()
    }
}

fn replica(machine: &Machine, probe: GroupProbe) -> Replica {
    Replica {
        node: machine.number,
        process: machine.starts,
        closings: 0,
        group: probe.group,
        vote: vote(probe.vote),
        log_failed: false,
        stored_vote: probe.stored_vote.map(vote),
        leads: probe.role == Role::Leader,
        purged: probe.purged.map(id),
        last: probe.last.map(id),
        new_entries: Vec::new(),
        before_new: None,
        committed: probe.committed.map(id),
        applied: probe.applied.map(id),
        snapshot: probe.snapshot.map(id),
        members: Members { at: probe.members.set_by.map(id), voters: probe.members.voters },
        time_ms: probe.time_ms,
        version: probe.version,
        digest: None,
        slots: SlotSet::none(),
    }
}

fn id(id: EntryId) -> Id {
    Id { by: Leadership { term: id.term, node: id.node }, index: id.index }
}

fn vote(vote: VoteProbe) -> (Leadership, bool) {
    (Leadership { term: vote.term, node: vote.node }, vote.committed)
}
