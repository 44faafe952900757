//! Scripts that a client sends one after the other, without waiting for answers. They are carried out together, so that they share
//! a log entry: queues of jobs add thousands in this way.

use bytes::BytesMut;
use quorate_base::key::Key;
use quorate_base::slot::Slot;

use super::Runner;
use quorate_common::limits::SCRIPTS_TOGETHER_MAX;
use quorate_redis::protocol::parse::Frame;
use crate::scripting::commands as script;
use crate::server::{Call, Server};
use crate::session::Face;
use crate::command_table;
use crate::command_table::{Known, What};

impl Runner<'_> {
    /// Runs the scripts at the front of `frames`, the first of which may be run. Returns their number.
    pub(super) async fn run_scripts(&mut self, frames: &[Frame], out: &mut BytesMut) -> usize {
        let calls = self.scripts_together(frames);
        let (shared, node, context) = (self.shared, self.node, self.context);
        let mut call = Call { shared, node, context, session: self.session, arguments: &[] };
        let sent: Vec<(Server, &[_])> =
            calls.iter().map(|&(_, server, frame)| (server, &frame[1..])).collect();
        let answers = script::several(&mut call, &sent).await;
        let executed = answers.len();
        let took = self.began.elapsed();
        for ((known, ..), answer) in calls.iter().zip(answers) {
            self.shared.metrics.called(Some(known.row), &answer, took);
            self.answer(&answer, out).await;
        }
        executed
    }

    /// Returns the calls of scripts at the front that can take effect together. In a cluster these are about one slot.
    fn scripts_together<'f>(&self, frames: &'f [Frame]) -> Vec<(&'static Known, Server, &'f Frame)> {
        let slot = |frame: &Frame| self.first_slot(frame);
        let may_join = |(known, frame): (&'static Known, &Frame)| {
            (self.session.face == Face::Plain || slot(frame) == slot(&frames[0]))
                && self.admit(Some(known), frame).is_ok()
        };
        let mut calls = Vec::new();
        for frame in frames.iter().take(SCRIPTS_TOGETHER_MAX) {
            let Some(known) = command_table::find(&frame[0]) else { break };
            let What::Server(server) = known.what else { break };
            if !script::is_call(server) || !calls.is_empty() && !may_join((known, frame)) {
                break;
            }
            calls.push((known, server, frame));
        }
        calls
    }

    /// Returns the slot of the first key that a call names.
    fn first_slot(&self, frame: &Frame) -> Option<Slot> {
        let [_, _, count, key, ..] = &frame[..] else { return None };
        let key = Key::new(self.context.namespace, key).ok().filter(|_| count != "0")?;
        Some(key.slot())
    }
}
