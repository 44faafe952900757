//! Command replies and rejections, and their wire encoding.

use std::fmt;

use bytes::Bytes;
use quorate_primitives::codec::{
    DecodeError, Decoder, put_bytes, put_option, put_u64, put_value, put_varint,
};
use quorate_primitives::time::GroupTime;

use super::Content;
use crate::map::{Entry, entry, put_entry};
use crate::rejection::Rejection;

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The key was written.
    Written(Written),
    /// The key is absent: it was deleted, or was absent before.
    Deleted {
        /// Whether there was anything to delete.
        deleted: bool,
        /// The group's version (the counter that numbers its writes) when the command was applied.
        version: u64,
    },
    /// Success without a result: the reply to a command on the group itself, or to a write that is
    /// acknowledged before it is applied.
    Done,
    /// The command was rejected for this reason, and changed nothing.
    Rejected(Rejection),
    /// The replies to the commands of a transaction, in order. They are never nested lists.
    Many(Vec<Self>),
    /// The replies to the commands of the branch that was taken, in order. They are never nested lists.
    Branched {
        /// Whether all conditions were met.
        succeeded: bool,
        /// The replies to the commands of the branch that was taken, in order.
        replies: Vec<Self>,
    },
    /// The entry of the key, or `None` if the key is absent or expired. Nothing changed.
    Found(Option<Box<Entry>>),
    /// The value that the bit had before `SETBIT`.
    Bit(bool),
    /// The length of the current value in bytes, or 0 if the key is absent. No key changed. `NextVersion`
    /// and `Stage` also use this variant, to return a version and a number of chunks.
    Length(u64),
    /// Whether the transaction committed. The outcome is final.
    Decided(bool),
    /// The encoded reply of a collection command; see `CollectionReply::decode`.
    Collection(Bytes),
    /// The group's slot ownership changed. Contains the new epoch, which counts those changes.
    Reassigned(u64),
    /// The reply to a `Recover`: the encoded [`Replies`] of a proposal that was applied earlier, or the
    /// result that a `Delegated` command has stored for it.
    Recovered(Bytes),
    /// The encoded [`IdempotencyRecord`](super::IdempotencyRecord) of an idempotent request, which was
    /// executed now or earlier.
    Stored(Bytes),
    /// The result of an import. Expired entries are not counted.
    Imported {
        /// The number of keys written or removed.
        written: u64,
        /// The number of keys that already existed and were not overwritten.
        skipped: u64,
    },
}

/// The state of a key after a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The new version of the key.
    pub version: u64,
    /// Whether the key was absent before.
    pub created: bool,
    /// When the key expires, or `None` if it never expires.
    pub expiry_time: Option<GroupTime>,
    /// The new value, for commands that compute one (`Incr`, `IncrFloat`, `AcquireLock`). `Append` returns
    /// only the new length, in `len`.
    pub value: Option<Bytes>,
    /// The length of the new value in bytes.
    pub len: u64,
}

impl Reply {
    /// Returns the bytes of stored data in the reply, after decompression.
    pub fn data_bytes(&self) -> usize {
        match self {
            Self::Found(Some(entry)) => entry.uncompressed_bytes(),
            Self::Collection(encoded) | Self::Stored(encoded) => encoded.len(),
            Self::Many(replies) | Self::Branched { replies, .. } => {
                replies.iter().map(Self::data_bytes).sum()
            }
            _ => 0,
        }
    }

    /// Converts the times in the reply to the clock of another group, which is ahead by `by_ms`.
    pub fn shifted(self, by_ms: i64) -> Self {
        let shift = |time_ms: GroupTime| time_ms.shifted(by_ms);

        match self {
            Self::Written(mut written) => {
                written.expiry_time = written.expiry_time.map(shift);
                Self::Written(written)
            }
            Self::Found(Some(mut entry)) => {
                entry.expiry_time = entry.expiry_time.map(shift);
                entry.created_ms = shift(entry.created_ms);
                entry.modified_ms = shift(entry.modified_ms);
                if let super::Content::Collection(collection) = &mut entry.content {
                    collection.shift_field_expiry_times(by_ms);
                    crate::collection::CollectionReply::shift_encoded(&mut entry.value, by_ms);
                }
                Self::Found(Some(entry))
            }
            Self::Many(replies) => {
                Self::Many(replies.into_iter().map(|reply| reply.shifted(by_ms)).collect())
            }
            Self::Branched { succeeded, replies } => {
                let replies = replies.into_iter().map(|reply| reply.shifted(by_ms)).collect();
                Self::Branched { succeeded, replies }
            }
            other => other,
        }
    }
}

// The first byte of an encoded reply, which identifies its variant. The missing numbers are literals in
// `put_reply` and `single`.
const MANY: u8 = 4;
const BRANCHED: u8 = 8;
const DECIDED: u8 = 9;
const COLLECTION: u8 = 10;
const REASSIGNED: u8 = 11;
const IMPORTED: u8 = 12;
const RECOVERED: u8 = 13;
const STORED: u8 = 14;

/// The replies to one command batch, with the group time at which it was applied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replies {
    /// The group time after the entry was applied, ms.
    pub time_ms: GroupTime,
    /// One reply for each command, in order.
    pub replies: Vec<Reply>,
}

impl fmt::Display for Replies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} replies at {} ms", self.replies.len(), self.time_ms)
    }
}

impl Replies {
    /// Decompresses all values in the replies.
    ///
    /// # Errors
    /// If a compressed value is corrupt.
    pub fn decompressed(mut self) -> Result<Self, DecodeError> {
        self.replies.iter_mut().try_for_each(decompress_reply)?;
        Ok(self)
    }
}

pub(super) fn decompress_reply(reply: &mut Reply) -> Result<(), DecodeError> {
    match reply {
        Reply::Found(Some(entry)) if matches!(entry.content, Content::Compressed(_)) => {
            **entry = entry.as_ref().clone().decompressed()?;
            Ok(())
        }
        Reply::Many(replies) | Reply::Branched { replies, .. } => {
            replies.iter_mut().try_for_each(decompress_reply)
        }
        _ => Ok(()),
    }
}

/// Encodes the replies to a command batch.
pub fn put_replies(out: &mut Vec<u8>, replies: &Replies) {
    put_reply_list(out, replies.time_ms, &replies.replies);
}

/// Does the same as [`put_replies`], for replies that are borrowed.
pub(crate) fn put_reply_list(out: &mut Vec<u8>, time_ms: GroupTime, replies: &[Reply]) {
    put_u64(out, time_ms.as_ms());
    put_all(out, replies);
}

/// Decodes the replies to a command batch.
///
/// # Errors
///
/// If the input is truncated, or [`reply()`] rejects one of the replies.
pub fn replies(input: &mut Decoder) -> Result<Replies, DecodeError> {
    let time_ms = input.u64()?;
    let replies = (0..input.count()?).map(|_| reply(input)).collect::<Result<_, _>>()?;
    Ok(Replies { time_ms: GroupTime::from_ms(time_ms), replies })
}

/// Appends one reply.
pub fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Written(written) => {
            out.push(0);
            put_written(out, written);
        }
        Reply::Deleted { deleted, version } => {
            out.push(1);
            out.push(u8::from(*deleted));
            put_u64(out, *version);
        }
        Reply::Done => out.push(2),
        Reply::Rejected(rejection) => {
            out.push(3);
            put_value(out, rejection);
        }
        Reply::Many(replies) => {
            out.push(MANY);
            put_all(out, replies);
        }
        Reply::Branched { succeeded, replies } => {
            out.extend_from_slice(&[BRANCHED, u8::from(*succeeded)]);
            put_all(out, replies);
        }
        Reply::Found(found) => {
            out.push(5);
            put_option(out, found.as_deref(), put_entry);
        }
        Reply::Bit(bit) => out.extend_from_slice(&[6, u8::from(*bit)]),
        Reply::Length(len) => {
            out.push(7);
            put_varint(out, *len);
        }
        Reply::Decided(commits) => out.extend_from_slice(&[DECIDED, u8::from(*commits)]),
        Reply::Collection(reply) => {
            out.push(COLLECTION);
            put_bytes(out, reply);
        }
        Reply::Recovered(replies) => {
            out.push(RECOVERED);
            put_bytes(out, replies);
        }
        Reply::Stored(record) => {
            out.push(STORED);
            put_bytes(out, record);
        }
        Reply::Reassigned(epoch) => {
            out.push(REASSIGNED);
            put_varint(out, *epoch);
        }
        Reply::Imported { written, skipped: kept } => {
            out.push(IMPORTED);
            put_varint(out, *written);
            put_varint(out, *kept);
        }
    }
}

/// Reads one reply; a value in it shares the input's buffer.
///
/// # Errors
///
/// If the input is truncated, or has an unknown tag or an invalid field.
pub fn reply(input: &mut Decoder) -> Result<Reply, DecodeError> {
    match input.u8()? {
        MANY => all(input).map(Reply::Many),
        BRANCHED => Ok(Reply::Branched { succeeded: input.bool()?, replies: all(input)? }),
        tag => single(tag, input),
    }
}

fn put_all(out: &mut Vec<u8>, replies: &[Reply]) {
    put_varint(out, replies.len() as u64);
    for reply in replies {
        put_reply(out, reply);
    }
}

fn all(input: &mut Decoder) -> Result<Vec<Reply>, DecodeError> {
    let one = |input: &mut Decoder| input.u8().and_then(|tag| single(tag, input));
    (0..input.count()?).map(|_| one(input)).collect()
}

/// Decodes a reply that contains no nested replies, given its tag byte.
fn single(tag: u8, input: &mut Decoder) -> Result<Reply, DecodeError> {
    Ok(match tag {
        0 => Reply::Written(written(input)?),
        1 => Reply::Deleted { deleted: input.bool()?, version: input.u64()? },
        2 => Reply::Done,
        3 => Reply::Rejected(input.value()?),
        5 => Reply::Found(input.option(entry)?.map(Box::new)),
        6 => Reply::Bit(input.bool()?),
        7 => Reply::Length(input.varint()?),
        DECIDED => Reply::Decided(input.bool()?),
        COLLECTION => Reply::Collection(input.bytes()?),
        RECOVERED => Reply::Recovered(input.bytes()?),
        STORED => Reply::Stored(input.bytes()?),
        REASSIGNED => Reply::Reassigned(input.varint()?),
        IMPORTED => Reply::Imported { written: input.varint()?, skipped: input.varint()? },
        value => return Err(DecodeError::Unknown { what: "reply", value: value.into() }),
    })
}

fn put_written(out: &mut Vec<u8>, written: &Written) {
    put_u64(out, written.version);
    out.push(u8::from(written.created));
    put_option(out, written.expiry_time.map(GroupTime::as_ms), put_u64);
    put_option(out, written.value.as_deref(), put_bytes);
    put_varint(out, written.len);
}

fn written(input: &mut Decoder) -> Result<Written, DecodeError> {
    Ok(Written {
        version: input.u64()?,
        created: input.bool()?,
        expiry_time: input.option(Decoder::u64)?.map(GroupTime::from_ms),
        value: input.option(Decoder::bytes)?,
        len: input.varint()?,
    })
}
