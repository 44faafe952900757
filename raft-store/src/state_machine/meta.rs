//! Converts the description of what a snapshot covers between openraft's type and that of the snapshot store.

use std::io;

use quorate_base::codec::{DecodeError, Decoder, put_option};
use crate::messages::{log_id, membership, put_log_id, put_membership};
use crate::types::*;
use quorate_snapshots::{CoveredEntry, Covers, StoredSnapshot};

/// Converts openraft's snapshot metadata to the form that the snapshot store persists.
pub fn stored_meta(meta: &SnapshotMeta) -> Covers {
        let position =
            |id: LogId| CoveredEntry { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index };
        let mut rest = Vec::new();
        put_option(&mut rest, meta.last_membership.log_id().as_ref(), put_log_id);
        put_membership(&mut rest, meta.last_membership.membership());
        Covers { last: meta.last_log_id.map(position), rest: rest.into() }
}

/// Returns what `snapshot` covers, as openraft's type. Fails if its writer did not store a valid description.
pub fn snapshot_meta(snapshot: &StoredSnapshot) -> io::Result<SnapshotMeta> {
    read(snapshot.covers()).map_err(|error| {
        let what = format!("what {} covers cannot be read: {error}", snapshot.id());
        io::Error::new(io::ErrorKind::InvalidData, what)
    })
}

fn read(covers: &Covers) -> Result<SnapshotMeta, DecodeError> {
    let CoveredEntry { term, node, index } =
        covers.last.unwrap_or(CoveredEntry { term: 0, node: 0, index: 0 });
    let last = LogId { leader_id: LeaderId { term, node_id: node }, index };
    // A snapshot that covers nothing has no membership either.
    if covers.rest.is_empty() {
        return Ok(SnapshotMeta { last_log_id: covers.last.map(|_| last), ..SnapshotMeta::default() });
    }
    let mut input = Decoder::new(covers.rest.clone());
    let membership_id = input.option(log_id)?;
    let last_membership = StoredMembership::new(membership_id, membership(&mut input)?);
    input.finish()?;
    Ok(SnapshotMeta { last_log_id: covers.last.map(|_| last), last_membership })
}
