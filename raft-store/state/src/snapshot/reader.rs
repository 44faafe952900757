//! Turns chunks into a map, on several threads. Each thread builds the tables of some slots from the chunks
//! that contain them.

use std::ops::Range;

use bytes::Bytes;

use super::header::{self, Header};
use super::slot_builder::{SnapshotPart, Span};
use quorate_base::blocking::side_by_side;
use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;
use crate::map::{Due, DueIndex, Frozen, Slots, TtlMap};
use quorate_base::slot::SLOTS;

/// Returns the map that a snapshot of `chunks` chunks holds. `chunk` gets the number of a chunk, from 0, and
/// replaces the content of a buffer with that chunk. `readers` threads share the work. Everything in the
/// chunks is checked: chunks that no map can have written cause an error. Only the values of the `exempt`
/// keys may be invalid: an operator has marked those for removal.
///
/// # Errors
/// If the chunks hold no valid map, or if `chunk` fails.
pub fn read<E>(
    readers: u32,
    chunks: u32,
    exempt: &[Key],
    chunk: impl Fn(u32, &mut Vec<u8>) -> Result<(), E> + Sync,
) -> Result<TtlMap, E>
where
    E: From<DecodeError> + Send,
{
    if chunks == 0 {
        return Err(DecodeError::Invalid("snapshot header").into());
    }
    let mut buffer = Vec::new();
    chunk(0, &mut buffer)?;
    let header = header::decode(Decoder::new(Bytes::from(buffer)))?;
    let parts = side_by_side(shares(readers, 1..chunks, &chunk)?, |share| {
        let (mut part, mut buffer) = (SnapshotPart::new(&header, exempt, share.span), Vec::new());
        for number in share.chunks.start..chunks {
            chunk(number, &mut buffer)?;
            let went_past = part.push(&buffer)?;
            // All chunks before the next share are read, so that entries out of order are always detected.
            if went_past && number >= share.chunks.end {
                break;
            }
        }
        Ok::<_, E>(part.finish())
    });
    Ok(joined(header, parts.into_iter().collect::<Result<_, E>>()?)?)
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

/// The work of one reader: the entries of some slots. They begin in these chunks, and may end in later ones.
struct Share {
    chunks: Range<u32>,
    span: Span,
}

/// Divides the chunks into shares with about as many chunks each. The slot that a chunk begins with belongs
/// to the share before, which may hold the slot's first entries.
fn shares<E: From<DecodeError>>(
    readers: u32,
    chunks: Range<u32>,
    chunk: impl Fn(u32, &mut Vec<u8>) -> Result<(), E>,
) -> Result<Vec<Share>, E> {
    let count = chunks.len() as u32;
    let readers = readers.clamp(1, count.max(1));
    let (mut shares, mut buffer) = (Vec::new(), Vec::new());
    let (mut start, mut after) = (chunks.start, None);
    for reader in 1..readers {
        let next = chunks.start + (u64::from(count) * u64::from(reader) / u64::from(readers)) as u32;
        chunk(next, &mut buffer)?;
        let through = SnapshotPart::first_slot(&buffer)?;
        shares.push(Share { chunks: start..next, span: Span { after, through } });
        (start, after) = (next, Some(through));
    }
    shares.push(Share { chunks: start..chunks.end, span: Span { after, through: SLOTS - 1 } });
    Ok(shares)
}

/// Joins all parts into one map. Fails unless they have as many entries as the header says.
fn joined(header: Header, parts: Vec<(Slots, Vec<Due>)>) -> Result<TtlMap, DecodeError> {
    let Header { head, items, removed, txns, .. } = header;
    let mut parts = parts.into_iter();
    let (mut slots, mut due) = parts.next().unwrap_or_default();
    for (more, more_due) in parts {
        slots.extend(more);
        due.extend(more_due);
    }
    if slots.items() != items {
        return Err(DecodeError::Invalid("number of entries"));
    }
    removed.into_iter().for_each(|(slot, version)| slots.note_removed(slot, version));
    Ok(TtlMap::from_parts(Frozen { head, slots, txns }, DueIndex::of(due)))
}
