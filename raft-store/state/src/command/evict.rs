//! `evict`: removes keys to free memory. The leader chooses the victims, so all replicas evict the same keys.

use quorate_base::codec::{DecodeError, Decoder, put_varint};

use super::{CommandKind, Rejection, Reply};
use crate::map::{Position, TtlMap};

/// An entry chosen for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Victim {
    /// The position of its key.
    pub position: Position,
    /// The entry's version, which is unique within the group.
    pub version: u64,
}

/// Evict entries. The reply is [`Reply::Done`]. An entry is skipped if it has changed since it was chosen, or
/// if a transaction has locked its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evict {
    /// The entries.
    pub victims: Vec<Victim>,
}

impl CommandKind for Evict {
    const TAG: u8 = 24;
    const NAME: &str = "evict";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.victims.iter().for_each(|victim| map.evict(*victim));
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.victims.len() as u64);
        for Victim { position, version } in &self.victims {
            put_varint(out, position.to_number());
            put_varint(out, *version);
        }
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let victim = |input: &mut Decoder| {
            let position = Position::from_number(input.varint()?).ok_or(DecodeError::Invalid("position"))?;
            Ok(Victim { position, version: input.varint()? })
        };
        Ok(Self { victims: (0..input.count()?).map(|_| victim(input)).collect::<Result<_, _>>()? })
    }
}
