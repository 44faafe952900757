//! Snapshot repair: replaces a corrupt or missing snapshot with a peer's, provided that the log and the vote
//! are intact.
//!
//! Until then the group stays closed on this node. It does not respond to Raft messages, so the others see
//! this voter as down, and its log and vote do not change. [`Repair::adopt`] installs the peer's snapshot,
//! and the group is then opened as after any restart.
//!
//! **Why this is safe.** Let `P` be the last entry that was purged from the log. The snapshot of the peer
//! covers everything up to entry `S`, with `S >= P`.
//! - A snapshot contains what its replica has applied, and only committed entries are applied. So whichever
//!   replica made it, it is the one committed state at `S`. The snapshot of a stale or deposed replica is
//!   only older. This replica accepts only `S >= P`, so nothing is missing between the snapshot and the log.
//! - Entries after `S` stay, since this voter may be one of the majority that acknowledged them. They are
//!   dropped only if the log contradicts the snapshot at or before `S`. Then none of them was ever committed,
//!   because a committed entry has only committed ones before it. If a leader sends a snapshot to install,
//!   such entries are dropped too.
//! - The steps are ordered: raise the vote, drop contradicting entries, commit the snapshot, and then purge
//!   the entries up to `S`. Those are thus purged only once the snapshot that contains them is current and
//!   durable. A crash before the commit leaves the group closed, possibly with a raised vote and without the
//!   contradicting entries. Both changes are safe without the snapshot.
//! - No promise is forgotten, because the vote only grows. It is raised to the leadership that created entry
//!   `S`, if that is newer. That leadership was won, and a message from its leader would have raised the vote
//!   in the same way. After opening, the voter observes its vote hold-off as usual.
//!   That is the wait after a restart, until any lease that it may have promised has ended.
//!
//! **Invalid snapshots.** A snapshot with correct checksums that does not load is treated alike, but it may
//! be the only copy of the data. So it is replaced only by a complete snapshot that has passed validation. If
//! no peer has one, the group stays closed until an operator removes the invalid key.
//!
//! **Exception.** If the log alone has the whole state, no peer is needed. A corrupt or invalid snapshot is
//! then deleted at once, and the state is rebuilt from the log.
//!
//! **Limits.** A corrupt log is not repaired: acknowledged entries and votes may be lost, and a voter without
//! them could elect a leader that lacks them. A snapshot in a newer format is not considered corrupt. If
//! every replica's snapshot is corrupt, the group stays unavailable.

use anyhow::{Context as _, ensure};
use quorate_primitives::codec::Decoder;
use quorate_primitives::{GroupId, NodeId, blocking};
use quorate_snapshots::{SnapshotError, SnapshotStore, StoredSnapshot};
use quorate_state::snapshot::InvalidSnapshot;
use quorate_wal::{LogBounds, SharedLog};
use raft_store::recovery::Gap;
use raft_store::repair::KeyAddress;
use raft_store::types::{LogId, SnapshotMeta, Vote};
use raft_store::{messages, recovery};

use crate::wire::Offer;
use crate::{GroupDeps, ManualRepairs};

/// The error for a group whose log and vote are intact, but which cannot be opened without a peer's snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("group {group}: {why}; a peer's snapshot of entry {at_least} or later is needed")]
pub struct NeedsSnapshot {
    /// The group that cannot be opened.
    pub group: GroupId,
    /// The index that the snapshot must cover at least.
    pub at_least: u64,
    /// Whether there is a local snapshot that is corrupt or invalid, as opposed to a missing or outdated one.
    /// It stays at least until a peer has offered another one.
    pub corrupt: bool,
    /// Whether the local snapshot is intact but does not load. It stays until a peer's snapshot has been
    /// received and validated.
    pub(crate) invalid: bool,
    pub(crate) why: String,
}

/// Fails with [`NeedsSnapshot`] if the log has purged entries that no local snapshot covers.
pub(crate) fn check_snapshot_covers_purge(
    group: GroupId,
    log: &SharedLog,
    snapshots: &SnapshotStore,
) -> anyhow::Result<()> {
    let Some(Gap { at_least, covered }) = recovery::gap(log, snapshots, group)? else { return Ok(()) };
    let why = match covered {
        None => format!("its log starts after entry {at_least} and there is no snapshot"),
        Some(covered) => format!("its log starts after entry {at_least} and the snapshot ends at {covered}"),
    };
    Err(NeedsSnapshot { group, at_least, corrupt: false, invalid: false, why }.into())
}

/// The reason why a group's current snapshot does not load.
#[derive(Debug)]
pub struct SnapshotFault {
    /// The index that a replacement must cover, or `None` if the log alone has the entire state.
    pub at_least: Option<u64>,
    /// Whether the snapshot is intact but invalid.
    invalid: bool,
    pub why: String,
}

/// Reads the entire current snapshot of a group, and returns its fault if it has one. Blocks on the disk.
///
/// # Errors
///
/// If the WAL has failed. An I/O error while reading the snapshot is neither an error nor a fault.
pub fn inspect_snapshot(
    group: GroupId,
    log: &SharedLog,
    snapshots: &SnapshotStore,
    repairs: &ManualRepairs,
) -> anyhow::Result<Option<SnapshotFault>> {
    let Some(snapshot) = snapshots.current(group) else { return Ok(None) };
    let LogBounds { purged, last } = log.bounds(group)?;
    let purged = purged.map(|id| id.index);
    Ok(match snapshot.validate(&repairs.keys_to_remove(group, snapshots)) {
        Err(error) if error.is_corruption() => {
            Some(SnapshotFault { at_least: purged, invalid: false, why: error.to_string() })
        }
        Err(SnapshotError::Invalid(invalid)) if !invalid.is_unknown_format() => {
            let mut why = format!("{} is invalid: {invalid}", snapshot.id());
            if let InvalidSnapshot::Value { key, .. } = invalid {
                let address = KeyAddress { group, key };
                why += &format!(
                    " (if no replica can load the key, run `quorate repair --remove-key {address}` on all of them)"
                );
            }
            // After a crash during an install, the snapshot has entries that the log lacks. They must not be
            // forgotten.
            let covered = snapshot.metadata().last.map(|last| last.index);
            let at_least = if covered > last.map(|id| id.index) { covered } else { purged };
            Some(SnapshotFault { at_least, invalid: true, why })
        }
        _ => None,
    })
}

/// Finds out what to do about a group that could not be opened. Returns `Some` if its snapshot is corrupt or
/// invalid, so that it needs a peer's. If the log alone has the whole state, this deletes such a snapshot
/// instead and returns `None`. Reads the whole snapshot, and blocks on the disk.
pub(crate) fn diagnose(group: GroupId, deps: &GroupDeps) -> anyhow::Result<Option<NeedsSnapshot>> {
    let fault = inspect_snapshot(group, &deps.log, &deps.snapshots, &deps.manual_repairs)?;
    let Some(SnapshotFault { at_least, invalid, why }) = fault else { return Ok(None) };
    let Some(at_least) = at_least else {
        tracing::error!(
            group,
            corruption = why,
            "snapshot corrupt; deleting it, because the log contains the whole state"
        );
        deps.snapshots.remove(group)?;
        return Ok(None);
    };
    Ok(Some(NeedsSnapshot { group, at_least, corrupt: true, invalid, why }))
}

/// The repair of one group by the snapshot of one peer.
#[derive(Debug)]
pub struct Repair {
    /// The node's resources, including the stores to repair.
    pub deps: GroupDeps,
    /// The group, and the index that the snapshot must cover.
    pub need: NeedsSnapshot,
    /// The node whose snapshot was requested. Others, such as the leader, may offer theirs at the same time.
    pub from: NodeId,
}

impl Repair {
    /// Rejects an offer from another node, or one that does not cover the required index. Otherwise removes a
    /// corrupt snapshot to free its space.
    pub(super) async fn accept(&self, offer: &Offer) -> anyhow::Result<()> {
        let NeedsSnapshot { group, at_least, corrupt, invalid, .. } = self.need;
        ensure!(
            offer.sender == self.from,
            "the snapshot was requested from node {}, not from node {}",
            self.from,
            offer.sender
        );
        let covers = offer.meta.last_log_id.map(|last| last.index);
        ensure!(
            covers >= Some(at_least),
            "the peer's snapshot is too old: it ends at log index {covers:?}, \
            before {at_least}"
        );
        let snapshots = self.deps.snapshots.clone();
        if corrupt && !invalid {
            blocking::run(move || snapshots.remove(group)).await??;
        }
        Ok(())
    }

    /// Installs a complete snapshot, and reconciles the log and the vote with it. See the module
    /// documentation for the order of the steps. Returns the vote.
    pub(super) async fn adopt(&self, stored: StoredSnapshot, meta: &SnapshotMeta) -> anyhow::Result<Vote> {
        let log = &self.deps.log;
        let group = self.need.group;
        let last = meta.last_log_id.context("the snapshot is empty")?;

        if self.need.invalid {
            let snapshots = self.deps.snapshots.clone();
            let stored = stored.clone();
            blocking::run(move || prepare_replacement(&snapshots, &stored)).await??;
        }

        let vote = raise_vote(log, group, last).await?;
        let dropped = recovery::truncate_conflicting(log, group, &last).await;
        if let Some(from) = dropped.context("truncating the log")? {
            tracing::info!(group, from, "dropped log entries that contradict the peer's snapshot");
        }

        let snapshots = self.deps.snapshots.clone();
        let current = blocking::run(move || snapshots.commit(&stored)).await??;
        ensure!(
            current,
            "the peer's snapshot was not installed: the group has a snapshot that covers more \
            than {last}"
        );

        let purged = log.bounds(group)?.purged;
        if purged.is_none_or(|purged| purged.index < last.index) {
            log.purge(group, raft_store::entry_id(&last)).await?;
        }

        Ok(vote)
    }
}

/// Validates a peer's snapshot. Removes the group's invalid one if it is newer, since the store never commits
/// an older snapshot.
fn prepare_replacement(snapshots: &SnapshotStore, received: &StoredSnapshot) -> Result<(), SnapshotError> {
    received.validate(&[])?;
    if snapshots.current(received.group()).is_some_and(|own| own.metadata().last > received.metadata().last) {
        snapshots.remove(received.group())?;
    }
    Ok(())
}

/// Raises the stored vote to the leadership of the snapshot's last entry, if that is newer. Returns the vote.
async fn raise_vote(log: &SharedLog, group: GroupId, last: LogId) -> anyhow::Result<Vote> {
    let voted = log.vote(group)?.map(|bytes| messages::vote(&mut Decoder::new(bytes))).transpose()?;
    if let Some(vote) = voted.filter(|vote| vote.leader_id >= last.leader_id) {
        return Ok(vote);
    }
    let vote = Vote { leader_id: last.leader_id, committed: true };
    let mut bytes = Vec::new();
    messages::put_vote(&mut bytes, &vote);
    log.save_vote(group, bytes.into()).await.context("saving the vote")?;
    Ok(vote)
}

#[cfg(test)]
mod tests;
