//! The receiving side of the chunk format: builds a value from its chunks, and validates each item when it
//! arrives.
//!
//! The parent module defines the format. In short, a collection is stored as a few lists of items. Its
//! *head* is all of its state except those items, and a *splice* replaces a range of items in one list. A
//! *segment* is a sequence of splices that is decoded at once, and may span several chunks. The first
//! segment begins with the head. A string is a single segment.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_option, put_value, put_varint};

use super::detached::DetachedValues;
use super::{CONTINUES, ENDS_SEGMENT, ENDS_VALUE, Value};
use crate::command::{Content, content};

/// Builds a value from chunks that are supplied in order. Clones share the data.
///
/// No input makes it panic. It must not be used after an error.
#[derive(Debug, Clone, Default)]
pub struct ValueAssembler {
    /// The value so far. If the chunks carry changes, this is the value to be changed until the head has
    /// arrived.
    value: Option<Value>,
    /// The pieces of an incomplete segment.
    pieces: Vec<Bytes>,
    /// The index of the list that the latest splice changed. Untrusted chunks must fill the lists in order.
    list: usize,
    has_head: bool,
    is_complete: bool,
    /// Whether the chunks are trusted. Their contents are then not validated, and they may change existing
    /// items instead of only appending new ones.
    is_trusted: bool,
    /// Set if the caller only wants to validate the value. Counts the items that were dropped after they
    /// were checked.
    discarded: Option<Discarded>,
}

/// The items that were dropped from the last list of a collection.
#[derive(Debug, Clone, Copy, Default)]
struct Discarded {
    count: usize,
    /// The size of these items, including their length prefixes.
    bytes: usize,
}

impl ValueAssembler {
    /// Creates an assembler for a whole value from any source. It accepts exactly the values that
    /// [`Entry::validate`](crate::map::Entry::validate) accepts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an assembler that applies the chunks of [`ValueWriter::changes`](super::ValueWriter::changes)
    /// to `base`. It checks only their framing, so they must come from a node of the cluster.
    pub fn changing(base: Value) -> Self {
        Self { value: Some(base), ..Self::trusting() }
    }

    /// Creates an assembler for a whole value that checks only the framing.
    pub(crate) fn trusting() -> Self {
        Self { is_trusted: true, ..Self::default() }
    }

    /// Makes an assembler for a whole value drop the items of a collection as soon as they are checked, to
    /// save memory. The validation is the same, but the returned value lacks those items and must not be
    /// used.
    pub(crate) fn discarding(self) -> Self {
        Self { discarded: Some(Discarded::default()), ..self }
    }

    /// Adds the next chunk. Returns whether the value is complete.
    ///
    /// # Errors
    /// If the chunk is malformed, follows the last one, or makes the value invalid.
    pub fn push(&mut self, chunk: &[u8]) -> Result<bool, DecodeError> {
        let (kind, payload) = match chunk.split_first() {
            _ if self.is_complete => {
                return Err(DecodeError::Invalid("chunk: its value is already complete"));
            }
            Some((&CONTINUES, payload)) if !payload.is_empty() => {
                self.pieces.push(Bytes::copy_from_slice(payload));
                return Ok(false);
            }
            Some((&kind, payload)) if kind == ENDS_SEGMENT || kind == ENDS_VALUE => (kind, payload),
            _ => return Err(DecodeError::Invalid("chunk")),
        };

        let mut segment = Vec::with_capacity(self.piece_bytes() + payload.len());
        for piece in self.pieces.drain(..) {
            segment.extend_from_slice(&piece);
        }
        segment.extend_from_slice(payload);

        let mut input = Decoder::new(segment.into());
        if !self.has_head {
            self.read_head(&mut input)?;
        }
        while input.remaining() > 0 {
            self.splice(&mut input)?;
        }

        if kind == ENDS_VALUE {
            self.check_complete()?;
            self.is_complete = true;
        }
        Ok(self.is_complete)
    }

    /// Returns the value once it is complete.
    pub fn value(&self) -> Option<&Value> {
        self.value.as_ref().filter(|_| self.is_complete)
    }

    /// Returns the value.
    ///
    /// # Errors
    /// If its last chunk is missing.
    pub fn finish(self) -> Result<Value, DecodeError> {
        self.value().cloned().ok_or(DecodeError::Invalid("value: its last chunk is missing"))
    }

    /// Returns the size of the data so far, in bytes, including what was discarded.
    pub fn bytes(&self) -> usize {
        let collection = self.value.as_ref().and_then(Value::collection);
        let value_bytes = match (collection, self.discarded) {
            (Some(collection), Some(Discarded { count, bytes })) => collection.encoded_len_with(count, bytes),
            _ => self.value.as_ref().map_or(0, Value::stored_bytes),
        };
        value_bytes + self.piece_bytes()
    }

    fn piece_bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    fn read_head(&mut self, input: &mut Decoder) -> Result<(), DecodeError> {
        let base = self.value.take();
        let value = match content(input)? {
            Content::Collection(mut collection) => {
                if collection.parts().iter().any(|list| !list.is_empty()) {
                    return Err(DecodeError::Invalid("chunk: its head contains elements"));
                }
                let base = base.as_ref().and_then(Value::collection);
                if let Some(base) = base.filter(|base| base.has_same_parts(&collection)) {
                    for (list, old) in collection.parts_mut().into_iter().zip(base.parts()) {
                        *list = old.clone();
                    }
                }
                Value::from(collection)
            }
            content => {
                let len = input.remaining();
                Value { content, bytes: input.take(len)? }
            }
        };
        self.value = Some(value);
        self.has_head = true;
        Ok(())
    }

    /// Decodes and applies one splice. It replaces `removed` items of the list `index`, and `following` is
    /// the number of items after those.
    fn splice(&mut self, input: &mut Decoder) -> Result<(), DecodeError> {
        let Some(Value { content: Content::Collection(collection), .. }) = &mut self.value else {
            return Err(DecodeError::Trailing(input.remaining()));
        };

        let index = usize::from(input.u8()?);
        let following = input.varint()?;
        let removed = input.varint()?;
        let items: Vec<Bytes> = (0..input.u32()?).map(|_| input.bytes()).collect::<Result<_, _>>()?;

        let is_allowed = self.is_trusted || following == 0 && removed == 0 && index >= self.list;
        let list = collection.parts_mut().into_iter().nth(index);
        let Some(list) =
            list.filter(|list| is_allowed && following.saturating_add(removed) <= list.len() as u64)
        else {
            return Err(DecodeError::Invalid("chunk: the position of its elements"));
        };

        let end = list.len() - following as usize;
        let start = end - removed as usize;
        list.splice(start..end, &items.iter().map(|item| &item[..]).collect::<Vec<_>>());
        self.list = index;

        if !self.is_trusted {
            collection.check_items(index, start)?;
        }
        if let Some(discarded) = &mut self.discarded {
            let (count, bytes) = collection.discard_checked();
            discarded.count += count;
            discarded.bytes += bytes;
        }

        Ok(())
    }

    fn check_complete(&self) -> Result<(), DecodeError> {
        let Some(value) = self.value.as_ref().filter(|_| !self.is_trusted) else { return Ok(()) };
        match value.collection() {
            Some(collection) => collection.check_counts(self.discarded.unwrap_or_default().count),
            None => value.validate(),
        }
    }

    /// Appends the state of the assembler to a snapshot, so that a transfer in progress survives a restart.
    /// The assembler must not be one that discards items.
    pub(crate) fn put(&self, out: &mut Vec<u8>, detached: &mut DetachedValues) {
        put_value(out, &(self.list, self.has_head, self.is_complete, self.is_trusted));
        put_option(out, self.value.clone(), |out, value| detached.put(out, value));
        put_varint(out, self.pieces.len() as u64);
        for piece in &self.pieces {
            detached.put(out, piece.clone().into());
        }
    }

    pub(crate) fn read(input: &mut Decoder, detached: &mut DetachedValues) -> Result<Self, DecodeError> {
        let (list, has_head, is_complete, is_trusted) = input.value()?;
        let value = input.option(|input| detached.read(input))?;
        let mut pieces = Vec::new();
        for _ in 0..input.count()? {
            pieces.push(detached.read(input)?.bytes);
        }
        Ok(Self { value, pieces, list, has_head, is_complete, is_trusted, discarded: None })
    }
}
