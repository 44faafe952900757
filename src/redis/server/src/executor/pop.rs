//! Decides with which other commands a pop, such as `LMPOP`, `LMOVE` or `BLPOP`, shares its log entries.
//!
//! | The pop | Shares them with |
//! |---|---|
//! | Is pipelined, does not block, and has one source and one group | The other commands of its run |
//! | Does not block, and is repeated in its pipeline | Its repetitions |
//! | Has keys in several groups | The identical pops of the node's other clients |

use bytes::BytesMut;
use quorate_api::error::Result;
use quorate_commands::errors;
use quorate_commands::plan::{Plan, PopPlan};
use quorate_commands::planners::spec::DataCommand;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_config::Consistency;
use quorate_primitives::Few;
use quorate_state::command::Command;
use quorate_telemetry::trace;
use quorate_telemetry::trace::AccessKind;
use tokio::time::Instant;

use super::Executor;
use super::run::{CommandRun, Step};
use crate::limits::{BLOCKED_READ_TIMEOUT, POP_BATCH_MAX};
use crate::pop::{PopRequest, Popped, Popper};
use crate::reply::write_reply;

impl Executor<'_> {
    /// Returns whether a pop that does not block is an ordinary write of the run. A pop that is not pipelined
    /// reads its key first instead, so that a client that polls an empty list writes nothing to the log.
    pub(super) fn pop_joins(&self, run: &CommandRun, plan: &Plan) -> bool {
        let Plan::Pop(pops, _) = plan else { return false };
        run.capacity > 1 && matches!(&pops[..], [only] if !self.node.spans_groups(only.command.keys()))
    }

    /// Adds a pop for which [`Self::pop_joins`] holds. Returns `false` if the run must end before it.
    pub(super) fn add_pop(&self, run: &mut CommandRun, row: Option<usize>, plan: Plan) -> bool {
        let Plan::Pop(mut pops, _) = plan else { return false };
        let Some(PopPlan { command, builder }) = pops.pop() else { return false };
        if run.is_read_only || !run.reserve_earlier_reads(self.node) {
            return false;
        }

        run.needs_replies = true;
        run.push_write(row, Step::Write(1, builder), Few::from([command]));
        true
    }

    /// Executes a pop that does not block, and the identical commands that follow it in `frames`, and writes
    /// their replies. Returns how many were executed.
    pub(super) async fn run_repeated_pop(
        &mut self,
        command: &'static DataCommand,
        row: Option<usize>,
        frames: &[Frame],
        out: &mut BytesMut,
    ) -> usize {
        let count = frames.iter().take(POP_BATCH_MAX).take_while(|frame| **frame == frames[0]).count();
        let replies =
            self.pop_repeatedly(command, &frames[0], count).await.unwrap_or_else(|error| vec![error]);

        let executed = replies.len();
        let elapsed = self.elapsed();
        for (at, reply) in replies.into_iter().enumerate() {
            self.shared.metrics.record_call(row, &reply, elapsed);
            self.send_reply(reply, at + 1 == executed, out).await;
        }
        executed
    }

    /// Returns the replies to at least the first of `count` pops, or as the error that of the first.
    async fn pop_repeatedly(
        &self,
        command: &'static DataCommand,
        frame: &Frame,
        count: usize,
    ) -> Result<Vec<Value>, Value> {
        // Each reply uses up a plan.
        let plan = || match command.plan(&self.context, &frame[1..])? {
            Plan::Pop(pops, empty_reply) => Ok((pops, empty_reply)),
            _ => Err(Value::err("internal error: unexpected plan")),
        };
        let (pops, empty_reply) = plan()?;
        let commands = commands_of(&pops);

        let popper = Popper::new(self.node, &commands);
        let Some(popped) = popper.pop(count, self.pop_consistency(), self.deadline, self.request()).await?
        else {
            return Ok(vec![empty_reply; count]);
        };

        let reply = |popped| match plan() {
            Ok((pops, empty_reply)) => self.pop_reply(pops, empty_reply, popped),
            Err(error) => error,
        };
        Ok(popped.into_iter().map(reply).collect())
    }

    /// Makes one attempt of a pop, and returns its reply. `pops` has one plan for each key, in the command's
    /// order.
    pub(super) async fn pop(&self, pops: Few<PopPlan>, empty_reply: Value, may_block: bool) -> Value {
        let commands = commands_of(&pops);
        let propose_by = if may_block { Instant::now() + BLOCKED_READ_TIMEOUT } else { self.deadline };

        let popped = if self.node.spans_groups(commands.iter().flat_map(Command::keys)) {
            let blocking_client = may_block.then(|| self.session.client.clone());
            let request = PopRequest { blocking_client, propose_by, context: self.request() };

            // The queue's task works outside of this request's statistics.
            trace::record_access(AccessKind::Write, 1, commands.first().and_then(Command::key));
            self.shared.pops.pop(self.node, commands, request).await
        } else {
            let popper = Popper::new(self.node, &commands);
            let popped = popper.pop(1, self.pop_consistency(), propose_by, self.request()).await;
            popped.map(|popped| popped?.pop())
        };

        match popped {
            Ok(Some(popped)) => self.pop_reply(pops, empty_reply, popped),
            Ok(None) => empty_reply,
            Err(error) => errors::to_reply(&error),
        }
    }

    fn pop_reply(&self, mut pops: Few<PopPlan>, empty_reply: Value, popped: Popped) -> Value {
        let builder = pops.swap_remove(popped.key_index).builder;
        let reply = write_reply(&self.context, [popped.written].into_iter(), builder);
        if reply.is_null() { empty_reply } else { reply }
    }

    /// A pop is a write, so its reply must not be stale even if the client accepts stale reads.
    fn pop_consistency(&self) -> Consistency {
        match self.session.read_consistency() {
            Consistency::Local => Consistency::Linearizable,
            other => other,
        }
    }
}

fn commands_of(pops: &[PopPlan]) -> Vec<Command> {
    pops.iter().map(|pop| pop.command.clone()).collect()
}
