//! Staged values: large values that arrive in chunks, and are invisible until one small command writes them
//! to a key.
//!
//! Staged values are replicated like the entries, so a transfer continues after a leader change. If a
//! transfer fails, its sender aborts it, which drops the chunks. If the sender cannot, the leader aborts
//! the transfer after [`STAGED_VALUE_TTL_MS`] without progress.
//!
//! Times are in group time. A transfer has the same type of ID as a transaction. `mutant!` marks a deliberate
//! bug that tests must detect; normal builds do not contain it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_primitives::codec::{DecodeError, Decoder, put_value, put_varint};
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{STAGED_IMPORTS_MAX, STAGED_VALUE_TTL_MS, STAGED_VALUES_MAX};
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;

use super::{CopiedKey, KeyLocation, Keyspace, TtlMap, Usage};
use crate::chunk::detached::DetachedValues;
use crate::chunk::{ENDS_VALUE, Value, ValueAssembler, is_last};
use crate::command::{Command, Rejection, Reply, Stage, StageStart, Txn, TxnId};

/// The staged values of a group, by the ID of their transfer. Clones share the data.
#[derive(Debug, Clone, Default)]
pub(crate) struct StagedValues(BTreeMap<TxnId, Arc<StagedValue>>);

#[derive(Debug, Clone)]
struct StagedValue {
    assembler: ValueAssembler,
    /// The number of chunks so far.
    chunks: u64,
    /// The group time at which the last chunk arrived, ms.
    since_ms: GroupTime,
    /// If the chunks carry changes to the collection of a key, the size of that collection. The two values
    /// share their pages, so only the growth beyond this size counts as memory.
    shared_bytes: usize,
    /// The prepared transaction that writes the value. The value is dropped only when that transaction
    /// commits, because after an abort the next attempt needs it again.
    prepared_by: Option<TxnId>,
    /// For an [imported](StageStart::Imported) value, its namespace and the quota in bytes.
    quota: Option<(NamespaceId, u64)>,
}

impl StagedValues {
    /// Applies a [`Stage`]. Returns the number of chunks that the value has, or 0 if the transfer is
    /// unknown. A chunk that is not the next one is ignored, so chunks may be repeated or reordered.
    pub(crate) fn append(&mut self, command: &Stage, keyspace: &Keyspace) -> Result<u64, Rejection> {
        let Stage { id, sequence, start, chunk } = command;
        if let Some(start) = start
            && *sequence == 0
            && !self.0.contains_key(id)
        {
            let staged = self.begin(start, keyspace)?;
            self.0.insert(*id, Arc::new(staged));
        }

        let Some(staged) = self.0.get_mut(id) else { return Ok(0) };
        if staged.chunks != *sequence {
            return Ok(staged.chunks);
        }

        let is_cut_short = mutant!(ExposePartialValue) && *sequence > 0 && is_last(chunk);
        let staged = Arc::make_mut(staged);
        let pushed = staged.assembler.push(if is_cut_short { &[ENDS_VALUE][..] } else { &chunk[..] });

        // A log of version 3 may have chunks with tags that the build which wrote it has rejected.
        let pushed = pushed.and_then(|_| {
            let Some(tags) = staged.assembler.value().and_then(|value| value.content.tags()) else {
                return Ok(());
            };
            let fit = tags.fit_version(keyspace.header().cluster_version);
            fit.ok_or(DecodeError::Invalid("content type or tags"))
        });
        if let Err(error) = pushed {
            self.0.remove(id);
            return Err(Rejection::InvalidArgument(error.to_string().into()));
        }
        staged.chunks += 1;
        staged.since_ms = keyspace.time_ms();

        let chunks = staged.chunks;
        let quota = staged.quota;
        if quota.is_some_and(|(namespace, quota_bytes)| self.imported_bytes(namespace) > quota_bytes) {
            self.0.remove(id);
            return Err(Rejection::OverBudget);
        }
        Ok(chunks)
    }

    fn imported(&self, namespace: NamespaceId) -> impl Iterator<Item = &Arc<StagedValue>> {
        self.0.values().filter(move |staged| staged.quota.is_some_and(|(own, _)| own == namespace))
    }

    fn imported_bytes(&self, namespace: NamespaceId) -> u64 {
        self.imported(namespace).map(|staged| staged.assembler.bytes() as u64).sum()
    }

    fn begin(&mut self, start: &StageStart, keyspace: &Keyspace) -> Result<StagedValue, Rejection> {
        if self.0.len() >= STAGED_VALUES_MAX {
            return Err(Rejection::TooMany);
        }

        let mut quota = None;
        let (assembler, shared_bytes) = match start {
            &StageStart::Imported { bytes, namespace, quota_bytes } => {
                if self.imported(namespace).count() >= STAGED_IMPORTS_MAX {
                    return Err(Rejection::TooMany);
                }
                if bytes > quota_bytes {
                    return Err(Rejection::OverBudget);
                }
                quota = Some((namespace, quota_bytes));
                (ValueAssembler::new(), 0)
            }
            StageStart::Value { .. } => (ValueAssembler::new(), 0),
            StageStart::ChangesToStaged(id) => {
                let base = self.get(*id)?.clone();
                (ValueAssembler::changing(base), self.0.remove(id).map_or(0, |old| old.shared_bytes))
            }
            StageStart::ChangesToKey { key, version } => {
                let entry = keyspace.stored(KeyLocation::of(key)).filter(|entry| entry.version == *version);
                let base = Value::of(&entry.ok_or(Rejection::Aborted)?);
                let shared_bytes = base.stored_bytes() - base.bytes.len();
                (ValueAssembler::changing(base), shared_bytes)
            }
        };

        Ok(StagedValue {
            assembler,
            chunks: 0,
            since_ms: keyspace.time_ms(),
            shared_bytes,
            prepared_by: None,
            quota,
        })
    }

    /// Returns a staged value. Fails with [`Rejection::Aborted`] if it is incomplete or was dropped.
    pub(crate) fn get(&self, id: TxnId) -> Result<&Value, Rejection> {
        self.0.get(&id).and_then(|staged| staged.assembler.value()).ok_or(Rejection::Aborted)
    }

    pub(crate) fn remove(&mut self, id: TxnId) {
        self.0.remove(&id);
    }

    /// Records that the prepared transaction `id` writes the staged values that `txn` names.
    pub(crate) fn mark_prepared(&mut self, id: TxnId, txn: &Txn) {
        for staged_id in txn.commands.iter().filter_map(Command::staged_id) {
            if let Some(staged) = self.0.get_mut(&staged_id) {
                Arc::make_mut(staged).prepared_by = Some(id);
            }
        }
    }

    /// If `commits` is true, `id` names a transaction, and this drops the values that it has written.
    /// Otherwise, if `id` names a transfer, this drops that transfer's value.
    pub(super) fn finish(&mut self, id: TxnId, commits: bool, keyspace: &mut Keyspace) {
        if commits {
            self.0.retain(|_, staged| staged.prepared_by != Some(id));
        } else if let Some(staged) = self.0.remove(&id) {
            keyspace.free_later(staged);
        }
    }

    /// Returns the IDs of the transfers that had stalled by group time `time_ms`.
    pub(super) fn abandoned(&self, time_ms: GroupTime) -> impl Iterator<Item = TxnId> {
        let stalled =
            self.0.iter().filter(move |(_, staged)| time_ms.ms_since(staged.since_ms) >= STAGED_VALUE_TTL_MS);
        stalled.map(|(id, _)| *id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0
            .values()
            .map(|staged| staged.assembler.bytes().saturating_sub(staged.shared_bytes) as u64)
            .sum()
    }

    /// Encodes the staged values for a snapshot. Large parts are queued in `detached`, to be written
    /// separately.
    pub(crate) fn put(&self, out: &mut Vec<u8>, detached: &mut DetachedValues) {
        put_varint(out, self.0.len() as u64);
        for (id, staged) in &self.0 {
            put_value(
                out,
                &(id, staged.chunks, staged.since_ms, staged.shared_bytes, staged.prepared_by, staged.quota),
            );
            staged.assembler.put(out, detached);
        }
    }

    pub(crate) fn read(input: &mut Decoder, detached: &mut DetachedValues) -> Result<Self, DecodeError> {
        let mut values = BTreeMap::new();
        for _ in 0..input.count()? {
            let (id, chunks, since_ms, shared_bytes, prepared_by, quota) = input.value()?;
            let assembler = ValueAssembler::read(input, detached)?;
            values.insert(
                id,
                Arc::new(StagedValue { assembler, chunks, since_ms, shared_bytes, prepared_by, quota }),
            );
        }
        Ok(Self(values))
    }
}

impl CopiedKey {
    /// Returns the ID of the staged value that the entry names, if any.
    pub(crate) fn staged_id(&self) -> Option<TxnId> {
        self.entry.as_ref()?.content.staged_id()
    }
}

impl TtlMap {
    /// Returns the usage that counts towards a namespace's quota: its entries, and the values that are being
    /// imported.
    pub fn quota_usage(&self, namespace: NamespaceId) -> Usage {
        let usage = self.keyspace.namespace_usage(namespace);
        Usage { bytes: usage.bytes + self.staged.imported_bytes(namespace), ..usage }
    }

    /// Returns the number of chunks in all staged values.
    pub fn staged_chunks(&self) -> u64 {
        self.staged.0.values().map(|staged| staged.chunks).sum()
    }

    /// Returns whether some of these keys name staged values.
    pub(crate) fn names_staged(keys: &[CopiedKey]) -> bool {
        keys.iter().any(|copied| copied.staged_id().is_some())
    }

    /// Calls `apply` with a copy of `keys` that contains the staged values which they name. Drops those
    /// values if it succeeds.
    pub(crate) fn with_staged(
        &mut self,
        keys: &[CopiedKey],
        apply: impl FnOnce(&mut Self, Vec<CopiedKey>) -> Result<Reply, Rejection>,
    ) -> Result<Reply, Rejection> {
        let mut resolved = keys.to_vec();
        for entry in resolved.iter_mut().filter_map(|copied| copied.entry.as_mut()) {
            if let Some(id) = entry.content.staged_id() {
                // Reject a staged value that is itself a reference to a staged value. Only a bug in the
                // sender could produce one, but resolving such references again and again might never end.
                let value = self.staged.get(id)?;
                value.content.check()?;
                *entry = value.clone().into_entry(entry);
            }
        }
        let reply = apply(self, resolved)?;
        for id in keys.iter().filter_map(CopiedKey::staged_id) {
            self.staged.remove(id);
        }
        Ok(reply)
    }
}
