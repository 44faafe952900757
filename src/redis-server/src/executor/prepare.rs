//! Validates a command, then plans it or queues it for `EXEC`.

use bytes::Bytes;
use quorate_base::key::NamespaceId;
use quorate_commands::commands::collections::block_timeout;
use quorate_commands::commands::spec::{DataCommand, Permission, Property};
use quorate_commands::errors;
use quorate_commands::plan::{Context, Plan};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_common::error::Result;
use quorate_net::auth::Denied;

use super::{Executor, PreparedCommand, Step};
use crate::command_table::{CommandEntry, CommandKind};
use crate::limits::RESP_SERVER_ARGUMENTS_MAX;
use crate::reply::{unknown_command, unknown_subcommand};
use crate::scripting::offload::{charge_decoded, is_offloaded, is_slow_to_plan};
use crate::server::ServerCommand;
use crate::session::{ListenerKind, WriteScope};
use crate::{acl, databases, redirect, server, transaction};

impl Executor<'_> {
    /// Lets this node's cluster metadata catch up if a `SELECT` names a database that the node does not know yet.
    /// Outside a transaction, such a `SELECT` is always the first command of its run.
    pub(super) async fn catch_up_for_select(&mut self, frame: &Frame) {
        if self.session.queue.is_some()
            || self.session.listener_kind == ListenerKind::Cluster
            || self.caller.is_err()
        {
            return;
        }
        let unlimited = Context { databases: NamespaceId::MAX, ..self.context };
        let Ok(database) = databases::parse_select(&unlimited, &frame[1..]) else { return };
        if database >= self.context.databases {
            let (node, deadline) = (self.node, self.deadline());
            node.namespaces().catch_up_to_database(database, deadline).await;
            self.context.databases = node.namespaces().databases();
        }
    }

    /// Checks and plans a command. Changes nothing except the queue of a transaction.
    pub(super) fn prepare(&mut self, entry: Option<&'static CommandEntry>, frame: &Frame) -> PreparedCommand {
        let admitted = self.admit(entry, frame);
        let is_admitted = admitted.is_ok();
        if let Ok(entry) = &admitted {
            self.session.write_scope.include(write_scope(entry));
        }
        let reply = match admitted.and_then(|entry| self.plan_or_queue(entry, frame)) {
            Ok(prepared) => return prepared,
            Err(reply) => reply,
        };
        if matches!(self.caller, Err(Denied::Unconfirmed | Denied::Throttled { .. })) {
            self.session.on_transient_rejection(entry);
        }
        if frame.len() > 1
            && entry.is_some_and(|entry| matches!(entry.kind, CommandKind::Server(ServerCommand::Exec)))
        {
            return PreparedCommand::Step(Step::Rejected(transaction::abort(self.session)));
        }
        let is_executed = is_admitted && self.session.queue.is_none();
        self.session.mark_transaction_aborted();
        let step = if is_executed { Step::Ready(reply) } else { Step::Rejected(reply) };
        PreparedCommand::Step(step)
    }

    /// Checks arity, connection state, permissions and routing, without parsing the arguments.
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
        let authenticator = self.node.authenticator();
        let context = self.queue_context();
        acl::check_command(authenticator, &self.caller, entry.spec, &context, &frame[1..])?;
        databases::check_selected(self.node, entry.spec, context.namespace)?;
        // Checked here because a queued `SELECT` must not fail later: the permissions of the commands after it
        // are checked for its database.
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

    fn plan_or_queue(
        &mut self,
        entry: &'static CommandEntry,
        frame: &Frame,
    ) -> Result<PreparedCommand, Value> {
        if let Some(queue) = &mut self.session.queue {
            match entry.kind {
                CommandKind::Server(ServerCommand::CacheInvalidate) => queue.has_invalidation = true,
                // It would read invalidated values, and its writes would be invalidated.
                CommandKind::Data(_) | CommandKind::Server(ServerCommand::Eval(_))
                    if queue.has_invalidation =>
                {
                    return Err(Value::err(
                        "CACHE.INVALIDATE takes effect after the commit; queue it after all other commands",
                    ));
                }
                _ => {}
            }
        }
        match entry.kind {
            CommandKind::Server(server)
                if self.session.queue.is_some() && !entry.spec.has(Property::BypassesQueue) =>
            {
                if let Some(error) = server::transaction_rejection(entry.spec, &frame[1..]) {
                    return Err(error);
                }
                if let (ServerCommand::Select, Some(queue)) = (server, &mut self.session.queue) {
                    queue.namespace =
                        databases::parse_select(&self.context, &frame[1..]).ok().or(queue.namespace);
                }
                self.queue(frame)
            }
            CommandKind::Server(server) => Ok(PreparedCommand::Server(server)),
            CommandKind::Data(command) if self.session.queue.is_some() => self.queue_data(command, frame),
            CommandKind::Data(command) => self.plan(command, &frame[1..]),
        }
    }

    fn queue(&mut self, frame: &Frame) -> Result<PreparedCommand, Value> {
        if let Some(queue) = &mut self.session.queue {
            queue.push(frame)?;
        }
        self.session.publish_queue_len();
        Ok(PreparedCommand::Step(Step::Queued))
    }

    /// Returns the context of the next command, which a queued `SELECT` may have changed.
    fn queue_context(&self) -> Context {
        let selected = self.session.queue.as_ref().and_then(|queue| queue.namespace);
        Context { namespace: selected.unwrap_or(self.context.namespace), ..self.context }
    }

    /// Queues a data command, unless the caller lacks permission for it. As in Redis, other errors are
    /// reported by `EXEC`.
    fn queue_data(&mut self, command: &'static DataCommand, frame: &Frame) -> Result<PreparedCommand, Value> {
        if let Some(error) = server::transaction_rejection(&command.spec, &frame[1..]) {
            return Err(error);
        }
        // The worker thread checks the permission when it plans the command.
        if is_slow_to_plan(&command.spec, &frame[1..]) {
            return self.queue(frame);
        }
        let context = self.queue_context();
        let plan = command.plan(&context, &frame[1..]);
        if let Ok(plan) = &plan {
            acl::check_plan(self.node.authenticator(), &self.caller, &command.spec, &context, plan)?;
        }
        if let Ok(Plan::Wait(_)) = plan {
            return Err(errors::not_in_transaction());
        }
        self.queue(frame)
    }

    fn plan(&mut self, command: &'static DataCommand, arguments: &[Bytes]) -> Result<PreparedCommand, Value> {
        if is_slow_to_plan(&command.spec, arguments) {
            return Ok(PreparedCommand::Steps(command));
        }
        let plan = databases::plan(self.node, command, &self.context, arguments)?;
        acl::check_plan(self.node.authenticator(), &self.caller, &command.spec, &self.context, &plan)?;
        if is_offloaded(self.node, &command.spec, &plan) {
            return Ok(PreparedCommand::Steps(command));
        }
        charge_decoded(&mut self.session.decoded_charge, &command.spec, &plan);
        Ok(match plan {
            Plan::Immediate(value) => PreparedCommand::Step(Step::Ready(value)),
            Plan::Read { keys, part, builder } if self.node.spans_groups(&keys) => {
                PreparedCommand::CrossGroupRead(keys, part, builder)
            }
            Plan::Read { keys, part, builder } => PreparedCommand::Read(keys, part, builder),
            Plan::ReadEach { .. } => PreparedCommand::ReadStreams(command),
            Plan::Write { commands, builder } if block_timeout(&command.spec, arguments).is_some() => {
                PreparedCommand::ReadGroup(command, commands, builder)
            }
            Plan::Write { commands, builder } if commands.len() == 1 && commands[0].may_be_too_costly() => {
                PreparedCommand::Store(command, Box::new(commands[0].clone()), builder)
            }
            Plan::Write { commands, builder } => PreparedCommand::Write(commands, builder),
            Plan::Keyspace(keyspace) => PreparedCommand::Keyspace(keyspace),
            Plan::Pop(pops, empty_reply) => PreparedCommand::Pop(command, pops, empty_reply),
            Plan::Wait(wait) => PreparedCommand::Wait(wait),
            Plan::Steps(_) => PreparedCommand::Steps(command),
        })
    }
}

/// Returns the namespaces that a command may write to. Reads count too, so that the flags need not be searched.
fn write_scope(entry: &CommandEntry) -> WriteScope {
    match entry.kind {
        CommandKind::Data(_) if entry.spec.has(Property::WritesOtherDatabase) => WriteScope::Any,
        CommandKind::Data(_) => WriteScope::Selected,
        CommandKind::Server(_) if entry.spec.permission == Some(Permission::ScriptKeys) => WriteScope::Any,
        CommandKind::Server(_) if entry.spec.has(Property::WritesAnyKey) => WriteScope::Selected,
        CommandKind::Server(_) => WriteScope::None,
    }
}
