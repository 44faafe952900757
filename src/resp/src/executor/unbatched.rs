//! Executes the commands that cannot share a run: server, keyspace, multi-step and blocking commands, and reads
//! of keys in several groups.

use quorate_common::Few;
use quorate_common::error::Result;
use quorate_node::Read;
use quorate_redis::commands::collections::{dollar_id_positions, last_id};
use quorate_redis::commands::spec::DataCommand;
use quorate_redis::errors;
use quorate_redis::plan::{Plan, PopPlan};
use quorate_redis::protocol::Value;
use quorate_redis::protocol::parse::Frame;
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::{Executor, PreparedCommand};
use crate::blocking::{AttemptOutcome, BlockedCommand, after_attempt};
use crate::reply::{read_reply, write_reply};
use crate::scripting::commands as script;
use crate::server::Call;
use crate::{keyspace, server};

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
                let previous = self.session.blocked.take();
                let attempted_at = Instant::now();
                let frame = match &previous {
                    Some(blocked) => blocked.frame.clone(),
                    None => match self.with_last_ids(frame).await {
                        Ok(frame) => frame,
                        Err(error) => return Some(error),
                    },
                };
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                let reply = script::execute_steps(&mut call, command, &frame).await;
                self.reply_or_block(command, frame, previous, (attempted_at, reply))
            }
            PreparedCommand::Pop(command, takes, nothing) => {
                let previous = self.session.blocked.take();
                let attempted_at = Instant::now();
                let reply = self.pop(takes, nothing).await;
                self.reply_or_block(command, frame.clone(), previous, (attempted_at, reply))
            }
            PreparedCommand::Keyspace(keyspace) => {
                Some(keyspace::run(node, &context, self.session, keyspace).await)
            }
            PreparedCommand::CrossGroupRead(keys, part, builder) => {
                let reads: Vec<Read> = keys.into_iter().map(|key| self.read(key, part.clone())).collect();
                let tracked = self.tracked_keys(&reads);
                let uncached = self.uncached_for(&reads);
                let mut found = node.read_consistent(reads, self.deadline()).await;
                uncached.complete(&mut found);
                self.record_versions(&tracked, &found);
                Some(read_reply(&context, found.into_iter(), builder))
            }
            PreparedCommand::Step(..) => None,
        }
    }

    /// Replaces each `$` in a blocking `XREAD` with the stream's last id, so that an entry added between two
    /// attempts is not missed.
    async fn with_last_ids(&self, frame: &Frame) -> Result<Frame, Value> {
        let mut frame = frame.clone();
        for (key, id) in dollar_id_positions(&frame) {
            let Plan::Read { keys, part, builder } = last_id(&self.context, &frame[key])? else { continue };
            let reads = keys.into_iter().map(|key| self.read(key, part.clone())).collect();
            let found = self.node.read_many(reads, self.deadline()).await;
            match read_reply(&self.context, found.into_iter(), builder) {
                Value::Bulk(last) => frame[id] = last,
                error => return Err(error),
            }
        }
        Ok(frame)
    }

    /// Pops from the first non-empty key. Reads the keys first, so a missing key costs no log entry.
    async fn pop(&self, pops: Few<PopPlan>, empty_reply: Value) -> Value {
        let keys = pops.iter().filter_map(|pop| pop.command.key());
        let reads = keys.map(|key| self.read(key.clone(), ValuePart::Metadata)).collect();
        let found = self.node.read_many(reads, self.deadline()).await;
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
