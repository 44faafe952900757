//! Sends a large published message in chunks, so that its subscribers share one copy instead of buffering one each.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_common::client_memory::MemoryCharge;
use quorate_redis::protocol::{Value, encode};

use crate::limits::SUBSCRIBER_OUTPUT_BYTES_MAX;
use crate::pubsub::PublishedMessage;
use crate::session::Session;

/// A message whose beginning is in the reply buffer. Nothing else may be appended to that buffer until it is complete.
#[derive(Debug)]
pub(super) struct StreamedMessage {
    remaining: Bytes,
    /// Keeps the shared copy charged to the node.
    _message: PublishedMessage,
    _charge: MemoryCharge,
}

impl StreamedMessage {
    /// Writes everything that precedes the text of a message.
    pub(super) fn begin(message: PublishedMessage, session: &Session, out: &mut BytesMut) -> Self {
        let (mut elements, protocol) = (message.elements(), session.protocol);
        encode::push(out, elements.len(), protocol);
        let remaining = elements.pop().map(Value::into_bytes).unwrap_or_default();
        for element in &elements {
            encode::put(out, element, protocol);
        }
        encode::bulk_length(out, remaining.len());
        let _charge = session.client.account.charge(0, remaining.len());
        Self { remaining, _message: message, _charge }
    }

    /// Writes the next chunk. Returns the message unless it is complete.
    pub(super) fn write_chunk(mut self, out: &mut BytesMut) -> Option<Self> {
        if self.remaining.len() <= SUBSCRIBER_OUTPUT_BYTES_MAX {
            self.write_remaining(out);
            return None;
        }
        out.put_slice(&self.remaining.split_to(SUBSCRIBER_OUTPUT_BYTES_MAX));
        Some(self)
    }

    /// Completes the message.
    pub(super) fn write_remaining(self, out: &mut BytesMut) {
        out.put_slice(&self.remaining);
        out.put_slice(b"\r\n");
    }
}
