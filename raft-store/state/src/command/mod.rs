//! The commands of the replicated state machine. Each kind of command is a struct in one of the submodules,
//! with its encoding and its effect on the map. The `commands!` list below generates the `Command` enum
//! from them, and `CommandBatch` packs commands into a Raft log entry.
//!
//! A command is pure data. Its result depends only on the map, the group time and the command itself, so all
//! replicas that apply the same log reach the same state.
//!
//! The length and media type of a value are validated at apply time, in case the HTTP or Redis layer missed
//! them, and a violation yields a [`Rejection`]. Every command that can be encoded can therefore be
//! applied: no client can append a log entry that crashes the replicas.

mod append;
mod apply_staged;
#[cfg(test)]
pub(crate) mod arbitrary;
mod batch;
mod bit_op;
mod bitfield;
mod collection;
mod compare_and_set;
mod condition;
mod content_type;
mod delegated;
mod delete;
mod dispatch;
mod expire;
mod expiry_option;
mod fill;
mod get;
mod guarded;
mod hyperloglog;
mod idempotency_record;
mod if_then_else;
mod incr;
mod invalidate;
mod lock;
mod mark_history;
mod migration;
mod move_element;
mod move_member;
mod namespaces;
mod next_version;
mod notify;
mod proposal;
mod raise_versions;
mod read_group;
mod rename;
mod reply;
mod requirements;
mod set;
mod set_range;
mod skip_versions;
mod stage;
mod store;
mod string_edit;
mod tags;
#[cfg(test)]
mod tests;
mod txn;
mod txn_decision;
mod txn_prepare;
mod value_compression;
mod verify;
mod version_1;
mod work;

pub use append::Append;
pub use apply_staged::ApplyStaged;
pub use batch::{BatchBuilder, CommandBatch, decode_commands, encode_commands};
pub use bit_op::{BitOp, BitOperator};
pub use bitfield::{BitField, EditBitFields, FieldOp, Overflow};
pub use collection::OnCollection;
pub use compare_and_set::{CompareAndDelete, CompareAndSet, ValueCondition};
pub use condition::Condition;
pub use content_type::{Content, content, put_content};
pub use delegated::{Delegated, DelegatedResult};
pub use delete::{Delete, Evict, Flush, FlushExceptLocks, Victim};
pub use dispatch::Access;
use dispatch::{CommandCodec, ReplicatedCommand, commands};
pub use expire::{Expire, ExpireAt, ExpireCondition, Persist, Touch};
pub use expiry_option::Expiry;
pub(crate) use fill::fill_token;
pub use fill::{Fill, RenewFillLease};
pub use get::Get;
pub use guarded::{Guarded, ReplyShape, StoreResult};
pub use hyperloglog::{PfAdd, PfCount, PfMerge};
pub(crate) use idempotency_record::RecordHead;
pub use idempotency_record::{IdempotencyRecord, IdempotentRequest, RecordTerms};
pub use if_then_else::Branch;
pub use incr::{Incr, IncrFloat};
pub use invalidate::{ImportInvalidations, Invalidate, Invalidation, PurgeInvalidations};
pub use lock::{AcquireLock, Fence, LockValue, ReleaseLock};
pub use mark_history::{HistoryMark, MarkHistory};
pub use migration::{AcquireSlots, AssignSlots, CopySlots, Import, ReleaseSlots};
pub use move_element::{MoveElement, PushCommand};
pub use move_member::MoveMember;
pub use namespaces::SetNamespaces;
pub use next_version::NextVersion;
pub use notify::Notify;
pub use proposal::{ProposalId, ProposalTag, Recover, Sender, TaggedProposal};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes};
use quorate_primitives::key::Key;
pub use raise_versions::RaiseVersions;
pub use read_group::ReadGroup;
pub use rename::{Copy, Rename};
pub(crate) use reply::put_reply_list;
pub use reply::{Replies, Reply, Written, put_replies, put_reply, replies, reply};
pub use requirements::Requirements;
pub use set::Set;
pub use set_range::{SetBit, SetRange};
pub use skip_versions::SkipVersions;
pub use stage::{Stage, StageStart};
pub use store::{Store, StoreQuery};
pub use tags::{InvalidTags, Tags};
pub(crate) use tags::{are_tags, tags_in};
pub use txn::Txn;
pub use txn_decision::{Abort, Forget, Resolve};
pub use txn_prepare::{Finish, Prepare, TxnId, is_cleanup};
pub(crate) use txn_prepare::{put_txn_id, txn_id};
pub use value_compression::CompressionThreshold;
#[cfg(test)]
pub(crate) use value_compression::compress;
pub(crate) use value_compression::{decompress, uncompressed_len};
pub use verify::Verify;

pub use crate::growth::Growth;
use crate::map::{KeyLocation, TtlMap};
pub use crate::rejection::{FailedOperation, FailureCause, Rejection};

commands! {
    /// Set a value.
    Set,
    /// Delete a key.
    Delete,
    /// Set a value if the current one meets a condition.
    CompareAndSet,
    /// Delete a key if its value meets a condition.
    CompareAndDelete,
    /// Set a new TTL on an existing key.
    Touch,
    /// Remove the expiry time of an existing key.
    Persist,
    /// Increment an integer.
    Incr,
    /// Append bytes to a value.
    Append,
    /// Set which slots the group owns.
    AssignSlots,
    /// Apply commands atomically, with optimistic locking.
    Txn,
    /// Return the entry of a key, within a transaction.
    Get,
    /// Assign a version by which the Pub/Sub messages of a transaction are ordered.
    NextVersion,
    /// Set a key's TTL, subject to a condition on its current one.
    Expire,
    /// Set a key's expiry as a Unix time, subject to a condition on its current one.
    ExpireAt,
    /// Overwrite a byte range of a value.
    SetRange,
    /// Set or clear one bit of a value.
    SetBit,
    /// Read and modify integers inside a value.
    EditBitFields,
    /// Store the result of a bitwise operation on values.
    BitOp,
    /// Add elements to a HyperLogLog.
    PfAdd,
    /// Count the registers of a HyperLogLog by their ranks, within a pipeline.
    PfCount,
    /// Merge HyperLogLogs into one.
    PfMerge,
    /// Increment a decimal number.
    IncrFloat,
    /// Move a value to another key.
    Rename,
    /// Write a key's value to another key.
    Copy,
    /// Remove every key of a namespace.
    Flush,
    /// Remove every key of a namespace, except for the distributed locks.
    FlushExceptLocks,
    /// Compare keys, then apply one list of commands or the other.
    Branch,
    /// Cross-group commit: compute the results of this participant's commands and lock their keys.
    Prepare,
    /// Cross-group commit: commit or abort a prepared transaction.
    Finish,
    /// Cross-group commit: query the state of a transaction, aborting it if it is not prepared. The sender
    /// is called a resolver.
    Resolve,
    /// Cross-group commit: abort a prepared transaction, unless a resolver has queried it.
    Abort,
    /// Cross-group commit: delete commit records that are no longer needed.
    Forget,
    /// Name the keyspace events of a key, within a transaction.
    Notify,
    /// Evict keys to free memory.
    Evict,
    /// Replace the namespaces and their settings.
    SetNamespaces,
    /// Execute a hash, list, set, sorted set or stream command.
    OnCollection,
    /// Move an element from one collection to another.
    MoveElement,
    /// Move a member from one set to another.
    MoveMember,
    /// Deliver entries of several streams to a consumer.
    ReadGroup,
    /// Store the result of an operation on sets or sorted sets.
    Store,
    /// Slot migration: stage keys from the source group in the destination.
    CopySlots,
    /// Slot migration: stop serving slots in the source group.
    ReleaseSlots,
    /// Slot migration: take ownership of the staged slots in the destination.
    AcquireSlots,
    /// Invalidate all keys with a prefix or a tag.
    Invalidate,
    /// Slot migration: import the source group's invalidations.
    ImportInvalidations,
    /// Purge invalidations that no longer cover any key.
    PurgeInvalidations,
    /// Execute a request that has an idempotency key, a fence, or both.
    Guarded,
    /// Store the result of a cross-group transaction that has an idempotency key.
    StoreResult,
    /// Acquire or renew a distributed lock.
    AcquireLock,
    /// Release a distributed lock.
    ReleaseLock,
    /// Store a value that a client has fetched under a fill lease, which is the exclusive right to fetch a
    /// missing key from the cache's origin.
    Fill,
    /// Renew or release a fill lease.
    RenewFillLease,
    /// Import entries from a backup or another store.
    Import,
    /// Advance the version counter past any versions that lost log entries may have used.
    SkipVersions,
    /// Raise the version counter above the versions of another cluster.
    RaiseVersions,
    /// Leave a mark by which an incremental backup recognises the history of its base.
    MarkHistory,
    /// Mark the log entry after which every replica hashes its state, for a consistency check.
    Verify,
    /// Settle the outcome of a proposal (one attempt to execute commands) whose reply was lost.
    Recover,
    /// Commit a transaction on behalf of other nodes, and store their results.
    Delegated,
    /// Add a chunk to a large value, which a later command writes.
    Stage,
    /// Execute a large command that was staged in chunks.
    ApplyStaged,
}

fn put_key(out: &mut Vec<u8>, key: &Key) {
    put_bytes(out, key.as_bytes());
}

fn key(input: &mut Decoder) -> Result<Key, DecodeError> {
    Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))
}
