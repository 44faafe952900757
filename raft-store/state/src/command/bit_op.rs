//! `bit_op`: stores the result of a bitwise operation on strings.

use quorate_primitives::key::Key;
use quorate_primitives::limits::REPLY_ELEMENT_OVERHEAD_BYTES;
use serde::{Deserialize, Serialize};

use super::string_edit::{check_len, uncompressed_value};
use super::{Access, Condition, Content, Delete, Expiry, Growth, Rejection, ReplicatedCommand, Reply, Set};
use crate::map::{KeyLocation, TtlMap};

/// A bitwise operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitOperator {
    /// A bit is set if it is set in every source.
    And,
    /// A bit is set if it is set in any source.
    Or,
    /// A bit is set if it is set in an odd number of sources.
    Xor,
    /// A bit is set if it is set in no source.
    Not,
}

/// Combine strings bit by bit, and replace the value of a key with the result, as `set` does. Shorter sources
/// are padded with zeros, and missing keys count as empty. The reply is [`Reply::Written`]. An empty result
/// deletes the key instead, and the reply is [`Reply::Deleted`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitOp {
    /// The operation.
    pub operator: BitOperator,
    /// The key to write.
    pub to: Key,
    /// The keys to read. Their slots belong to the same group.
    pub from: Vec<Key>,
    /// The maximum length of the result, in bytes. `VALUE_BYTES_CEILING` also applies.
    pub len_max: u64,
}

impl ReplicatedCommand for BitOp {
    const TAG: u8 = 66;
    const NAME: &str = "bit_op";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.to, Access::Writes)), None]
    }

    fn sources(&self) -> &[Key] {
        &self.from
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // Check the ownership of all keys first, so that a request that was sent to the wrong group gets that
        // rejection instead of one for a wrong type.
        for key in std::iter::once(&self.to).chain(&self.from) {
            map.admit(KeyLocation::of(key), Condition::None)?;
        }

        // The sources count against a limit on the command's work, before any of them is decompressed.
        let mut lens = Vec::with_capacity(self.from.len());
        for key in &self.from {
            let found = map.admit_string(KeyLocation::of(key), Condition::None)?;
            let len = found.map_or(0, |found| found.uncompressed_len() as usize);
            map.budget.charge_work(len + REPLY_ELEMENT_OVERHEAD_BYTES)?;
            lens.push(len);
        }

        let key = self.to.clone();
        let condition = Condition::None;
        let len = lens.iter().copied().max().unwrap_or(0);
        if len == 0 {
            return Delete { key, condition }.apply(map);
        }

        check_len(len as u64, self.len_max)?;

        // The request did not contain the result, so its size is limited like that of a reply.
        map.budget.charge_growth(len)?;
        let mut result = vec![0; len];
        if self.operator == BitOperator::And {
            // Beyond the shortest source, its padding clears every bit.
            result[..lens.iter().copied().min().unwrap_or(0)].fill(0xff);
        }

        for source in &self.from {
            let found = map.admit_string(KeyLocation::of(source), Condition::None)?;
            let value = uncompressed_value(found.as_ref())?;
            let pairs = result.iter_mut().zip(value.iter());
            match self.operator {
                BitOperator::And => {
                    for (byte, other) in pairs {
                        *byte &= other;
                    }
                }
                BitOperator::Or | BitOperator::Not => {
                    for (byte, other) in pairs {
                        *byte |= other;
                    }
                }
                BitOperator::Xor => {
                    for (byte, other) in pairs {
                        *byte ^= other;
                    }
                }
            }
        }
        if self.operator == BitOperator::Not {
            for byte in &mut result {
                *byte = !*byte;
            }
        }

        Set { key, value: result.into(), content: Content::Octets, expiry: Expiry::Default, condition }
            .apply(map)
    }
}
