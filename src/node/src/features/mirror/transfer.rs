//! Mirrors the value of one key to another cluster in several *parts*, so that it may have any size.
//!
//! A mirror copies the *state* of a key, which is its entry or the fact that it was deleted. Each state has a
//! *rank*, which orders the writes of all clusters by time. The destination *merges* a state: it accepts the
//! state only if it outranks the local one, and records the rank in a *stamp*, an entry under the same key in
//! a separate namespace.
//!
//! ```text
//! part    PART_FORMAT u8, transfer id, sequence, size of the value, state without the value,
//!         (length, chunk) …
//! ```
//!
//! The leader of the key's group in the source cluster keeps a *frozen view*, a copy-on-write clone of the
//! value, and encodes one part for each request. The destination *stages* the chunks: it stores them in the
//! key's group, where they belong to no key yet. Any of its nodes can therefore take the next part. The
//! last part merges the state as usual, which makes the value visible unless a newer state has arrived
//! meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::{GroupQuery, wire};
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::random;
use quorate_state::chunk::{Value, ValueAssembler, ValueWriter, is_last};
use quorate_state::command::{Content, TxnId};
use quorate_state::map::{Entry, Lookup, ValuePart};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::{
    EntryAndStamp, KnownDeletion, MergeCounts, MergeStep, Mirror, MirroredState, decide, encode_states,
    in_namespace, malformed, no_result, read_states,
};
use crate::deadline::Deadline;
use crate::limits::{REQUEST_TIMEOUT_DEFAULT, STAGED_CHUNKS_IN_FLIGHT};
use crate::reads::view_reader::ViewReader;
use crate::requests::Requests;
use crate::routing::{Attempt, attempt_of};
use crate::rpc::{Declined, Forwarded, GroupRead};
use crate::storage::{Frozen, FrozenView, FrozenViews, Purpose};
use crate::{ReadOk, RequestContext, rpc};

/// The first byte of a part, which distinguishes it from a list of states.
const PART_FORMAT: u8 = 2;

/// Returns whether these bytes from another cluster are a part of a transfer, rather than a list of states.
pub fn is_mirrored_part(bytes: &[u8]) -> bool {
    bytes.first() == Some(&PART_FORMAT)
}

/// The request that starts a transfer at the leader of the key's group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TransferStart {
    /// The random id under which the destination stages the chunks.
    id: TxnId,
    group: GroupId,
    key: Key,
    stamp_key: Key,
    /// The deletion of the key that the change feed has reported to the mirror, if any.
    deleted: Option<KnownDeletion>,
    /// The id of this cluster, the source.
    cluster: Vec<u8>,
}

/// Encodes a part for the node that requested it. The part is empty if there is nothing to merge.
fn encode_part(part: &[u8], has_more: bool) -> Bytes {
    [&[u8::from(has_more)], part].concat().into()
}

fn decode_part(encoded: Bytes) -> (Bytes, bool) {
    (encoded.slice(encoded.len().min(1)..), encoded.first() == Some(&1))
}

/// Encodes the parts of one value.
struct PartWriter {
    id: TxnId,
    /// The number of chunks in earlier parts.
    sequence: u64,
    /// The stored size of the whole value.
    value_bytes: u64,
    key: Bytes,
    /// An entry without its value.
    state: MirroredState,
    read_at: Instant,
    chunks: ValueWriter,
}

impl PartWriter {
    fn next_part(&mut self) -> Bytes {
        let mut state = self.state.clone();
        // Otherwise the time of the transfer would be added to the key's TTL.
        if let MirroredState::Entry(_, _, time_ms) = &mut state {
            *time_ms = time_ms.plus_ms(self.read_at.elapsed().as_millis() as u64);
        }
        let mut out = vec![PART_FORMAT];
        put_value(&mut out, &(self.id, self.sequence, self.value_bytes));
        put_bytes(&mut out, &encode_states(&[(self.key.clone(), state)]));
        let mut has_more = false;
        for chunk in self.chunks.by_ref().take(STAGED_CHUNKS_IN_FLIGHT) {
            put_bytes(&mut out, &chunk);
            self.sequence += 1;
            has_more = !is_last(&chunk);
        }
        encode_part(&out, has_more)
    }
}

/// A part, as the destination receives it.
struct ReceivedPart {
    id: TxnId,
    /// The number of chunks in earlier parts.
    sequence: u64,
    value_bytes: u64,
    key: Bytes,
    /// An entry that names the staged value.
    state: MirroredState,
    chunks: Vec<Bytes>,
}

impl ReceivedPart {
    fn read(mut input: Decoder) -> Result<Self, DecodeError> {
        // Skip `PART_FORMAT`.
        input.u8()?;
        let (id, sequence, value_bytes): (TxnId, u64, u64) = input.value()?;
        let state = read_states(Decoder::new(input.bytes()?))?.pop();
        let Some((key, MirroredState::Entry(rank, mut entry, time_ms))) = state else {
            return Err(DecodeError::Invalid("state"));
        };
        entry.value = Bytes::new();
        entry.content = Content::Staged(id);
        let mut chunks = Vec::new();
        while input.remaining() > 0 && chunks.len() < STAGED_CHUNKS_IN_FLIGHT {
            chunks.push(input.bytes()?);
        }
        input.finish()?;
        if chunks.is_empty() || sequence > u64::from(u32::MAX) {
            return Err(DecodeError::Invalid("chunks"));
        }
        Ok(Self { id, sequence, value_bytes, key, state: MirroredState::Entry(rank, entry, time_ms), chunks })
    }
}

/// Builds an entry in memory from the parts of a transfer. `quorate mirror` uses this when the destination is
/// a Redis server, which cannot stage chunks as a Quorate cluster does.
#[derive(Debug, Default)]
pub struct PartAssembler {
    value: ValueAssembler,
    /// The entry without its value, and the group time at which it was read.
    first: Option<(Entry, GroupTime)>,
}

impl PartAssembler {
    /// Adds the next part.
    ///
    /// # Errors
    /// If the part is malformed.
    pub fn push(&mut self, part: Bytes) -> Result<()> {
        // The only other state that a transfer sends is a deletion.
        if !is_mirrored_part(&part) {
            return Ok(());
        }
        let ReceivedPart { state, chunks, .. } = ReceivedPart::read(Decoder::new(part)).map_err(malformed)?;
        if let MirroredState::Entry(_, entry, time_ms) = state {
            self.first.get_or_insert((entry, time_ms));
        }
        for chunk in chunks {
            self.value.push(&chunk).map_err(malformed)?;
        }
        Ok(())
    }

    /// Returns the entry and the group time at which it was read, or `None` if the key does not exist.
    ///
    /// # Errors
    /// If the last part is missing.
    pub fn finish(self) -> Result<Option<(Entry, GroupTime)>> {
        let Some((entry, time_ms)) = self.first else { return Ok(None) };
        let mut value = self.value.finish().map_err(malformed)?;
        // The chunks contain the TTLs of fields instead of their expiry times.
        value.content.shift_field_expiry_times(time_ms.as_ms().cast_signed());
        Ok(Some((value.into_entry(&entry), time_ms)))
    }
}

impl Requests {
    /// Creates the frozen view from which a transfer reads, and returns the first part.
    pub(crate) async fn start_transfer(&self, view_id: u64, start: TransferStart) -> Forwarded<Bytes> {
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        let query = GroupQuery::Keys(vec![(start.key.clone(), ValuePart::Metadata)]);
        let read = GroupRead::new(start.group, Consistency::Linearizable, query);
        let time_ms = self.reader.read_from_replica(&read, deadline).await?.reading.time_ms;

        let key = Bytes::copy_from_slice(start.key.user_key());
        let (rank, entry, time_ms) = match self.applied_state(&start, time_ms).map_err(Declined::Error)? {
            MirroredState::Entry(rank, entry, time_ms) => (rank, entry, time_ms),
            MirroredState::Absent(..) => return Ok(encode_part(&[], false)),
            deleted @ MirroredState::Deleted(..) => {
                return Ok(encode_part(&encode_states(&[(key, deleted)]), false));
            }
        };

        let mut value = Value::of(&entry);
        // The destination stages the chunks as they are, and a staged value stores the TTLs of its fields
        // instead of their expiry times.
        value.content.shift_field_expiry_times(time_ms.as_ms().cast_signed().saturating_neg());
        let mut writer = PartWriter {
            id: start.id,
            sequence: 0,
            value_bytes: value.stored_bytes() as u64,
            key,
            state: MirroredState::Entry(rank, Value::default().into_entry(&entry), time_ms),
            read_at: Instant::now(),
            chunks: ValueWriter::new(value, chunk_bytes()),
        };

        let data = Frozen::Value { key: start.key, version: entry.version, value: Value::of(&entry) };
        drop(entry);
        let view = FrozenView::new(Purpose::Client, start.group, data, move |_, _| Ok(writer.next_part()));
        self.router.storage.views.insert(view_id, view).map_err(Declined::Error)?;
        self.router.storage.views.piece(view_id, Bytes::new()).await.map_err(Declined::Error)
    }

    /// Returns the key's state in the local map, which is at least as new as an earlier read at group time
    /// `time_ms`. An ordinary query cannot be used: its result ends after a large value, and so would lack
    /// the stamp that stores the state's rank.
    fn applied_state(&self, start: &TransferStart, time_ms: GroupTime) -> Result<MirroredState> {
        let group = start.group;
        let moved = || Error::of_read(ErrorKind::Moving, "the key's slot has moved; try again").group(group);
        let replica = self.router.storage.replicas.get(group).ok_or_else(moved)?;
        let map = replica.map().read();

        let read = |key: &Key| {
            let entry = match map.get_part(key, &ValuePart::Full) {
                Lookup::Hit(entry) => Some(entry),
                Lookup::Miss => None,
                Lookup::NotOwner => return Err(moved()),
            };
            Ok(ReadOk {
                group,
                entry,
                revision: map.revision(),
                last_cross_group_commit: map.txns().last_commit(),
                time_ms: time_ms.max(map.time_ms()),
                consistency: Consistency::Linearizable,
                staleness_ms: None,
            })
        };

        let entry = read(&start.key)?;
        let mut stamp = read(&start.stamp_key)?;
        let decompressed = stamp.entry.take().map(|stamp| stamp.decompressed()).transpose();
        stamp.entry = decompressed.map_err(|error| Error::of_read(ErrorKind::Internal, error.to_string()))?;

        let cluster = Bytes::copy_from_slice(&start.cluster);
        Ok(EntryAndStamp { entry: &entry, stamp: &stamp }.state(&cluster, start.deleted, false))
    }

    async fn try_start_transfer(
        &self,
        node: NodeId,
        start: TransferStart,
        deadline: Instant,
    ) -> Attempt<(ViewReader, Bytes)> {
        let view = self.views.view_reader(node, FrozenViews::new_id());
        let call = async {
            if node == self.router.storage.id {
                return attempt_of(self.start_transfer(view.id, start).await);
            }
            let body = wire::encode(|out| put_value(out, &(view.id, start)));
            self.views.call_remote_view(&view, rpc::MIRROR_VIEW, body).await
        };
        match timeout_at(deadline, call).await {
            Ok(attempt) => attempt.and_then(|part| Ok((view, part))),
            Err(_) => Attempt::Unavailable("the transfer timed out".to_owned()),
        }
    }
}

/// The state of one key, in parts for [`Mirror::merge_part`] or [`Mirror::merge`]. Dropping it cancels the
/// transfer.
pub struct MirroredParts {
    requests: Arc<Requests>,
    view: ViewReader,
    first: Option<Bytes>,
    has_more: bool,
}

impl MirroredParts {
    /// Returns the next part, or `None` after the last one.
    ///
    /// # Errors
    /// If the node that has the value has failed. The transfer must then start again.
    pub async fn next_part(&mut self) -> Result<Option<Bytes>> {
        if self.first.is_some() || !self.has_more {
            return Ok(self.first.take());
        }
        let (part, has_more) = decode_part(self.requests.views.read_view(&self.view, &()).await?);
        self.has_more = has_more;
        Ok(Some(part))
    }
}

impl Mirror<'_> {
    /// Returns the state of one key in parts of limited size. There are none if the key is merely absent.
    ///
    /// # Errors
    /// If the namespace is unknown, or the key's group has no leader.
    pub async fn parts(
        &self,
        namespace: &str,
        key: &Bytes,
        deleted: Option<KnownDeletion>,
        context: RequestContext<'_>,
    ) -> Result<MirroredParts> {
        let namespaces = self.namespace_ids(namespace, context.requesters).await?;
        let requests = self.node.inner.requests.clone();
        let stamp_key = in_namespace(namespaces.stamps, key)?;
        let group = requests.router.group_of(stamp_key.slot())?;
        let start = TransferStart {
            id: TxnId(random::bits128()),
            group,
            key: in_namespace(namespaces.own, key)?,
            stamp_key,
            deleted,
            cluster: self.own_cluster()?.to_vec(),
        };
        let attempt = |node| requests.try_start_transfer(node, start.clone(), context.deadline);
        let (view, part) = requests.router.until_done(group, context.deadline, attempt).await?;
        self.node.namespaces().confirm(&start.key, context).await?;
        let (first, has_more) = decode_part(part);
        Ok(MirroredParts { requests, view, first: Some(first).filter(|part| !part.is_empty()), has_more })
    }

    /// Stages a part from another cluster. The counts are zero while more parts are needed.
    ///
    /// # Errors
    /// If the part is invalid, the value does not fit, or the earlier parts are gone. The transfer is then
    /// aborted.
    pub async fn merge_part(
        &self,
        namespace: &str,
        from: &Bytes,
        part: Bytes,
        context: RequestContext<'_>,
    ) -> Result<MergeCounts> {
        let ReceivedPart { id, sequence, value_bytes, key, state, chunks } =
            ReceivedPart::read(Decoder::new(part)).map_err(malformed)?;
        // If the state does not outrank the local one, its value is not needed. Otherwise two clusters that
        // mirror each other would send every value back in full.
        if sequence == 0 && !self.would_take(namespace, from, &key, &state, context).await? {
            return self.merge(namespace, from, vec![(key, state)], context).await;
        }
        let requests = &self.node.inner.requests;
        let own_key = in_namespace(self.node.namespace(namespace, context.requesters)?, &key)?;
        let start = requests.writer.imported_start(own_key.namespace(), value_bytes);
        let mut staged =
            requests.writer.resume_staging(requests.router.group_of(own_key.slot())?, start, id, sequence);
        let mut deadline = Deadline::new(context.deadline, self.node.request_timeout());
        requests.writer.stage_chunks(&mut staged, &chunks, &mut deadline, context.requesters).await?;
        if !chunks.last().is_some_and(|chunk| is_last(chunk)) {
            staged.keep();
            return Ok(MergeCounts::default());
        }
        self.merge(namespace, from, vec![(key, state)], context.until(deadline.at())).await
    }

    async fn would_take(
        &self,
        namespace: &str,
        from: &Bytes,
        key: &Bytes,
        state: &MirroredState,
        context: RequestContext<'_>,
    ) -> Result<bool> {
        let namespaces = self.namespace_ids(namespace, context.requesters).await?;
        let found =
            self.read_with_stamps(std::iter::once(key), namespaces, ValuePart::Metadata, context).await?;
        let found = found.into_iter().collect::<Result<Vec<ReadOk>>>()?;
        let [entry, stamp] = &found[..] else { return Err(no_result()) };
        let step = decide(&EntryAndStamp { entry, stamp }, state, &self.own_cluster()?, from);
        Ok(matches!(step, MergeStep::Take(_)))
    }
}
