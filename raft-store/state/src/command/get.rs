//! `get`: return the entry of a key, as it is at this point of a transaction. A read outside a transaction
//! does not go through the log.

use super::{Access, CommandKind, Condition, Rejection, Reply, key, put_key};
use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;
use quorate_base::limits::PACKED_BYTES_TARGET;
use crate::map::{At, TtlMap, ValuePart, part, put_part};

/// Return the entry of a key ([`Reply::Found`]). Nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Get {
    /// The key.
    pub key: Key,
    /// The part of its value to return.
    pub part: ValuePart,
}

impl Get {
    /// Returns the command for the whole entry of a key.
    pub fn whole(key: Key) -> Self {
        Self { key, part: ValuePart::Whole }
    }
}

impl CommandKind for Get {
    const TAG: u8 = 28;
    const NAME: &str = "get";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Reads)), None]
    }

    /// Returns the size of a full message, unless the value stays out: nobody knows how long the reply will be.
    fn bytes(&self) -> usize {
        if self.part == ValuePart::Head { 0 } else { PACKED_BYTES_TARGET }
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let mut budget = map.budget().clone();
        let Some(found) = map.admit(At::of(&self.key), Condition::None)? else {
            return Ok(Reply::Found(None));
        };
        let entry = found.to_part(&self.part, &mut budget);
        *map.budget() = budget;
        // A collection command has charged its reply element by element.
        if matches!(self.part, ValuePart::Whole | ValuePart::Between(_)) {
            map.budget().charge(entry.plain_bytes())?;
        }
        Ok(Reply::Found(Some(Box::new(entry))))
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_part(out, &self.part);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, part: part(input)? })
    }
}
