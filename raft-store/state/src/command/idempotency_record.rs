//! Idempotency records: how a group finds, admits and stores the result of a request with an idempotency
//! key (`docs/design/idempotency.md`). A client may send such a request several times. The first *copy*
//! that arrives is executed, and the later ones get the result from the record.
//!
//! A record is an entry with a TTL in an internal namespace. It is in the slot of its request's first key,
//! so snapshots and slot migrations carry it like any other entry.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{IDEMPOTENCY_RECORD_DIVISOR, VALUE_BYTES_CEILING};
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_primitives::{GroupId, mutant};
use serde::{Deserialize, Serialize};

use super::reply::decompress_reply;
use super::{Condition, Content, Expiry, Rejection, ReplicatedCommand, Reply, Set, put_reply, reply};
use crate::map::{KeyLocation, TtlMap};

/// The identity of a request with an idempotency key, and the limits with which its record is stored.
///
/// The last three fields come from the node that has received this copy of the request. They are part of
/// the command, so every replica applies it alike, whatever its own settings are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotentRequest {
    /// The internal key of the record; see [`Key::idempotency_record`].
    pub record_key: Key,
    /// A digest of what the client has sent, to detect that an idempotency key is used for another request.
    pub digest: [u8; 16],
    /// When the request stops being valid, if the client has stated that. It is in ms of cluster time,
    /// which is the replicated clock of the meta group (the group that stores the cluster's metadata).
    pub valid_until_ms: Option<ClusterTime>,
    /// How long a new record is kept, in ms of group time, which is the replicated clock of this group.
    pub ttl_ms: u64,
    /// The memory that all idempotency records of the group may use, in bytes.
    pub budget_bytes: u64,
    /// The group that every response to the request names, even after the record's slot has moved.
    pub group: GroupId,
}

/// The stored result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyRecord {
    /// See [`IdempotentRequest::group`].
    pub group: GroupId,
    /// The group time at which the request was executed, in ms. The times in `result` are on the same clock.
    pub time_ms: GroupTime,
    /// A [`Reply::Branched`], or the rejection of the whole request.
    pub result: Reply,
}

impl IdempotencyRecord {
    /// Decodes the content of a [`Reply::Stored`], and decompresses its values.
    ///
    /// # Errors
    /// If the record is malformed.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(encoded);
        let _valid_until_ms = input.u64()?;
        let _digest: [u8; 16] = input.value()?;
        let (group, time_ms) = input.value()?;

        let mut record = Self { group, time_ms, result: reply(&mut input)? };
        decompress_reply(&mut record.result)?;
        Ok(record)
    }
}

impl IdempotentRequest {
    /// Returns the reply to this request, given the value that is stored under its record's key. If the
    /// digests differ, another request has used the same idempotency key, and the reply is a rejection.
    pub fn reply_from(&self, record: Bytes) -> Reply {
        let digest = record.get(size_of::<u64>()..).and_then(|rest| rest.first_chunk());
        if digest == Some(&self.digest) {
            Reply::Stored(record)
        } else {
            Reply::Rejected(Rejection::IdempotencyKeyReused)
        }
    }

    /// Returns the size of the largest record that is stored, in bytes.
    pub fn record_bytes_max(&self) -> usize {
        (self.budget_bytes / IDEMPOTENCY_RECORD_DIVISOR).min(VALUE_BYTES_CEILING as u64) as usize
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

    /// Checks that a request without a record may be executed: it is still valid, and there is memory for
    /// its record. With `uses_reserve`, the record may use the memory that is reserved for deletes and lock
    /// operations.
    pub(super) fn admit(&self, uses_reserve: bool, map: &TtlMap) -> Result<(), Rejection> {
        // A missing record may also mean that an earlier copy was executed and its record has expired. The
        // group remembers the latest `valid_until_ms` of all expired records, so a request with a later one
        // is certainly new. Any other request with a validity must be refused.
        let expired_until_ms = map.keyspace.expired_requests_until_ms(KeyLocation::of(&self.record_key));
        if self.valid_until_ms.is_some_and(|until_ms| until_ms <= expired_until_ms)
            && !mutant!(AcceptExpiredCopy)
        {
            return Err(Rejection::RequestExpired);
        }

        map.keyspace.check_idempotency_budget(self.record_key.namespace(), self.budget_bytes, uses_reserve)
    }

    /// Stores the result of the request, which was executed at `time_ms`, and returns the reply. If the
    /// result is too large, the record contains `Rejection::ResultNotStored` instead, and the result itself
    /// is returned.
    pub(super) fn store(&self, time_ms: GroupTime, result: Reply, map: &mut TtlMap) -> Reply {
        // `mutant!` marks a seeded bug, which is active only in tests that must detect it.
        mutant!(SkipDeduplication => return Reply::Stored(self.encode(time_ms, &result)));
        mutant!(UnstoredRefusal => if is_refusal(&result) { return Reply::Stored(self.encode(time_ms, &result)) });

        let fits = |bytes: usize| bytes <= self.record_bytes_max();
        let record = fits(result.data_bytes()).then(|| self.encode(time_ms, &result));
        let (value, reply) = match record.filter(|record| fits(record.len())) {
            Some(record) => (record.clone(), Reply::Stored(record)),
            None => (self.encode(time_ms, &Reply::Rejected(Rejection::ResultNotStored)), result),
        };

        let key = self.record_key.clone();
        let expiry = Expiry::AfterMs(self.ttl_ms);
        let set = Set { key, value, content: Content::Octets, expiry, condition: Condition::None };
        let stored = set.apply(map);
        debug_assert!(stored.is_ok(), "the group owns the record's slot, and its size is limited");
        reply
    }

    /// Encodes a record. It begins with `valid_until_ms`, which the keyspace reads when the record expires.
    pub(crate) fn encode(&self, time_ms: GroupTime, result: &Reply) -> Bytes {
        // 64 bytes are an estimate for everything besides the data of the result.
        let mut record = Vec::with_capacity(64 + result.data_bytes());
        put_u64(&mut record, self.valid_until_ms.unwrap_or(ClusterTime::ZERO).as_ms());
        record.extend_from_slice(&self.digest);
        put_value(&mut record, &(self.group, time_ms));
        put_reply(&mut record, result);
        record.into()
    }
}

#[cfg(feature = "mutants")]
fn is_refusal(result: &Reply) -> bool {
    match result {
        Reply::Branched { replies, .. } => replies.iter().all(is_refusal),
        other => matches!(other, Reply::Rejected(_)),
    }
}
