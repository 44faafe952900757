//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`: an optimistic lock and commands, carried out as one command of the
//! store.
//!
//! `WATCH` remembers the versions of keys, which it gets from a linearizable read. For an absent key it
//! remembers the version of the group. `EXEC` sends these versions with the commands as one [`Txn`]. The
//! group applies it only if every watched key is unchanged, so no other write comes between, whichever node
//! leads. Commands are planned as usual. A read becomes a `Get` at its place in the transaction.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Get, Rejection, Reply, Txn};
use quorate_base::key::Key;
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use quorate_redis::errors;
use quorate_redis::protocol::parse::Frame;
use quorate_redis::plan::{Applied, Context, Found, Plan, ReadShape, WriteShape};
use crate::scripting::commands as script;
use crate::server::connection::chosen;
use crate::server;
use crate::server::{Call, Server};
use crate::session::{Face, Session};
use crate::command_table;
use crate::command_table::What;
use quorate_redis::protocol::Value;
use quorate_common::config::Consistency;
use quorate_common::limits::{PROPOSAL_BYTES_MAX, REQUEST_TIMEOUT_DEFAULT, RESP_OUTPUT_BYTES_MAX, RESP_WATCHED_MAX};
use quorate_node::{Read, ReadOk};
use quorate_util::random;
use quorate_common::yield_budget::Turn;

/// The answer of `EXEC` if a command of the transaction was refused.
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// What one queued command needs from the transaction.
enum QueuedPart<'a> {
    /// Nothing: this is the answer.
    Ready(Value),
    /// This many of the transaction's replies.
    Read(usize, ReadShape),
    /// The replies for each command of the plan: one, or as many as the command has if it is a transaction
    /// itself.
    Write(Vec<Option<usize>>, WriteShape),
    /// A command that is made of others, so that the whole transaction takes the way of scripts.
    Steps,
    /// A command about the server, which is carried out after the transaction.
    Server(Server, &'a [Bytes]),
}

pub(crate) fn multi(call: &mut Call<'_>) -> Value {
    if call.session.queue.is_some() {
        return Value::err("MULTI calls can not be nested");
    }
    call.session.begin();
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

pub(crate) async fn watch(call: &mut Call<'_>) -> Value {
    if call.session.queue.is_some() {
        return Value::err("WATCH inside MULTI is not allowed");
    }
    match remember(call).await {
        Ok(()) => Value::OK,
        Err(value) => value,
    }
}

async fn remember(call: &mut Call<'_>) -> Result<(), Value> {
    let keys = call.arguments.iter().map(|key| Key::new(call.context.namespace, key));
    let mut keys: BTreeSet<Key> = keys.collect::<Result<_, _>>().map_err(Value::err)?;
    // A key that is already watched keeps the version it had when it was first watched.
    let known: BTreeSet<&Key> = call.session.watched.iter().map(|(key, _)| key).collect();
    keys.retain(|key| !known.contains(key));
    if call.session.watched.len() + keys.len() > RESP_WATCHED_MAX {
        return Err(Value::err("too many keys are watched"));
    }
    let consistency = Consistency::Linearizable;
    let (max_staleness, part) = (None, ValuePart::Head);
    let reads = keys
        .iter()
        .map(|key| Read { key: key.clone(), consistency, max_staleness, part: part.clone() })
        .collect();
    let found = call.node.read_many(reads, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
    let mut failed = Ok(());
    for (key, found) in keys.into_iter().zip(found) {
        // A client may go on without reading this answer. So a key that could not be read counts as changed.
        let unchanged = found.as_ref().map_or(Condition::Version(u64::MAX), ReadOk::unchanged);
        call.session.watched.push((key, unchanged));
        failed = failed.and(found.map(drop));
    }
    failed.map_err(|error| errors::answer(&error))
}

pub(crate) async fn exec(call: &mut Call<'_>) -> Value {
    let began = Instant::now();
    let Some((queue, watched)) = call.session.end_transaction() else {
        return Value::err("EXEC without MULTI");
    };
    if queue.spoilt {
        return Value::Error(ABORTED.to_owned());
    }
    let queued = in_context(call.context, &queue.frames);
    let (mut parts, commands) = match plan_all(&queued).await {
        Ok(planned) => planned,
        Err(error) => return error,
    };
    let has_scripts = parts.iter().any(|part| match part {
        QueuedPart::Steps => true,
        QueuedPart::Server(server, _) => script::is_call(*server),
        _ => false,
    });
    let applied = if has_scripts {
        script::transaction(call, &queued, watched).await.map(|answers| {
            for (part, answer) in parts.iter_mut().zip(answers) {
                if !matches!(part, QueuedPart::Server(server, _) if !script::is_call(*server)) {
                    *part = QueuedPart::Ready(answer);
                }
            }
            (Vec::new(), 0)
        })
    } else {
        apply(call, Txn { watched, commands }).await
    };
    let rows = queue.frames.iter().map(|frame| command_table::find(&frame[0]).map(|known| known.row));
    match applied {
        Ok(applied) => answers(call, rows.zip(parts).collect(), applied, began).await,
        Err(value) => value,
    }
}

/// Returns each command with the context in which it is planned. `SELECT` changes it for those behind.
fn in_context(mut context: Context, frames: &[Frame]) -> Vec<(Context, &Frame)> {
    let mut all = Vec::with_capacity(frames.len());
    for frame in frames {
        context.chance = random::bits64();
        all.push((context, frame));
        if matches!(command_table::find(&frame[0]).map(|known| known.what), Some(What::Server(Server::Select))) {
            context.namespace = chosen(&context, &frame[1..]).unwrap_or(context.namespace);
        }
    }
    all
}

/// Plans the queued commands. `RESTORE` can make them far larger than the queue, so their size is checked after each one.
async fn plan_all<'a>(queued: &[(Context, &'a Frame)]) -> Result<(Vec<QueuedPart<'a>>, Vec<Command>), Value> {
    let (mut parts, mut commands, mut bytes, mut turn) = (Vec::new(), Vec::new(), 0, Turn::begin());
    for (context, frame) in queued {
        let planned = commands.len();
        parts.push(part(context, frame, &mut commands));
        // The size of a read is an estimate of its reply, which is not part of the proposal.
        let writes = commands[planned..].iter().filter(|command| !matches!(command, Command::Get(_)));
        bytes += writes.map(Command::bytes).sum::<usize>();
        if bytes > PROPOSAL_BYTES_MAX {
            return Err(Value::Error(format!(
                "EXECABORT Transaction discarded: its values exceed the limit of {PROPOSAL_BYTES_MAX} bytes; split it"
            )));
        }
        turn.give_way().await;
    }
    Ok((parts, commands))
}

fn part<'a>(context: &Context, frame: &'a [Bytes], commands: &mut Vec<Command>) -> QueuedPart<'a> {
    let command = match command_table::find(&frame[0]).map(|known| known.what) {
        Some(What::Data(command)) => command,
        Some(What::Server(server)) => return QueuedPart::Server(server, &frame[1..]),
        None => return QueuedPart::Ready(Value::Error(ABORTED.to_owned())),
    };
    match command.plan(context, &frame[1..]) {
        Ok(Plan::Now(value)) | Err(value) => QueuedPart::Ready(value),
        Ok(Plan::Read { keys, part, shape }) => {
            let count = keys.len();
            commands.extend(keys.into_iter().map(|key| Command::Get(Get { key, part: part.clone() })));
            QueuedPart::Read(count, shape)
        }
        // Its conditions are about this command, not about the whole transaction.
        Ok(Plan::Write { commands: own, .. }) if own.iter().any(has_conditions) => QueuedPart::Steps,
        Ok(Plan::Write { commands: own, shape }) => {
            QueuedPart::Write(own.into_iter().map(|command| add(command, commands)).collect(), shape)
        }
        Ok(Plan::Steps(_) | Plan::Take(..)) => QueuedPart::Steps,
        // Such a command was refused when the client wanted to queue it.
        Ok(Plan::Keyspace(_)) => QueuedPart::Ready(Value::Error(ABORTED.to_owned())),
    }
}

fn has_conditions(command: &Command) -> bool {
    matches!(command, Command::Txn(txn) if !txn.watched.is_empty())
}

/// Adds a command. If it is a transaction, returns how many commands it holds.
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

/// Returns the replies of the commands and the group time when they were applied, or the answer that stands
/// for the whole transaction.
async fn apply(call: &mut Call<'_>, txn: Txn) -> Result<(Vec<Reply>, u64), Value> {
    if txn.commands.is_empty() && txn.watched.is_empty() {
        return Ok((Vec::new(), 0));
    }
    let is_tracking = call.session.tracking.is_some();
    let first_key = |command: &Command| command.keys().next().cloned();
    let tracked: Vec<Option<Key>> = txn.commands.iter().filter(|_| is_tracking).map(first_key).collect();
    let txn = Command::Txn(txn);
    if call.session.face == Face::Cluster {
        let slots: BTreeSet<_> = txn.keys().map(Key::slot).collect();
        if slots.len() > 1 {
            return Err(Value::Error(errors::CROSS_SLOT.to_owned()));
        }
    }
    let done = call.node.write(txn, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
    let done = done.map_err(|error| errors::answer(&error))?;
    match done.reply {
        Reply::Many(replies) => {
            if let Some(tracking) = &mut call.session.tracking {
                tracking.answered(tracked.iter().map(Option::as_ref).zip(&replies));
            }
            Ok((replies, done.time_ms))
        }
        Reply::Rejected(Rejection::VersionMismatch { .. }) => Err(Value::NullArray),
        Reply::Rejected(rejection) => {
            Err(Value::Error(format!("EXECABORT Transaction discarded: {rejection}")))
        }
        _ => Err(Value::Error("UNKNOWN The transaction was answered with something else".to_owned())),
    }
}

async fn answers(
    call: &mut Call<'_>,
    parts: Vec<(Option<usize>, QueuedPart<'_>)>,
    applied: (Vec<Reply>, u64),
    began: Instant,
) -> Value {
    let (replies, time_ms) = applied;
    let mut replies = replies.into_iter();
    let (mut answers, mut answer_bytes) = (Vec::with_capacity(parts.len()), 0);
    for (row, part) in parts {
        let answer = match part {
            QueuedPart::Ready(value) => value,
            // It was answered as scripts are.
            QueuedPart::Steps => Value::Error(ABORTED.to_owned()),
            QueuedPart::Read(count, shape) => {
                of_read(&call.context, replies.by_ref().take(count), time_ms, shape)
            }
            QueuedPart::Write(counts, shape) => {
                let replies = counts.into_iter().filter_map(|count| match count {
                    Some(count) => Some(Reply::Many(replies.by_ref().take(count).collect())),
                    None => replies.next(),
                });
                shape.answer(&call.context, replies.map(|reply| Applied { reply, time_ms }).collect())
            }
            QueuedPart::Server(..) if answer_bytes > RESP_OUTPUT_BYTES_MAX => {
                Value::err("not carried out: the answers of this transaction are too long")
            }
            QueuedPart::Server(server, arguments) => {
                let Call { shared, node, .. } = *call;
                // An earlier `SELECT` of the transaction applies, as it did when the permissions were checked.
                let context = Context { namespace: call.session.namespace, ..call.context };
                let mut inner = Call { shared, node, context, session: call.session, arguments };
                let answer = Box::pin(server::run(server, &mut inner)).await.unwrap_or(Value::OK);
                answer_bytes += answer.bytes();
                answer
            }
        };
        call.shared.metrics.called(row, &answer, began.elapsed());
        answers.push(answer);
    }
    Value::Array(answers)
}

fn of_read(context: &Context, replies: impl Iterator<Item = Reply>, time_ms: u64, shape: ReadShape) -> Value {
    let found = replies.map(|reply| match reply {
        Reply::Found(entry) => Ok(Found { entry: entry.map(|entry| *entry), time_ms }),
        Reply::Rejected(rejection) => Err(Value::err(rejection)),
        _ => Err(Value::err("the read was answered with something else")),
    });
    match found.collect::<Result<_, _>>() {
        Ok(found) => shape.answer(context, found),
        Err(value) => value,
    }
}
