//! Keeps large values out of the encoding of a structure that contains them.
//!
//! A snapshot encodes a group's transactions and unfinished transfers into one buffer, and those may
//! contain values of any size. The encoder therefore writes only a marker in place of a large value, and
//! queues the value in `DetachedValues`. The queued values follow the structure in chunks, and the decoder
//! takes one from the queue for each marker.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes};

use super::Value;
use crate::command::{content, put_content};

/// The large values of a structure, in the order in which it refers to them.
#[derive(Debug, Default)]
pub(crate) struct DetachedValues {
    pub(crate) values: VecDeque<Value>,
    /// The size of the largest value that [`Self::put`] encodes in place.
    pub(crate) inline_bytes_max: usize,
}

impl DetachedValues {
    /// Appends a small value, or a reference to a large one.
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, value: Value) {
        let is_detached = value.stored_bytes() > self.inline_bytes_max;
        out.push(u8::from(is_detached));
        if is_detached {
            self.values.push_back(value);
        } else {
            put_content(out, &value.content);
            put_bytes(out, &value.bytes);
        }
    }

    /// Reads what [`Self::put`] wrote.
    pub(crate) fn read(&mut self, input: &mut Decoder) -> Result<Value, DecodeError> {
        if input.bool()? {
            return self.values.pop_front().ok_or(DecodeError::Invalid("reference to a large value"));
        }
        let content = content(input)?;
        Ok(Value { content, bytes: Bytes::copy_from_slice(&input.bytes()?) })
    }
}
