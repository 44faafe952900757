//! Executes the commands that cannot share a run: server, keyspace, multi-step and blocking commands, and reads
//! of keys in several groups.

use quorate_commands::commands::collections::{
    block_timeout, dollar_id_positions, idle_reads, is_idle, last_id,
};
use quorate_commands::commands::spec::DataCommand;
use quorate_commands::errors;
use quorate_commands::plan::{Plan, PopPlan, ReadReplyBuilder, WriteReplyBuilder};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_common::Few;
use quorate_common::config::Consistency;
use quorate_common::error::Result;
use quorate_node::Read;
use quorate_state::command::{Command, Rejection, Reply};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::{Executor, PreparedCommand};
use crate::blocking::{AttemptOutcome, BlockedCommand, after_attempt};
use crate::limits::BLOCKED_READ_TIMEOUT;
use crate::reply::{read_reply, write_reply};
use crate::scripting::commands as script;
use crate::server::Call;
use crate::{keyspace, server, waiting};

impl Executor<'_> {
    /// Executes a command that cannot share a run. Returns `None` if it blocks or has no reply.
    pub(super) async fn execute_alone(&mut self, prepared: PreparedCommand, frame: &Frame) -> Option<Value> {
        let (shared, node, context) = (self.shared, self.node, self.context);
        match prepared {
            PreparedCommand::Server(server) => {
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                server::run(server, &mut call).await
            }
            PreparedCommand::Steps(command) => {
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                Some(script::execute_steps(&mut call, command, frame).await)
            }
            PreparedCommand::ReadGroup(command, commands, builder) => {
                let previous = self.session.blocked.take();
                let attempted_at = Instant::now();
                let reply = self.read_group(commands, builder, previous.is_none()).await;
                self.reply_or_block(command, frame.clone(), previous, (attempted_at, reply))
            }
            PreparedCommand::ReadStreams(command) => {
                let previous = self.session.blocked.take();
                let attempted_at = Instant::now();
                let frame = match &previous {
                    Some(blocked) => blocked.frame.clone(),
                    None => match self.with_last_ids(frame).await {
                        Ok(frame) => frame,
                        Err(error) => return Some(error),
                    },
                };
                // Plan again, because `$` has been replaced. The keys, which were authorized, are the same.
                let reply = match command.plan(&context, &frame[1..]) {
                    Ok(Plan::ReadEach { reads, builder }) => {
                        let reads = reads.into_iter().map(|(key, part)| self.read(key, part)).collect();
                        self.read_consistent(reads, builder).await
                    }
                    Ok(_) => Value::err("internal error: unexpected plan"),
                    Err(error) => error,
                };
                self.reply_or_block(command, frame, previous, (attempted_at, reply))
            }
            PreparedCommand::Store(command, write, builder) => {
                let keys: Vec<_> = write.keys().cloned().collect();
                if !node.spans_groups(&keys) {
                    let written = node.write(*write, self.deadline()).await;
                    if !written.as_ref().is_ok_and(|ok| ok.reply == Reply::Rejected(Rejection::TooCostly)) {
                        return Some(write_reply(&context, [written].into_iter(), builder));
                    }
                }
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                Some(script::execute_steps(&mut call, command, frame).await)
            }
            PreparedCommand::Pop(command, takes, nothing) => {
                let previous = self.session.blocked.take();
                let attempted_at = Instant::now();
                let read_deadline = match block_timeout(&command.spec, &frame[1..]) {
                    Some(_) => attempted_at + BLOCKED_READ_TIMEOUT,
                    None => self.deadline(),
                };
                let reply = self.pop(takes, nothing, read_deadline).await;
                self.reply_or_block(command, frame.clone(), previous, (attempted_at, reply))
            }
            PreparedCommand::Wait(plan) => {
                Some(Box::pin(waiting::run(node, plan, None)).await.unwrap_or_else(Value::from))
            }
            PreparedCommand::Keyspace(keyspace) => {
                Some(keyspace::run(node, &context, self.session, keyspace).await)
            }
            PreparedCommand::CrossGroupRead(keys, part, builder) => {
                let reads: Vec<Read> = keys.into_iter().map(|key| self.read(key, part.clone())).collect();
                Some(self.read_consistent(reads, builder).await)
            }
            PreparedCommand::Step(_) | PreparedCommand::Read(..) | PreparedCommand::Write(..) => None,
        }
    }

    async fn read_consistent(&mut self, reads: Vec<Read>, builder: ReadReplyBuilder) -> Value {
        let found = self.read_keys(&reads, reads.len()).await;
        self.build_read_reply(found, builder).await
    }

    /// Attempts a blocking `XREADGROUP`. The first attempt registers the consumer. Later ones read the streams first, so
    /// that waiting costs no log entry.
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
        let written = self.node.write(command, self.deadline()).await;
        write_reply(&self.context, [written].into_iter(), builder)
    }

    async fn reply_if_idle(&self, command: &Command) -> Option<Value> {
        // A stale read could miss the entry for which the client was woken.
        let reads = idle_reads(command)
            .map(|(key, part)| Read {
                key,
                consistency: Consistency::Linearizable,
                max_staleness: None,
                part,
            })
            .collect();
        let found = self.node.read_many(reads, self.deadline()).await;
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
    async fn with_last_ids(&self, frame: &Frame) -> Result<Frame, Value> {
        let mut frame = frame.clone();
        for (key, id) in dollar_id_positions(&frame) {
            let Plan::Read { keys, part, builder } = last_id(&self.context, &frame[key])? else { continue };
            let reads = keys.into_iter().map(|key| self.read(key, part.clone())).collect();
            let mut found = self.node.read_many(reads, self.deadline()).await;
            match read_reply(&self.context, &mut found, builder) {
                Value::Bulk(last) => frame[id] = last,
                error => return Err(error),
            }
        }
        Ok(frame)
    }

    /// Pops from the first non-empty key. Reads the keys first, so a missing key costs no log entry.
    async fn pop(&self, pops: Few<PopPlan>, empty_reply: Value, read_deadline: Instant) -> Value {
        let keys = pops.iter().filter_map(|pop| pop.command.key());
        let reads = keys.map(|key| self.read(key.clone(), ValuePart::Metadata)).collect();
        let found = self.node.read_many(reads, read_deadline).await;
        for (PopPlan { command, builder }, found) in pops.into_iter().zip(found) {
            match found {
                Ok(found) if found.entry.is_none() => continue,
                Ok(_) => {}
                Err(error) => return errors::to_reply(&error),
            }
            let written = self.node.write(command, self.deadline()).await;
            let reply = write_reply(&self.context, [written].into_iter(), builder);
            if !reply.is_null() {
                return reply;
            }
        }
        empty_reply
    }

    fn reply_or_block(
        &mut self,
        command: &DataCommand,
        frame: Frame,
        previous: Option<BlockedCommand>,
        attempt: (Instant, Value),
    ) -> Option<Value> {
        match after_attempt(&command.spec, frame, self.context.namespace, previous, attempt) {
            AttemptOutcome::Finished(reply) => Some(reply),
            AttemptOutcome::Blocked(blocked) => {
                self.session.blocked = Some(blocked);
                None
            }
        }
    }
}
