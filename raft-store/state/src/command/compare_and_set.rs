//! `compare-and-set` and `compare-and-delete`: writes that depend on the current value of a string, as in
//! `SET … IFEQ` and `DELEX`. The values are compared at apply time, so concurrent writes to the key cause no
//! retries.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::Key;

use super::{
    Access, CommandCodec, Condition, Delete, Growth, Rejection, ReplicatedCommand, Reply, Set, key, put_key,
};
use crate::map::{FoundRecord, KeyLocation, TtlMap};

/// A condition on the uncompressed bytes of a string. If it is not met, the command is rejected with
/// [`Rejection::ConditionNotMet`]. A collection is rejected with [`Rejection::WrongType`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueCondition {
    /// The bytes to compare with. A missing key differs from all operands.
    pub operand: Bytes,
    /// Whether the value must equal the operand, or must differ from it.
    pub must_equal: bool,
}

impl ValueCondition {
    fn check(&self, current: Option<FoundRecord<'_>>) -> Result<(), Rejection> {
        // Comparing the lengths first limits the work of decompression to the size of the request.
        let is_equal = match current {
            Some(found) if found.uncompressed_len() == self.operand.len() as u64 => {
                found.uncompressed()?[..] == self.operand[..]
            }
            _ => false,
        };
        if is_equal == self.must_equal { Ok(()) } else { Err(Rejection::ConditionNotMet) }
    }
}

impl CommandCodec for ValueCondition {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &self.must_equal);
        put_bytes(out, &self.operand);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let must_equal = input.value()?;
        Ok(Self { operand: input.bytes()?, must_equal })
    }
}

/// Write a value if the current one meets a condition. A distributed lock stays protected from eviction,
/// because its owner renews it with this command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompareAndSet {
    /// The condition on the current value.
    pub only: ValueCondition,
    /// The write. It is boxed so that this command does not enlarge every [`Command`](super::Command).
    pub set: Box<Set>,
}

impl ReplicatedCommand for CompareAndSet {
    const TAG: u8 = 110;
    const NAME: &str = "compare-and-set";

    fn growth(&self) -> Growth {
        // The owner of a distributed lock renews it by writing the same value that it compares with. That
        // stores nothing new, and must work even if the node's memory is full.
        let is_renewal = self.only.must_equal && self.only.operand == self.set.value;
        if is_renewal { Growth::None } else { Growth::Data }
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.set.key, Access::Both)), None]
    }

    fn bytes(&self) -> usize {
        self.only.operand.len() + self.set.bytes()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.set.key);
        let current = map.admit_string(at, self.set.condition)?;
        self.only.check(current)?;

        // The stamp is the entry's version and times. Its `is_probable_lock` marks a probable distributed
        // lock, a key written with `NX` and an expiry time, and is passed on to the write.
        let stamp = current.map(|found| found.record.stamp);
        self.set.write(at, stamp, stamp.is_some_and(|stamp| stamp.is_probable_lock), map)
    }
}

impl CommandCodec for CompareAndSet {
    fn put(&self, out: &mut Vec<u8>) {
        self.only.put(out);
        self.set.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { only: ValueCondition::read(input)?, set: Box::new(Set::read(input)?) })
    }
}

/// Remove a key if its value meets a condition. The reply is [`Reply::Deleted`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompareAndDelete {
    /// The condition on the current value.
    pub only: ValueCondition,
    /// The key to delete.
    pub key: Key,
}

impl ReplicatedCommand for CompareAndDelete {
    const TAG: u8 = 111;
    const NAME: &str = "compare-and-delete";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Both)), None]
    }

    fn bytes(&self) -> usize {
        self.only.operand.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.only.check(map.admit_string(KeyLocation::of(&self.key), Condition::None)?)?;
        Delete { key: self.key.clone(), condition: Condition::None }.apply(map)
    }
}

impl CommandCodec for CompareAndDelete {
    fn put(&self, out: &mut Vec<u8>) {
        self.only.put(out);
        put_key(out, &self.key);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { only: ValueCondition::read(input)?, key: key(input)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Content, Expiry};

    fn name() -> Key {
        Key::new(0, b"k").unwrap()
    }

    fn set(value: &str, condition: Condition) -> Set {
        let value = Bytes::from(value.to_owned());
        Set { key: name(), value, content: Content::Octets, expiry: Expiry::AfterMs(100), condition }
    }

    fn equals(operand: &str) -> ValueCondition {
        ValueCondition { operand: operand.to_owned().into(), must_equal: true }
    }

    fn apply(map: &mut TtlMap, command: Command) -> Reply {
        map.apply(&packed(1, 0, &[command])).unwrap().replies.remove(0)
    }

    #[test]
    fn compressed_value_is_compared_by_its_original_bytes() {
        let mut map = TtlMap::owning_all();
        let long = "a".repeat(500);
        let only = ValueCondition { must_equal: false, ..equals("") };
        let write = Command::CompareAndSet(CompareAndSet { only, set: set(&long, Condition::None).into() });
        let compressed = write.with_compressed(&|_| Some(100)).unwrap();
        assert!(matches!(apply(&mut map, compressed), Reply::Written(_)));

        let delete = |operand: &str| {
            Command::CompareAndDelete(CompareAndDelete { only: equals(operand), key: name() })
        };
        for other in ["a".repeat(499), "b".repeat(500)] {
            assert_eq!(apply(&mut map, delete(&other)), Reply::Rejected(Rejection::ConditionNotMet));
        }
        assert!(matches!(apply(&mut map, delete(&long)), Reply::Deleted { deleted: true, .. }));
    }

    /// A renewal writes the value that it compares with. A node whose memory is full admits it, because it
    /// reports no growth.
    #[test]
    fn only_a_renewal_is_admitted_on_a_full_node() {
        for (value, growth) in [("owner", Growth::None), ("other", Growth::Data)] {
            let write = CompareAndSet { only: equals("owner"), set: set(value, Condition::None).into() };
            assert_eq!(write.growth(), growth);
        }
    }

    /// A key that was set with a TTL and `Condition::Absent` is flagged as a lock, which protects it from
    /// eviction.
    #[test]
    fn renewed_lock_is_still_a_lock() {
        for (condition, is_probable_lock) in [(Condition::Absent, true), (Condition::None, false)] {
            let mut map = TtlMap::owning_all();
            apply(&mut map, Command::Set(set("owner", condition)));
            let renew = CompareAndSet { only: equals("owner"), set: set("owner", Condition::None).into() };
            assert!(matches!(apply(&mut map, Command::CompareAndSet(renew)), Reply::Written(_)));
            let key = name();
            let found = map.admit(KeyLocation::of(&key), Condition::None).unwrap().unwrap();
            assert_eq!(found.record.stamp.is_probable_lock, is_probable_lock);
        }
    }
}
