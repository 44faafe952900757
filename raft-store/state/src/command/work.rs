//! Estimates the work of commands before they run (`docs/design/memory.md#resource-budgets`).
//!
//! *Work* is the number of stored bytes that a command compares, copies or decompresses. Unlike CPU time,
//! it is the same on every replica. A slow command delays the log on all replicas and cannot be stopped
//! halfway, so the state machine uses these upper limits to reject a transaction that is too costly, or to
//! postpone a command to a later log entry.
//!
//! The estimates leave out the work that is limited otherwise: by the size of the request, by the reply
//! budget (the bytes that a command may return), or because a command removes the elements that it visits.

use std::collections::BTreeMap;

use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    COMMAND_WORK_BYTES_MAX, DECIMAL_WORK_BYTES, ELEMENT_WORK_BYTES, VALUE_BYTES_CEILING, WORK_BYTES_MAX,
};

use super::{Command, Content, Growth, Rejection, Set};
use crate::collection::CollectionCall;
use crate::hyperloglog::REGISTERS;
use crate::map::{TtlMap, ValuePart};

impl Command {
    /// Returns the most work that the command does on this map, in bytes.
    pub fn work_bytes(&self, map: &TtlMap) -> usize {
        TxnWork::of(std::iter::once(self).chain(self.nested()), |key| map.scan_bytes(key)).total_bytes
    }

    /// Returns the most work of the command without its nested ones. `scan_bytes` returns the work of one
    /// pass over the value of a key, and is called only if that matters. That work is zero for an
    /// uncompressed string, which a command accesses in place, whereas it must decompress all of a
    /// compressed one.
    pub(super) fn own_work_bytes(&self, scan_bytes: impl FnOnce(&Key) -> usize) -> usize {
        match self {
            Self::OnCollection(on) => on.call.work_bytes(|| scan_bytes(&on.key)),
            // An earlier command of the transaction may have made the string as long as any.
            Self::Get(get) => get.part.work_bytes(|| scan_bytes(&get.key), || VALUE_BYTES_CEILING),
            Self::Incr(incr) => scan_bytes(&incr.key),
            Self::Append(append) => scan_bytes(&append.key),
            Self::SetBit(set) => scan_bytes(&set.key),
            Self::SetRange(set) => scan_bytes(&set.key),
            Self::EditBitFields(edit) => scan_bytes(&edit.key),
            Self::IncrFloat(incr) => scan_bytes(&incr.key).saturating_add(DECIMAL_WORK_BYTES),
            // A HyperLogLog is decoded into one byte per register.
            Self::PfAdd(add) => scan_bytes(&add.key).max(REGISTERS),
            Self::PfCount(count) => scan_bytes(&count.key).max(REGISTERS),
            // These commands count their work as they run, and are rejected before they exceed this limit.
            Self::Store(_) | Self::BitOp(_) | Self::PfMerge(_) => COMMAND_WORK_BYTES_MAX,
            _ => 0,
        }
    }

    /// Returns whether the work of the command can be more than zero.
    fn has_work(&self) -> bool {
        self.own_work_bytes(|_| 1) > 0
    }

    /// Returns by how much the command can increase the work of a later pass over a value that it writes.
    fn added_scan_bytes(&self, scan_bytes: impl Fn(&Key) -> usize) -> usize {
        match self {
            Self::Rename(rename) => scan_bytes(&rename.from),
            Self::Copy(copy) => scan_bytes(&copy.from),
            Self::OnCollection(on) if self.growth() == Growth::Data => added_by(&on.call),
            // The moved element may be of any length, but a later search compares at most as many of its
            // bytes as the search's own argument has. Only the fixed cost of an element is therefore added.
            Self::MoveElement(_) | Self::MoveMember(_) => ELEMENT_WORK_BYTES,
            Self::Store(_) => COMMAND_WORK_BYTES_MAX,
            _ => self.as_set().map_or(0, stored_scan_bytes),
        }
    }
}

fn added_by(call: &CollectionCall) -> usize {
    // A sorted set stores each member twice.
    2 * call.bytes() + call.arguments.len() * ELEMENT_WORK_BYTES
}

/// Returns the work of one pass over the value that `set` stores. An uncompressed string counts as zero. A
/// staged value was sent ahead in chunks and is not in the command, so it counts as the largest string.
fn stored_scan_bytes(set: &Set) -> usize {
    match &set.content {
        Content::Collection(collection) => collection.scan_bytes(),
        Content::Compressed(_) => set.content.uncompressed_len(&set.value).unwrap_or(0),
        Content::Staged(_) => VALUE_BYTES_CEILING,
        _ => 0,
    }
}

impl ValuePart {
    /// Returns the most work of reading this part, in addition to copying it. `len` returns an upper bound on
    /// the length of a string.
    #[inline]
    pub(crate) fn work_bytes(
        &self,
        scan_bytes: impl FnOnce() -> usize,
        len: impl FnOnce() -> usize,
    ) -> usize {
        match self {
            Self::Bits(read) => scan_bytes().saturating_add(read.work_bytes(len())),
            Self::Call(call) => call.work_bytes(scan_bytes),
            Self::Range(_) | Self::DryRun(_) | Self::Preview => scan_bytes(),
            Self::Full
            | Self::Metadata
            | Self::UnixTime
            | Self::IfLock
            | Self::UnlessLarge
            | Self::Speculative
            | Self::UpTo(_) => 0,
        }
    }
}

/// The most work of a list of commands that run atomically.
#[derive(Debug, Default)]
pub(super) struct TxnWork {
    total_bytes: usize,
    /// The work of the most expensive command.
    largest_bytes: usize,
}

impl TxnWork {
    /// Adds up the work of `commands`, each on the largest values that the earlier ones can leave behind.
    /// `stored` returns the work of one pass over the value that a key has before the first command.
    pub(super) fn of<'a>(
        commands: impl Iterator<Item = &'a Command> + Clone,
        stored: impl Fn(&Key) -> usize,
    ) -> Self {
        let mut work = Self::default();
        if !commands.clone().any(Command::has_work) {
            return work;
        }
        let mut grown: BTreeMap<&Key, usize> = BTreeMap::new();
        for command in commands {
            let scan_bytes = |key: &Key| grown.get(key).copied().unwrap_or_else(|| stored(key));
            let bytes = command.own_work_bytes(scan_bytes);
            work.total_bytes = work.total_bytes.saturating_add(bytes);
            work.largest_bytes = work.largest_bytes.max(bytes);
            let added = command.added_scan_bytes(scan_bytes);
            for key in command.written_keys().filter(|_| added > 0) {
                let bytes = grown.entry(key).or_insert_with(|| stored(key));
                *bytes = bytes.saturating_add(added);
            }
        }
        work
    }

    /// Checks that the commands are cheap enough to be applied from the log. Twice the work of the most
    /// expensive command is allowed in addition to the limit, so a list of one or two commands always
    /// passes, however large their values are.
    ///
    /// # Errors
    /// [`Rejection::TooCostly`] if the commands could do too much work.
    pub(super) fn check(&self) -> Result<(), Rejection> {
        let allowed = WORK_BYTES_MAX.saturating_add(self.largest_bytes.saturating_mul(2));
        if self.total_bytes > allowed { Err(Rejection::TooCostly) } else { Ok(()) }
    }
}
