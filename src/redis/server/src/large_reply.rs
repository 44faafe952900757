//! Large replies, which would stall the event loop or need a second copy in memory if they were handled in
//! one piece (`docs/design/data-structures.md#large-values`).
//!
//! `BuildCost` decides whether the reply to a read is built on another thread. `LargeReply` then encodes it
//! piece by piece, so that the connection can send each piece as the client reads.

use std::fmt;

use bytes::{Bytes, BytesMut};
use quorate_api::error::{Error, Result};
use quorate_commands::planners::collections::to_value;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::PieceEncoder;
use quorate_node::{RangeReader, ReadOk};
use quorate_primitives::blocking;
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_state::collection::CollectionReply;
use quorate_state::command::Content;
use quorate_state::map::Entry;

use crate::RespShared;
use crate::session::Session;

/// How long it takes to build the reply to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuildCost {
    Light,
    /// Building the reply would stall the event loop, but takes only one pass over strings.
    Heavy,
    /// Building the reply combines large collections, which may take minutes.
    Unlimited,
}

impl BuildCost {
    pub(crate) fn of<'a>(entries: impl Iterator<Item = &'a Entry> + Clone) -> Self {
        if entries.clone().map(Entry::work_bytes).sum::<usize>() <= HEAVY_READ_BYTES {
            Self::Light
        } else if entries.into_iter().any(|entry| matches!(entry.content, Content::Collection(_))) {
            Self::Unlimited
        } else {
            Self::Heavy
        }
    }

    pub(crate) fn of_results(results: &[Result<ReadOk>]) -> Self {
        Self::of(results.iter().flatten().filter_map(|found| found.entry.as_ref()))
    }

    /// Builds a reply, off the event loop unless the cost is `Light`. `Unlimited` work first waits until
    /// the user has fewer than the maximum number of such reads in progress, and is cancelled if the client
    /// has gone.
    pub(crate) async fn build(
        self,
        shared: &RespShared,
        session: &Session,
        build: impl FnOnce() -> Value + Send + 'static,
    ) -> Value {
        if self != Self::Unlimited {
            return blocking::compute_if(self == Self::Heavy, build).await;
        }
        let computed = async {
            let _share = shared.heavy_reads.acquire(session.share()).await;
            blocking::compute_sliced(build).await
        };
        Box::pin(session.client.unless_gone(computed)).await.unwrap_or_else(cancelled)
    }
}

/// Returns the reply to a read whose client has gone.
pub(crate) fn cancelled() -> Value {
    Value::err("the command was cancelled, because its connection is closing")
}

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
    pub(crate) fn of_value(value: Value, bytes: usize, session: &Session) -> Self {
        let mut charge = session.client.account.buffer();
        charge.set(bytes);
        Self { encoder: PieceEncoder::new(Some(value), session.protocol), range: None, total: None, charge }
    }

    pub(crate) fn of_range(range: RangeReader, session: &Session) -> Self {
        Self {
            encoder: PieceEncoder::new(None, session.protocol),
            total: Some(range.count()),
            range: Some(range),
            charge: session.client.account.buffer(),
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
