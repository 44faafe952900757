//! Idempotency records: how a group finds, admits and stores the result of a request with an idempotency
//! key (`docs/design/retries.md#idempotent-writes`). A client may send such a request several times. The
//! first *copy* that arrives is executed, and the later ones get the result from the record.
//!
//! ```text
//! record   stated time u64, digest 16 bytes, pool u8, group, group time, result
//! ```

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    IDEMPOTENCY_RECORD_DIVISOR, IDEMPOTENCY_SMALL_RECORD_BYTES_MAX, VALUE_BYTES_CEILING,
};
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, mutant};
use serde::{Deserialize, Serialize};

use super::reply::decompress_reply;
use super::{Condition, Rejection, Reply, put_reply, reply, version_1};
use crate::map::{KeyLocation, RecordPool, RequestKind, TtlMap};

/// The digest of a record that matches every request. A [skipped](super::Guarded::skip) operation has it,
/// because the node may have refused that operation before it knew its command.
pub(super) const ANY_DIGEST: [u8; 16] = [0xFF; 16];

/// A request with an idempotency key, as its group sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotentRequest {
    /// The internal key of the record; see [`Key::idempotency_record`].
    pub record_key: Key,
    /// A digest of what the client has sent, to detect that an idempotency key is used for another request.
    pub digest: [u8; 16],
    /// The *stated time*, at which the request stops being valid, if the client has given one.
    pub valid_until: Option<ClusterTime>,
    /// In a batch, the key of the record of the previous operation on the same key. This request runs only if
    /// that record exists. Otherwise another copy of the batch could execute that operation after this one.
    pub follows: Option<Key>,
    /// The limits of the record, which the node sets whenever it sends the request to its group.
    pub terms: RecordTerms,
}

/// The limits with which a record is stored. They come from the node that has received this copy of the
/// request. They are part of the command, so every replica applies it alike, whatever its own settings are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTerms {
    /// How long a new record is kept.
    pub ttl_ms: u64,
    /// The memory that the records of the group may use even in a full cache.
    pub budget_bytes: u64,
    /// The group's part of the free memory of its nodes, which short-lived records may use too.
    pub free_bytes: u64,
    /// The group that every response to the request names, even after the record's slot has moved.
    pub group: GroupId,
}

/// The stored result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyRecord {
    /// See [`RecordTerms::group`].
    pub group: GroupId,
    /// When the request was executed. The times in `result` are on the same clock.
    pub time_ms: GroupTime,
    /// A [`Reply::Branched`], or the rejection of the whole request.
    pub result: Reply,
}

/// The fields at the beginning of an encoded record, which have a fixed size.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecordHead {
    /// The stated time, or zero if the request has none.
    pub(crate) valid_until: ClusterTime,
    digest: [u8; 16],
    pub(crate) pool: RecordPool,
}

impl RecordHead {
    const BYTES: usize = 25;

    /// Reads the head of a record. A record that is too short gets the default, so that it stops no replica.
    pub(crate) fn read(record: &[u8]) -> Self {
        let fields =
            record.split_first_chunk().and_then(|(time, rest)| Some((time, rest.split_first_chunk()?)));
        let Some((time, (digest, [pool, ..]))) = fields else { return Self::default() };

        let pool = match pool {
            1 => RecordPool::Surplus,
            2 => RecordPool::LockReserve,
            _ => RecordPool::Budget,
        };
        Self { valid_until: ClusterTime::from_ms(u64::from_le_bytes(*time)), digest: *digest, pool }
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.valid_until.as_ms());
        out.extend_from_slice(&self.digest);
        out.push(match self.pool {
            RecordPool::Budget => 0,
            RecordPool::Surplus => 1,
            RecordPool::LockReserve => 2,
        });
    }
}

impl IdempotencyRecord {
    /// Decodes the content of a [`Reply::Stored`], and decompresses its values.
    ///
    /// # Errors
    /// If the record is malformed.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(encoded);
        input.take(RecordHead::BYTES)?;
        let (group, time_ms) = input.value()?;

        let mut record = Self { group, time_ms, result: reply(&mut input)? };
        decompress_reply(&mut record.result)?;
        Ok(record)
    }
}

/// The permission to store a record, which a request gets before it is executed.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordAdmission {
    kind: RequestKind,
    /// A pool that takes the record if that is small.
    pool: RecordPool,
}

impl IdempotentRequest {
    /// Creates a request on its own, outside a batch.
    pub fn new(record_key: Key, digest: [u8; 16], valid_until: Option<ClusterTime>) -> Self {
        let terms = RecordTerms::default();
        Self { record_key, digest, valid_until, follows: None, terms }
    }

    /// Returns the reply to this request, given the value that is stored under its record's key. If the
    /// digests differ, another request has used the same idempotency key, and the reply is a rejection.
    pub fn reply_from(&self, record: Bytes) -> Reply {
        if [self.digest, ANY_DIGEST].contains(&RecordHead::read(&record).digest) {
            Reply::Stored(record)
        } else {
            Reply::Rejected(Rejection::IdempotencyKeyReused)
        }
    }

    /// Returns the size of the largest record that is stored, in bytes.
    pub fn record_bytes_max(&self) -> usize {
        (self.terms.budget_bytes / IDEMPOTENCY_RECORD_DIVISOR).min(VALUE_BYTES_CEILING as u64) as usize
    }

    /// Returns the reply from the request's record, or `None` if there is no record.
    pub(super) fn replay(&self, map: &mut TtlMap) -> Result<Option<Reply>, Rejection> {
        let Some(record) = self.find(map)? else { return Ok(None) };

        // The record's size is charged to this command's reply budget, which limits the bytes that it
        // returns. The error is ignored, because a stored result is returned even if it exceeds the budget.
        let _ = map.budget.charge(record.len());
        Ok(Some(self.reply_from(record)))
    }

    /// Returns the value that is stored under the record's key.
    pub(super) fn find(&self, map: &TtlMap) -> Result<Option<Bytes>, Rejection> {
        // A lock means that another copy of the request is committing its record in a cross-group
        // transaction.
        if map.txns.is_locked(&self.record_key) {
            return Err(Rejection::Locked);
        }

        let found = map.admit(KeyLocation::of(&self.record_key), Condition::None)?;
        Ok(found.map(|found| found.to_entry().value))
    }

    /// Checks that a request without a record may be executed: it is still valid, it is next in its batch,
    /// and there is memory for its record.
    pub(super) fn admit(&self, kind: RequestKind, map: &TtlMap) -> Result<RecordAdmission, Rejection> {
        // A missing record may also mean that an earlier copy was executed and its record has expired. The
        // group remembers the latest stated time of all expired records, so a request with a later one is
        // certainly new. Any other request with a stated time must be refused.
        if let Some(valid_until) = self.valid_until {
            let remembered = map.keyspace.expired_requests_until_ms(KeyLocation::of(&self.record_key));
            if valid_until <= remembered && !mutant!(AcceptExpiredCopy) {
                return Err(Rejection::RequestExpired { remembered });
            }
        }

        let owner = self.record_key.namespace();
        let pool = if map.cluster_version() == ClusterVersion::V1 {
            version_1::check_budget(self, kind, map).map(|()| RecordPool::Budget)?
        } else {
            let pool = map.pool_with_space(owner, kind, &self.terms, 0);
            pool.ok_or_else(|| map.budget_full(owner, kind, &self.terms, 0))?
        };

        if let Some(earlier) = &self.follows
            && map.admit(KeyLocation::of(earlier), Condition::None)?.is_none()
        {
            return Err(Rejection::EarlierWriteNotStored);
        }
        Ok(RecordAdmission { kind, pool })
    }

    /// Returns [`Rejection::ReadNotStored`] if the previous operation on this key in the batch has that as
    /// its record. This operation then gets it too, so it reaches all later ones.
    pub(super) fn inherited_refusal(&self, map: &TtlMap) -> Option<Rejection> {
        let earlier = map.admit(KeyLocation::of(self.follows.as_ref()?), Condition::None).ok()??;
        unstored_read(&earlier.to_entry().value)
    }

    /// Returns the refusal of a request that must store a result of this size, if no record can hold it.
    pub fn refusal_of_size(&self, bytes: usize) -> Option<Rejection> {
        let bytes_max = self.record_bytes_max();
        (bytes > bytes_max)
            .then_some(Rejection::ReadNotStored { bytes: bytes as u64, bytes_max: bytes_max as u64 })
    }

    /// Returns the record of a result. It fails with [`Rejection::ReadNotStored`] if that is too large, and
    /// with a transient rejection if the pools are merely full.
    pub(super) fn fitting_record(
        &self,
        admission: RecordAdmission,
        time_ms: GroupTime,
        result: &Reply,
        map: &TtlMap,
    ) -> Result<Bytes, Rejection> {
        self.refusal_of_size(result.data_bytes()).map_or(Ok(()), Err)?;
        let record = self.encode(admission.pool, time_ms, result);

        // A small record may overdraw its pool. Otherwise the last request before a refusal would lose its
        // result, however small that is.
        if record.len() <= IDEMPOTENCY_SMALL_RECORD_BYTES_MAX {
            return Ok(record);
        }
        self.refusal_of_size(record.len()).map_or(Ok(()), Err)?;

        let (owner, bytes) = (self.record_key.namespace(), record.len() as u64);
        let pool = map.pool_with_space(owner, admission.kind, &self.terms, bytes);
        let pool = pool.ok_or_else(|| map.budget_full(owner, admission.kind, &self.terms, bytes))?;
        Ok(if pool == admission.pool { record } else { self.encode(pool, time_ms, result) })
    }

    /// Returns the record that contains a rejection in place of the result.
    pub(super) fn marker(
        &self,
        admission: RecordAdmission,
        time_ms: GroupTime,
        rejection: Rejection,
    ) -> Bytes {
        self.encode(admission.pool, time_ms, &Reply::Rejected(rejection))
    }

    /// Returns the record of a request that was executed at `time_ms`, and the reply. The request has taken
    /// effect, so it always gets a record. If the result does not fit, the record is only a *marker*, which
    /// contains `Rejection::ResultNotStored`, and the reply is the result itself.
    pub(super) fn record_of(
        &self,
        admission: RecordAdmission,
        time_ms: GroupTime,
        result: Reply,
        map: &TtlMap,
    ) -> (Bytes, Reply) {
        if map.cluster_version() == ClusterVersion::V1 {
            return version_1::record_of(self, time_ms, result);
        }

        match self.fitting_record(admission, time_ms, &result, map) {
            Ok(record) => (record.clone(), Reply::Stored(record)),
            Err(_) => (self.marker(admission, time_ms, Rejection::ResultNotStored), result),
        }
    }

    /// Stores a record that [`Self::record_of`] has returned.
    pub(super) fn store(&self, record: &Bytes, map: &mut TtlMap) {
        // `mutant!` marks a seeded bug, which is active only in tests that must detect it.
        mutant!(SkipDeduplication => return);
        mutant!(UnstoredRefusal => if is_refusal(record) { return });

        if map.cluster_version() == ClusterVersion::V1 {
            return version_1::store(self, record, map);
        }
        map.keyspace.put_record(KeyLocation::of(&self.record_key), record, self.terms.ttl_ms);
    }

    pub(crate) fn encode(&self, pool: RecordPool, time_ms: GroupTime, result: &Reply) -> Bytes {
        // 64 bytes are an estimate for everything besides the data of the result.
        let mut record = Vec::with_capacity(64 + result.data_bytes());
        let valid_until = self.valid_until.unwrap_or_default();
        RecordHead { valid_until, digest: self.digest, pool }.put(&mut record);
        put_value(&mut record, &(self.terms.group, time_ms));
        put_reply(&mut record, result);
        record.into()
    }
}

/// Returns the content of a record if that is [`Rejection::ReadNotStored`].
pub(super) fn unstored_read(record: &Bytes) -> Option<Rejection> {
    // A large result need not be decoded.
    if record.len() > IDEMPOTENCY_SMALL_RECORD_BYTES_MAX {
        return None;
    }
    match IdempotencyRecord::decode(record.clone()).ok()?.result {
        Reply::Rejected(refusal @ Rejection::ReadNotStored { .. }) => Some(refusal),
        _ => None,
    }
}

#[cfg(feature = "mutants")]
fn is_refusal(record: &Bytes) -> bool {
    let is_rejected = |reply: &Reply| matches!(reply, Reply::Rejected(_));
    IdempotencyRecord::decode(record.clone()).is_ok_and(|record| match &record.result {
        Reply::Branched { replies, .. } => replies.iter().all(is_rejected),
        other => is_rejected(other),
    })
}
