//! Mirrors the value of one key in parts, so that it may have any size.
//!
//! ```text
//! part    PART_FORMAT u8, transfer id, sequence, size of the value, state without the value, (length, chunk) …
//! ```
//!
//! The source's leader keeps a copy-on-write clone of the value, and encodes one part for each request. The destination
//! stages the chunks in the key's group, so any of its nodes can take the next part. The last part merges the state as
//! usual, which makes the value visible unless a newer state has arrived meanwhile.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::chunk_size::chunk_bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_base::key::Key;
use quorate_base::{GroupId, NodeId, blocking};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::GroupQuery;
use quorate_group::replication::wire;
use quorate_state::chunk::{Value, ValueWriter, is_last};
use quorate_state::command::{Content, StageStart, TxnId};
use quorate_state::map::{Lookup, ValuePart};
use quorate_util::random;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::{
    EntryAndStamp, KnownDeletion, MergeCounts, MergeStep, MirroredState, STAMPS, decide, encode_states,
    in_namespace, malformed, no_result, read_states,
};
use crate::limits::{
    MIRROR_TRANSFER_IDLE_TIMEOUT, MIRROR_TRANSFERS_MAX, REQUEST_TIMEOUT_DEFAULT, STAGED_CHUNKS_IN_FLIGHT,
};
use crate::routing::Requests;
use crate::routing::router::{Attempt, attempt_of, left};
use crate::rpc::{self, Declined, Forwarded, GroupRead};
use crate::{Node, ReadOk};

/// The first byte of a part, which distinguishes it from a list of states.
const PART_FORMAT: u8 = 2;

/// Returns whether these bytes from another cluster are a part of a transfer, rather than a list of states.
pub fn is_mirrored_part(bytes: &[u8]) -> bool {
    bytes.first() == Some(&PART_FORMAT)
}

/// A request to the node that sends the parts of a transfer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PartRequest {
    /// Starts a transfer at the leader of the key's group, and returns its first part.
    First(TransferStart),
    Next(TxnId),
    Cancel(TxnId),
}

/// The key that a transfer sends.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TransferStart {
    id: TxnId,
    group: GroupId,
    key: Key,
    stamp_key: Key,
    deleted: Option<KnownDeletion>,
    cluster: Vec<u8>,
}

/// An encoded part. It is empty if there is nothing to merge.
#[derive(Debug, Default)]
pub(crate) struct EncodedPart {
    bytes: Bytes,
    has_more: bool,
}

pub(crate) fn put_encoded_part(out: &mut Vec<u8>, part: &EncodedPart) {
    out.push(u8::from(part.has_more));
    put_bytes(out, &part.bytes);
}

fn encoded_part(input: &mut Decoder) -> Result<EncodedPart, DecodeError> {
    let has_more = input.bool()?;
    Ok(EncodedPart { bytes: input.bytes()?, has_more })
}

/// Encodes the parts of one value.
struct PartWriter {
    id: TxnId,
    /// The number of chunks in earlier parts.
    sequence: u64,
    value_bytes: u64,
    key: Bytes,
    /// An entry without its value.
    state: MirroredState,
    read_at: Instant,
    chunks: ValueWriter,
}

impl PartWriter {
    fn next_part(&mut self, now: Instant) -> EncodedPart {
        let mut state = self.state.clone();
        // Otherwise the time of the transfer would be added to the key's TTL.
        if let MirroredState::Entry(_, _, time_ms) = &mut state {
            *time_ms += now.duration_since(self.read_at).as_millis() as u64;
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
        EncodedPart { bytes: out.into(), has_more }
    }
}

/// A part, as the destination receives it.
struct ReceivedPart {
    id: TxnId,
    sequence: u64,
    value_bytes: u64,
    key: Bytes,
    /// An entry that names the staged value.
    state: MirroredState,
    chunks: Vec<Bytes>,
}

impl ReceivedPart {
    fn read(mut input: Decoder) -> Result<Self, DecodeError> {
        input.u8()?;
        let (id, sequence, value_bytes): (TxnId, u64, u64) = input.value()?;
        let state = read_states(Decoder::new(input.bytes()?))?.pop();
        let Some((key, MirroredState::Entry(rank, mut entry, time_ms))) = state else {
            return Err(DecodeError::Invalid("state"));
        };
        (entry.value, entry.content) = (Bytes::new(), Content::Staged(id));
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

/// The transfers whose parts this node encodes.
#[derive(Default)]
pub(crate) struct OutgoingTransfers(Mutex<BTreeMap<TxnId, OutgoingTransfer>>);

struct OutgoingTransfer {
    writer: Arc<Mutex<PartWriter>>,
    used_at: Instant,
}

impl OutgoingTransfers {
    fn insert(self: &Arc<Self>, writer: PartWriter) -> Result<()> {
        let mut transfers = self.0.lock();
        if transfers.len() >= MIRROR_TRANSFERS_MAX {
            let detail =
                format!("the node already sends {MIRROR_TRANSFERS_MAX} large values to mirrors; try again");
            return Err(Error::of_read(ErrorKind::QueueFull, detail));
        }
        let id = writer.id;
        transfers
            .insert(id, OutgoingTransfer { writer: Arc::new(Mutex::new(writer)), used_at: Instant::now() });
        tokio::spawn(Self::expire(Arc::downgrade(self), id));
        Ok(())
    }

    /// Removes a transfer once it is idle, because the node that requested it may have failed.
    async fn expire(transfers: Weak<Self>, id: TxnId) {
        loop {
            sleep(MIRROR_TRANSFER_IDLE_TIMEOUT).await;
            let Some(transfers) = transfers.upgrade() else { return };
            let used_at = transfers.0.lock().get(&id).map(|transfer| transfer.used_at);
            if used_at.is_none_or(|used_at| used_at.elapsed() >= MIRROR_TRANSFER_IDLE_TIMEOUT) {
                return transfers.remove(id);
            }
        }
    }

    fn remove(&self, id: TxnId) {
        let removed = self.0.lock().remove(&id);
        // The writer may own the last reference to the value.
        if let Some(transfer) = removed {
            blocking::free(transfer);
        }
    }

    async fn next_part(&self, id: TxnId) -> Result<EncodedPart> {
        let now = Instant::now();
        let writer = self.0.lock().get_mut(&id).map(|transfer| {
            transfer.used_at = now;
            transfer.writer.clone()
        });
        let expired =
            || Error::of_read(ErrorKind::Timeout, "the transfer of a large value stalled; try again");
        let writer = writer.ok_or_else(expired)?;
        let part = blocking::run(move || writer.lock().next_part(now)).await;
        let part = part.map_err(|error| Error::of_read(ErrorKind::Internal, error.to_string()))?;
        if !part.has_more {
            self.remove(id);
        }
        Ok(part)
    }
}

impl Requests {
    pub(crate) async fn serve_mirrored_part(&self, request: PartRequest) -> Forwarded<EncodedPart> {
        match request {
            PartRequest::First(start) => self.first_part(start).await,
            PartRequest::Next(id) => self.mirror_transfers.next_part(id).await.map_err(Declined::Error),
            PartRequest::Cancel(id) => {
                self.mirror_transfers.remove(id);
                Ok(EncodedPart::default())
            }
        }
    }

    async fn first_part(&self, start: TransferStart) -> Forwarded<EncodedPart> {
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        let query = GroupQuery::Keys(vec![(start.key.clone(), ValuePart::Metadata)]);
        let read = GroupRead::new(start.group, Consistency::Linearizable, query, deadline);
        let time_ms = self.read_from_replica(&read, deadline).await?.reading.time_ms;
        let key = Bytes::copy_from_slice(start.key.user_key());
        let (rank, entry, time_ms) = match self.applied_state(&start, time_ms).map_err(Declined::Error)? {
            MirroredState::Entry(rank, entry, time_ms) => (rank, entry, time_ms),
            MirroredState::Absent(..) => return Ok(EncodedPart::default()),
            deleted @ MirroredState::Deleted(..) => {
                return Ok(EncodedPart { bytes: encode_states(&[(key, deleted)]).into(), has_more: false });
            }
        };
        let mut value = Value::of(&entry);
        // The destination stages the chunks as they are, and the field deadlines of a staged value are TTLs.
        value.content.shift_field_deadlines(time_ms.cast_signed().saturating_neg());
        let writer = PartWriter {
            id: start.id,
            sequence: 0,
            value_bytes: value.stored_bytes() as u64,
            key,
            state: MirroredState::Entry(rank, Value::default().into_entry(&entry), time_ms),
            read_at: Instant::now(),
            chunks: ValueWriter::new(value, chunk_bytes()),
        };
        drop(entry);
        self.mirror_transfers.insert(writer).map_err(Declined::Error)?;
        self.mirror_transfers.next_part(start.id).await.map_err(Declined::Error)
    }

    /// Returns the key's state in the local map, which is at least as new as an earlier read at group time `time_ms`.
    /// A query would not do, because its result ends after a large value and so would lack the stamp.
    fn applied_state(&self, start: &TransferStart, time_ms: u64) -> Result<MirroredState> {
        let group = start.group;
        let moved = || Error::of_read(ErrorKind::Moving, "the key's slot has moved; try again").group(group);
        let replica = self.storage.replicas.get(group).ok_or_else(moved)?;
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
                version: map.version(),
                last_cross_group_commit: 0,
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

    async fn request_part(
        &self,
        node: NodeId,
        request: PartRequest,
        deadline: Instant,
    ) -> Attempt<(NodeId, EncodedPart)> {
        let response = if node == self.storage.id {
            self.serve_mirrored_part(request).await
        } else {
            let body = wire::encode(|out| put_value(out, &request));
            let response = self.call_unless_failed(node, rpc::MIRRORED_PART, body, left(deadline)).await;
            match response.map(|response| rpc::forwarded(response, encoded_part)) {
                Ok(Ok(response)) => response,
                Ok(Err(error)) => return Attempt::Unavailable(error.to_string()),
                Err(error) => return Attempt::Unavailable(error.to_string()),
            }
        };
        attempt_of(response.map(|part| (node, part)))
    }
}

/// The state of one key, in parts for [`Node::merge_part`] or [`Node::merge`]. Dropping it cancels the transfer.
pub struct MirroredParts {
    requests: Arc<Requests>,
    id: TxnId,
    /// The node that encodes the parts.
    sender: NodeId,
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
        let deadline = Instant::now() + MIRROR_TRANSFER_IDLE_TIMEOUT;
        let attempt = self.requests.request_part(self.sender, PartRequest::Next(self.id), deadline).await;
        let Attempt::Finished(result) = attempt else {
            let detail = format!("node {} stopped sending a large value; try again", self.sender);
            return Err(Error::of_read(ErrorKind::NoLeader, detail));
        };
        let (_, part) = result?;
        self.has_more = part.has_more;
        Ok(Some(part.bytes))
    }
}

impl Drop for MirroredParts {
    fn drop(&mut self) {
        if self.has_more
            && let Ok(runtime) = Handle::try_current()
        {
            let requests = self.requests.clone();
            let (sender, cancel) = (self.sender, PartRequest::Cancel(self.id));
            runtime.spawn(async move {
                // If this fails, the transfer expires.
                requests.request_part(sender, cancel, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
            });
        }
    }
}

impl Node {
    /// Returns the state of one key in parts of limited size. There are none if the key is merely absent.
    ///
    /// # Errors
    /// If the namespace is unknown, or the key's group has no leader.
    pub async fn mirrored_parts(
        &self,
        namespace: &str,
        key: &Bytes,
        deleted: Option<KnownDeletion>,
        deadline: Instant,
    ) -> Result<MirroredParts> {
        let own = self.namespace(namespace)?;
        let stamps = self.ensure_namespace(&format!("{namespace}{STAMPS}")).await?;
        let requests = self.inner.requests.clone();
        let stamp_key = in_namespace(stamps, key)?;
        let group = requests.group_of(stamp_key.slot())?;
        let start = TransferStart {
            id: TxnId(random::bits128()),
            group,
            key: in_namespace(own, key)?,
            stamp_key,
            deleted,
            cluster: self.own_cluster()?.to_vec(),
        };
        let attempt = |node| requests.request_part(node, PartRequest::First(start.clone()), deadline);
        let (sender, part) = requests.until_done(group, deadline, attempt).await?;
        let first = Some(part.bytes).filter(|bytes| !bytes.is_empty());
        Ok(MirroredParts { requests, id: start.id, sender, first, has_more: part.has_more })
    }

    /// Stages a part from another cluster. The counts are zero while more parts are needed.
    ///
    /// # Errors
    /// If the part is invalid, the value does not fit, or the earlier parts are gone. The transfer is then aborted.
    pub async fn merge_part(
        &self,
        namespace: &str,
        from: &Bytes,
        part: Bytes,
        mut deadline: Instant,
    ) -> Result<MergeCounts> {
        let ReceivedPart { id, sequence, value_bytes, key, state, chunks } =
            ReceivedPart::read(Decoder::new(part)).map_err(malformed)?;
        // Two clusters that mirror each other must not send every value back in full.
        if sequence == 0 && !self.would_take(namespace, from, &key, &state, deadline).await? {
            return self.merge(namespace, from, vec![(key, state)], deadline).await;
        }
        let requests = &self.inner.requests;
        let own_key = in_namespace(self.namespace(namespace)?, &key)?;
        let start = requests.imported_start(own_key.namespace(), value_bytes);
        let mut staged = requests.resume_staging(requests.group_of(own_key.slot())?, start, id, sequence);
        requests.stage_chunks(&mut staged, &chunks, &mut deadline).await?;
        if !chunks.last().is_some_and(|chunk| is_last(chunk)) {
            staged.keep();
            return Ok(MergeCounts::default());
        }
        self.merge(namespace, from, vec![(key, state)], deadline).await
    }

    async fn would_take(
        &self,
        namespace: &str,
        from: &Bytes,
        key: &Bytes,
        state: &MirroredState,
        deadline: Instant,
    ) -> Result<bool> {
        let own = self.namespace(namespace)?;
        let stamps = self.ensure_namespace(&format!("{namespace}{STAMPS}")).await?;
        let found =
            self.read_with_stamps(std::iter::once(key), (own, stamps), ValuePart::Metadata, deadline).await?;
        let found = found.into_iter().collect::<Result<Vec<ReadOk>>>()?;
        let [entry, stamp] = &found[..] else { return Err(no_result()) };
        let step = decide(&EntryAndStamp { entry, stamp }, state, (&self.own_cluster()?, from));
        Ok(matches!(step, MergeStep::Take(_)))
    }
}
