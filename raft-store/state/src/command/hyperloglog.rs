//! The commands on HyperLogLogs.

use std::collections::BTreeMap;

use bytes::Bytes;
use std::iter;

use quorate_primitives::key::Key;
use quorate_primitives::limits::REPLY_ELEMENT_OVERHEAD_BYTES;
use serde::{Deserialize, Serialize};

use super::string_edit::{ValueEdit, uncompressed_value};
use super::{Access, Condition, Growth, Rejection, ReplicatedCommand, Reply};
use crate::collection::CollectionReply;
use crate::hyperloglog::{self, REGISTERS, RankCounts, Registers, index_and_rank, murmur_hash};
use crate::map::{KeyLocation, TtlMap, ValuePart};
use crate::reply_budget::ReplyBudget;

/// Add elements to a HyperLogLog, which is created if the key is missing. The reply is [`Reply::Written`]. If
/// no register changes, nothing is written, and the reply is [`Reply::Length`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PfAdd {
    /// The key.
    pub key: Key,
    /// The hashes of the elements.
    pub hashes: Vec<u64>,
    /// The maximum length of the resulting value, in bytes.
    pub len_max: u64,
}

impl PfAdd {
    /// Creates the command that adds `elements`. It keeps only the hash with the highest rank for each
    /// register, so its size is limited however many elements there are.
    pub fn new(key: Key, elements: &[Bytes], len_max: u64) -> Self {
        let mut highest = BTreeMap::new();
        for element in elements {
            let hash = murmur_hash(element);
            let (index, rank) = index_and_rank(hash);
            let kept = highest.entry(index).or_insert((rank, hash));
            *kept = (rank, hash).max(*kept);
        }
        Self { key, hashes: highest.into_values().map(|(_, hash)| hash).collect(), len_max }
    }
}

impl ReplicatedCommand for PfAdd {
    const TAG: u8 = 63;
    const NAME: &str = "pf_add";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Both)), None]
    }

    fn bytes(&self) -> usize {
        // A hash is encoded as a varint, which takes at most 10 bytes.
        self.hashes.len() * 10
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit_string(at, Condition::None)?;
        let before = uncompressed_value(current.as_ref())?;
        let Some(after) = hyperloglog::add(&before, &self.hashes)? else {
            return Ok(Reply::Length(before.len() as u64));
        };
        let changed = iter::once(0..after.len());
        ValueEdit::replacing(current, after, self.len_max)?
            .write(map, at, self.bytes(), changed, |_| ())
            .map(Reply::Written)
    }
}

/// Count the registers of a HyperLogLog by their ranks, in a pipeline that also writes. Nothing changes.
///
/// The reply is that of a [`Get`](super::Get) of the metadata, with the counts as the value. Every replica
/// stores that reply, and the counts take under a hundredth of the 12 KiB of the registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PfCount {
    /// The key.
    pub key: Key,
}

impl PfCount {
    /// Encodes the value of the reply.
    pub(crate) fn encode_counts(counts: Result<RankCounts, Rejection>) -> Bytes {
        let list = |counts: RankCounts| {
            let used = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
            let number = |count: &u32| CollectionReply::Int((*count).into());
            CollectionReply::List(counts[..used].iter().map(number).collect())
        };
        counts.map_or_else(CollectionReply::Rejected, list).encode()
    }

    /// Decodes the value of the reply.
    ///
    /// # Errors
    /// If the key's value is not a valid HyperLogLog, or the reply is malformed.
    pub fn decode_counts(value: Bytes) -> Result<RankCounts, Rejection> {
        let numbers = match CollectionReply::decode(value) {
            Ok(CollectionReply::List(numbers)) => numbers,
            Ok(CollectionReply::Rejected(rejection)) => return Err(rejection),
            _ => return Err(Rejection::WrongContent),
        };

        let mut counts: RankCounts = [0; _];
        for (count, number) in counts.iter_mut().zip(numbers) {
            let CollectionReply::Int(number) = number else { return Err(Rejection::WrongContent) };
            *count = u32::try_from(number).map_err(|_| Rejection::WrongContent)?;
        }
        Ok(counts)
    }
}

impl ReplicatedCommand for PfCount {
    const TAG: u8 = 46;
    const NAME: &str = "pf_count";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Reads)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let Some(found) = map.admit(KeyLocation::of(&self.key), Condition::None)? else {
            return Ok(Reply::Found(None));
        };
        let counts = if found.record.is_collection {
            Err(Rejection::WrongType)
        } else {
            found.uncompressed().and_then(|value| hyperloglog::rank_counts(&value))
        };

        let mut entry = found.to_part(&ValuePart::Metadata, &mut ReplyBudget::default());
        entry.value = Self::encode_counts(counts);
        Ok(Reply::Found(Some(Box::new(entry))))
    }
}

/// Add the elements of other HyperLogLogs to one. Missing keys count as empty. The reply is
/// [`Reply::Written`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PfMerge {
    /// The key to write.
    pub to: Key,
    /// The keys to read. Their slots belong to the same group.
    pub from: Vec<Key>,
    /// The maximum length of the resulting value, in bytes.
    pub len_max: u64,
}

impl ReplicatedCommand for PfMerge {
    const TAG: u8 = 64;
    const NAME: &str = "pf_merge";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.to, Access::Both)), None]
    }

    fn sources(&self) -> &[Key] {
        &self.from
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // Count the work, which is the stored bytes to process, before any is done, so that too many
        // sources are rejected at once. A HyperLogLog is decoded into one byte per register, and a missing
        // key has a small fixed cost.
        for key in &self.from {
            let exists = map.admit(KeyLocation::of(key), Condition::None)?.is_some();
            let work_bytes =
                if exists { REGISTERS.max(map.scan_bytes(key)) } else { REPLY_ELEMENT_OVERHEAD_BYTES };
            map.budget.charge_work(work_bytes)?;
        }
        map.budget.record_work(REGISTERS.max(map.scan_bytes(&self.to)));
        let mut merged = Registers::empty();
        for key in std::iter::once(&self.to).chain(&self.from) {
            if let Some(found) = map.admit_string(KeyLocation::of(key), Condition::None)? {
                merged.merge(&Registers::decode(&found.uncompressed()?)?);
            }
        }
        let at = KeyLocation::of(&self.to);
        let current = map.admit_string(at, Condition::None)?;
        let after = merged.encode();
        let changed = iter::once(0..after.len());

        // The request supplied 0 bytes of the value, so all of its growth is charged to the command's
        // budget.
        ValueEdit::replacing(current, after, self.len_max)?
            .write(map, at, 0, changed, |_| ())
            .map(Reply::Written)
    }
}
