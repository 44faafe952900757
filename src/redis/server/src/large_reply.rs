//! Large replies, which would stall the event loop or need a second copy in memory if they were handled in
//! one piece (`docs/design/data-structures.md#large-values`).
//!
//! `LargeReply` encodes them in pieces, so that the connection can send each piece as the client reads.

use std::fmt;

use bytes::{Bytes, BytesMut};
use quorate_api::error::{Error, Result};
use quorate_commands::planners::collections::to_value;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::{PieceEncoder, RespVersion};
use quorate_node::RangeReader;
use quorate_primitives::blocking;
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_state::collection::CollectionReply;

use crate::client_registry::RespClient;

/// The part of a large reply that has not been encoded yet.
pub(crate) struct LargeReply {
    encoder: PieceEncoder,
    /// The source of further elements, if the reply is a range of a collection.
    range: Option<RangeReader>,
    /// The number of elements in the range, until the header is encoded.
    total: Option<usize>,
    /// Counts the values in `encoder` towards the node's client memory limit.
    charge: MemoryCharge,
}

impl fmt::Debug for LargeReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LargeReply")
    }
}

impl LargeReply {
    /// Takes a reply whose size is `bytes`, and charges it to the client.
    pub(crate) fn of_value(value: Value, bytes: usize, client: &RespClient, protocol: RespVersion) -> Self {
        let mut charge = client.account.buffer();
        charge.set(bytes);
        Self { encoder: PieceEncoder::new(Some(value), protocol), range: None, total: None, charge }
    }

    pub(crate) fn of_range(range: RangeReader, client: &RespClient, protocol: RespVersion) -> Self {
        Self {
            encoder: PieceEncoder::new(None, protocol),
            total: Some(range.count()),
            range: Some(range),
            charge: client.account.buffer(),
        }
    }

    /// Returns the next bytes of the reply, or `None` at its end. The reply is unusable after an error or a
    /// cancellation.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<BytesMut>> {
        let mut elements: Option<Bytes> = None;
        if self.encoder.is_done() {
            let Some(range) = &mut self.range else { return Ok(None) };
            let Some(next) = range.next_piece().await? else { return Ok(None) };
            self.charge.set(next.len());
            elements = Some(next);
        }

        let mut encoder = std::mem::take(&mut self.encoder);
        let total = self.total.take();
        let encode = move || {
            let mut out = BytesMut::new();
            if let Some(elements) = elements {
                let part = CollectionReply::decode(elements).ok()?;
                encoder.add_part(&mut out, to_value(part), total);
            }
            encoder.write(&mut out, HEAVY_READ_BYTES);
            Some((encoder, out))
        };
        let Some((encoder, piece)) = blocking::compute(encode).await else {
            return Err(Error::internal("a piece of a reply is corrupt").without_outcome());
        };

        self.encoder = encoder;
        // The connection charges the piece from here on.
        self.charge.set(self.charge.bytes().saturating_sub(piece.len()));
        Ok(Some(piece))
    }
}

impl Drop for LargeReply {
    fn drop(&mut self) {
        // Freeing many values takes long, so it is done off the event loop.
        if !self.encoder.is_done() {
            blocking::free(std::mem::take(&mut self.encoder));
        }
    }
}
