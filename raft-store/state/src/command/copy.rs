//! `copy`: copies a value to another key of the same group, like Redis's `COPY`.

use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;

use super::{Access, CommandKind, Condition, Growth, Rejection, Reply, key, put_key};
use crate::map::{Change, KeyLocation, RecordValue, TtlMap};

/// Write a key's value, content and deadline to another key. If that key exists, it keeps its creation time,
/// as with `set`. The reply is [`Reply::Written`] about `to`. The command is rejected with
/// [`Rejection::Missing`] if `from` is absent. It is rejected with [`Rejection::ConditionNotMet`] if `to` exists and
/// must not be replaced, or is `from` itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copy {
    /// The key to copy.
    pub from: Key,
    /// The key to write. Its slot belongs to the same group.
    pub to: Key,
    /// Whether `to` may exist.
    pub replace: bool,
}

impl CommandKind for Copy {
    const TAG: u8 = 15;
    const NAME: &str = "copy";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.from, Access::Reads)), Some((&self.to, Access::Writes))]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let to = KeyLocation::of(&self.to);
        let replaced = map.admit(to, Condition::None)?.map(|found| found.record.stamp);
        let entry =
            map.admit(KeyLocation::of(&self.from), Condition::None)?.ok_or(Rejection::Missing)?.to_entry();
        if self.from == self.to || replaced.is_some() && !self.replace {
            return Err(Rejection::ConditionNotMet);
        }
        map.budget().charge(entry.uncompressed_bytes())?;
        let now_ms = map.time_ms();
        let change = Change {
            content: &entry.content,
            value: RecordValue::Owned(entry.value),
            deadline: entry.deadline,
            created: replaced.is_none(),
            created_ms: replaced.map_or(now_ms, |stamp| stamp.created_ms),
            modified_ms: now_ms,
            is_lock: false,
        };
        map.write(to, change).map(Reply::Written)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.from);
        put_key(out, &self.to);
        out.push(u8::from(self.replace));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { from: key(input)?, to: key(input)?, replace: input.bool()? })
    }
}
