//! What version 1 encoded and applied differently: locks, and writes with an idempotency key.
//!
//! The replicas of a group have their snapshots at different entries, and must reach the state that the old
//! build has acknowledged from each of them. These rules therefore never change. They apply only to entries
//! that a conversion has marked, and `map/cluster_version.rs` ends them at the group's first new entry.

use bytes::Bytes;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value};
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key, NamespaceId};
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_primitives::version::ClusterVersion;
use serde::Deserialize;

use super::{
    AcquireLock, Branch, Command, CommandCodec as _, Condition, Content, Expiry, Guarded, IdempotentRequest,
    RecordTerms, Rejection, ReplicatedCommand as _, Reply, ReplyShape, Set, StoreResult, put_reply, reply,
};
use crate::map::{RequestKind, TtlMap};

/// Every user may fill 1/N of the budget for idempotency records, whatever the others use.
const OWNER_DIVISOR: u64 = 64;
/// 1/N of a user's share is reserved for deletes and for the upkeep of locks.
const RESERVE_DIVISOR: u64 = 8;

#[derive(Deserialize)]
struct Request {
    record_key: Key,
    digest: [u8; 16],
    valid_until: Option<ClusterTime>,
    ttl_ms: u64,
    budget_bytes: u64,
    group: GroupId,
}

impl Request {
    fn following(self, follows: Option<Key>) -> Box<IdempotentRequest> {
        let Self { record_key, digest, valid_until, ttl_ms, budget_bytes, group } = self;
        let terms = RecordTerms { ttl_ms, budget_bytes, free_bytes: 0, group };
        Box::new(IdempotentRequest { record_key, digest, valid_until, follows, terms })
    }
}

/// Decodes the command with this tag, if the input has version 1 and that encoded the command differently.
#[inline]
pub(super) fn read_command(
    tag: u8,
    input: &mut Decoder,
    is_nested: bool,
) -> Result<Option<Command>, DecodeError> {
    if input.version() == ClusterVersion::V1 { read_changed(tag, input, is_nested) } else { Ok(None) }
}

#[cold]
fn read_changed(tag: u8, input: &mut Decoder, is_nested: bool) -> Result<Option<Command>, DecodeError> {
    Ok(Some(match tag {
        AcquireLock::TAG => {
            let (key, owner, ttl_ms) = input.value()?;
            Command::AcquireLock(AcquireLock::new(key, owner, ttl_ms))
        }

        Guarded::TAG if !is_nested => {
            let (request, fence, follows, waits): (Request, _, _, _) = input.value()?;
            let mut branch = Branch::read(input)?;
            if let [Command::AcquireLock(lock)] = &mut branch.then[..] {
                lock.waits = waits;
            }
            let request = Some(request.following(follows));
            Command::Guarded(Guarded { request, fence, shape: ReplyShape::Branch, branch })
        }

        StoreResult::TAG => {
            let (request, only_deletes, time_ms, positions): (Request, _, _, _) = input.value()?;
            let (request, result) = (request.following(None), Box::new(reply(input)?));
            Command::StoreResult(StoreResult { request, only_deletes, result, time_ms, positions })
        }

        _ => return Ok(None),
    }))
}

/// Returns the part of the budget that a request may use. Any renewal of a lock could use the reserve, even
/// with a stale fence.
pub(super) fn kind(guarded: &Guarded, map: &TtlMap) -> RequestKind {
    let uses_reserve = match &guarded.branch.then[..] {
        [Command::AcquireLock(lock)] => map.is_lock_owner(&lock.key, &lock.owner),
        _ => guarded.only_deletes(),
    };
    if uses_reserve { RequestKind::Delete } else { RequestKind::Ordinary }
}

/// Checks that the user of a request is below its share of the budget. The last record may exceed it.
pub(super) fn check_budget(
    request: &IdempotentRequest,
    kind: RequestKind,
    map: &TtlMap,
) -> Result<(), Rejection> {
    let owner: NamespaceId = request.record_key.namespace();
    let RecordTerms { budget_bytes, ttl_ms, .. } = request.terms;

    let mut free_bytes = budget_bytes;
    for (other, usage) in map.keyspace.usage_by_namespace() {
        if other & IDEMPOTENCY_RECORDS != 0 && other != owner {
            free_bytes = free_bytes.saturating_sub(usage.bytes.min(budget_bytes / 2));
        }
    }

    let share = if owner == IDEMPOTENCY_RECORDS { free_bytes } else { free_bytes / 2 };
    let share = share.max(budget_bytes / OWNER_DIVISOR).max(1);
    let allowed_bytes = if kind == RequestKind::Ordinary { share - share / RESERVE_DIVISOR } else { share };

    let used_bytes = map.keyspace.namespace_usage(owner).bytes;
    if used_bytes < allowed_bytes {
        return Ok(());
    }
    Err(Rejection::IdempotencyBudgetFull { used_bytes, allowed_bytes, retry_after_ms: ttl_ms })
}

/// Returns the record of a request that was executed at `time_ms`, and the reply.
pub(super) fn record_of(request: &IdempotentRequest, time_ms: GroupTime, result: Reply) -> (Bytes, Reply) {
    let encode = |result: &Reply| {
        let mut record = Vec::new();
        put_u64(&mut record, request.valid_until.unwrap_or_default().as_ms());
        record.extend_from_slice(&request.digest);
        put_value(&mut record, &(request.terms.group, time_ms));
        put_reply(&mut record, result);
        Bytes::from(record)
    };

    let fits = |bytes: usize| bytes <= request.record_bytes_max();
    match fits(result.data_bytes()).then(|| encode(&result)).filter(|record| fits(record.len())) {
        Some(record) => (record.clone(), Reply::Stored(record)),
        None => (encode(&Reply::Rejected(Rejection::ResultNotStored)), result),
    }
}

/// Stores a record as an ordinary key, which a flush removes.
pub(super) fn store(request: &IdempotentRequest, record: &Bytes, map: &mut TtlMap) {
    let (key, value) = (request.record_key.clone(), record.clone());
    let expiry = Expiry::AfterMs(request.terms.ttl_ms);
    let stored = Set { key, value, content: Content::Octets, expiry, condition: Condition::None }.apply(map);
    debug_assert!(stored.is_ok(), "the group owns the record's slot, and its size is limited");
}
