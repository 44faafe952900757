//! Converts snapshot metadata between openraft's type and the snapshot store's.

use std::io;

use quorate_base::codec::{DecodeError, Decoder, put_option};
use quorate_snapshots::{LastIncluded, SnapshotMetadata, StoredSnapshot};

use crate::messages::{log_id, membership, put_log_id, put_membership};
use crate::types::*;

/// Converts openraft's snapshot metadata to the form that the snapshot store persists.
pub fn stored_meta(meta: &SnapshotMeta) -> SnapshotMetadata {
    let position =
        |id: LogId| LastIncluded { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index };
    let mut rest = Vec::new();
    put_option(&mut rest, meta.last_membership.log_id().as_ref(), put_log_id);
    put_membership(&mut rest, meta.last_membership.membership());
    SnapshotMetadata { last: meta.last_log_id.map(position), extra: rest.into() }
}

/// Returns the metadata of `snapshot` as openraft's type. Fails if the stored metadata is invalid.
pub fn snapshot_meta(snapshot: &StoredSnapshot) -> io::Result<SnapshotMeta> {
    read(snapshot.metadata()).map_err(|error| {
        let what = format!("cannot decode the metadata of {}: {error}", snapshot.id());
        io::Error::new(io::ErrorKind::InvalidData, what)
    })
}

fn read(metadata: &SnapshotMetadata) -> Result<SnapshotMeta, DecodeError> {
    let LastIncluded { term, node, index } =
        metadata.last.unwrap_or(LastIncluded { term: 0, node: 0, index: 0 });
    let last = LogId { leader_id: LeaderId { term, node_id: node }, index };
    // A snapshot that covers nothing has no membership either.
    if metadata.extra.is_empty() {
        return Ok(SnapshotMeta { last_log_id: metadata.last.map(|_| last), ..SnapshotMeta::default() });
    }
    let mut input = Decoder::new(metadata.extra.clone());
    let membership_id = input.option(log_id)?;
    let last_membership = StoredMembership::new(membership_id, membership(&mut input)?);
    input.finish()?;
    Ok(SnapshotMeta { last_log_id: metadata.last.map(|_| last), last_membership })
}
