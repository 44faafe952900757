//! Redis transactions: `MULTI`, `EXEC`, `DISCARD` and `WATCH` (optimistic locking).
//!
//! `WATCH` records the versions of keys, using a linearizable read. For a missing key it records the group's
//! version. `EXEC` sends these versions and the commands as one [`Txn`], which the group applies only if
//! every watched key is unchanged. No other write can come in between, whichever node leads. Commands are
//! planned as usual, and a read becomes a `Get` at its position in the transaction.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_common::config::Consistency;
use quorate_common::task_supervision::YieldBudget;
use quorate_net::limits::PROPOSAL_BYTES_MAX;
use quorate_node::Node;
use quorate_node::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_node::{Read, ReadOk};
use quorate_redis::errors;
use quorate_redis::plan::{Applied, Context, Plan, ReadReplyBuilder, ReadResult, WriteReplyBuilder};
use quorate_redis::protocol::Value;
use quorate_redis::protocol::parse::Frame;
use quorate_state::command::{Command, Condition, Get, Rejection, Reply, Txn};
use quorate_state::map::ValuePart;
use quorate_util::random;
use tokio::time::Instant;

use crate::command_table::CommandKind;
use crate::commit_order::{self, Message, Publication};
use crate::limits::{RESP_OUTPUT_BYTES_MAX, RESP_WATCHED_MAX};
use crate::scripting::commands as script;
use crate::server::connection::parse_select;
use crate::server::{Call, ServerCommand};
use crate::session::{ListenerKind, Session};
use crate::{command_table, databases, server};

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// How the reply of one queued command is derived from the transaction's replies.
enum QueuedReply<'a> {
    Ready(Value),
    /// A read, which consumes this many of the transaction's replies.
    Read(usize, ReadReplyBuilder),
    /// A write. For each store command of its plan: `None` for one reply, or the number of replies of a
    /// nested transaction.
    Write(Vec<Option<usize>>, WriteReplyBuilder),
    /// A script, multi-step or keyspace command, which makes the whole transaction run like a script.
    Steps,
    /// A `PUBLISH` or `SPUBLISH`, whose message is delivered in commit order.
    Publish(Message),
    /// A server command, which is executed after the transaction.
    Server(ServerCommand, &'a [Bytes]),
}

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
    let keys = call.arguments.iter().map(|key| Key::new(call.context.namespace, key));
    let mut keys: BTreeSet<Key> = keys.collect::<Result<_, _>>().map_err(Value::err)?;
    // A key that is already watched keeps the version it had when it was first watched.
    let already_watched: BTreeSet<&Key> = call.session.watched.iter().map(|(key, _)| key).collect();
    keys.retain(|key| !already_watched.contains(key));
    if call.session.watched.len() + keys.len() > RESP_WATCHED_MAX {
        return Err(Value::err(
            "too many keys are watched on this connection; WATCH fewer keys, or call \
            UNWATCH",
        ));
    }
    let consistency = Consistency::Linearizable;
    let max_staleness = None;
    let part = ValuePart::Metadata;
    let reads = keys
        .iter()
        .map(|key| Read { key: key.clone(), consistency, max_staleness, part: part.clone() })
        .collect();
    let found = call.node.read_many(reads, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
    let mut failed = Ok(());
    for (key, found) in keys.into_iter().zip(found) {
        // A pipelining client may continue without reading this reply, so a key that could not be read counts
        // as changed.
        let unchanged = found.as_ref().map_or(Condition::Version(u64::MAX), ReadOk::unchanged);
        call.session.watched.push((key, unchanged));
        failed = failed.and(found.map(drop));
    }
    failed.map(|()| Value::OK).map_err(Value::from)
}

pub(crate) async fn exec(call: &mut Call<'_>) -> Value {
    let started_at = Instant::now();
    let Some((queue, watched)) = call.session.end_transaction() else {
        return Value::err("EXEC without MULTI");
    };
    if queue.is_aborted {
        return Value::Error(ABORTED.to_owned());
    }
    let queued = in_context(call.context, &queue.frames);
    let (mut pending, commands) = match plan_all(call.node, &queued).await {
        Ok(planned) => planned,
        Err(error) => return error,
    };
    let has_scripts = pending.iter().any(|reply| matches!(reply, QueuedReply::Steps));
    // A command whose keys span groups runs on a copy, whose versions do not show the commit order.
    let has_messages = pending.iter().any(|reply| matches!(reply, QueuedReply::Publish(_)));
    let has_scripts = has_scripts || has_messages && commands.iter().any(spans_slots);
    let applied = if has_scripts {
        script::transaction(call, &queued, watched).await.map(|replies| {
            for (slot, reply) in pending.iter_mut().zip(replies) {
                if !matches!(slot, QueuedReply::Server(..)) {
                    *slot = QueuedReply::Ready(reply);
                }
            }
            (Vec::new(), 0)
        })
    } else {
        apply(call, Txn { watched, commands }, &mut pending).await
    };
    let rows = queue.frames.iter().map(|frame| command_table::find(&frame[0]).map(|entry| entry.row));
    match applied {
        Ok(applied) => build_replies(call, rows.zip(pending).collect(), applied, started_at).await,
        Err(value) => value,
    }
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
async fn plan_all<'a>(
    node: &Node,
    queued: &[(Context, &'a Frame)],
) -> Result<(Vec<QueuedReply<'a>>, Vec<Command>), Value> {
    let mut pending = Vec::new();
    let mut commands = Vec::new();
    let mut bytes = 0;
    let mut time_slice = YieldBudget::start();
    for (context, frame) in queued {
        // The namespace may have been deleted since the command was queued.
        if !node.namespaces().exists(context.namespace)
            && let Some(entry) = command_table::find(&frame[0])
        {
            databases::check_selected(node, entry.spec, context.namespace)?;
        }
        let planned = commands.len();
        pending.push(plan_one(node, context, frame, &mut commands));
        // The size of a read is an estimate of its reply, which is not part of the proposal.
        let writes = commands[planned..].iter().filter(|command| !matches!(command, Command::Get(_)));
        bytes += writes.map(Command::bytes).sum::<usize>();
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

fn plan_one<'a>(
    node: &Node,
    context: &Context,
    frame: &'a [Bytes],
    commands: &mut Vec<Command>,
) -> QueuedReply<'a> {
    if let Some(message) = Message::from_frame(frame) {
        return QueuedReply::Publish(message);
    }
    let command = match command_table::find(&frame[0]).map(|entry| entry.kind) {
        Some(CommandKind::Data(command)) => command,
        Some(CommandKind::Server(ServerCommand::Eval(_))) => return QueuedReply::Steps,
        Some(CommandKind::Server(server)) => return QueuedReply::Server(server, &frame[1..]),
        None => return QueuedReply::Ready(Value::Error(ABORTED.to_owned())),
    };
    match databases::plan(node, command, context, &frame[1..]) {
        Ok(Plan::Immediate(value)) | Err(value) => QueuedReply::Ready(value),
        Ok(Plan::Read { keys, part, builder }) => {
            let count = keys.len();
            commands.extend(keys.into_iter().map(|key| Command::Get(Get { key, part: part.clone() })));
            QueuedReply::Read(count, builder)
        }
        Ok(Plan::ReadEach { reads, builder }) => {
            let count = reads.len();
            commands.extend(reads.into_iter().map(|(key, part)| Command::Get(Get { key, part })));
            QueuedReply::Read(count, builder)
        }
        // This write's conditions must guard only this command, not the whole transaction.
        Ok(Plan::Write { commands: own, .. }) if own.iter().any(has_conditions) => QueuedReply::Steps,
        // A rejection inside the transaction would come too late to execute the command elsewhere.
        Ok(Plan::Write { commands: own, .. }) if own.iter().any(Command::may_be_too_costly) => {
            QueuedReply::Steps
        }
        Ok(Plan::Write { commands: own, builder }) => {
            QueuedReply::Write(own.into_iter().map(|command| add(command, commands)).collect(), builder)
        }
        Ok(Plan::Steps(_) | Plan::Pop(..) | Plan::Keyspace(_)) => QueuedReply::Steps,
    }
}

fn spans_slots(command: &Command) -> bool {
    command.keys().any(|key| Some(key.slot()) != command.key().map(Key::slot))
}

fn has_conditions(command: &Command) -> bool {
    matches!(command, Command::Txn(txn) if !txn.watched.is_empty())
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
async fn publish(node: &Node, publication: Option<Publication>, pending: &mut [QueuedReply<'_>]) {
    let (mut indexes, mut messages) = (Vec::new(), Vec::new());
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

/// Applies the transaction and delivers its messages. Returns the store's replies and the group time, or a single
/// reply for the whole transaction.
async fn apply(
    call: &mut Call<'_>,
    txn: Txn,
    pending: &mut [QueuedReply<'_>],
) -> Result<(Vec<Reply>, u64), Value> {
    if txn.commands.is_empty() && txn.watched.is_empty() {
        publish(call.node, None, pending).await;
        return Ok((Vec::new(), 0));
    }
    let is_tracking = call.session.tracking.is_some();
    let first_key = |command: &Command| command.keys().next().cloned();
    let tracked: Vec<Option<Key>> =
        if is_tracking { txn.commands.iter().map(first_key).collect() } else { Vec::new() };
    if call.session.listener_kind == ListenerKind::Cluster {
        let keys = txn.watched.iter().map(|(key, _)| key).chain(txn.commands.iter().flat_map(Command::keys));
        let slots: BTreeSet<_> = keys.map(Key::slot).collect();
        if slots.len() > 1 {
            return Err(Value::Error(errors::CROSS_SLOT.to_owned()));
        }
    }
    let has_messages = pending.iter().any(|reply| matches!(reply, QueuedReply::Publish(_)));
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    let (done, publication) = commit_order::write(call.node, txn, None, None, has_messages, deadline).await?;
    match done.reply {
        Reply::Many(replies) => {
            if let Some(tracking) = &mut call.session.tracking {
                tracking.record_versions(tracked.iter().map(Option::as_ref).zip(&replies));
            }
            publish(call.node, publication, pending).await;
            Ok((replies, done.time_ms))
        }
        Reply::Rejected(Rejection::VersionMismatch { .. }) => Err(Value::NullArray),
        Reply::Rejected(rejection) => {
            Err(Value::Error(format!("EXECABORT Transaction discarded: {rejection}")))
        }
        _ => Err(Value::Error(
            "UNKNOWN Internal error: unexpected reply type from the store; the transaction \
            may have been applied"
                .to_owned(),
        )),
    }
}

async fn build_replies(
    call: &mut Call<'_>,
    pending: Vec<(Option<usize>, QueuedReply<'_>)>,
    applied: (Vec<Reply>, u64),
    started_at: Instant,
) -> Value {
    let (replies, time_ms) = applied;
    let mut replies = replies.into_iter();
    let mut values = Vec::with_capacity(pending.len());
    let mut reply_bytes = 0;
    for (row, queued_reply) in pending {
        let command_reply = match queued_reply {
            QueuedReply::Ready(value) => value,
            // Unreachable: these have already been replaced with their replies.
            QueuedReply::Steps | QueuedReply::Publish(_) => Value::Error(ABORTED.to_owned()),
            QueuedReply::Read(count, builder) => {
                read_reply(&call.context, replies.by_ref().take(count), time_ms, builder)
            }
            QueuedReply::Write(counts, builder) => {
                let replies = counts.into_iter().filter_map(|count| match count {
                    Some(count) => Some(Reply::Many(replies.by_ref().take(count).collect())),
                    None => replies.next(),
                });
                builder.build(&call.context, replies.map(|reply| Applied { reply, time_ms }).collect())
            }
            QueuedReply::Server(..) if reply_bytes > RESP_OUTPUT_BYTES_MAX => {
                Value::err("not executed: the replies of this transaction exceed the size limit")
            }
            QueuedReply::Server(server, arguments) => {
                let Call { shared, node, .. } = *call;
                // An earlier `SELECT` of the transaction applies, as it did when the permissions were checked.
                let context = Context { namespace: call.session.namespace, ..call.context };
                let mut inner = Call { shared, node, context, session: call.session, arguments };
                let value = Box::pin(server::run(server, &mut inner)).await.unwrap_or(Value::OK);
                reply_bytes += value.bytes();
                value
            }
        };
        call.shared.metrics.record_call(row, &command_reply, started_at.elapsed());
        values.push(command_reply);
    }
    Value::Array(values)
}

fn read_reply(
    context: &Context,
    replies: impl Iterator<Item = Reply>,
    time_ms: u64,
    builder: ReadReplyBuilder,
) -> Value {
    let found = replies.map(|reply| match reply {
        Reply::Found(entry) => Ok(ReadResult { entry: entry.map(|entry| *entry), time_ms }),
        Reply::Rejected(rejection) => Err(Value::err(rejection)),
        _ => Err(Value::err("internal error: unexpected reply type for a read")),
    });
    match found.collect::<Result<_, _>>() {
        Ok(found) => builder.build(context, found),
        Err(value) => value,
    }
}
