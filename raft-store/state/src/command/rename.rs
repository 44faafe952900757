//! `rename` and `copy`: give the value of one key to another.

use quorate_primitives::key::Key;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use serde::{Deserialize, Serialize};

use super::{Access, Condition, Growth, Rejection, ReplicatedCommand, Reply, Written};
use crate::map::{Change, KeyLocation, RecordValue, TtlMap};

/// Move a value to another key, with its content, expiry time and creation time. It replaces the value of
/// that key. The reply is [`Reply::Written`] about `to`, which gets a new version. The command is rejected
/// with [`Rejection::Missing`] if `from` is absent, and with [`Rejection::ConditionNotMet`] if `to` must be
/// absent and is not. A key that is renamed to itself stays as it is, including its version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The old name of the key.
    pub from: Key,
    /// The new name of the key. Its slot belongs to the same group.
    pub to: Key,
    /// Whether `to` must be absent.
    pub if_absent: bool,
}

impl ReplicatedCommand for Rename {
    const TAG: u8 = 14;
    const NAME: &str = "rename";

    fn growth(&self) -> Growth {
        // No new value is stored, so only a longer key name needs more memory.
        if self.to.as_bytes().len() > self.from.as_bytes().len() { Growth::Metadata } else { Growth::None }
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.from, Access::Both)), Some((&self.to, Access::Writes))]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let from = KeyLocation::of(&self.from);
        let to = KeyLocation::of(&self.to);
        let replaced = map.admit(to, Condition::None)?.is_some();
        let entry = map.admit(from, Condition::None)?.ok_or(Rejection::Missing)?.to_entry();

        if self.if_absent && replaced {
            return Err(Rejection::ConditionNotMet);
        }
        if self.from == self.to {
            let version = entry.version;
            let len = entry.len;
            let unchanged =
                Written { version, created: false, expiry_time: entry.expiry_time, value: None, len };
            return Ok(Reply::Written(unchanged));
        }

        let change = Change {
            content: &entry.content,
            value: RecordValue::Owned(entry.value),
            expiry_time: entry.expiry_time,
            created: !replaced,
            created_ms: entry.created_ms,
            modified_ms: map.time_ms(),
            is_probable_lock: false,
        };
        let written = map.write(to, change)?;
        map.keyspace.delete(from);
        Ok(Reply::Written(written))
    }
}

/// Write a key's value, content and expiry time to another key. If that key exists, it keeps its creation
/// time, as with `set`. The reply is [`Reply::Written`] about `to`. The command is rejected with
/// [`Rejection::Missing`] if `from` is absent. It is rejected with [`Rejection::ConditionNotMet`] if `to`
/// exists and must not be replaced, or is `from` itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copy {
    /// The key to copy.
    pub from: Key,
    /// The key to write. Its slot belongs to the same group.
    pub to: Key,
    /// Whether an existing destination key is overwritten.
    pub replace: bool,
}

impl Copy {
    /// Returns `false` if these encoded commands certainly contain no `Copy`. This is much faster than
    /// decoding them.
    pub fn may_be_in(commands: &[u8]) -> bool {
        commands.contains(&Self::TAG)
    }
}

impl ReplicatedCommand for Copy {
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
        // The copied bytes are charged to the command's budget, so that a short request cannot store
        // unlimited data. The charge is capped at the size of the largest string: a collection may be
        // larger, but its copy shares its memory, and is cheap however large it is.
        map.budget.charge(entry.uncompressed_bytes().min(VALUE_BYTES_CEILING))?;
        let value = RecordValue::Owned(entry.value);
        let change = Change::new(&entry.content, value, replaced, entry.expiry_time, map.time_ms());
        map.write(to, change).map(Reply::Written)
    }
}
