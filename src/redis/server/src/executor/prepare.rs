//! Validates a command, and adds it to the current run or queues it for `EXEC`. A *run* is a sequence of
//! consecutive commands that the executor sends to the node as one request.
//!
//! To *plan* a command is to translate it into reads or *store commands* (commands of the state machine),
//! without executing them. In a run with writes, reads go through the Raft log too (*logged reads*), which
//! keeps them in order.

use bytes::Bytes;
use quorate_api::error::Result;
use quorate_auth::Denied;
use quorate_commands::errors;
use quorate_commands::plan::{Context, FillPlan, Plan, WaitPlan};
use quorate_commands::planners::args::small_integer;
use quorate_commands::planners::spec::{DataCommand, Property};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::map::ValuePart;

use super::Executor;
use super::run::{CommandRun, Step};
use crate::audit::{Action, RequestAudit};
use crate::classify::{ExecutionMode, classify, is_slow_to_plan};
use crate::command_table::{CommandEntry, CommandKind};
use crate::limits::RESP_SERVER_ARGUMENTS_MAX;
use crate::reply::{unknown_command, unknown_subcommand};
use crate::server::ServerCommand;
use crate::session::ListenerKind;
use crate::{acl, audit, databases, pipeline_needs, redirect, server, transaction, waiting};

/// The result of trying to add a command to a run.
pub(super) enum Next {
    /// The command has joined the run, and so may the next one.
    Continue,
    /// The run ends, with or without the command.
    End,
    /// The command cannot join any run.
    Alone(Alone),
}

/// A command that is executed alone.
pub(super) enum Alone {
    Server(ServerCommand),
    /// A command that runs like a script: on a worker thread, against private copies of its keys.
    Overlay(&'static DataCommand),
    /// A `CACHE.GET` that probably misses, and may begin a [series](super::series).
    Fill(&'static DataCommand, Box<FillPlan>),
    Planned(&'static DataCommand, ExecutionMode, Box<Plan>),
}

impl Executor<'_> {
    /// Lets this node's cluster metadata catch up if a command names a database that the node does not know
    /// yet. Any numeric argument is taken for a database number; a false match only costs a read of the
    /// metadata.
    pub(super) async fn catch_up_to_databases(&mut self, frame: &Frame) {
        if self.session.listener_kind == ListenerKind::Cluster || self.caller.is_err() {
            return;
        }
        let mut numbers = frame[1..]
            .iter()
            .filter_map(|argument| NamespaceId::try_from(small_integer(argument).ok()?).ok());
        if let Some(database) = numbers.rfind(|number| *number >= self.context.databases) {
            self.node.namespaces().catch_up_to_database(database, self.deadline).await;
            self.context.databases = self.node.namespaces().databases();
        }
    }

    /// Checks and plans a command, and adds it to the run if it can join. Nothing is executed yet, although
    /// the command may open a transaction, be queued in it, or abort it.
    pub(super) fn add_to_run(
        &mut self,
        run: &mut CommandRun,
        entry: Option<&'static CommandEntry>,
        frame: &Frame,
    ) -> Next {
        // An audited command begins a run. The later commands of a run may be prepared again, which would
        // log its rejection twice.
        let may_be_audited = entry.is_some_and(|entry| entry.may_be_audited);
        if may_be_audited && !run.steps.is_empty() && self.action(entry, frame).is_some() {
            return Next::End;
        }

        let admitted = self.admit(entry, frame);
        let is_admitted = admitted.is_ok();
        let reply = match admitted.and_then(|entry| self.add_admitted(run, entry, frame)) {
            Ok(next) => return next,
            Err(reply) => reply,
        };
        if may_be_audited && let Some(audit) = self.begin_audit(entry, frame) {
            audit.finish_command(&reply);
        }

        // A blocked command that is rejected at a later attempt has its reply, and must not wait again.
        self.session.blocked = None;
        if matches!(self.caller, Err(Denied::Unconfirmed | Denied::Throttled { .. })) {
            self.session.on_transient_rejection(entry);
        }
        let is_exec =
            entry.is_some_and(|entry| matches!(entry.kind, CommandKind::Server(ServerCommand::Exec)));

        // As in Redis, `EXEC` with arguments discards the transaction. The metrics count a `Ready` error as
        // a failed call, and a `Rejected` one as a command that was never called.
        let step = if is_exec && frame.len() > 1 {
            Step::Rejected(transaction::abort(self.session))
        } else if is_admitted && self.session.queue.is_none() {
            Step::Ready(reply)
        } else {
            self.session.mark_transaction_aborted();
            Step::Rejected(reply)
        };
        run.push_step(entry.map(|entry| entry.row), step);
        Next::Continue
    }

    fn action(&self, entry: Option<&CommandEntry>, frame: &Frame) -> Option<Action> {
        Action::of(entry?, frame, self.queue_context().namespace)
    }

    /// Begins the audit log's line for a command, if it is audited. A `SHUTDOWN` that is resumed after its
    /// wait already has its line.
    pub(super) fn begin_audit(
        &self,
        entry: Option<&CommandEntry>,
        frame: &Frame,
    ) -> Option<Box<RequestAudit>> {
        let action = self.action(entry, frame).filter(|_| self.session.blocked.is_none())?;
        let mut audit = RequestAudit::new(audit::source(self.node, self.session));
        audit.add_command(0, action);
        Some(Box::new(audit))
    }

    /// Checks arity, connection state, permissions and routing, without parsing the arguments.
    #[inline(always)]
    pub(super) fn admit(
        &self,
        entry: Option<&'static CommandEntry>,
        frame: &Frame,
    ) -> Result<&'static CommandEntry, Value> {
        let entry = entry.ok_or_else(|| unknown_command(frame))?;
        let called = match entry.spec.resolve(&frame[1..]) {
            Some(called) => called,
            // Outside a transaction, a server command reports an unknown subcommand itself and may explain
            // why it is unsupported.
            None if self.session.queue.is_none() && matches!(entry.kind, CommandKind::Server(_)) => {
                entry.spec
            }
            None => return Err(unknown_subcommand(&entry.spec.name.to_ascii_uppercase(), &frame[1])),
        };

        if !called.accepts_arity(frame.len()) {
            let name = called.name;
            return Err(Value::err(format_args!("wrong number of arguments for '{name}' command")));
        }
        if frame.len() > RESP_SERVER_ARGUMENTS_MAX
            && matches!(entry.kind, CommandKind::Server(_))
            && !entry.spec.call_has(&frame[1..], Property::UnlimitedArgs)
        {
            return Err(Value::err(format_args!("too many arguments for '{}' command", entry.spec.name)));
        }

        if self.session.is_resp2_subscriber() && !entry.spec.has(Property::SubscriberMode) {
            return Err(Value::err(format_args!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                entry.spec.name
            )));
        }

        let context = self.queue_context();
        self.guard().check_command(entry, &context, frame)?;
        databases::check_selected(self.node, entry.kind, context.namespace)?;
        // The database of a `SELECT` is checked here, because a queued `SELECT` must not fail
        // later: the permissions of the commands after it are checked for that database.
        if matches!(entry.kind, CommandKind::Server(ServerCommand::Select))
            && let Ok(database) = databases::parse_select(&context, &frame[1..])
        {
            databases::check_exists(self.node, database)?;
        }

        if self.session.listener_kind == ListenerKind::Cluster {
            redirect::check(self.shared, self.node, self.session, entry.spec, frame)?;
        }
        Ok(entry)
    }

    #[inline(always)]
    pub(super) fn guard(&self) -> acl::Guard<'_> {
        let client = Some(&*self.session.client);
        let is_in_transaction = self.session.queue.is_some();
        acl::Guard { node: self.node, caller: &self.caller, client, is_in_transaction }
    }

    fn add_admitted(
        &mut self,
        run: &mut CommandRun,
        entry: &'static CommandEntry,
        frame: &Frame,
    ) -> Result<Next, Value> {
        self.session.writes.record_command(entry);

        if self.session.queue.is_some() && !entry.spec.has(Property::BypassesQueue) {
            self.queue(entry, frame)?;
            run.push_step(Some(entry.row), Step::Queued);
            return Ok(Next::Continue);
        }

        if self.session.batch_refusal.is_some() {
            self.check_in_refused_batch(run, entry, frame)?;
        }

        match entry.kind {
            CommandKind::Data(command) => self.add_data(run, entry.row, command, &frame[1..]),
            // `MULTI` joins the run only without watched keys. A run that stops early is resumed at its
            // `MULTI`, and by then `EXEC` would have cleared the watched keys.
            CommandKind::Server(ServerCommand::Multi)
                if run.may_mix && self.session.queue.is_none() && self.session.watched.is_empty() =>
            {
                if !run.reserve_earlier_reads(self.node) {
                    return Ok(Next::End);
                }
                self.session.begin_transaction();
                run.multi_at = Some(run.steps.len());
                run.push_step(Some(entry.row), Step::Ready(Value::OK));
                Ok(Next::Continue)
            }
            CommandKind::Server(server) => Ok(Next::Alone(Alone::Server(server))),
        }
    }

    /// Handles a command of a pipeline that is refused because it needs a group without a quorum. A command
    /// that uses data fails. Commands such as `SELECT` and `MULTI` are still executed, so that the
    /// connection has the state that its client expects.
    #[cold]
    fn check_in_refused_batch(
        &mut self,
        run: &mut CommandRun,
        entry: &CommandEntry,
        frame: &Frame,
    ) -> Result<(), Value> {
        let is_commit = matches!(entry.kind, CommandKind::Server(ServerCommand::Exec))
            && self.session.queue.as_ref().is_some_and(|queue| !queue.is_aborted);
        if is_commit && let Some((queue, _)) = self.session.end_transaction() {
            audit::log_refused(
                &audit::source(self.node, self.session),
                &queue.frames,
                self.context.namespace,
            );
            run.multi_at = None;
        }
        match &self.session.batch_refusal {
            Some(refusal) if is_commit || pipeline_needs::uses_data(entry, frame) => {
                Err(Value::clone(refusal))
            }
            _ => Ok(()),
        }
    }

    /// Queues a command for `EXEC`, unless it is not allowed. As in Redis, other errors are reported by
    /// `EXEC`.
    fn queue(&mut self, entry: &CommandEntry, frame: &Frame) -> Result<(), Value> {
        let context = self.queue_context();
        let arguments = &frame[1..];
        let Some(queue) = &mut self.session.queue else { return Ok(()) };
        let client = Some(&*self.session.client);
        let guard = acl::Guard { node: self.node, caller: &self.caller, client, is_in_transaction: true };

        // A data command or script after `CACHE.INVALIDATE` would read values that are about to be
        // invalidated, and its own writes would be invalidated too.
        if queue.has_invalidation
            && matches!(entry.kind, CommandKind::Data(_) | CommandKind::Server(ServerCommand::Eval(_)))
        {
            return Err(Value::err(
                "CACHE.INVALIDATE takes effect after the commit; queue it after all other commands",
            ));
        }
        if let Some(error) = server::transaction_rejection(entry.spec, arguments) {
            return Err(error);
        }

        match entry.kind {
            CommandKind::Server(ServerCommand::CacheInvalidate) => queue.has_invalidation = true,
            CommandKind::Server(ServerCommand::Select) => {
                queue.namespace = databases::parse_select(&context, arguments).ok().or(queue.namespace);
            }
            // A command that is slow to plan is not planned here. The worker thread that plans it
            // checks its permissions.
            CommandKind::Data(command) if !is_slow_to_plan(entry.spec, arguments) => {
                if let Ok(plan) = command.plan(&context, arguments) {
                    guard.check_plan(entry.spec, arguments, &context, &plan)?;
                    if let Plan::Wait(_) = plan {
                        return Err(errors::not_in_transaction());
                    }
                }
            }
            _ => {}
        }

        queue.push(frame)?;
        queue.may_be_audited |=
            entry.may_be_audited || matches!(entry.kind, CommandKind::Server(ServerCommand::Eval(_)));
        self.session.publish_queue_len();
        Ok(())
    }

    /// Returns the context of the next command, which a queued `SELECT` may have changed.
    fn queue_context(&self) -> Context {
        let selected = self.session.queue.as_ref().and_then(|queue| queue.namespace);
        Context { namespace: selected.unwrap_or(self.context.namespace), ..self.context }
    }

    /// Plans a data command, and adds its plan to the run if it can join.
    fn add_data(
        &mut self,
        run: &mut CommandRun,
        row: usize,
        command: &'static DataCommand,
        arguments: &[Bytes],
    ) -> Result<Next, Value> {
        let node = self.node;
        let spec = &command.spec;
        let row = Some(row);
        if is_slow_to_plan(spec, arguments) {
            return Ok(Next::Alone(Alone::Overlay(command)));
        }
        // A plan is large, so it is borrowed from this result instead of being moved out of it.
        let mut planned = command.plan(&self.context, arguments);

        // `Shared` and `Conditional` commands can be batched with their neighbours. The other modes cannot.
        let mut mode = ExecutionMode::Shared;
        if let Ok(plan) = &planned {
            databases::check_plan(node, &self.context, plan)?;
            self.guard().check_plan(spec, arguments, &self.context, plan)?;
            mode = classify(node, spec, arguments, plan, &mut self.session.decoded_charge);
        }

        if let Ok(Plan::Wait(plan)) = &mut planned {
            self.resume_wait(plan)?;
        }

        match planned {
            Err(error) => return Err(error),
            Ok(_) if mode == ExecutionMode::Overlay => return Ok(Next::Alone(Alone::Overlay(command))),
            Ok(Plan::Immediate(value)) => run.push_step(row, Step::Ready(value)),
            Ok(Plan::Read { ref reads, .. })
                if !run.writes.is_empty()
                    && spec.has(Property::CountsRanks)
                    && let [(key, _)] = &reads[..] =>
            {
                run.push_logged_count(row, key.clone());
            }
            Ok(Plan::Read { ref mut reads, builder })
                if mode == ExecutionMode::Shared && !self.needs_own_snapshot(run, reads) =>
            {
                if !run.reserve_logged_reads(node, reads) {
                    return Ok(Next::End);
                }
                run.push_read(row, reads, self.session.read_consistency(), builder);
            }
            Ok(Plan::Wait(WaitPlan::Fill(fill))) if run.writes.is_empty() => {
                return Ok(self.add_fill(run, row, command, fill));
            }
            Ok(Plan::Write { commands, builder })
                if matches!(mode, ExecutionMode::Shared | ExecutionMode::Conditional) =>
            {
                if !run.add_write(node, row, spec, commands, builder) {
                    return Ok(Next::End);
                }
            }
            Ok(plan) => return Ok(Next::Alone(Alone::Planned(command, mode, Box::new(plan)))),
        }
        Ok(Next::Continue)
    }

    /// Each attempt of a blocked command is planned anew, but its wait must not start again.
    fn resume_wait(&mut self, plan: &mut WaitPlan) -> Result<(), Value> {
        let Some(blocked) = self.session.blocked.take() else { return Ok(()) };
        *plan.wait_mut() = blocked.remaining_wait()?;
        // The attempt for a lock takes over the command's place in the lock's queue.
        if let WaitPlan::Lock(..) = plan {
            self.session.blocked = Some(blocked);
        }
        Ok(())
    }

    /// Returns whether a read must be executed alone, to get a consistent snapshot. A read of keys in several
    /// groups can join the run only if it goes through the log, or if the origin (the database behind the
    /// cache) has served keys in place of an unavailable group.
    #[inline(always)]
    fn needs_own_snapshot(&self, run: &CommandRun, reads: &[(Key, ValuePart)]) -> bool {
        reads.len() != 1
            && run.writes.is_empty()
            && !self.has_bypassed()
            && self.node.spans_groups(reads.iter().map(|(key, _)| key))
    }

    /// Adds a `CACHE.GET` with `FILL` as a read. If it misses, the run ends there, so no write may follow it.
    fn add_fill(
        &self,
        run: &mut CommandRun,
        row: Option<usize>,
        command: &'static DataCommand,
        fill: FillPlan,
    ) -> Next {
        // If the key is probably missing, end the run now. The reads after a miss would be repeated, and
        // count twice towards the rate limit.
        let read = self.read(fill.key.clone(), ValuePart::Full);
        let is_missing = run.capacity > 1 && self.node.estimate_read_bytes(&read.key, &read.part) == 0;
        if is_missing && run.may_mix && fill.wait.is_zero() {
            return Next::Alone(Alone::Fill(command, Box::new(fill)));
        }

        run.is_read_only = true;
        run.push_step(row, Step::Read(1, waiting::hit_reply(), Some(Box::new(fill))));
        run.reads.push(read);
        if is_missing { Next::End } else { Next::Continue }
    }
}
