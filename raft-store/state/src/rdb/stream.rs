//! RDB encoding of streams and their consumer groups.
//!
//! Redis stores the entries in listpacks, each of which is a packed sequence of strings and integers. A
//! listpack begins with a *master entry*. The IDs of the other entries are relative to its ID, and they may
//! reuse its field names.

use std::collections::BTreeMap;

use quorate_primitives::codec::{DecodeError, Decoder, put_u64};
use quorate_primitives::integer::parse_integer;
use quorate_primitives::time::UnixTime;

use super::listpack::{PackedElements, PackedEncoding};
use super::strings::{SkipError, count, number, put_length, put_string, string};
use super::{DecodeBudget, skip_value, value_type};
use crate::collection::paged_list::PagedListBuilder;
use crate::collection::stream::group_tables::{
    ConsumerGroup, ConsumerTimes, GroupTables, NEVER, PENDING_HEAD_BYTES, PendingChanges, PendingEntry,
};
use crate::collection::stream::{EntryStream, ID_BYTES, StreamId};

const INVALID: DecodeError = DecodeError::Invalid("stream");
/// The flag of an entry that was deleted, but is still in its listpack.
const IS_DELETED: i64 = 1;
/// Marks an entry that has the same field names as the master entry.
const HAS_MASTER_FIELDS: i64 = 2;
/// The most entries that are written into one listpack.
const ENTRIES_MAX: usize = 100;
/// The entries-read value of a group that means "unknown". Redis then computes it.
const READ_UNKNOWN: u64 = u64::MAX;
/// The consumer that gets the pending entries which `XNACK` has released. In Redis they have no consumer,
/// and `XPENDING` shows this empty name for them. Their delivery time is 0, so any consumer can claim them
/// at once.
const RELEASED_CONSUMER: &[u8] = b"";

pub(super) fn read(
    value_type: u8,
    input: &mut Decoder,
    budget: &mut DecodeBudget,
) -> Result<EntryStream, DecodeError> {
    let mut stream = EntryStream::default();
    for _ in 0..count(input)? {
        let first = StreamId::from_item(&string(input, budget)?);
        let node = PackedElements::new(PackedEncoding::Listpack, string(input, budget)?)?;
        read_entries(&mut stream, first, node, budget)?;
    }
    number(input)?; // The length, which is derived from the entries.
    stream.last_id = id(input)?;
    stream.entries_added = stream.len() as u64;
    if value_type != value_type::STREAM {
        id(input)?; // The first ID, which is derived from the entries.
        stream.max_deleted_id = id(input)?;
        stream.entries_added = number(input)?;
    }
    for _ in 0..count(input)? {
        read_group(&mut stream.groups, value_type, input, budget)?;
    }
    if value_type >= value_type::STREAM_4 {
        skip_value::stream_producers(input).map_err(SkipError::into_decode_error)?;
    }
    Ok(stream)
}

fn id(input: &mut Decoder) -> Result<StreamId, DecodeError> {
    Ok(StreamId { ms: number(input)?, seq: number(input)? })
}

fn raw_id(input: &mut Decoder) -> Result<StreamId, DecodeError> {
    Ok(StreamId::from_item(&input.take(ID_BYTES)?))
}

/// Adds the entries of one listpack. It starts with the counts of live and deleted entries and the master
/// entry's field names.
fn read_entries(
    stream: &mut EntryStream,
    first: StreamId,
    mut node: PackedElements,
    budget: &mut DecodeBudget,
) -> Result<(), DecodeError> {
    let integer = |node: &mut PackedElements| parse_integer(&node.required_element()?).ok_or(INVALID);
    let all = integer(&mut node)?.checked_add(integer(&mut node)?).ok_or(INVALID)?;

    // The master field names are not charged here, because the listpack's size limits them. They are
    // charged for each entry that stores a copy of them.
    let mut names = PagedListBuilder::default();
    for _ in 0..integer(&mut node)? {
        names.push(&node.required_element()?);
    }
    let names = names.finish();
    // Skip the zero that ends the master entry.
    integer(&mut node)?;

    for _ in 0..all {
        let flags = integer(&mut node)?;
        let ms = integer(&mut node)?;
        let seq = integer(&mut node)?;
        let id = StreamId { ms: first.ms.wrapping_add_signed(ms), seq: first.seq.wrapping_add_signed(seq) };
        let is_live = flags & IS_DELETED == 0;

        let mut fields = PagedListBuilder::default();
        let mut push = |element: &[u8]| match is_live {
            true => budget.store_element(element).map(|()| fields.push(element)),
            false => Ok(()),
        };
        if flags & HAS_MASTER_FIELDS != 0 {
            for name in names.iter() {
                push(name)?;
                push(&node.required_element()?)?;
            }
        } else {
            for _ in 0..integer(&mut node)?.checked_mul(2).ok_or(INVALID)? {
                push(&node.required_element()?)?;
            }
        }
        // Skip `lp-count`, the number of listpack elements in the entry, with which Redis iterates backwards.
        integer(&mut node)?;

        if is_live {
            budget.store(ID_BYTES)?;
            stream.add_items(id, &fields.finish());
        }
    }

    if node.next_element()?.is_some() { Err(INVALID) } else { Ok(()) }
}

fn read_group(
    groups: &mut GroupTables,
    value_type: u8,
    input: &mut Decoder,
    budget: &mut DecodeBudget,
) -> Result<(), DecodeError> {
    let name = string(input, budget)?;
    budget.store(size_of::<u64>() + ID_BYTES + name.len())?;
    let group = groups.create(&name, id(input)?);
    let group = group.ok_or(DecodeError::Invalid("stream: a consumer group is duplicate"))?;
    if value_type != value_type::STREAM {
        number(input)?; // Entries read, which is derived from the last delivered ID.
    }

    // The delivery time and count of each pending entry. Its consumer follows later in the input.
    let mut delivered = BTreeMap::new();
    for _ in 0..count(input)? {
        budget.store(PENDING_HEAD_BYTES)?;
        if delivered.insert(raw_id(input)?, (input.u64()?, number(input)?)).is_some() {
            return Err(DecodeError::Invalid("stream: a pending entry is duplicate"));
        }
    }

    for _ in 0..count(input)? {
        let consumer = string(input, budget)?;
        let seen_ms = UnixTime::from_ms(input.u64()?);
        // Older formats have no active time, and Redis then takes the seen time.
        let active_ms =
            if value_type >= value_type::STREAM_3 { UnixTime::from_ms(input.u64()?) } else { seen_ms };
        let times = ConsumerTimes { seen_ms, active_ms: Some(active_ms).filter(|time_ms| *time_ms != NEVER) };
        budget.store(consumer.len() + 2 * size_of::<u64>())?;
        if !groups.touch_consumer(group, &consumer, times) {
            return Err(DecodeError::Invalid("stream: a consumer is duplicate"));
        }
        groups.change_pending(group, &read_owned(&consumer, &mut delivered, input, budget)?);
    }

    if value_type >= value_type::STREAM_5 {
        let released = read_owned(RELEASED_CONSUMER, &mut delivered, input, budget)?;
        if !released.is_empty() {
            groups.touch_consumer(group, RELEASED_CONSUMER, ConsumerTimes::at(UnixTime::ZERO, false));
            groups.change_pending(group, &released);
        }
    }

    // Every pending entry must belong to a consumer.
    if delivered.is_empty() { Ok(()) } else { Err(INVALID) }
}

/// Reads the IDs of a consumer's pending entries, and takes their delivery times and counts out of
/// `delivered`.
fn read_owned<'a>(
    consumer: &'a [u8],
    delivered: &mut BTreeMap<StreamId, (u64, u64)>,
    input: &mut Decoder,
    budget: &mut DecodeBudget,
) -> Result<PendingChanges<'a>, DecodeError> {
    let mut pending = PendingChanges::new();
    for _ in 0..count(input)? {
        // Each pending entry stores its consumer's name in two tables.
        budget.store(2 * consumer.len())?;
        let id = raw_id(input)?;
        let (delivered_ms, delivery_count) = delivered.remove(&id).ok_or(INVALID)?;
        pending.insert(
            id,
            Some(PendingEntry {
                id,
                delivered_ms: UnixTime::from_ms(delivered_ms),
                delivery_count,
                consumer,
            }),
        );
    }
    Ok(pending)
}

/// Writes a stream in the format of the value type `STREAM_2`, which Redis 7.0 introduced.
pub(super) fn put(out: &mut Vec<u8>, stream: &EntryStream) {
    let entries: Vec<_> = stream.iter().collect();
    put_length(out, entries.len().div_ceil(ENTRIES_MAX) as u64);
    for chunk in entries.chunks(ENTRIES_MAX) {
        let first = chunk[0].0;
        put_string(out, &first.to_bytes());
        let mut listpack = ListpackWriter::default();
        // The master entry: the numbers of live entries, deleted entries and field names, and a final zero.
        // It has no field names, because every entry is written with its own.
        for number in [chunk.len() as i64, 0, 0, 0] {
            listpack.put_integer(number);
        }

        for (id, fields) in chunk {
            let differences =
                [id.ms.wrapping_sub(first.ms), id.seq.wrapping_sub(first.seq)].map(u64::cast_signed);
            let count = fields.len() as i64;
            for number in [0, differences[0], differences[1], count / 2] {
                listpack.put_integer(number);
            }
            for element in fields.iter() {
                listpack.put_string(element);
            }
            // `lp-count`: the number of listpack elements in this entry, which are the four integers above
            // and the field names and values.
            listpack.put_integer(count + 4);
        }
        put_string(out, &listpack.finish());
    }

    put_length(out, entries.len() as u64);
    put_id(out, stream.last_id);
    put_id(out, entries.first().map_or(StreamId::ZERO, |(id, _)| *id));
    put_id(out, stream.max_deleted_id);
    put_length(out, stream.entries_added);

    put_length(out, stream.groups.count() as u64);
    for group in stream.groups.sorted() {
        put_group(out, group);
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn put_group(out: &mut Vec<u8>, group: ConsumerGroup<'_>) {
    put_string(out, group.name);
    put_id(out, group.last_delivered);
    put_length(out, READ_UNKNOWN);
    put_length(out, group.pending_len() as u64);
    for entry in group.pending_from(StreamId::ZERO) {
        out.extend_from_slice(&entry.id.to_bytes());
        put_u64(out, entry.delivered_ms.as_ms());
        put_length(out, entry.delivery_count);
    }
    put_length(out, group.consumer_count() as u64);
    for (consumer, times) in group.consumers() {
        put_string(out, consumer);
        put_u64(out, times.seen_ms.as_ms());
        put_length(out, group.pending_count(consumer) as u64);
        let own = group.pending_of(consumer, StreamId::ZERO);
        for entry in own {
            out.extend_from_slice(&entry.id.to_bytes());
        }
    }
}

/// A listpack that is being written.
#[derive(Default)]
struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    const HEAD_BYTES: usize = size_of::<u32>() + size_of::<u16>();

    /// Appends an integer: as one byte if it has 7 bits, and otherwise as `0xf4` and 8 bytes.
    fn put_integer(&mut self, number: i64) {
        let from = self.bytes.len();
        match u8::try_from(number) {
            Ok(small @ ..0x80) => self.bytes.push(small),
            _ => {
                self.bytes.push(0xf4);
                self.bytes.extend_from_slice(&number.to_le_bytes());
            }
        }
        self.put_back_length(from);
    }

    /// Appends a string, after a prefix with a length of 6, 12 or 32 bits.
    fn put_string(&mut self, string: &[u8]) {
        let from = self.bytes.len();
        match string.len() {
            len @ ..64 => self.bytes.push(0x80 | len as u8),
            len @ 64..4096 => self.bytes.extend([0xe0 | (len >> 8) as u8, len as u8]),
            len => {
                self.bytes.push(0xf0);
                self.bytes.extend_from_slice(&(len as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(string);
        self.put_back_length(from);
    }

    /// Appends the element's back length, which is read from right to left: 7-bit groups, with the high bit
    /// set on all but the first.
    fn put_back_length(&mut self, from: usize) {
        let len = self.bytes.len() - from;
        let more = [128, 16_383, 2_097_151, 268_435_455].iter().filter(|limit| len >= **limit).count();
        let groups = (0..=more).rev().map(|group| (len >> (7 * group)) as u8 & 0x7f);
        self.bytes.extend(groups.enumerate().map(|(at, group)| if at == 0 { group } else { group | 0x80 }));
        self.count += 1;
    }

    fn finish(self) -> Vec<u8> {
        let len = (Self::HEAD_BYTES + self.bytes.len() + 1) as u32;
        // `u16::MAX` means that the reader must count the elements.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&len.to_le_bytes()[..], &count.to_le_bytes(), &self.bytes, &[0xff]].concat()
    }
}
