//! The commands with which clients change a group. Each has its own file, and an entry in the table below.
//!
//! A command is pure data. Its result depends only on the map, the group time and the command itself. So
//! every replica that applies the same log holds the same map.
//!
//! Some bounds are checked only when a command is applied, because an adapter could get them wrong: the
//! length of a value, and its media type. The answer is then a [`Rejection`]. So every command that can be
//! packed can be applied: no client can bring an entry into the log that stops the replicas which read it.

mod append;
#[cfg(test)]
pub(crate) mod arbitrary;
mod assign_slots;
mod if_then_else;
mod compressed;
mod condition;
mod content_type;
mod copy;
mod txn_decision;
mod decimal;
mod delete;
mod edit;
mod encode;
mod evict;
mod expire;
mod expiry;
mod flush;
mod get;
mod import;
mod incr;
mod incr_float;
mod invalidate;
mod kind;
mod ttl_policy;
mod move_element;
mod migration;
mod collection;
mod idempotency;
mod batch;
mod persist;
mod txn_prepare;
mod rename;
mod reply;
mod set;
mod set_bit;
mod set_range;
mod skip_versions;
mod tags;
#[cfg(test)]
mod tests;
mod touch;
mod txn;

pub use append::Append;
pub use assign_slots::AssignSlots;
pub use if_then_else::Branch;
pub use compressed::CompressFrom;
pub use condition::{Condition, condition, put_condition};
pub use content_type::{Content, content, put_content};
pub use copy::Copy;
pub use txn_decision::{Decide, Forget, Resolve};
pub use delete::Delete;
pub use encode::{Encode, PlainSet};
pub use evict::{Evict, Victim};
pub use expire::{Expire, ExpireOnly};
pub use expiry::Expiry;
pub use flush::Flush;
pub use get::Get;
pub use import::Import;
pub use incr::Incr;
pub use incr_float::IncrFloat;
pub use invalidate::{
    ForgetInvalidated, Invalidate, Invalidation, KeepInvalidated, invalidation, put_invalidation,
};
pub use kind::{Access, Growth};
pub use ttl_policy::SetLifetimes;
pub use move_element::{GivingCommand, MovePart};
pub use migration::{CopySlots, GiveSlots, TakeSlots};
pub use collection::OnCollection;
pub use idempotency::Once;
pub use batch::{PackedEntry, Packer, decode_commands, encode_commands};
pub use persist::Persist;
pub use txn_prepare::{Finish, Prepare, TxnId};
pub use rename::Rename;
pub use reply::{
    Rejection, Replies, Reply, Written, put_rejection, put_replies, put_reply, rejection, replies, reply,
};
pub use set::Set;
pub use set_bit::SetBit;
pub use set_range::SetRange;
pub use skip_versions::SkipVersions;
pub use tags::{Tags, WrongTags};
pub use touch::Touch;
pub use txn::Txn;

pub(crate) use compressed::{decompress, plain_len};
pub(crate) use decimal::sum as decimal_sum;
pub(crate) use expiry::DEADLINE_MS_MAX;
pub(crate) use incr::parse_integer;
pub(crate) use invalidate::{keep_invalidated, put_keep_invalidated};
pub(crate) use txn_prepare::{put_txn_id, txn_id};
pub(crate) use tags::{are_tags, tags_in};

use kind::{CommandKind, commands};

use quorate_base::codec::{DecodeError, Decoder, put_bytes};
use quorate_base::key::Key;
use crate::map::{At, TtlMap};

commands! {
    /// Set a value.
    Set,
    /// Delete a key.
    Delete,
    /// Give an existing key a new deadline.
    Touch,
    /// Remove the deadline of an existing key.
    Persist,
    /// Add to a number.
    Incr,
    /// Append bytes to a value.
    Append,
    /// Set which slots the group owns.
    AssignSlots,
    /// Apply commands together, under an optimistic lock.
    Txn,
    /// Return the entry of a key, within a transaction.
    Get,
    /// Give a key a new deadline, if a rule about the old one allows it.
    Expire,
    /// Write bytes over a part of a value.
    SetRange,
    /// Set or clear one bit of a value.
    SetBit,
    /// Add to a decimal number.
    IncrFloat,
    /// Move a value to another key.
    Rename,
    /// Write a key's value to another key.
    Copy,
    /// Remove every key of a namespace.
    Flush,
    /// Compare keys, then apply one list of commands or the other.
    Branch,
    /// Try this group's part of a transaction over several groups, and hold its keys.
    Prepare,
    /// Carry out or forget what was prepared.
    Finish,
    /// Carry out the last part of a transaction over several groups, and with it the others.
    Decide,
    /// Ask whether a transaction over several groups was carried out.
    Resolve,
    /// Forget that transactions over several groups were carried out.
    Forget,
    /// Remove keys to make room.
    Evict,
    /// Set how long the keys of namespaces live.
    SetLifetimes,
    /// Carry out a command of hashes, lists, sets or sorted sets.
    OnCollection,
    /// Take a part of one collection and give it to another.
    MovePart,
    /// Copy keys of another group's slots to this group.
    CopySlots,
    /// Stop to serve slots that another group is about to take.
    GiveSlots,
    /// Take over slots that were copied here.
    TakeSlots,
    /// Let everything under a prefix or with a tag disappear.
    Invalidate,
    /// Take note of what was invalidated in slots that come from another group.
    KeepInvalidated,
    /// Forget invalidations that cover nothing any more.
    ForgetInvalidated,
    /// Carry out a request that may come again, and remember the answer.
    Once,
    /// Store entries that come from a backup or from another store.
    Import,
    /// Go on above the versions of lost entries.
    SkipVersions,
}

fn put_key(out: &mut Vec<u8>, key: &Key) {
    put_bytes(out, key.as_bytes());
}

fn key(input: &mut Decoder) -> Result<Key, DecodeError> {
    Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))
}
