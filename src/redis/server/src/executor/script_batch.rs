//! Batches pipelined script calls so that they share one log entry. Job queue libraries enqueue thousands of
//! jobs this way.

use bytes::BytesMut;
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::key::Key;
use quorate_primitives::slot::Slot;

use super::Executor;
use crate::command_table;
use crate::command_table::{CommandEntry, CommandKind};
use crate::limits::SCRIPT_BATCH_MAX;
use crate::scripting::commands as script;
use crate::server::{EvalVariant, ServerCommand};
use crate::session::ListenerKind;

/// A script call of a batch.
struct BatchedCall<'f> {
    entry: &'static CommandEntry,
    variant: EvalVariant,
    frame: &'f Frame,
}

impl Executor<'_> {
    /// Executes the leading script calls of `frames`, the first of which has already passed the checks of
    /// `admit` (arity, permissions and routing). Returns how many were executed.
    pub(super) async fn run_scripts(&mut self, frames: &[Frame], out: &mut BytesMut) -> usize {
        let calls = self.script_batch(frames);
        let requests: Vec<(EvalVariant, &[_])> =
            calls.iter().map(|call| (call.variant, &call.frame[1..])).collect();
        let replies = script::eval_batch(&mut self.call(&[]), &requests).await;
        let executed = replies.len();
        let elapsed = self.elapsed();
        for (at, (call, reply)) in calls.iter().zip(replies).enumerate() {
            self.shared.metrics.record_call(Some(call.entry.row), &reply, elapsed);
            self.send_reply(reply, at + 1 == executed, out).await;
        }
        executed
    }

    /// Returns the leading script calls that can be committed as one batch. On the cluster port they must
    /// share a slot.
    fn script_batch<'f>(&self, frames: &'f [Frame]) -> Vec<BatchedCall<'f>> {
        let slot = |frame: &Frame| self.first_slot(frame);
        let may_join = |entry: &'static CommandEntry, frame: &Frame| {
            (self.session.listener_kind == ListenerKind::Standalone || slot(frame) == slot(&frames[0]))
                && self.admit(Some(entry), frame).is_ok()
        };
        let mut calls = Vec::new();
        for frame in frames.iter().take(SCRIPT_BATCH_MAX) {
            let Some(entry) = command_table::find(&frame[0]) else { break };
            let CommandKind::Server(ServerCommand::Eval(variant)) = entry.kind else { break };
            if !calls.is_empty() && !may_join(entry, frame) {
                break;
            }
            calls.push(BatchedCall { entry, variant, frame });
        }
        calls
    }

    /// Returns the slot of the first key in `EVAL script numkeys key ...`, or `None` if it declares no key.
    fn first_slot(&self, frame: &Frame) -> Option<Slot> {
        let [_, _, count, key, ..] = &frame[..] else { return None };
        if count == "0" {
            return None;
        }
        Some(Key::new(self.context.namespace, key).ok()?.slot())
    }
}
