//! Refuses a whole pipeline if it needs a group without a quorum, before any of its writes is applied.
//!
//! Some client libraries repeat a whole pipeline if one command fails, and would thus apply its writes to
//! the healthy groups twice (`docs/design/retries.md#redis-clients`). Commands are examined only while an
//! outage is known. The refusal is stored in `Session::batch_refusal`, and the executor returns it for each
//! command that uses data.

use std::future::poll_fn;

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind};
use quorate_cluster::ClusterNode;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_node::RequestContext;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};

use super::{Connection, receive};
use crate::command_table::{self, CommandKind, ServerCommand};
use crate::limits::{RESP_PIPELINE_CHUNK_BYTES_MIN, RESP_PIPELINE_GAP_MAX, RESP_PIPELINE_WAIT_MAX};
use crate::pipeline_needs::{Needs, NeedsCollector};

/// A pipeline that has been examined, and has not ended yet.
#[derive(Debug, Default)]
pub(super) struct CheckedPipeline {
    /// The groups that the examined commands use.
    needs: Needs,
    /// The number of examined commands that have yet to be executed.
    remaining: usize,
}

// A *batch* (`frames`) is the part of a pipeline that the connection has parsed at once.
impl Connection {
    /// Returns whether [`Self::check_outages`] must precede these commands.
    #[inline]
    pub(super) fn needs_outage_check(&self, frames: &[Frame]) -> bool {
        if let Some(checked) = &self.checked {
            return frames.len() > checked.remaining;
        }
        let is_pipeline = frames.len() > 1 || !frames.is_empty() && self.has_more_input();
        let has_outage = |node: &ClusterNode| !node.requests().router.groups_without_quorum().is_empty();
        is_pipeline && self.shared.node().is_some_and(has_outage) && !self.needs_auth()
    }

    /// Decides whether to refuse `frames`, which were parsed from `frame_bytes`, and the input after them.
    pub(super) async fn check_outages(&mut self, frames: &[Frame], frame_bytes: usize) {
        let mut checked = self.checked.take().unwrap_or_default();
        self.session.batch_refusal = None;

        let shared = self.shared.clone();
        let Some(node) = shared.node() else { return };
        let router = &node.requests().router;
        let groups = router.groups_without_quorum();
        if groups.is_empty() {
            return;
        }

        // A batch of this size may be only the first write of a longer pipeline. Wait for the rest only if
        // a group is down, which means that it has had no quorum for a whole request timeout.
        let may_continue = self.has_more_input() || frame_bytes >= RESP_PIPELINE_CHUNK_BYTES_MIN;
        if may_continue && groups.iter().any(|&group| router.is_down(group)) {
            self.receive_pipeline().await;
        }
        checked.remaining = self.collect_needs(node, frames, &mut checked.needs).await;

        // A group that seems to have no quorum may only be electing a leader, or may have
        // recovered. Refuse the commands only if a read from a group that they need finds no
        // leader.
        let deadline = Instant::now() + node.request_timeout();
        let mut reads = Vec::new();
        for group in groups {
            if let Some(consistency) = checked.needs.required_of(group) {
                reads.push(node.requests().reader.await_group(
                    group,
                    consistency,
                    RequestContext::internal(deadline),
                ));
            }
        }

        let mut errors = join_all(reads).await.into_iter().filter_map(Result::err);
        self.session.batch_refusal = errors.find(|error| error.kind == ErrorKind::NoLeader).map(refusal);
        self.checked = Some(checked);
    }

    /// Records that `count` commands were executed. A pipeline ends when no part of a command follows it.
    #[inline]
    pub(super) fn advance_checked_pipeline(&mut self, count: usize) {
        let Some(checked) = &mut self.checked else { return };
        checked.remaining = checked.remaining.saturating_sub(count);
        if !self.has_more_input() {
            self.checked = None;
            self.session.batch_refusal = None;
        }
    }

    /// Receives the rest of a pipeline that the client sends in several writes, as far as the buffer allows.
    async fn receive_pipeline(&mut self) {
        let bytes_max = self.read_ahead_max();
        let deadline = Instant::now() + RESP_PIPELINE_WAIT_MAX;
        let buffered = self.input.len();
        loop {
            if self.input.len() >= bytes_max || Instant::now() >= deadline {
                // If the input ends between two commands, one more byte shows that the pipeline continues.
                if let Ok(Ok(byte)) = timeout(RESP_PIPELINE_GAP_MAX, self.stream.read_u8()).await {
                    self.input.extend_from_slice(&[byte]);
                }
                break;
            }
            let received = poll_fn(|cx| {
                receive::poll_receive(&mut self.stream, &self.parser, &mut self.input, bytes_max, cx)
            });
            // If the client has left, the next read reports that again.
            if !matches!(timeout(RESP_PIPELINE_GAP_MAX, received).await, Ok(Ok(1..))) {
                break;
            }
        }
        self.input_charge.grow_to(self.input.len());
        self.shared.metrics.bytes_in.add((self.input.len() - buffered) as u64);
    }

    /// Adds to `needs` the groups that `frames` and the complete commands in the input buffer use. Returns
    /// the number of these commands.
    async fn collect_needs(&mut self, node: &ClusterNode, frames: &[Frame], needs: &mut Needs) -> usize {
        let Some(metadata) = node.requests().router.metadata() else { return frames.len() };
        let context = self.session.context(node.namespaces().databases());
        let mut collector = NeedsCollector::new(&metadata, &self.session, context, needs);

        let mut queue = self.session.queue.as_ref();
        let mut parsed = frames.iter();

        // Parse copies, because the connection must still parse these commands to execute them.
        let mut parser = self.parser.clone();
        let mut input = self.input.clone();
        let mut count = 0;

        loop {
            let next = parsed.next().map_or_else(|| parser.next(&mut input), |frame| Ok(Some(frame.clone())));
            let frame = match next {
                Ok(Some(frame)) => frame,
                Err(error) if !error.ends_connection() => continue,
                Ok(None) | Err(_) => return count,
            };

            // A large transaction arrives in many batches, so its queue is examined only at its end.
            if let Some(queue) = queue.take_if(|_| ends_transaction(&frame)) {
                for queued in &queue.frames {
                    collector.add(queued);
                    self.time_slice.yield_if_exhausted().await;
                }
            }

            collector.add(&frame);
            count += 1;
            self.time_slice.yield_if_exhausted().await;
        }
    }
}

fn ends_transaction(frame: &Frame) -> bool {
    matches!(
        command_table::find(&frame[0]).map(|entry| entry.kind),
        Some(CommandKind::Server(ServerCommand::Exec | ServerCommand::Discard | ServerCommand::Reset))
    )
}

fn refusal(mut error: Error) -> Box<Value> {
    error.detail = format!("the command's pipeline was refused, because {}", error.detail);
    Box::new(error.into())
}
