//! Executes the commands that cannot be batched with their neighbours into one request to the node (a
//! *run*): server, keyspace, multi-step and blocking commands, and reads of keys in several groups.
//!
//! Scripts and multi-step commands run on an *overlay*: on a worker thread, against private copies of their
//! keys. The overlay is also the fallback for a write that is too costly for the Raft log.
//!
//! A blocking command is executed in *attempts*. One that finds nothing sets `Session::blocked`. The
//! connection then waits, and submits the same command again.

use std::borrow::Cow;

use bytes::BytesMut;
use quorate_api::error::Result;
use quorate_commands::errors;
use quorate_commands::plan::{Plan, ReadReplyBuilder, WriteReplyBuilder};
use quorate_commands::planners::collections::{dollar_id_positions, idle_reads, is_idle, last_id};
use quorate_commands::planners::spec::{DataCommand, Property};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_config::Consistency;
use quorate_node::{Read, WriteOk};
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Rejection, Reply};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::Executor;
use super::prepare::Alone;
use crate::blocking::{AttemptOutcome, after_attempt};
use crate::classify::ExecutionMode;
use crate::command_table::{CommandEntry, CommandKind};
use crate::reply::{read_reply, write_reply};
use crate::scripting::commands as script;
use crate::server::ServerCommand;
use crate::{command_table, keyspace, server, waiting};

impl Executor<'_> {
    /// Executes the first of `frames`, and writes its reply. Returns the number of commands completed: none
    /// if it blocks, and several if they are consecutive scripts or identical pops.
    pub(super) async fn run_alone(
        &mut self,
        alone: Alone,
        row: Option<usize>,
        frames: &[Frame],
        out: &mut BytesMut,
    ) -> usize {
        let frame = &frames[0];
        if row.is_some_and(|row| may_write(&command_table::all()[row])) {
            self.session.writes.include_all_groups();
        }

        let audit = self.begin_audit(row.map(|row| &command_table::all()[row]), frame);
        let reply = match alone {
            Alone::Fill(command, fill) => {
                return Box::pin(self.run_fills(command, *fill, row, frames, out)).await;
            }
            Alone::Overlay(command) if command.spec.name == "smove" => {
                return Box::pin(self.run_member_moves(command, row, frames, out)).await;
            }
            // A publisher that is also a subscriber gets each of its messages before the next reply.
            Alone::Server(ServerCommand::Publish)
                if frames.len() > 1 && self.session.subscriptions.is_none() =>
            {
                return Box::pin(self.run_publishes(row, frames, out)).await;
            }
            Alone::Server(ServerCommand::Wait) => {
                Box::pin(server::wait::attempt(&mut self.call(&frame[1..]))).await
            }
            Alone::Server(ServerCommand::Eval(_)) => return self.run_scripts(frames, out).await,
            Alone::Server(server) => Box::pin(server::run(server, &mut self.call(&frame[1..]))).await,
            Alone::Overlay(command) => Some(self.execute_on_overlay(command, frame).await),
            Alone::Planned(command, ExecutionMode::Pop, _) if frames.get(1) == Some(frame) => {
                return Box::pin(self.run_repeated_pop(command, row, frames, out)).await;
            }
            Alone::Planned(command, mode, plan) => {
                Box::pin(self.execute_plan(command, mode, *plan, frame)).await
            }
        };
        if let Some(audit) = audit {
            audit.finish_command(reply.as_ref().unwrap_or(&Value::OK));
        }

        if self.session.blocked.is_some() {
            return 0;
        }
        self.shared.metrics.record_call(row, reply.as_ref().unwrap_or(&Value::OK), self.elapsed());
        if let Some(reply) = reply {
            self.send_reply(reply, true, out).await;
        }
        1
    }

    async fn execute_on_overlay(&mut self, command: &'static DataCommand, frame: &Frame) -> Value {
        Box::pin(script::execute_steps(&mut self.call(&frame[1..]), command)).await
    }

    /// Returns the reply to a plan, or `None` if the command blocks.
    async fn execute_plan(
        &mut self,
        command: &'static DataCommand,
        mode: ExecutionMode,
        plan: Plan,
        frame: &Frame,
    ) -> Option<Value> {
        let node = self.node;
        let context = self.context;
        let attempted_at = Instant::now();
        let previous = self.session.blocked.take();
        let mut frame = Cow::Borrowed(frame);

        let reply = match plan {
            Plan::Read { .. } if mode == ExecutionMode::Blocking => {
                frame = Cow::Owned(match &previous {
                    Some(blocked) => blocked.frame.clone(),
                    None => match self.with_last_ids(frame.into_owned()).await {
                        Ok(frame) => frame,
                        Err(error) => return Some(error),
                    },
                });
                // Plan again, because `$` has been replaced. The keys, which were authorized, are the same.
                match command.plan(&context, &frame[1..]) {
                    Ok(Plan::Read { reads, builder }) => self.read_consistent(reads, builder).await,
                    Ok(_) => Value::err("internal error: unexpected plan"),
                    Err(error) => error,
                }
            }
            Plan::Write { commands, builder } if mode == ExecutionMode::Blocking => {
                self.read_group(commands, builder, previous.is_none()).await
            }
            Plan::Pop(pops, empty_reply) => self.pop(pops, empty_reply, mode != ExecutionMode::Pop).await,

            // A write within one group is tried in the Raft log first. `TooCostly` means that it was not
            // applied.
            Plan::Read { reads, builder } => return Some(self.read_consistent(reads, builder).await),
            Plan::Write { commands, builder } => {
                if !node.spans_groups(commands.iter().flat_map(Command::keys)) {
                    let written = node.write_many(&commands, self.request()).await;
                    if !matches!(
                        written[..],
                        [Ok(WriteOk { reply: Reply::Rejected(Rejection::TooCostly), .. })]
                    ) {
                        return Some(write_reply(&context, written.into_iter(), builder));
                    }
                }
                return Some(self.execute_on_overlay(command, &frame).await);
            }
            Plan::Wait(plan) => return waiting::attempt(node, self.session, plan, previous, None).await,
            Plan::Keyspace(keyspace) => {
                return Some(keyspace::run(node, &context, self.session, keyspace).await);
            }
            Plan::Steps(_) => return Some(self.execute_on_overlay(command, &frame).await),
            Plan::Immediate(value) => return Some(value),
        };

        // Only commands that may block get here. The others have returned above.
        match after_attempt(
            &command.spec,
            frame.into_owned(),
            context.namespace,
            previous,
            attempted_at,
            reply,
        ) {
            AttemptOutcome::Finished(reply) => Some(reply),
            AttemptOutcome::Blocked(blocked) => {
                self.session.blocked = Some(*blocked);
                None
            }
        }
    }

    async fn read_consistent(&mut self, reads: Few<(Key, ValuePart)>, builder: ReadReplyBuilder) -> Value {
        let reads: Vec<Read> = reads.into_iter().map(|(key, part)| self.read(key, part)).collect();
        let mut found = self.node.read_consistent(&reads, self.request()).await;
        self.complete_reads(&reads, &mut found);
        self.build_read_reply(found, builder).await
    }

    /// Attempts a blocking `XREADGROUP`. The first attempt registers the consumer. Later ones read the
    /// streams first, so that waiting costs no log entry.
    async fn read_group(
        &self,
        mut commands: Few<Command>,
        builder: WriteReplyBuilder,
        is_first: bool,
    ) -> Value {
        let Some(command) = commands.pop() else { return Value::NullArray };
        if !is_first && let Some(reply) = self.reply_if_idle(&command).await {
            return reply;
        }
        let written = self.node.write(command, self.request()).await;
        write_reply(&self.context, [written].into_iter(), builder)
    }

    /// Returns the reply to an attempt of `XREADGROUP` that needs no write, because the streams have
    /// nothing for the consumer group or a read has failed.
    async fn reply_if_idle(&self, command: &Command) -> Option<Value> {
        // A stale read could miss the entry for which the client was woken.
        let reads =
            idle_reads(command).map(|(key, part)| Read::new(key, Consistency::Linearizable, part)).collect();
        let found = self.node.read_many(reads, self.request()).await;
        if let Some(error) = found.iter().find_map(|found| found.as_ref().err()) {
            return Some(errors::to_reply(error));
        }
        found
            .iter()
            .flatten()
            .all(|found| found.entry.as_ref().is_some_and(is_idle))
            .then_some(Value::NullArray)
    }

    /// Replaces each `$` in a blocking `XREAD` with the stream's last id, so that an entry added between two
    /// attempts is not missed.
    async fn with_last_ids(&self, mut frame: Frame) -> Result<Frame, Value> {
        for (key, id) in dollar_id_positions(&frame) {
            let Plan::Read { reads, builder } = last_id(&self.context, &frame[key])? else { continue };
            let reads = reads.into_iter().map(|(key, part)| self.read(key, part)).collect();
            let mut found = self.node.read_many(reads, self.request()).await;
            match read_reply(&self.context, &mut found, builder) {
                Value::Bulk(last) => frame[id] = last,
                error => return Err(error),
            }
        }
        Ok(frame)
    }
}

/// Returns whether a command may write. The groups to which an unbatched command writes are not recorded,
/// so `WAIT` must then assume all groups.
fn may_write(entry: &CommandEntry) -> bool {
    entry.writes
        || entry.spec.has(Property::WritesAnyKey)
        || matches!(entry.kind, CommandKind::Server(ServerCommand::Exec))
}
