//! Completes *heavy reads*, the reads of collections whose replies take too much work to build under the
//! lock of a group's map, which holds its keys (`docs/design/data-structures.md#large-values`).
//!
//! For a heavy read, a replica returns a copy-on-write clone of the collection, and *defers* the command. A
//! reader on the same node works on that clone, off the event loop. If the read came from a peer, the
//! replica's node executes the command. For a range read such as `HGETALL`, it instead keeps the clone as a
//! *frozen view*, from which a `RangeReader` gets the reply piece by piece.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use quorate_group::{GroupQuery, QueryOutput, wire};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{HEAVY_READ_BYTES, REPLY_BYTES_MAX};
use quorate_primitives::{GroupId, blocking};
use quorate_state::chunk::Value;
use quorate_state::collection::{CollectionReply, Selection};
use quorate_state::command::Content;
use quorate_state::map::{DeferredRead, Entry, Lookup, ValuePart, ViewHandle};
use quorate_state::reply_budget::ReplyBudget;

use super::Views;
use super::view_reader::{ViewReader, malformed_piece};
use crate::rpc::{Declined, Forwarded, GroupRead, GroupResponse};
use crate::storage::{Frozen, FrozenView, FrozenViews, Purpose};
use crate::{ReadOk, rpc};

/// Reads the reply to a range read piece by piece, from a frozen view on this node or another. Dropping it
/// releases the view.
pub struct RangeReader {
    views: Arc<Views>,
    view: ViewReader,
    /// The number of elements in the whole reply.
    count: usize,
    /// The number of elements returned so far.
    skipped: usize,
}

impl RangeReader {
    /// Returns the number of elements in the whole reply.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the next elements as an encoded `CollectionReply`, or `None` after the last.
    ///
    /// # Errors
    /// If the view was dropped, or its node is unreachable.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>> {
        if self.skipped >= self.count {
            return Ok(None);
        }
        let piece = self.views.read_view(&self.view, &self.skipped).await?;
        let (elements, piece) = wire::decode(piece, decode_piece).map_err(malformed_piece)?;
        self.skipped += elements;
        Ok(Some(piece))
    }

    /// Returns the whole reply as an encoded `CollectionReply`, or `None` if it exceeds the budget.
    pub(crate) async fn read_to_end(mut self, budget: &mut ReplyBudget) -> Result<Option<Bytes>> {
        let mut pieces = Vec::new();
        while let Some(piece) = self.next_piece().await? {
            if CollectionReply::charge_encoded(&piece, budget).is_err() {
                return Ok(None);
            }
            pieces.push(piece);
        }
        blocking::compute(move || CollectionReply::join_encoded(&pieces))
            .await
            .map(Some)
            .map_err(malformed_piece)
    }
}

fn decode_piece(input: &mut Decoder) -> Result<(usize, Bytes), DecodeError> {
    match input.value::<usize>()? {
        0 => Err(DecodeError::Invalid("piece without elements")),
        elements => Ok((elements, input.bytes()?)),
    }
}

impl Views {
    /// Returns a reader for the reply if `found` is a deferred range read, and otherwise `None`.
    pub(crate) fn range_reader(self: &Arc<Self>, found: &ReadOk) -> Result<Option<RangeReader>> {
        let Some(entry) = &found.entry else { return Ok(None) };
        let view = match entry.deferred() {
            Some(DeferredRead::Range(key, selection)) => {
                self.keep_view(found.group, key, selection, entry)?
            }
            Some(DeferredRead::Remote(view)) => view,
            Some(DeferredRead::Call | DeferredRead::CallAt(_)) | None => return Ok(None),
        };
        Ok(Some(self.reader_of(view)))
    }

    /// Returns a reader for the reply if another node keeps a frozen view for this result.
    pub(crate) fn remote_range_reader(self: &Arc<Self>, result: &Result<ReadOk>) -> Option<RangeReader> {
        match result.as_ref().ok()?.entry.as_ref()?.deferred()? {
            DeferredRead::Remote(view) => Some(self.reader_of(view)),
            _ => None,
        }
    }

    fn reader_of(self: &Arc<Self>, ViewHandle { node, id, count }: ViewHandle) -> RangeReader {
        RangeReader { views: self.clone(), view: self.view_reader(node, id), count, skipped: 0 }
    }

    fn keep_view(&self, group: GroupId, key: Key, selection: Selection, entry: &Entry) -> Result<ViewHandle> {
        let id = FrozenViews::new_id();
        let count = selection.count();
        let data = Frozen::Value { key, version: entry.version, value: Value::of(entry) };
        let encode = move |data: &Frozen, cursor| {
            let Frozen::Value { value: Value { content: Content::Collection(collection), .. }, .. } = data
            else {
                return Err(malformed_piece(DecodeError::Invalid("range read without a collection")));
            };
            let skipped = wire::decode(cursor, Decoder::value).map_err(malformed_piece)?;
            let (elements, piece) = selection.piece(collection, skipped);
            Ok(wire::encode(|out| {
                put_value(out, &elements);
                put_bytes(out, &piece);
            }))
        };
        self.router.storage.views.insert(id, FrozenView::new(Purpose::Client, group, data, encode))?;
        Ok(ViewHandle { node: self.router.id, id, count })
    }

    /// Completes the deferred commands of a peer's read, and encodes the response.
    pub(crate) async fn encode_for_peer(
        self: Arc<Self>,
        read: GroupRead,
        mut outcome: Forwarded<GroupResponse>,
    ) -> Bytes {
        let work_bytes: usize = match outcome.as_ref().map(|response| &response.reading.output) {
            Ok(QueryOutput::Keys(found)) => found.iter().filter_map(entry_of).map(Entry::work_bytes).sum(),
            Ok(QueryOutput::Page(page)) => {
                page.found.iter().filter_map(|(_, entry)| entry.as_ref()).map(Entry::work_bytes).sum()
            }
            _ => 0,
        };

        // A *call* is a command on a collection, which the read executes instead of returning the value.
        let is_call = |(_, part): &(Key, ValuePart)| matches!(part, ValuePart::Call(_));
        let has_calls = matches!(&read.query, GroupQuery::Keys(keys) if keys.iter().any(is_call));
        let encode = move || {
            if let Ok(response) = &mut outcome
                && let QueryOutput::Keys(found) = &mut response.reading.output
                && let GroupQuery::Keys(keys) = &read.query
                && let Err(error) = self.complete_for_peer(read.group, keys, found)
            {
                outcome = Err(Declined::Error(error));
            }
            rpc::put_forwarded(&outcome, rpc::put_response)
        };

        // Heavy work runs off the event loop. Calls may take long, so they run in slices, between which
        // they can be cancelled.
        match work_bytes > HEAVY_READ_BYTES {
            true if has_calls => blocking::compute_sliced(encode).await,
            is_heavy => blocking::compute_if(is_heavy, encode).await,
        }
    }

    /// Replaces frozen clones with replies or view handles, and truncates the results to the size of one
    /// response.
    fn complete_for_peer(
        &self,
        group: GroupId,
        keys: &[(Key, ValuePart)],
        found: &mut Vec<Lookup>,
    ) -> Result<()> {
        let mut bytes = 0;
        let mut count = 0;

        for ((_, part), lookup) in keys.iter().zip(found.iter_mut()) {
            if let Lookup::Hit(entry) = lookup {
                if let Some(DeferredRead::Range(key, selection)) = entry.deferred() {
                    entry.value =
                        DeferredRead::Remote(self.keep_view(group, key, selection, entry)?).encode();
                    if let Content::Collection(collection) = &mut entry.content {
                        *collection = collection.kind().empty();
                    }
                    // The peer streams only the first such reply of a pipeline, and then repeats the later
                    // reads.
                    count += 1;
                    break;
                }

                match part {
                    ValuePart::Call(call) => entry.execute_deferred(call),
                    ValuePart::Bits(read) => entry.execute_bit_read(read),
                    _ => {}
                }
                bytes += entry.uncompressed_bytes();
            }

            if bytes > READ_RESPONSE_BYTES_MAX && count > 0 {
                break;
            }
            if bytes > REPLY_BYTES_MAX + HEAVY_READ_BYTES {
                let detail = format!(
                    "the value has {bytes} bytes, but at most {REPLY_BYTES_MAX} can be read from another node at once; \
                     send the command to the leader of group {group}"
                );
                return Err(Error::of_read(ErrorKind::TooLarge, detail).group(group));
            }
            count += 1;
        }

        found.truncate(count);
        Ok(())
    }
}

fn entry_of(lookup: &Lookup) -> Option<&Entry> {
    if let Lookup::Hit(entry) = lookup { Some(entry) } else { None }
}
