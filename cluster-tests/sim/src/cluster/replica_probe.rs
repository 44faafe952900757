//! Reads the state of a simulated process's replicas from outside, so that the simulator can check its
//! invariants.

use quorate_group::simulation_probe::{GroupProbe, Role, VoteProbe};
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Victim};
use quorate_state::map::SlotSet;
use quorate_wal::{EntryId, LogEntry};
use raft_store::from_stored;
use raft_store::types::Payload;

use crate::cluster::machine::Machine;
use crate::cluster::process::Process;
use crate::cluster::replica::{Leadership, LogId, Members, Replica};

/// Maximum bytes of log entries to read at a time.
const READ_BYTES_MAX: u64 = 1 << 20;

impl Process {
    /// A replica's current state. `ReplicaObserver` fills in the fields that are costly or depend on
    /// earlier observations: `closings`, `new_entries`, `before_new`, `slots` and `digest`.
    pub(crate) fn probe(&self, machine: &Machine, group: u32) -> Option<Replica> {
        let probe = self.node()?.probe(group, false)?;
        Some(Replica { log_failed: self.log().health().is_err(), ..replica(machine, probe) })
    }

    /// A checksum of a replica's whole state.
    pub(crate) fn digest(&self, group: u32) -> Option<u64> {
        self.node()?.probe(group, true)?.digest
    }

    /// The slots of `keys` that a replica believes its group owns, determined by looking the keys up.
    pub(crate) fn slots(&self, group: u32, keys: &[Key]) -> SlotSet {
        let looked_up = self.node().map(|node| node.served_keys(group, keys)).unwrap_or_default();
        let mut slots = SlotSet::none();
        for key in looked_up.iter() {
            slots.insert(key.slot());
        }
        slots
    }

    /// The ids of the entries in `first..end` that a group's log contains.
    pub(crate) fn log_ids(&self, group: u32, first: u64, end: u64) -> Vec<LogId> {
        self.entries(group, first, end).map(|entry| id(entry.id)).collect()
    }

    /// The key versions evicted by the entries in `first..end` of a group's log.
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

    /// The entries in `first..end` of a group's log. A failed log has none.
    fn entries(&self, group: u32, first: u64, end: u64) -> impl Iterator<Item = LogEntry> + '_ {
        let mut next = first;
        let next_chunk = move || {
            let entries = self.log().read(group, next, end, READ_BYTES_MAX).ok()?;
            next = entries.last()?.id.index + 1;
            Some(entries)
        };
        std::iter::from_fn(next_chunk).flatten()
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
        time_ms: probe.time_ms.as_ms(),
        version: probe.version,
        digest: None,
        slots: SlotSet::none(),
    }
}

fn id(id: EntryId) -> LogId {
    LogId { by: Leadership { term: id.term, node: id.node }, index: id.index }
}

/// Returns the leadership that a vote is for, and whether a quorum has confirmed it.
fn vote(vote: VoteProbe) -> (Leadership, bool) {
    (Leadership { term: vote.term, node: vote.node }, vote.committed)
}
