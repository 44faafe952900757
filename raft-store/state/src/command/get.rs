//! `get`: reads a key in a transaction, or in a pipeline that also writes. Other reads do not go through the
//! log.

use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::key::Key;

use super::{Access, CommandCodec, Condition, Rejection, ReplicatedCommand, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap, ValuePart, part, put_part};

/// Return the entry of a key ([`Reply::Found`]). Nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Get {
    /// The key to read.
    pub key: Key,
    /// What to read: the full value, only metadata, a byte range, or a collection command's reply.
    pub part: ValuePart,
}

impl Get {
    /// Returns the command that reads the entire entry of a key.
    pub fn full(key: Key) -> Self {
        Self { key, part: ValuePart::Full }
    }
}

impl ReplicatedCommand for Get {
    const TAG: u8 = 28;
    const NAME: &str = "get";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Reads)), None]
    }

    /// The reply size is unknown in advance, so only the arguments count. The log entry's budget, which
    /// caps the bytes that its commands return, limits the reply instead.
    fn bytes(&self) -> usize {
        match &self.part {
            ValuePart::Call(call) => call.bytes(),
            ValuePart::Bits(read) => read.result_bytes(),
            _ => 0,
        }
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // The reply budget (the bytes that the reply may still use) is cloned, because `found` borrows the
        // map.
        let mut budget = map.budget.clone();
        let Some(found) = map.admit(KeyLocation::of(&self.key), Condition::None)? else {
            return Ok(Reply::Found(None));
        };
        let entry = found.to_part(&self.part.at_unix_time(map.wall_ms()), &mut budget);
        let entry = map.complete_part(entry, &self.part);
        map.budget = budget;
        // Charge only the reads that return a value. A collection command has already charged its own
        // reply.
        if matches!(
            self.part,
            ValuePart::Full
                | ValuePart::UnlessLarge
                | ValuePart::Speculative
                | ValuePart::UpTo(_)
                | ValuePart::Range(_)
                | ValuePart::Bits(_)
        ) {
            map.budget.charge(entry.uncompressed_bytes())?;
        }
        Ok(Reply::Found(Some(Box::new(entry))))
    }
}

impl CommandCodec for Get {
    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_part(out, &self.part);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, part: part(input)? })
    }
}
