//! The storage of a change buffer: changes that are packed into chunks, at 17 bytes each besides their keys.
//!
//! A chunk has the full numbers of its first change, and each change has only its differences from them. A
//! change whose differences do not fit begins a new chunk. The oldest changes are dropped a chunk at a time.

use std::collections::VecDeque;

use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::time::GroupTime;
use quorate_state::map::{ChangeKind, ChangeRecord, RemovalCause, Revision};

use super::{ChangePosition, PositionedChange};
use crate::limits::{CHANGE_CHUNK_BYTES_MAX, CHANGE_CHUNKS_MIN};

/// The first byte of a change's subject. A key follows, or for `OTHER`, an index into [`Chunk::others`].
const PUT: u8 = 0;
const DELETE: u8 = 1;
const EXPIRE: u8 = 2;
const EVICT: u8 = 3;
const OTHER: u8 = 4;

// Offsets within a chunk have 16 bits.
const _: () = assert!(CHANGE_CHUNK_BYTES_MAX <= u16::MAX as usize);

/// The changes of one group, oldest first.
#[derive(Debug, Default)]
pub(super) struct ChangeHistory {
    full: VecDeque<Chunk>,
    full_bytes: usize,
    /// The newest changes. A full chunk is an exact copy of this one, which keeps its capacity.
    open: Chunk,
}

#[derive(Debug, Clone, Default)]
struct Chunk {
    first: Numbers,
    heads: Vec<Head>,
    subjects: Vec<u8>,
    /// The changes that do not affect a single key.
    others: Vec<ChangeKind>,
    /// The memory that the changes take.
    bytes: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct Numbers {
    position: ChangePosition,
    version: u64,
    revision: u64,
    time_ms: u64,
}

/// The differences of a change's [`Numbers`] from the chunk's first, and the offset of its subject.
#[derive(Debug, Clone, Copy, Default)]
struct Head {
    version: i32,
    time_ms: u32,
    index: u16,
    item: i16,
    revision: u16,
    subject: u16,
}

/// One change in a history.
#[derive(Debug, Clone, Copy)]
pub(super) struct PackedChange<'a> {
    chunk: &'a Chunk,
    at: usize,
}

impl ChangeHistory {
    /// Adds a change to a history that may take `bytes_max`.
    pub(super) fn push(&mut self, position: ChangePosition, change: ChangeRecord, bytes_max: usize) {
        let ChangeRecord { kind, version, revision: Revision(revision), time_ms } = change;
        let numbers = Numbers { position, version, revision, time_ms: time_ms.as_ms() };

        let has_room =
            (1..CHANGE_CHUNK_BYTES_MAX.min(bytes_max / CHANGE_CHUNKS_MIN)).contains(&self.open.bytes);
        let head = self.open.head_of(&numbers).filter(|_| has_room).unwrap_or_else(|| {
            self.begin_chunk(numbers);
            Head::default()
        });
        self.open.push(head, kind);
    }

    fn begin_chunk(&mut self, first: Numbers) {
        if !self.open.heads.is_empty() {
            self.full_bytes += size_of::<Chunk>() + self.open.bytes;
            self.full.push_back(self.open.clone());
        }

        self.open.heads.clear();
        self.open.subjects.clear();
        self.open.others.clear();
        self.open.bytes = 0;
        self.open.first = first;
    }

    /// Drops the oldest changes until the rest fits, but never the open chunk. Returns the position of the
    /// last one that it has dropped.
    pub(super) fn shrink_to(&mut self, bytes_max: usize) -> Option<ChangePosition> {
        let mut dropped = None;
        while self.full_bytes + self.open.bytes > bytes_max
            && let Some(oldest) = self.full.pop_front()
        {
            self.full_bytes -= size_of::<Chunk>() + oldest.bytes;
            dropped = oldest.heads.last().map(|head| oldest.position(head));
        }
        dropped
    }

    /// Returns the changes after a position.
    pub(super) fn after(&self, after: ChangePosition) -> impl DoubleEndedIterator<Item = PackedChange<'_>> {
        let first = self.full.partition_point(|chunk| chunk.first.position <= after).saturating_sub(1);
        self.full.range(first..).chain([&self.open]).flat_map(move |chunk| {
            let from = chunk.heads.partition_point(|head| chunk.position(head) <= after);
            (from..chunk.heads.len()).map(move |at| PackedChange { chunk, at })
        })
    }
}

impl Chunk {
    /// Returns the head of the next change, or `None` if a difference does not fit.
    fn head_of(&self, next: &Numbers) -> Option<Head> {
        let first = &self.first;
        Some(Head {
            version: next.version.checked_signed_diff(first.version)?.try_into().ok()?,
            time_ms: next.time_ms.checked_sub(first.time_ms)?.try_into().ok()?,
            index: next.position.index.checked_sub(first.position.index)?.try_into().ok()?,
            item: next.position.item.checked_signed_diff(first.position.item)?.try_into().ok()?,
            revision: next.revision.checked_sub(first.revision)?.try_into().ok()?,
            subject: self.subjects.len().try_into().ok()?,
        })
    }

    fn position(&self, head: &Head) -> ChangePosition {
        let ChangePosition { index, item } = self.first.position;
        ChangePosition {
            index: index + u64::from(head.index),
            item: item.wrapping_add_signed(head.item.into()),
        }
    }

    fn push(&mut self, head: Head, kind: ChangeKind) {
        self.heads.push(head);
        self.bytes += size_of::<Head>();

        let other = (self.others.len() as u16).to_be_bytes();
        let (tag, subject) = match &kind {
            ChangeKind::Put(key) => (PUT, key.as_bytes()),
            ChangeKind::Removed(key, RemovalCause::Delete) => (DELETE, key.as_bytes()),
            ChangeKind::Removed(key, RemovalCause::Expire) => (EXPIRE, key.as_bytes()),
            ChangeKind::Removed(key, RemovalCause::Evict) => (EVICT, key.as_bytes()),
            ChangeKind::Flushed(..) | ChangeKind::Invalidated(..) | ChangeKind::AcquiredSlots(..) => {
                (OTHER, &other[..])
            }
        };
        self.subjects.push(tag);
        self.subjects.extend_from_slice(subject);
        self.bytes += 1 + subject.len();

        if tag == OTHER {
            let name = if let ChangeKind::Invalidated(what, _) = &kind { what.name().len() } else { 0 };
            self.bytes += size_of::<ChangeKind>() + name;
            self.others.push(kind);
        }
    }
}

impl<'a> PackedChange<'a> {
    pub(super) fn revision(&self) -> Revision {
        Revision(self.chunk.first.revision + u64::from(self.head().revision))
    }

    /// Returns the key as [`Key::as_bytes`] does, or else the change that does not affect a single key.
    pub(super) fn subject(&self) -> Result<&'a [u8], &'a ChangeKind> {
        match self.tagged_subject() {
            (OTHER, &[high, low]) => Err(&self.chunk.others[usize::from(u16::from_be_bytes([high, low]))]),
            (_, key) => Ok(key),
        }
    }

    pub(super) fn unpack(&self) -> PositionedChange {
        let kind = self.subject().map_or_else(ChangeKind::clone, |stored| {
            let (namespace, user_key) = stored.split_first_chunk().expect("a key has a namespace");
            let key = Key::new(NamespaceId::from_be_bytes(*namespace), user_key).expect("this was a key");
            match self.tagged_subject().0 {
                PUT => ChangeKind::Put(key),
                DELETE => ChangeKind::Removed(key, RemovalCause::Delete),
                EXPIRE => ChangeKind::Removed(key, RemovalCause::Expire),
                _ => ChangeKind::Removed(key, RemovalCause::Evict),
            }
        });

        let (first, head) = (&self.chunk.first, self.head());
        let change = ChangeRecord {
            kind,
            version: first.version.wrapping_add_signed(head.version.into()),
            revision: self.revision(),
            time_ms: GroupTime::from_ms(first.time_ms + u64::from(head.time_ms)),
        };
        PositionedChange { position: self.chunk.position(head), change }
    }

    fn head(&self) -> &'a Head {
        &self.chunk.heads[self.at]
    }

    fn tagged_subject(&self) -> (u8, &'a [u8]) {
        let Chunk { heads, subjects, .. } = self.chunk;
        let start = usize::from(self.head().subject);
        let end = heads.get(self.at + 1).map_or(subjects.len(), |next| next.subject.into());
        (subjects[start], &subjects[start + 1..end])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_primitives::limits::KEY_BYTES_MAX;
    use quorate_state::map::SlotSet;

    use super::*;

    fn kinds() -> impl Strategy<Value = ChangeKind> {
        let lengths = prop_oneof![50 => 0..50_usize, 1 => Just(KEY_BYTES_MAX)];
        let key =
            (0..3_u16, lengths).prop_map(|(namespace, len)| Key::new(namespace, &vec![4; len]).unwrap());
        let causes =
            prop::sample::select(vec![RemovalCause::Delete, RemovalCause::Expire, RemovalCause::Evict]);
        prop_oneof![
            key.clone().prop_map(ChangeKind::Put),
            (key, causes).prop_map(|(key, cause)| ChangeKind::Removed(key, cause)),
            (0..9_u16).prop_map(|namespace| ChangeKind::Flushed(Some(namespace), SlotSet::all())),
        ]
    }

    /// Mostly small numbers, and some around the limits of a head's fields.
    fn numbers() -> impl Strategy<Value = u64> {
        let near = |limit: u64| limit - 2..limit + 2;
        prop_oneof![60 => 0..3_u64, 1 => near(1 << 15), 1 => near(1 << 16), 1 => near(1 << 31), 1 => near(1 << 32)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn history_returns_every_change_after_those_that_it_has_dropped(
            steps in prop::collection::vec((kinds(), [numbers(), numbers(), numbers(), numbers(), numbers()]), 1..100),
            bytes_max in prop::sample::select(vec![0, 2000, 1 << 30]),
        ) {
            let (mut history, mut all) = (ChangeHistory::default(), Vec::new());
            let (mut position, mut dropped) = (ChangePosition::default(), ChangePosition::default());
            for (kind, [entries, items, version, revision, time_ms]) in steps {
                let items = items.min(1 << 16) as u32;
                position = match entries {
                    0 => ChangePosition { item: position.item + items + 1, ..position },
                    _ => ChangePosition { index: position.index + entries, item: items },
                };
                let change =
                    ChangeRecord { kind, version, revision: Revision(revision), time_ms: GroupTime::from_ms(time_ms) };
                all.push(PositionedChange { position, change: change.clone() });

                history.push(position, change, bytes_max);
                dropped = history.shrink_to(bytes_max).unwrap_or(dropped);
                prop_assert!(history.full.is_empty() || history.full_bytes + history.open.bytes <= bytes_max);
            }

            for after in all.iter().map(|change| change.position).filter(|after| *after > dropped).chain([dropped]) {
                let expected = all.iter().filter(|change| change.position > after).cloned();
                prop_assert!(history.after(after).map(|change| change.unpack()).eq(expected));
            }
        }
    }
}
