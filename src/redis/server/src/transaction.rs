//! Redis transactions: `MULTI`, `EXEC`, `DISCARD` and `WATCH` (optimistic locking).
//!
//! `WATCH` records the versions of keys, using a linearizable read. For a missing key it records the
//! group's version. `EXEC` sends these versions and the commands as one [`Txn`], which the group applies
//! only if every watched key is unchanged. No other write can come in between, whichever node leads.
//! Commands are planned as usual into *store commands* (commands of the state machine), and a read becomes
//! a `Get` at its position in the transaction. If it has only reads, the node executes it on a snapshot,
//! without a log entry.
//!
//! There are two other paths. If the state machine cannot execute a command from the log, such as a script
//! or `SORT`, the whole transaction runs like a script, against private copies of its keys. And a pipelined
//! transaction of simple data commands shares a log entry with the commands around it: see
//! [`plan_batched`].

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_api::error::Error;
use quorate_auth::Denied;
use quorate_cluster::ClusterNode;
use quorate_commands::errors;
use quorate_commands::plan::{Applied, Context, Plan, ReadReplyBuilder, ReadResult, WriteReplyBuilder};
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_config::Consistency;
use quorate_node::{Read, ReadOk, WriteOk};
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_runtime::task_supervision::YieldBudget;
use quorate_runtime::{clock, random};
use quorate_state::command::{Command, Condition, Get, Rejection, Reply, Txn};
use quorate_state::map::ValuePart;
use quorate_transport::limits::PROPOSAL_BYTES_MAX;

use crate::audit::{Action, RequestAudit};
use crate::classify::{ExecutionMode, classify, is_slow_to_plan};
use crate::command_table::CommandKind;
use crate::commit_order::{Message, Publication};
use crate::databases::parse_select;
use crate::limits::{RESP_OUTPUT_BYTES_MAX, RESP_RUN_TXN_COMMANDS_MAX, RESP_WATCHED_BYTES_MAX};
use crate::reply::{BuildCost, cancelled};
use crate::scripting::commands as script;
use crate::server::{Call, ServerCommand};
use crate::session::{ListenerKind, QueuedCommands, Session, Watched, WatchedKeys};
use crate::{acl, audit, command_table, commit_order, databases, server};

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// How the reply of one queued command is derived from the transaction's replies.
enum QueuedReply {
    Ready(Value),
    /// A read, which consumes this many of the transaction's replies.
    Read(usize, ReadReplyBuilder),
    /// A write. For each store command of its plan: `None` for one reply, or the number of replies of a
    /// nested transaction.
    Write(Vec<Option<usize>>, WriteReplyBuilder),
    /// A command that the state machine cannot execute from the log, such as a script or `SORT`. It makes
    /// the whole transaction run like a script.
    Steps,
    /// A `PUBLISH` or `SPUBLISH`, whose message is delivered in commit order.
    Publish(Message),
    /// A server command, which is executed after the transaction.
    Server(ServerCommand, Vec<Bytes>),
}

/// The part of a batched `EXEC` that builds its reply: for each queued command, its row in the command table
/// and how its reply is derived.
pub(crate) struct BatchedExec(Vec<(Option<usize>, QueuedReply)>);

pub(crate) fn multi(call: &mut Call<'_>) -> Value {
    if call.session.queue.is_some() {
        return Value::err("MULTI calls can not be nested");
    }
    call.session.begin_transaction();
    Value::OK
}

pub(crate) fn discard(call: &mut Call<'_>) -> Value {
    match call.session.end_transaction() {
        Some(_) => Value::OK,
        None => Value::err("DISCARD without MULTI"),
    }
}

/// Ends the transaction because `EXEC` was called with arguments.
pub(crate) fn abort(session: &mut Session) -> Value {
    session.end_transaction();
    let reason = "wrong number of arguments for 'exec' command";
    Value::Error(format!("EXECABORT Transaction discarded because of: {reason}"))
}

pub(crate) async fn watch(call: &mut Call<'_>) -> Result<Value, Value> {
    if call.session.queue.is_some() {
        return Err(Value::err("WATCH inside MULTI is not allowed"));
    }

    // A key above the length limit is never stored, so it cannot change.
    let keys = call.arguments.iter().filter_map(|key| Key::new(call.context.namespace, key).ok());
    let mut keys: BTreeSet<Key> = keys.collect();
    // A key that is already watched keeps the version it had when it was first watched.
    keys.retain(|key| !call.session.watched.contains(key));

    let bytes = call.session.watched.bytes() + keys.iter().map(WatchedKeys::bytes_of).sum::<usize>();
    if bytes > RESP_WATCHED_BYTES_MAX {
        return Err(Value::err(format_args!(
            "the watched keys would use {bytes} bytes, and the limit is {RESP_WATCHED_BYTES_MAX}; WATCH fewer keys, \
             or call UNWATCH"
        )));
    }

    let read = |key: &Key| Read::new(key.clone(), Consistency::Linearizable, ValuePart::Metadata);
    let reads = keys.iter().map(read).collect();
    let found = call.node.read_many(reads, call.session.request(call.node)).await;

    let mut failed = Ok(());
    for (key, found) in keys.into_iter().zip(found) {
        // A pipelining client may continue without reading this reply, so a key that could not be read counts
        // as changed.
        let unchanged = found.as_ref().map_or(Condition::Version(u64::MAX), ReadOk::unchanged);
        call.session.watched.insert(key, unchanged);
        failed = failed.and(found.map(drop));
    }
    failed.map(|()| Value::OK).map_err(Value::from)
}

pub(crate) async fn exec(call: &mut Call<'_>) -> Value {
    let Some((queue, watched)) = call.session.end_transaction() else {
        return Value::err("EXEC without MULTI");
    };
    let queued = in_context(call.context, &queue.frames);

    let mut audit = queue.may_be_audited.then(|| begin_audit(call, &queued));
    let reply = execute(call, &queue, &queued, watched, audit.as_mut()).await;
    if let Some(audit) = audit {
        audit.finish_transaction(&reply);
    }
    reply
}

fn begin_audit(call: &Call<'_>, queued: &[(Context, &Frame)]) -> RequestAudit {
    let mut audit = RequestAudit::new(audit::source(call.node, call.session));
    for (index, (context, frame)) in queued.iter().enumerate() {
        if let Some(entry) = command_table::find(&frame[0])
            && let Some(action) = Action::of(entry, frame, context.namespace)
        {
            audit.add_command(index, action);
        }
    }
    audit
}

/// Executes the commands of an ended transaction, and returns the reply to `EXEC`.
async fn execute(
    call: &mut Call<'_>,
    queue: &QueuedCommands,
    queued: &[(Context, &Frame)],
    watched: Watched,
    audit: Option<&mut RequestAudit>,
) -> Value {
    let started_ns = clock::boot_ns();
    if queue.is_aborted {
        return Value::Error(ABORTED.to_owned());
    }
    if queue.has_new_rules
        && let Err(error) = check_again(call, queued)
    {
        return error;
    }

    let (mut pending, commands) = match plan_all(call.node, queued, &mut call.session.decoded_charge).await {
        Ok(planned) => planned,
        Err(error) => return error,
    };

    let has_scripts = pending.iter().any(|reply| matches!(reply, QueuedReply::Steps));
    // Pub/Sub messages are ordered by the versions that the commit gives to the keys. A command whose keys
    // span groups runs on a copy, whose versions do not show the commit order. A transaction with both
    // therefore runs like a script.
    let has_messages = pending.iter().any(|reply| matches!(reply, QueuedReply::Publish(_)));
    let has_scripts = has_scripts || has_messages && commands.iter().any(spans_slots);

    let txn = Txn::new(watched.clone(), commands);
    let in_log = if has_scripts { None } else { apply(call, txn, &mut pending).await.transpose() };
    let applied = if let Some(applied) = in_log {
        applied
    } else {
        script::transaction(call, queued, watched, audit).await.map_err(as_abort).map(|replies| {
            for (slot, reply) in pending.iter_mut().zip(replies) {
                if !matches!(slot, QueuedReply::Server(..)) {
                    *slot = QueuedReply::Ready(reply);
                }
            }
            (Vec::new(), GroupTime::ZERO)
        })
    };

    match applied {
        Ok((replies, time_ms)) => {
            build_replies(call, with_rows(&queue.frames, pending), replies, time_ms, started_ns).await
        }
        Err(value) => value,
    }
}

/// Checks the queued commands again, because the user's ACL rules have changed since they were queued. One
/// refusal fails the whole transaction. Redis would execute the commands that are still allowed, but half
/// of a transaction is of no use.
fn check_again(call: &Call<'_>, queued: &[(Context, &Frame)]) -> Result<(), Value> {
    let caller = call.session.caller.clone().ok_or(Denied::Missing);
    let user = caller.as_ref().map_err(acl::denied_reply)?;
    for (context, frame) in queued {
        if let Err(refusal) = acl::dry_run(user, context, frame) {
            let client = Some(&*call.session.client);
            let guard = acl::Guard { node: call.node, caller: &caller, client, is_in_transaction: true };
            return Err(guard.refuse(user, &refusal, context.wall_ms));
        }
    }
    Ok(())
}

/// Gives a general error of a whole transaction the code that clients expect from `EXEC`.
fn as_abort(error: Value) -> Value {
    match &error {
        Value::Error(text) if let Some(reason) = text.strip_prefix("ERR ") => {
            Value::Error(format!("EXECABORT Transaction discarded: {reason}"))
        }
        _ => error,
    }
}

/// Ends the open transaction, which must watch no keys, and returns it as one store command that can be
/// batched with other commands. Returns `None` and changes nothing if the transaction needs [`exec`]:
/// because it is large or empty, fails as a whole, or contains anything but simple data commands.
pub(crate) async fn plan_batched(
    node: &ClusterNode,
    context: Context,
    session: &mut Session,
) -> Option<(Txn, BatchedExec)> {
    let queue = session.queue.as_ref()?;
    let is_simple = |frame: &Frame| {
        frame.len() <= RESP_RUN_TXN_COMMANDS_MAX
            && command_table::find(&frame[0]).is_some_and(|entry| {
                let is_write = matches!(entry.kind, CommandKind::Data(_)) && entry.spec.writes();
                is_write && !entry.spec.has(Property::SlowToPlan) || entry.is_cheap_read(frame)
            })
    };
    if queue.is_aborted
        || queue.has_new_rules
        || queue.frames.len() > RESP_RUN_TXN_COMMANDS_MAX
        || !queue.frames.iter().all(is_simple)
    {
        return None;
    }

    let queued = in_context(context, &queue.frames);
    let (pending, commands) = plan_all(node, &queued, &mut session.decoded_charge).await.ok()?;
    let txn = Txn::new(Vec::new(), commands);
    let has_scripts = pending.iter().any(|reply| matches!(reply, QueuedReply::Steps));
    // A transaction that the state machine rejects as too costly must be repeated like a script. The later
    // commands of the batch would then overtake it, so it is not batched.
    if has_scripts
        || txn.may_be_too_costly()
        || txn.commands.is_empty()
        || check_slots(session, &txn).is_err()
    {
        return None;
    }

    let exec = BatchedExec(with_rows(&queue.frames, pending));
    session.end_transaction();
    Some((txn, exec))
}

impl BatchedExec {
    /// Builds the reply to `EXEC` from the result of its store command, and counts the queued commands.
    pub(crate) async fn reply(
        self,
        call: &mut Call<'_>,
        result: Result<WriteOk, Error>,
        started_ns: u64,
    ) -> Value {
        match result {
            Ok(WriteOk { reply: Reply::Many(replies), time_ms, .. }) => {
                build_replies(call, self.0, replies, time_ms, started_ns).await
            }
            Ok(WriteOk { reply, .. }) => failure_reply(reply),
            Err(error) => errors::to_reply(&error),
        }
    }
}

fn with_rows(frames: &[Frame], pending: Vec<QueuedReply>) -> Vec<(Option<usize>, QueuedReply)> {
    frames.iter().map(|frame| command_table::find(&frame[0]).map(|entry| entry.row)).zip(pending).collect()
}

/// Checks that all keys are in one slot, if the client uses the cluster port.
fn check_slots(session: &Session, txn: &Txn) -> Result<(), Value> {
    if session.listener_kind == ListenerKind::Cluster {
        let keys = txn.watched.iter().map(|(key, _)| key).chain(txn.commands.iter().flat_map(Command::keys));
        let slots: BTreeSet<_> = keys.map(Key::slot).collect();
        if slots.len() > 1 {
            return Err(Value::Error(errors::CROSS_SLOT.to_owned()));
        }
    }
    Ok(())
}

/// Pairs each command with its planning context. `SELECT` changes the context of the commands after it.
fn in_context(mut context: Context, frames: &[Frame]) -> Vec<(Context, &Frame)> {
    let mut all = Vec::with_capacity(frames.len());
    for frame in frames {
        context.seed = random::bits64();
        all.push((context, frame));
        if matches!(
            command_table::find(&frame[0]).map(|entry| entry.kind),
            Some(CommandKind::Server(ServerCommand::Select))
        ) {
            context.namespace = parse_select(&context, &frame[1..]).unwrap_or(context.namespace);
        }
    }
    all
}

/// Plans all queued commands. `RESTORE` can make the plans far larger than the queue, so their total size is
/// checked after each command.
async fn plan_all(
    node: &ClusterNode,
    queued: &[(Context, &Frame)],
    charge: &mut MemoryCharge,
) -> Result<(Vec<QueuedReply>, Vec<Command>), Value> {
    let mut pending = Vec::new();
    let mut commands = Vec::new();
    let mut bytes = 0;
    let mut time_slice = YieldBudget::start();

    for (context, frame) in queued {
        // The namespace may have been deleted since the command was queued.
        if !node.namespaces().exists(context.namespace)
            && let Some(entry) = command_table::find(&frame[0])
        {
            databases::check_selected(node, entry.kind, context.namespace)?;
        }

        let planned = commands.len();
        pending
            .push(plan_one(node, context, frame, &mut commands, charge).unwrap_or_else(QueuedReply::Ready));
        bytes += commands[planned..].iter().map(Command::bytes).sum::<usize>();

        // The messages travel to the other nodes in one request, so they share the limit.
        if let Some(QueuedReply::Publish(message)) = pending.last() {
            bytes += message.channel.len() + message.text.len();
        }
        if bytes > PROPOSAL_BYTES_MAX {
            return Err(Value::Error(format!(
                "EXECABORT Transaction discarded: its values exceed the limit of {PROPOSAL_BYTES_MAX} bytes; split it"
            )));
        }

        time_slice.yield_if_exhausted().await;
    }

    Ok((pending, commands))
}

fn plan_one(
    node: &ClusterNode,
    context: &Context,
    frame: &[Bytes],
    commands: &mut Vec<Command>,
    charge: &mut MemoryCharge,
) -> Result<QueuedReply, Value> {
    if let Some(message) = Message::from_frame(frame) {
        return Ok(QueuedReply::Publish(message));
    }

    let command = match command_table::find(&frame[0]).map(|entry| entry.kind) {
        Some(CommandKind::Data(command)) => command,
        Some(CommandKind::Server(ServerCommand::Eval(_))) => return Ok(QueuedReply::Steps),
        Some(CommandKind::Server(server)) => return Ok(QueuedReply::Server(server, frame[1..].to_vec())),
        None => return Err(Value::Error(ABORTED.to_owned())),
    };

    let spec = &command.spec;
    let arguments = &frame[1..];
    if is_slow_to_plan(spec, arguments) {
        return Ok(QueuedReply::Steps);
    }

    let plan = command.plan(context, arguments)?;
    databases::check_plan(node, context, &plan)?;
    if !matches!(
        classify(node, spec, arguments, &plan, charge),
        ExecutionMode::Shared | ExecutionMode::Blocking
    ) {
        return Ok(QueuedReply::Steps);
    }

    match plan {
        Plan::Immediate(value) => Ok(QueuedReply::Ready(value)),
        Plan::Read { reads, builder } => {
            let count = reads.len();
            commands.extend(reads.into_iter().map(|(key, part)| Command::Get(Get { key, part })));
            Ok(QueuedReply::Read(count, builder))
        }
        Plan::Write { commands: own, builder } => {
            Ok(QueuedReply::Write(own.into_iter().map(|command| add(command, commands)).collect(), builder))
        }
        _ => Err(errors::not_in_transaction()),
    }
}

pub(crate) fn spans_slots(command: &Command) -> bool {
    command.common(Key::slot).is_none() && command.key().is_some()
}

/// Appends a command, flattening a nested transaction. For a transaction, returns its number of commands.
fn add(command: Command, commands: &mut Vec<Command>) -> Option<usize> {
    match command {
        Command::Txn(txn) => {
            let count = txn.commands.len();
            commands.extend(txn.commands);
            Some(count)
        }
        single => {
            commands.push(single);
            None
        }
    }
}

/// Delivers the messages of a committed transaction, and replaces them with their replies.
async fn publish(node: &ClusterNode, publication: Option<Publication>, pending: &mut [QueuedReply]) {
    let mut indexes = Vec::new();
    let mut messages = Vec::new();
    for (index, reply) in pending.iter().enumerate() {
        if let QueuedReply::Publish(message) = reply {
            indexes.push(index);
            messages.push(message.clone());
        }
    }
    let counts = commit_order::publish(node, publication, &messages).await;
    for (index, count) in indexes.into_iter().zip(counts) {
        pending[index] = QueuedReply::Ready(Value::Int(count as i64));
    }
}

/// Applies the transaction and delivers its messages. Returns the store's replies and the group time, or as
/// the error a single reply for the whole transaction. `None` means that the transaction is too costly for
/// the log, and nothing has happened.
async fn apply(
    call: &mut Call<'_>,
    txn: Txn,
    pending: &mut [QueuedReply],
) -> Result<Option<(Vec<Reply>, GroupTime)>, Value> {
    if txn.commands.is_empty() && txn.watched.is_empty() {
        publish(call.node, None, pending).await;
        return Ok(Some((Vec::new(), GroupTime::ZERO)));
    }
    let is_tracking = call.session.tracking.is_some();
    let first_key = |command: &Command| command.keys().next().cloned();
    let tracked: Vec<Option<Key>> =
        if is_tracking { txn.commands.iter().map(first_key).collect() } else { Vec::new() };
    check_slots(call.session, &txn)?;
    let has_messages = pending.iter().any(|reply| matches!(reply, QueuedReply::Publish(_)));
    let request = call.session.request(call.node);
    let (done, publication) = commit_order::write(call.node, txn, None, None, has_messages, request).await?;
    match done.reply {
        Reply::Many(replies) => {
            if let Some(tracking) = &mut call.session.tracking {
                tracking.record_versions(tracked.iter().map(Option::as_ref).zip(&replies));
            }
            publish(call.node, publication, pending).await;
            Ok(Some((replies, done.time_ms)))
        }
        Reply::Rejected(Rejection::TooCostly) => Ok(None),
        reply => Err(failure_reply(reply)),
    }
}

/// Returns the reply to an `EXEC` whose transaction was not applied.
fn failure_reply(reply: Reply) -> Value {
    match reply {
        Reply::Rejected(Rejection::VersionMismatch { .. }) => Value::NullArray,
        Reply::Rejected(rejection) => Value::Error(format!("EXECABORT Transaction discarded: {rejection}")),
        _ => Value::Error(
            "UNKNOWN Internal error: unexpected reply type from the store; the transaction \
            may have been applied"
                .to_owned(),
        ),
    }
}

/// Builds the reply to `EXEC`, and executes the queued server commands on the way. `replies` are those of
/// the store commands, in order, and `time_ms` is the group time at which they were applied.
async fn build_replies(
    call: &mut Call<'_>,
    pending: Vec<(Option<usize>, QueuedReply)>,
    replies: Vec<Reply>,
    time_ms: GroupTime,
    started_ns: u64,
) -> Value {
    let mut replies = replies.into_iter();
    let mut values = Vec::with_capacity(pending.len());
    let mut reply_bytes = 0;
    let mut time_slice = YieldBudget::start();

    for (row, queued_reply) in pending {
        let command_reply = match queued_reply {
            QueuedReply::Server(..) if reply_bytes > RESP_OUTPUT_BYTES_MAX => Value::err(format_args!(
                "not executed: the replies of this transaction exceed the limit of {RESP_OUTPUT_BYTES_MAX} \
                     bytes; split it"
            )),
            QueuedReply::Server(server, arguments) => {
                let Call { shared, node, .. } = *call;
                // An earlier `SELECT` of the transaction applies, as it did when the permissions were
                // checked.
                let context = Context { namespace: call.session.namespace, ..call.context };
                let mut inner = Call { shared, node, context, session: call.session, arguments: &arguments };
                let value = Box::pin(server::run(server, &mut inner)).await.unwrap_or(Value::OK);
                reply_bytes += value.bytes();
                value
            }
            QueuedReply::Read(count, builder) => {
                let found: Few<Reply> = replies.by_ref().take(count).collect();
                build_read_reply(call, found, time_ms, builder).await
            }
            QueuedReply::Write(counts, builder) => {
                let own = counts.into_iter().filter_map(|count| match count {
                    Some(count) => Some(Reply::Many(replies.by_ref().take(count).collect())),
                    None => replies.next(),
                });
                builder.build(&call.context, own.map(|reply| Applied { reply, time_ms }).collect())
            }
            QueuedReply::Ready(value) => value,
            // These cases are unreachable: after the commit, they have been replaced with their
            // replies.
            QueuedReply::Steps | QueuedReply::Publish(_) => Value::Error(ABORTED.to_owned()),
        };

        time_slice.yield_if_exhausted().await;
        call.shared.metrics.record_call(row, &command_reply, clock::since(started_ns));
        values.push(command_reply);
    }

    Value::Array(values)
}

/// Like [`read_reply`], for a read that may be expensive, such as `SINTER` or `LCS`.
async fn build_read_reply(
    call: &Call<'_>,
    found: Few<Reply>,
    time_ms: GroupTime,
    builder: ReadReplyBuilder,
) -> Value {
    if call.session.client.is_gone() {
        return cancelled();
    }
    let cost = BuildCost::of(found.iter().filter_map(|reply| match reply {
        Reply::Found(entry) => entry.as_deref(),
        _ => None,
    }));
    let context = call.context;
    cost.build(call.shared, call.session, move || read_reply(&context, found.into_iter(), time_ms, builder))
        .await
}

/// Builds the reply to a read from the replies of its `Get` commands.
pub(crate) fn read_reply(
    context: &Context,
    replies: impl Iterator<Item = Reply>,
    time_ms: GroupTime,
    builder: ReadReplyBuilder,
) -> Value {
    let found = replies.map(|reply| match reply {
        Reply::Found(entry) => Ok(ReadResult { entry: entry.map(|entry| *entry), time_ms }),
        Reply::Rejected(rejection) => Err(Value::err(rejection)),
        _ => Err(Value::err("internal error: unexpected reply type for a read")),
    });
    match found.collect::<Result<Few<_>, _>>() {
        Ok(mut found) => builder.build(context, &mut found),
        Err(value) => value,
    }
}
