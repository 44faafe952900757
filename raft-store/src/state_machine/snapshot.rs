//! Stored snapshots as openraft sees them: their metadata, and which one is current.

use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use quorate_primitives::codec::{DecodeError, Decoder, put_option};
use quorate_snapshots::{LastIncluded, SnapshotMetadata, StoredSnapshot};

use super::Leaderships;
use crate::messages::{log_id, membership, put_log_id, put_membership};
use crate::types::*;

/// Converts openraft's snapshot metadata to the form that the snapshot store persists.
pub fn stored_meta(meta: &SnapshotMeta, leaderships: &Leaderships) -> SnapshotMetadata {
    let position =
        |id: LogId| LastIncluded { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index };
    let mut rest = Vec::new();
    put_option(&mut rest, meta.last_membership.log_id().as_ref(), put_log_id);
    put_membership(&mut rest, meta.last_membership.membership());
    leaderships.put(&mut rest);
    SnapshotMetadata { last: meta.last_log_id.map(position), extra: rest.into() }
}

/// Returns the metadata of `snapshot` as openraft's type.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] if the stored metadata does not decode.
pub fn snapshot_meta(snapshot: &StoredSnapshot) -> io::Result<SnapshotMeta> {
    Ok(snapshot_history(snapshot)?.0)
}

/// Returns the metadata of `snapshot`, and its leaderships: the first entry of each recent leader that it
/// covers.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] if the stored metadata does not decode.
pub fn snapshot_history(snapshot: &StoredSnapshot) -> io::Result<(SnapshotMeta, Leaderships)> {
    read(snapshot.metadata()).map_err(|error| {
        let what = format!("cannot decode the metadata of {}: {error}", snapshot.id());
        io::Error::new(io::ErrorKind::InvalidData, what)
    })
}

fn read(metadata: &SnapshotMetadata) -> Result<(SnapshotMeta, Leaderships), DecodeError> {
    let LastIncluded { term, node, index } =
        metadata.last.unwrap_or(LastIncluded { term: 0, node: 0, index: 0 });
    let last = LogId { leader_id: LeaderId { term, node_id: node }, index };
    // A snapshot that covers nothing has no membership either.
    if metadata.extra.is_empty() {
        let meta = SnapshotMeta { last_log_id: metadata.last.map(|_| last), ..SnapshotMeta::default() };
        return Ok((meta, Leaderships::default()));
    }
    let mut input = Decoder::new(metadata.extra.clone());
    let membership_id = input.option(log_id)?;
    let last_membership = StoredMembership::new(membership_id, membership(&mut input)?);
    Ok((
        SnapshotMeta { last_log_id: metadata.last.map(|_| last), last_membership },
        Leaderships::read(&mut input)?,
    ))
}

/// Keeps openraft on the same snapshot while that snapshot is being sent to a follower. While the pin is
/// set, openraft sees the pinned snapshot as the current one. Clones share the pin.
///
/// openraft requests the current snapshot before each attempt to send one. With a newer snapshot, a retry
/// could not resume where the previous attempt stopped, and a slow follower would never receive a complete
/// one. openraft does not care which snapshot a follower gets; it only uses the reported last log id.
#[derive(Clone, Default)]
pub struct SnapshotPin(Arc<Mutex<Option<StoredSnapshot>>>);

impl fmt::Debug for SnapshotPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotPin").field(&*self.0.lock()).finish()
    }
}

impl SnapshotPin {
    /// Pins `snapshot` as the one that openraft receives. It must have been its group's current one.
    pub fn set(&self, snapshot: StoredSnapshot) {
        *self.0.lock() = Some(snapshot);
    }

    /// Unpins the snapshot, so that openraft receives the group's current snapshot again.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the pinned snapshot, if there is one.
    pub fn get(&self) -> Option<StoredSnapshot> {
        self.0.lock().clone()
    }
}
