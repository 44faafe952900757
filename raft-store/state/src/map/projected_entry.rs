//! Estimates the entry that a command would store, so that the leader can refuse one that is too large for
//! its quota.

use quorate_primitives::key::Key;

use super::usage::{cost_of_parts, entry_cost};
use super::{KeyLocation, TtlMap};
use crate::command::{Command, Expiry, Growth, SetRange};

/// About the size of a record without its key and its value, in bytes.
const RECORD_HEAD_BYTES: usize = 16;

/// The entry that a command would store if it succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProjectedEntry<'a> {
    /// The key of the entry.
    pub key: &'a Key,
    /// About the bytes that the entry would take, by the map's own accounting.
    pub bytes: u64,
    /// Whether the entry would have an expiry time.
    pub has_ttl: bool,
}

impl TtlMap {
    /// Returns the entry that a command would store, or `None` if it stores no data or has nested commands.
    ///
    /// A command that edits a value is assumed to add all its arguments to it. The result of one that
    /// computes a value from other keys, such as `SUNIONSTORE`, is not estimated.
    pub fn projected_entry<'a>(&self, command: &'a Command) -> Option<ProjectedEntry<'a>> {
        let find = |key| self.view().visible(KeyLocation::of(key));
        let cost = |key: &Key, len| cost_of_parts(RECORD_HEAD_BYTES + key.as_bytes().len(), len, true);
        let has_ttl = |key, expiry, current| {
            let at = KeyLocation::of(key);
            self.keyspace.expiry_time(at, expiry, current).is_some() || self.keyspace.ttl_max_ms(at).is_some()
        };

        if let Some(set) = command.as_set() {
            let staged = set.content.staged_id().and_then(|id| self.staged.get(id).ok());
            let bytes = cost(&set.key, staged.map_or(set.value.len(), |staged| staged.bytes.len()));
            let current = (set.expiry == Expiry::Keep).then(|| find(&set.key)).flatten();
            let has_ttl = has_ttl(&set.key, set.expiry, current.map(|found| found.record.stamp));
            return Some(ProjectedEntry { key: &set.key, bytes, has_ttl });
        }

        // The key that is written, the key whose entry it starts from, and the offset of the new bytes.
        let (key, source, offset) = match command {
            Command::Copy(copy) => (&copy.to, &copy.from, None),
            Command::Rename(moved) if moved.to.namespace() != moved.from.namespace() => {
                (&moved.to, &moved.from, None)
            }
            Command::SetRange(edit) if edit.offset != SetRange::AT_END => {
                (&edit.key, &edit.key, Some(edit.offset))
            }
            Command::SetBit(edit) => (&edit.key, &edit.key, Some(edit.offset / 8)),
            Command::EditBitFields(edit) => {
                (&edit.key, &edit.key, edit.ops.iter().map(|op| op.needed_len() as u64).max())
            }
            _ if command.growth() != Growth::Data || command.nested().next().is_some() => return None,
            _ if command.overwritten_key().is_some() => return None,
            _ => command.written_keys().last().map(|key| (key, key, None))?,
        };

        let found = find(source);
        let old_bytes = found.as_ref().map_or_else(|| cost(key, 0), |found| entry_cost(&found.record));
        let added = command.bytes() as u64;
        let bytes = match offset {
            Some(offset) => old_bytes.max(cost(key, 0).saturating_add(offset).saturating_add(added)),
            None => old_bytes + added,
        };
        let has_ttl = has_ttl(key, Expiry::Keep, found.map(|found| found.record.stamp));
        Some(ProjectedEntry { key, bytes, has_ttl })
    }
}
