//! `rename`: moves a value to another key of the same group, like Redis's `RENAME` and `RENAMENX`.

use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;

use super::{Access, CommandKind, Condition, Growth, Rejection, Reply, Written, key, put_key};
use crate::map::{Change, KeyLocation, RecordValue, TtlMap};

/// Move a value to another key, with its content, deadline and creation time. It replaces the value of that
/// key. The reply is [`Reply::Written`] about `to`, which gets a new version. The command is rejected with
/// [`Rejection::Missing`] if `from` is absent, and with [`Rejection::ConditionNotMet`] if `to` must be absent and is
/// not. A key that is renamed to itself stays as it is, including its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rename {
    /// The old name of the key.
    pub from: Key,
    /// The new name of the key. Its slot belongs to the same group.
    pub to: Key,
    /// Whether `to` must be absent.
    pub if_absent: bool,
}

impl CommandKind for Rename {
    const TAG: u8 = 14;
    const NAME: &str = "rename";

    fn growth(&self) -> Growth {
        if self.to.as_bytes().len() > self.from.as_bytes().len() { Growth::Metadata } else { Growth::None }
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.from, Access::Both)), Some((&self.to, Access::Writes))]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let (from, to) = (KeyLocation::of(&self.from), KeyLocation::of(&self.to));
        let replaced = map.admit(to, Condition::None)?.is_some();
        let entry = map.admit(from, Condition::None)?.ok_or(Rejection::Missing)?.to_entry();
        if self.if_absent && replaced {
            return Err(Rejection::ConditionNotMet);
        }
        if self.from == self.to {
            let (version, len) = (entry.version, entry.len);
            let unchanged = Written { version, created: false, deadline: entry.deadline, value: None, len };
            return Ok(Reply::Written(unchanged));
        }
        let change = Change {
            content: &entry.content,
            value: RecordValue::Owned(entry.value),
            deadline: entry.deadline,
            created: !replaced,
            created_ms: entry.created_ms,
            modified_ms: map.time_ms(),
            is_lock: false,
        };
        let written = map.write(to, change)?;
        map.delete(from);
        Ok(Reply::Written(written))
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.from);
        put_key(out, &self.to);
        out.push(u8::from(self.if_absent));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { from: key(input)?, to: key(input)?, if_absent: input.bool()? })
    }
}
