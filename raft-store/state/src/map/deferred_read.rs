//! The read path for clients' reads, which keeps expensive work out from under the map's lock.
//!
//! A read is *heavy* if it would process much of a large collection, or decompress or scan a long string.
//! Such a read is *deferred*: `get_or_defer` returns a cheap copy-on-write clone of the value, and for a
//! collection a `DeferredRead` that describes the remaining work. The caller finishes the read with the
//! methods of `Entry` below, after it has released the lock. `get_many` does the same for a batch of keys.
//!
//! Commands in the log never defer their reads, so deferring does not affect the replicated state.

use std::borrow::{Borrow, Cow};

use bytes::Bytes;
use quorate_primitives::NodeId;
use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{HEAVY_READ_BYTES, HEAVY_STRING_BYTES, READ_WORK_BYTES_MAX};
use quorate_primitives::time::{GroupTime, UnixTime};
use serde::{Deserialize, Serialize};

use super::lookup::{PREFETCH_BATCH, PREFETCH_MAP_BYTES_MIN, PREFETCH_MIN};
use super::{Entry, FoundRecord, KeyLocation, Lookup, Position, TtlMap, ValuePart};
use crate::collection::{CollectionCall, CollectionReply, Selection};
use crate::command::{Content, Rejection};
use crate::reply_budget::ReplyBudget;

/// The first byte of an encoded [`DeferredRead`]. No encoded [`CollectionReply`] begins with it.
const DEFERRED: u8 = u8::MAX;

/// The work that remains of a deferred [`ValuePart::Call`]. It is encoded into the entry's value, where the
/// reply would otherwise be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeferredRead {
    /// The command must be executed on the entry's collection.
    Call,
    /// The reply consists of these elements of the entry's collection, which was read from this key.
    Range(Key, Selection),
    /// The collection has stayed on another node, from which the reply must be fetched piece by piece. The
    /// entry has no elements.
    Remote(ViewHandle),
    /// Like `Call`, for a command that needs the leader's wall clock, which showed this time.
    CallAt(UnixTime),
}

/// Identifies a frozen view (a point-in-time copy) from which a node serves the pieces of a range read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewHandle {
    /// The node that has the view.
    pub node: NodeId,
    /// That node's ID for the view.
    pub id: u64,
    /// The number of elements in the reply.
    pub count: usize,
}

impl DeferredRead {
    /// Returns the value of an entry for which [`Entry::deferred`] returns this.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![DEFERRED];
        put_value(&mut out, self);
        out.into()
    }
}

/// A request for a part of a key's value.
pub trait KeyRead {
    /// Returns the key.
    fn key(&self) -> &Key;
    /// Returns the part.
    fn part(&self) -> &ValuePart;
}

impl<K: Borrow<Key>> KeyRead for (K, ValuePart) {
    fn key(&self) -> &Key {
        self.0.borrow()
    }

    fn part(&self) -> &ValuePart {
        &self.1
    }
}

impl TtlMap {
    /// Returns the work of one pass over the value of a key, as the number of stored bytes to process. A
    /// string counts only if it is compressed, because a command must then decompress all of it.
    pub(crate) fn scan_bytes(&self, key: &Key) -> usize {
        let Some(found) = self.view().visible(KeyLocation::of(key)) else { return 0 };
        match found.collection() {
            Some(collection) => collection.scan_bytes(),
            None if found.record.is_compressed => found.uncompressed_len() as usize,
            None => 0,
        }
    }

    /// Like [`Self::get_part`], but does little work whatever the size of the value. The reader must pass the
    /// entry to [`Entry::call_reply`] or, if it is compressed, to [`Entry::decompress_part`].
    pub fn get_or_defer(&self, key: &Key, part: &ValuePart) -> Lookup {
        self.get_or_defer_at(KeyLocation::of(key), key, part, || self.time_ms())
    }

    #[inline(always)]
    fn get_or_defer_at(
        &self,
        at: KeyLocation<'_>,
        key: &Key,
        part: &ValuePart,
        clock: impl Fn() -> GroupTime,
    ) -> Lookup {
        // A speculative read returns the small value that a prepared transaction is about to write (its
        // *intent*). The reader's own commit later checks the version.
        if matches!(part, ValuePart::Speculative)
            && self.txns.has_locked_keys()
            && let Some(intent) = self.txns.small_intent(key)
        {
            return intent;
        }
        if matches!(part, ValuePart::UnixTime) {
            // Only `get_part` adds the offset from group time to Unix time. This part has no value, so it is
            // never heavy.
            return self.get_part(key, part);
        }
        if let ValuePart::Call(call) = part
            && call.needs_unix_time()
        {
            // The wall clock in the log is that of the last entry, which is old in an idle group.
            let wall_ms = self.wall_ms().plus_ms(clock().ms_since(self.time_ms()));
            return self.view().look_up(at, |found| read_or_defer_at(found, key, part, wall_ms));
        }
        self.view().look_up(at, |found| read_or_defer(found, key, part))
    }

    /// Executes `reads` in order, like [`Self::get_or_defer`], and passes each result with its key's
    /// position to `on_result`. This is faster than single lookups because of prefetching.
    ///
    /// Stops early when `on_result` returns `false`, after [`READ_WORK_BYTES_MAX`] of work, or before the
    /// results exceed `bytes_max`. At least one read is always executed.
    ///
    /// `clock` returns the leader's current time, from which the stream commands compute idle times.
    #[inline]
    pub fn get_many<R: KeyRead>(
        &self,
        reads: &[R],
        bytes_max: usize,
        clock: impl Fn() -> GroupTime,
        mut on_result: impl FnMut(&R, &mut Lookup, Position) -> bool,
    ) {
        let mut bytes = 0;
        let mut work_bytes = 0;
        let mut locations = Vec::new();

        for (index, read) in reads.iter().enumerate() {
            if index % PREFETCH_BATCH == 0 && reads.len() >= PREFETCH_MIN {
                self.locate(
                    reads[index..].iter().take(PREFETCH_BATCH).map(|read| Some(read.key())),
                    &mut locations,
                );
            }

            let key = read.key();
            let part = read.part();
            let at = locations
                .get(index % PREFETCH_BATCH)
                .copied()
                .flatten()
                .unwrap_or_else(|| KeyLocation::of(key));
            let mut found = self.get_or_defer_at(at, key, part, &clock);

            if let Lookup::Hit(entry) = &found {
                bytes += entry.unshared_bytes();
                if bytes > bytes_max && index > 0 {
                    return;
                }
            }

            let len = || if let Lookup::Hit(entry) = &found { entry.len as usize } else { 0 };
            work_bytes += part.work_bytes(|| self.scan_bytes(key).min(HEAVY_STRING_BYTES), len);
            if !on_result(read, &mut found, Position { slot: at.slot, hash: at.hash })
                || work_bytes > READ_WORK_BYTES_MAX
            {
                return;
            }
        }
    }

    /// Prefetches up to [`PREFETCH_BATCH`] keys into the CPU's cache, and fills `locations` with their
    /// slots and hashes. Leaves `locations` empty if there are too few keys, or the map is too small, for
    /// prefetching to pay off.
    pub(super) fn locate<'k>(
        &self,
        keys: impl ExactSizeIterator<Item = Option<&'k Key>>,
        locations: &mut Vec<Option<KeyLocation<'k>>>,
    ) {
        locations.clear();
        if keys.len() >= PREFETCH_MIN && self.keyspace.slots().bytes() >= PREFETCH_MAP_BYTES_MIN {
            locations.extend(keys.map(|key| key.map(KeyLocation::of)));
            self.keyspace.slots().prefetch(locations);
        }
    }
}

#[inline]
fn read_or_defer(found: &FoundRecord<'_>, key: &Key, part: &ValuePart) -> Entry {
    if let ValuePart::Call(call) = part
        && let Some(collection) = found.collection()
    {
        let stored_bytes = found.record.value_len;
        let (value, included) = match call.try_light_read(&collection, stored_bytes) {
            Some(reply) => (reply.encode(), collection.kind().empty()),
            None => {
                let range =
                    call.select(&collection).map(|selection| DeferredRead::Range(key.clone(), selection));
                (range.unwrap_or(DeferredRead::Call).encode(), collection.into_owned())
            }
        };
        return found.record.to_entry(value, stored_bytes as u64, Content::Collection(included));
    }
    if matches!(part, ValuePart::Range(_) | ValuePart::Bits(_)) && is_heavy_string_read(found, part) {
        return found.to_entry();
    }
    found.to_part(part, &mut ReplyBudget::default())
}

fn is_heavy_string_read(found: &FoundRecord<'_>, part: &ValuePart) -> bool {
    let len = found.uncompressed_len() as usize;
    let is_long_scan = matches!(part, ValuePart::Bits(read) if read.work_bytes(len) > HEAVY_READ_BYTES);
    !found.record.is_collection && len > HEAVY_STRING_BYTES && (found.record.is_compressed || is_long_scan)
}

/// Like [`read_or_defer`], for a command that needs the leader's wall clock. If the command is deferred, the
/// entry carries that time to the reader.
fn read_or_defer_at(found: &FoundRecord<'_>, key: &Key, part: &ValuePart, wall_ms: UnixTime) -> Entry {
    let mut entry = read_or_defer(found, key, &part.at_unix_time(wall_ms));
    if entry.deferred() == Some(DeferredRead::Call) {
        entry.value = DeferredRead::CallAt(wall_ms).encode();
    }
    entry
}

impl Entry {
    /// Returns `call` with the time at which the entry was read, if the call needs one.
    fn deferred_call<'c>(&self, call: &'c CollectionCall) -> Cow<'c, CollectionCall> {
        match self.deferred() {
            Some(DeferredRead::CallAt(wall_ms)) => call.at_unix_time(wall_ms),
            _ => Cow::Borrowed(call),
        }
    }

    fn is_deferred(&self) -> bool {
        matches!(self.content, Content::Collection(_)) && self.value.first() == Some(&DEFERRED)
    }

    /// Returns the remaining work if the entry is the result of a heavy collection command.
    pub fn deferred(&self) -> Option<DeferredRead> {
        if self.is_deferred() { Decoder::new(self.value.slice(1..)).value().ok() } else { None }
    }

    /// Returns the reply to the command with which the entry was read, and executes the command if it was
    /// deferred.
    ///
    /// # Errors
    /// If the reply is corrupt or at another node.
    pub fn call_reply(self, call: &CollectionCall) -> Result<CollectionReply, DecodeError> {
        match (self.deferred(), &self.content) {
            (
                Some(DeferredRead::Call | DeferredRead::CallAt(_) | DeferredRead::Range(..)),
                Content::Collection(collection),
            ) => {
                let reply =
                    self.deferred_call(call).execute_read(Some(collection), &mut ReplyBudget::default());
                Ok(reply.unwrap_or_else(CollectionReply::Rejected))
            }
            _ => CollectionReply::decode(self.value),
        }
    }

    /// Replaces a deferred command with its encoded reply, and drops the collection's elements.
    pub fn execute_deferred(&mut self, call: &CollectionCall) {
        let call = self.deferred_call(call);
        if self.is_deferred()
            && let Content::Collection(collection) = &mut self.content
        {
            let reply = call.execute_read(Some(&*collection), &mut ReplyBudget::default());
            self.value = reply.unwrap_or_else(CollectionReply::Rejected).encode();
            *collection = collection.kind().empty();
        }
    }

    /// Returns the work of the collection command that the read has deferred, apart from copying its reply.
    pub fn deferred_work_bytes(&self, part: &ValuePart) -> usize {
        match (&self.content, part) {
            (Content::Collection(collection), ValuePart::Call(call)) if self.is_deferred() => {
                call.work_bytes(|| collection.scan_bytes())
            }
            _ => 0,
        }
    }

    /// Makes the entry what a `Get` in the log would have returned, and charges it to the budget of its
    /// transaction. The entry must not be compressed, nor [remote](DeferredRead::Remote).
    ///
    /// # Errors
    /// [`Rejection::OverBudget`] if the entry does not fit.
    pub fn complete_within(&mut self, part: &ValuePart, budget: &mut ReplyBudget) -> Result<(), Rejection> {
        let ValuePart::Call(call) = part else {
            if let ValuePart::Bits(read) = part {
                self.execute_bit_read(read);
            }
            return Ok(budget.charge(self.uncompressed_bytes())?);
        };
        if !self.is_deferred() {
            return CollectionReply::charge_encoded(&self.value, budget);
        }

        let call = self.deferred_call(call);
        if let Content::Collection(collection) = &mut self.content {
            self.value = match call.execute_read(Some(&*collection), budget) {
                Err(Rejection::OverBudget) => return Err(Rejection::OverBudget),
                reply => reply.unwrap_or_else(CollectionReply::Rejected).encode(),
            };
            *collection = collection.kind().empty();
        }
        Ok(())
    }

    /// Decompresses a compressed value and keeps the part that was requested. A corrupt value stays as it is.
    pub fn decompress_part(&mut self, part: &ValuePart) {
        if matches!(self.content, Content::Compressed(_))
            && let Ok(entry) = self.clone().decompressed()
        {
            *self = entry;
            if matches!(part, ValuePart::Range(_)) {
                self.value = Bytes::copy_from_slice(part.of(&self.value));
            }
        }
    }

    /// Estimates the work of building a reply from the entry. A total above [`HEAVY_READ_BYTES`] is too much
    /// for the event loop.
    #[inline]
    pub fn work_bytes(&self) -> usize {
        match self.content {
            Content::Collection(_) if self.is_deferred() => HEAVY_READ_BYTES + 1,
            Content::Collection(_) => self.stored_bytes(),
            // A string's bytes are cheaper to process, so they are scaled to the limit for collections.
            _ => self.value.len() / (HEAVY_STRING_BYTES / HEAVY_READ_BYTES),
        }
    }

    /// Returns the size of an entry from this node's own map, for limiting a batch of reads. A large
    /// collection shares its pages with the map and takes little extra memory, so it counts with a fixed
    /// size.
    #[inline]
    pub fn unshared_bytes(&self) -> usize {
        match &self.content {
            Content::Collection(_) if self.is_deferred() => HEAVY_READ_BYTES,
            Content::Collection(collection) => {
                self.value.len() + collection.encoded_len().min(HEAVY_READ_BYTES)
            }
            _ => self.uncompressed_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::CollectionCommand;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Delete, OnCollection};

    const ELEMENTS: usize = 40;

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn call(line: &str) -> CollectionCall {
        let mut words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
        CollectionCall {
            command: CollectionCommand::find(&words.next().unwrap()).unwrap(),
            arguments: words.collect(),
        }
    }

    fn write(map: &mut TtlMap, name: &str, line: &str) {
        let command = Command::OnCollection(OnCollection { key: key(name), call: call(line) });
        map.apply(&packed(1, 0, &[command])).unwrap();
    }

    /// Returns a map with one collection of each type, each a few pieces long.
    fn filled() -> TtlMap {
        let mut map = TtlMap::owning_all();
        for number in 1..=ELEMENTS {
            let text = format!("{number:02}{}", "x".repeat(HEAVY_READ_BYTES / 16));
            write(&mut map, "hash", &format!("hset {text} v{text}"));
            write(&mut map, "list", &format!("rpush {text}"));
            write(&mut map, "set", &format!("sadd {text}"));
            write(&mut map, "zset", &format!("zadd {number} {text}"));
            // The last argument stands for the eight bytes of the time.
            write(&mut map, "stream", &format!("xadd {number}-1 f {text} 00000000"));
        }
        map
    }

    fn read(map: &TtlMap, name: &str, line: &str) -> Entry {
        let Lookup::Hit(entry) = map.get_or_defer(&key(name), &ValuePart::Call(call(line))) else {
            panic!("no {name}")
        };
        entry
    }

    /// The last entry is at group time 1, and the leader's clock has advanced by 5 s since.
    #[test]
    fn idle_times_count_up_to_the_leaders_current_time() {
        let mut map = filled();
        write(&mut map, "small", "xadd 1-1 f v ");

        for (name, is_deferred) in [("small", false), ("stream", true)] {
            // The trailing space gives a call the empty argument for the time.
            write(&mut map, name, "xgroup create g 0 ");
            write(&mut map, name, "xgroup createconsumer g c ");
            let consumers = call("xinfo consumers g ");
            let reads = [(key(name), ValuePart::Call(consumers.clone()))];
            let mut found = Lookup::Miss;
            map.get_many(
                &reads,
                usize::MAX,
                || GroupTime::from_ms(5_001),
                |_, lookup, _| {
                    found = lookup.clone();
                    true
                },
            );

            let Lookup::Hit(mut entry) = found else { panic!("no {name}") };
            assert_eq!(entry.deferred().is_some(), is_deferred);
            let reply = entry.clone().call_reply(&consumers).unwrap();
            assert!(format!("{reply:?}").contains("Int(5000)"), "{reply:?}");
            entry.execute_deferred(&consumers);
            assert_eq!(entry.value, reply.encode());
        }
    }

    #[test]
    fn pieces_of_a_range_add_up_to_its_reply() {
        let map = filled();
        for (name, lines) in [
            ("hash", "hgetall;hkeys;hvals"),
            ("list", "lrange 0 -1;lrange 3 -4"),
            ("set", "smembers"),
            (
                "zset",
                "zrange 0 -1 withscores;zrevrange 2 35;zrangebyscore 2 +inf limit 1 30;zrevrangebyscore 38 (1",
            ),
            ("zset", "zrange +inf 3 byscore rev;zrangebylex - +;zrevrangebylex + - limit 2 33"),
            ("stream", "xrange - +;xrevrange 38 2 count 30"),
        ] {
            for line in lines.split(';') {
                let entry = read(&map, name, line);
                let Some(DeferredRead::Range(_, selection)) = entry.deferred() else {
                    panic!("{line} is light")
                };
                let Content::Collection(collection) = &entry.content else { panic!("not a collection") };
                let mut skipped = 0;
                let mut pieces = Vec::new();
                while skipped < selection.count() {
                    let (count, piece) = selection.piece(collection, skipped);
                    skipped += count;
                    pieces.push(piece);
                }
                assert!(pieces.len() > 1, "{line}");
                let joined = CollectionReply::decode(CollectionReply::join_encoded(&pieces).unwrap());
                assert!(joined.ok() == Some(entry.call_reply(&call(line)).unwrap()), "{line}");
            }
        }
    }

    #[test]
    fn only_heavy_commands_clone_the_collection() {
        let map = filled();
        for (name, line) in
            [("list", "lindex 0"), ("list", "lrange 0 1"), ("set", "scard"), ("hash", "hget f")]
        {
            assert!(read(&map, name, line).is_omitted(), "{line}");
        }
        for (name, line) in [("list", "lpos x"), ("set", "sscan 0 10"), ("set", "srandmember -100 00000000")]
        {
            assert_eq!(read(&map, name, line).deferred(), Some(DeferredRead::Call), "{line}");
        }
    }

    #[test]
    fn frozen_view_retains_only_the_pages_that_were_replaced() {
        let mut map = filled();
        let list = |map: &TtlMap| match read(map, "list", "lrange 0 -1").content {
            Content::Collection(list) => list,
            _ => panic!("not a collection"),
        };
        let view = list(&map);
        assert_eq!(view.retained_bytes(Some(&list(&map))), 0);
        write(&mut map, "list", "lset 7 x");
        let retained = view.retained_bytes(Some(&list(&map)));
        assert!(retained > 0 && retained < view.retained_bytes(None) / 10, "{retained}");
    }

    #[test]
    fn large_values_are_freed_outside_the_map() {
        let mut map = filled();
        map.take_dropped();
        write(&mut map, "list", "lpop");
        assert!(map.take_dropped().is_none(), "a write in place drops nothing");
        let delete = Command::Delete(Delete { key: key("list"), condition: Condition::None });
        map.apply(&packed(1, 0, &[delete])).unwrap();
        assert!(map.take_dropped().is_some());
    }
}
