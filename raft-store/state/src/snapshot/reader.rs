//! Snapshot deserialisation: builds a map from chunks on several threads.
//!
//! The header is read first. The entries are ordered by slot, so the remaining chunks are divided among the
//! threads, and each builds the tables of one range of slots. Those tables are then merged into one map.

use std::ops::Range;

use quorate_primitives::blocking::parallel_map;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_primitives::slot::SLOTS;

use super::header::{Header, HeaderReader};
use super::slot_builder::{LoadedSlots, SlotRangeLoader, Span};
use crate::map::{ExpiryIndex, FrozenMap, TtlMap};

/// Loads a map from a snapshot of `chunks` chunks, using `readers` threads. The callback `chunk` fills a
/// buffer with the chunk of the given number, counted from 0. All data is validated, except the values of the
/// `exempt` keys, which an operator has marked for removal.
///
/// # Errors
/// If the chunks are not a valid map, or if `chunk` fails.
pub fn read<E>(
    readers: u32,
    chunks: u32,
    exempt: &[Key],
    chunk: impl Fn(u32, &mut Vec<u8>) -> Result<(), E> + Sync,
) -> Result<TtlMap, E>
where
    E: From<DecodeError> + Send,
{
    let mut header_reader = HeaderReader::default();
    let mut buffer = Vec::new();
    let mut first = 0;
    let header = loop {
        if first == chunks {
            return Err(DecodeError::Invalid("snapshot header").into());
        }
        chunk(first, &mut buffer)?;
        first += 1;
        if let Some(header) = header_reader.push(&buffer)? {
            break header;
        }
    };

    let parts = parallel_map(split_into_tasks(readers, first..chunks, &chunk)?, |task| {
        let mut loader = SlotRangeLoader::new(&header, exempt, task.span);
        let mut buffer = Vec::new();
        for number in task.chunks.start..chunks {
            chunk(number, &mut buffer)?;
            let went_past = loader.push(&buffer)?;
            // Never stop before the chunk at which the next task starts. Otherwise an out-of-order entry
            // could end this task early, and no task would check the chunks in between.
            if went_past && number >= task.chunks.end {
                break;
            }
        }
        Ok::<_, E>(loader.finish())
    });

    Ok(merge_into_map(header, parts.into_iter().collect::<Result<_, E>>()?)?)
}

/// Reads a map like [`read`], from chunks in memory.
///
/// # Errors
/// If the chunks hold no valid map.
pub fn read_all(readers: u32, chunks: &[Vec<u8>]) -> Result<TtlMap, DecodeError> {
    read(readers, chunks.len() as u32, &[], |number, chunk| {
        chunk.clone_from(&chunks[number as usize]);
        Ok(())
    })
}

/// One reader's work: a range of slots whose entries begin in these chunks, and may end in later ones.
struct ReadTask {
    chunks: Range<u32>,
    /// The slots to load: those above `after`, up to and including `through`.
    span: Span,
}

/// Divides the chunks evenly among the readers. The entries of a slot may span the boundary between two
/// tasks. The slot with which a task's first chunk begins is therefore loaded by the previous task, which
/// reads on into that chunk.
fn split_into_tasks<E: From<DecodeError>>(
    readers: u32,
    chunks: Range<u32>,
    chunk: impl Fn(u32, &mut Vec<u8>) -> Result<(), E>,
) -> Result<Vec<ReadTask>, E> {
    let count = chunks.len() as u32;
    let readers = readers.clamp(1, count.max(1));
    let mut tasks: Vec<ReadTask> = Vec::new();
    let mut buffer = Vec::new();
    let mut start = chunks.start;
    let mut after = None;
    for reader in 1..readers {
        let next = chunks.start + (u64::from(count) * u64::from(reader) / u64::from(readers)) as u32;
        chunk(next, &mut buffer)?;
        let through = SlotRangeLoader::first_slot(&buffer)?;
        if let Some(last) = tasks.last_mut().filter(|last| last.span.through == through) {
            // This boundary is in the same large slot as the previous one. A task between them would have
            // no slots to load, so the previous task is extended instead.
            last.chunks.end = next;
        } else {
            tasks.push(ReadTask { chunks: start..next, span: Span { after, through } });
        }
        start = next;
        after = Some(through);
    }
    tasks.push(ReadTask { chunks: start..chunks.end, span: Span { after, through: SLOTS - 1 } });
    Ok(tasks)
}

/// Merges the loaded slot ranges into a map. Fails if the entry count differs from the header's.
fn merge_into_map(header: Header, parts: Vec<LoadedSlots>) -> Result<TtlMap, DecodeError> {
    let Header { head, keys, removed, txns, incoming, invalidations, staged, sessions, .. } = header;
    let mut parts = parts.into_iter();
    let LoadedSlots { mut slots, mut records, mut expiry_times } = parts.next().unwrap_or_default();
    for more in parts {
        slots.extend(more.slots);
        records.extend(more.records);
        expiry_times.extend(more.expiry_times);
    }

    if slots.key_count() + records.key_count() != keys {
        return Err(DecodeError::Invalid("number of entries"));
    }
    for (slot, version) in removed {
        slots.record_tombstone(slot, version);
    }
    let state = FrozenMap { header: head, slots, records, txns, incoming, invalidations, sessions, staged };
    Ok(TtlMap::from_parts(state, ExpiryIndex::from_items(expiry_times)))
}
