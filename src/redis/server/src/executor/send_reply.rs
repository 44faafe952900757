//! Builds and writes the replies of a run (consecutive commands that were executed as one request).
//!
//! A large reply must neither stall the event loop nor be copied as a whole. It is therefore built on
//! another thread and encoded in pieces. If it is the last reply of its run, the rest may be left in
//! `Replies::rest`, from which the connection sends it as the client reads.

use bytes::BytesMut;
use quorate_api::error::Result;
use quorate_commands::errors;
use quorate_commands::plan::{FillPlan, ReadReplyBuilder, WaitPlan};
use quorate_commands::protocol::Value;
use quorate_node::ReadOk;
use quorate_primitives::limits::HEAVY_STRING_BYTES;

use super::Executor;
use crate::large_reply::LargeReply;
use crate::reply::{BuildCost, read_reply};
use crate::waiting;

/// Returns whether a reply of `bytes` is encoded in pieces.
pub(super) fn is_large(reply: &Value, bytes: usize) -> bool {
    bytes > HEAVY_STRING_BYTES && !reply.is_push() && !matches!(reply, Value::Error(_))
}

impl Executor<'_> {
    /// Builds the reply to a read, off the event loop if that takes long. The work on large collections is
    /// cancelled if the client has gone.
    pub(super) async fn build_read_reply(
        &self,
        mut results: Vec<Result<ReadOk>>,
        builder: ReadReplyBuilder,
    ) -> Value {
        let context = self.context;
        let cost = BuildCost::of_results(&results);
        cost.build(self.shared, self.session, move || read_reply(&context, &mut results, builder)).await
    }

    /// Writes the reply to a read that is slow to build, or that has missed and must acquire the fill lease
    /// (the exclusive right to load the key) that `fill` describes. If this leaves part of it in the
    /// session, or blocks the session, the caller must write no later reply. `row` is the command's index
    /// in the command table.
    pub(super) async fn send_slow_read(
        &mut self,
        row: Option<usize>,
        results: Vec<Result<ReadOk>>,
        builder: ReadReplyBuilder,
        fill: Option<Box<FillPlan>>,
        out: &mut BytesMut,
    ) {
        // A large range of a collection is read piece by piece, so its reply is never built as a whole.
        let range = match &results[..] {
            [Ok(found)] if fill.is_none() => self.node.range_reader(found),
            _ => Ok(None),
        };
        let reply = match range {
            Ok(Some(range)) => {
                // From here on, only the copy-on-write view that `range` reads from may keep the collection
                // alive.
                drop(results);
                self.shared.metrics.record_call(row, &Value::OK, self.elapsed());
                let reply = LargeReply::of_range(range, &self.session.client, self.session.protocol);
                return self.send_large(reply, true, out).await;
            }
            Ok(None) if let Some(fill) = fill => {
                let first = results.into_iter().flatten().next();
                match waiting::attempt(self.node, self.session, WaitPlan::Fill(*fill), None, first).await {
                    Some(reply) => reply,
                    None => return,
                }
            }
            Ok(None) => self.build_read_reply(results, builder).await,
            Err(error) => errors::to_reply(&error),
        };
        self.shared.metrics.record_call(row, &reply, self.elapsed());
        self.send_reply(reply, true, out).await;
    }

    /// Writes a reply. If it is large and `is_last` in the run, most of it may be left in the session.
    pub(super) async fn send_reply(&mut self, reply: Value, is_last: bool, out: &mut BytesMut) {
        let bytes = reply.bytes();
        if is_large(&reply, bytes) {
            let reply = LargeReply::of_value(reply, bytes, &self.session.client, self.session.protocol);
            Box::pin(self.send_large(reply, is_last, out)).await;
        } else {
            self.write_small(&reply, bytes, out);
        }
    }

    /// Writes a reply of `bytes` that is not large. Nothing is written if charging it to the client memory
    /// limit gets the client disconnected.
    pub(super) fn write_small(&mut self, reply: &Value, bytes: usize, out: &mut BytesMut) {
        if !self.session.replies.are_on() || self.session.reserve_output(out.len() + bytes) {
            self.session.write_reply(reply, out);
        }
    }

    async fn send_large(&mut self, mut reply: LargeReply, is_last: bool, out: &mut BytesMut) {
        // `CLIENT REPLY` has disabled this reply. `write_reply` discards it, so a placeholder suffices.
        if !self.session.replies.are_on() {
            return self.session.write_reply(&Value::Null, out);
        }
        // The replies of a client that uses `CLIENT TRACKING` are not streamed. Its invalidations are
        // written before and after the replies of a run, and must not wait for the client to read.
        let may_stream = is_last && self.session.replies.may_stream && self.session.tracking.is_none();
        let start = out.len();

        // The loop also ends if the client is disconnected for exceeding the client memory limit.
        while self.session.reserve_output(out.len()) {
            match reply.next_piece().await {
                Ok(Some(piece)) => out.extend_from_slice(&piece),
                Ok(None) => return,
                Err(error) => {
                    out.truncate(start);
                    return self.session.write_reply(&errors::to_reply(&error), out);
                }
            }
            if may_stream {
                self.session.replies.rest = Some(Box::new(reply));
                return;
            }
        }
    }
}
