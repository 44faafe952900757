//! Carries out commands in runs. Plain reads in a row become one request to the node, and so do plain writes
//! in a row. So commands of one group share a round or a packed entry.
//!
//! Guarantees: answers come in the order of the commands. No read overtakes a write of the same connection
//! and no write overtakes a read, because a run has only reads or only writes. What a command asks for
//! decides which it is. Its name is not enough, since some commands do either.

mod get_fast_path;
mod read_through;
mod scripts;
mod set_fast_path;
mod invalidations;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_state::command::Command;
use quorate_base::key::Key;
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use crate::RespShared;
use crate::blocking::{AfterTry, BlockedCommand, after_try};
use quorate_redis::commands::collections::{from_now_on, last_id};
use quorate_redis::commands::spec::{DataCommand, Spec};
use crate::reply::{of_read, of_write, unknown, was_full};
use quorate_redis::protocol::parse::Frame;
use quorate_redis::plan::{Context, Keyspace, Plan, ReadShape, TakePlan, WriteShape};
use quorate_common::Few;
use crate::scripting::commands as script;
use crate::server;
use crate::server::{Call, Server};
use crate::session::{Face, ReplyMode, Session};
use crate::command_table;
use crate::command_table::{Known, What};
use quorate_redis::protocol::Value;
use quorate_redis::protocol::encode;
use quorate_redis::errors;
use crate::{acl, keyspace, redirect, transaction};
use quorate_net::auth::{Caller, Denied};
use quorate_common::error::Result;
use quorate_common::limits::{REQUEST_TIMEOUT_DEFAULT, RESP_BATCH_COMMANDS_MAX, RESP_IN_PLACE_BYTES_MAX, RESP_RUN_WRITE_BYTES_MAX, RESP_SERVER_WORDS_MAX, RESP_SPARE_ARGUMENTS_MAX, RESP_TXNS_TOGETHER_MAX};
use quorate_node::{LoadedKey, Node, Read, Served};
use quorate_util::random;
use quorate_common::trace;
use quorate_common::trace::{Protocol, Traced};
use quorate_common::yield_budget::Turn;

/// What is left to do for a command.
enum Step {
    /// Nothing: this is the answer.
    Ready(Value),
    /// Nothing: the command is not carried out, and this is the error.
    Refused(Value),
    /// Nothing: the command waits for `EXEC`.
    Queued,
    /// This many of the run's reads.
    Read(usize, ReadShape),
    /// This many of the run's writes.
    Write(usize, WriteShape),
}

/// A command that was checked and understood.
enum PreparedCommand {
    /// A command that may share a run with others.
    Step(Step, Few<(Key, ValuePart)>, Few<Command>),
    /// A command about a connection or the server, which is carried out alone.
    Server(Server),
    /// A command about all keys, which is carried out alone.
    Keyspace(Keyspace),
    /// A command that is made of others, which is carried out alone, as a script is.
    Steps(&'static DataCommand),
    /// A command that takes parts of the first key that has any, which is carried out alone.
    Take(&'static DataCommand, Few<TakePlan>, Value),
    /// A read of keys of several groups, which is carried out alone.
    ReadTogether(Few<Key>, ValuePart, ReadShape),
}

/// Commands that are carried out together.
#[derive(Default)]
struct CommandRun {
    steps: Vec<(Option<usize>, Step)>,
    reads: Vec<Read>,
    writes: Vec<Command>,
    /// Whether an answer may depend on what a write found, or on its version.
    needs_replies: bool,
    /// Whether the reply to a write may contain stored data.
    returns_data: bool,
}

/// Carries out a run of `frames` from `at` on and appends the answers to `out`. Returns the index of the
/// first command that is still to be carried out.
pub(crate) async fn advance(
    shared: &RespShared,
    session: &mut Session,
    frames: &[Frame],
    at: usize,
    out: &mut BytesMut,
) -> usize {
    let began = Instant::now();
    let Some(node) = shared.node() else {
        let (answer, known) = (Value::Error(errors::LOADING.to_owned()), command_table::find(&frames[at][0]));
        shared.metrics.refused(known.map(|known| known.row), &answer);
        session.answer(&answer, out);
        session.refuse_for_now(known.map(|known| known.what));
        shared.metrics.took(1, None, began.elapsed());
        return at + 1;
    };
    if let Some(reply) = session.executed_ahead.remove(&session.commands) {
        session.answer(&reply, out);
        session.commands += 1;
        return at + 1;
    }
    let frames = match session.executed_ahead.first_key_value() {
        Some((executed, _)) => &frames[..at + (executed - session.commands) as usize],
        None => frames,
    };
    let (first, client) = (session.commands + 1, session.client.id);
    let context = session.context();
    let caller = acl::caller(node.gate(), session, &context);
    let is_let_in = caller.is_ok();
    if is_let_in {
        session.write_queued_messages(&shared.hub, out);
    }
    let (is_tracking, replies_at) = (session.tracking.is_some(), out.len());
    let mut frames = &frames[..frames.len().min(at + session.run_commands_max)];
    if let Some(tracking) = &mut session.tracking {
        let queued = session.queue.as_ref().map(|queue| &queue.frames[..]);
        frames = &frames[..at + tracking.begin_run(&frames[at..], queued)];
    }
    let is_followed = trace::enabled() || shared.config.log_keys || is_tracking;
    let (gets, noted) = match is_followed {
        true => Default::default(),
        false => get_fast_path::answer(node, session, (&caller, &context), &frames[at..], out).await,
    };
    let (next, noted, key, operation, row) = if gets > 0 {
        let row = command_table::find(get_fast_path::GET.as_bytes()).map(|known| known.row);
        row.inspect(|row| shared.metrics.succeeded(*row, gets as u64));
        session.client.called(row);
        (at + gets, noted, None, get_fast_path::GET, row)
    } else {
        let traced = traced(&frames[at], client, first);
        let request = trace::NotedRequest::new(Protocol::Resp, traced, shared.config.log_keys);
        let operation = UNKNOWN;
        let mut runner =
            Runner { shared, node, context, caller, session, began, operation, uncached: BTreeMap::new() };
        let (next, noted, key) = {
            // Pinned here, the future is not moved through all the layers around it.
            let work = pin!(runner.advance(frames, at, out));
            trace::carry_out(request, work).await
        };
        runner.invalidate_uncached(out);
        (next, noted, key, runner.operation, None)
    };
    if session.tracking.is_some() {
        Box::pin(invalidations::write_invalidations(shared, node, session, out, replies_at)).await;
    }
    if next == at + session.run_commands_max {
        session.run_commands_max = (2 * session.run_commands_max).min(RESP_BATCH_COMMANDS_MAX);
    }
    session.commands += (next - at) as u64;
    if is_let_in {
        acl::spend(node.gate(), session, next - at);
    }
    let took = began.elapsed();
    shared.metrics.took((next - at) as u64, row, took);
    let served = Served { protocol: Protocol::Resp, operation, took, noted, key };
    node.served(served, || id_of(client, first));
    next
}

/// Returns the trace of a run, if requests are traced now. The first command of the run stands for all of
/// them.
fn traced(frame: &Frame, client: u64, command: u64) -> Option<Arc<Traced>> {
    trace::enabled().then(|| Traced::begin(Protocol::Resp, name_of(frame), id_of(client, command), None))
}

/// Returns the id of a request of the Redis protocol: the numbers of the connection and of the command, each
/// counted from 1.
fn id_of(client: u64, command: u64) -> String {
    format!("resp-{client}-{command}")
}

fn name_of(frame: &Frame) -> &'static str {
    command_table::find(&frame[0]).map_or(UNKNOWN, |known| known.spec.name)
}

/// The name that stands for a command that does not exist.
const UNKNOWN: &str = "unknown";

struct Runner<'a> {
    shared: &'a RespShared,
    node: &'a Node,
    context: Context,
    /// The identity of the connection for as long as this run lasts.
    caller: Result<Caller, Denied>,
    session: &'a mut Session,
    /// When the run began.
    began: Instant,
    /// The name of the run's first command, which stands for all of them.
    operation: &'static str,
    /// The values that a loader fetched for this run and may not cache.
    uncached: BTreeMap<Key, LoadedKey>,
}

impl Runner<'_> {
    async fn advance(&mut self, frames: &[Frame], at: usize, out: &mut BytesMut) -> usize {
        let sets = self.set_plainly(&frames[at..], out).await;
        if sets > 0 {
            return at + sets;
        }
        let frames = match self.load_missing(&frames[at..]).await {
            Ok(loaded) => &frames[..at + loaded],
            Err(refused) => {
                self.answer(&refused, out).await;
                return at + 1;
            }
        };
        let (mut run, commands, mut turn) = (CommandRun::default(), frames.len() - at, Turn::begin());
        let (mut txns, mut write_bytes) = (0, 0);
        for frame in &frames[at..] {
            // Planning a short RESTORE can take as long as decoding the largest value.
            if frame.len() > RESP_SPARE_ARGUMENTS_MAX || frame[0].eq_ignore_ascii_case(b"restore") {
                turn.give_way().await;
            }
            let known = command_table::find(&frame[0]);
            // Preparing a command counts it. So a command that the name alone excludes from this run is not
            // prepared.
            if known.is_some_and(|known| run.excludes(known.spec)) {
                break;
            }
            let row = known.map(|known| known.row);
            if run.steps.is_empty() {
                self.operation = known.map_or(UNKNOWN, |known| known.spec.name);
            }
            match self.prepare(known, frame) {
                PreparedCommand::Step(Step::Read(..), ..) if !run.writes.is_empty() => break,
                PreparedCommand::Step(Step::Write(..), ..) if !run.reads.is_empty() => break,
                // Large replies can interrupt a run, and a command such as `DEL a b` cannot resume halfway.
                PreparedCommand::Step(Step::Write(2.., _), ..) if run.returns_data => break,
                PreparedCommand::Step(step, keys, writes) => {
                    run.returns_data |= writes.iter().any(may_return_data);
                    add(&mut run.steps, [(row, step)], commands);
                    add(&mut run.reads, keys.into_iter().map(|(key, part)| self.read(key, part)), commands);
                    txns += writes.iter().filter(|write| write.keys().nth(1).is_some()).count();
                    run.needs_replies |= !matches!(
                        known.map(|known| known.spec.name),
                        Some("set" | "setex" | "psetex" | "mset")
                    );
                    write_bytes += writes.iter().map(Command::bytes).sum::<usize>();
                    add(&mut run.writes, writes, commands);
                    if txns >= RESP_TXNS_TOGETHER_MAX || write_bytes >= RESP_RUN_WRITE_BYTES_MAX {
                        break;
                    }
                }
                _ if !run.steps.is_empty() => break,
                PreparedCommand::Server(server) if script::is_call(server) => {
                    self.session.client.called(row);
                    return at + self.run_scripts(&frames[at..], out).await;
                }
                alone => {
                    self.session.client.called(row);
                    let answer = self.alone(alone, frame).await;
                    if self.session.blocked.is_some() {
                        return at;
                    }
                    let took = self.began.elapsed();
                    self.shared.metrics.called(row, answer.as_ref().unwrap_or(&Value::OK), took);
                    if let Some(answer) = answer {
                        self.answer(&answer, out).await;
                    }
                    return at + 1;
                }
            }
        }
        self.session.client.called(run.steps.last().and_then(|(row, _)| *row));
        at + self.finish(run, out).await
    }

    /// Checks and plans a command. Changes nothing except the queue of a transaction.
    fn prepare(&mut self, known: Option<&'static Known>, frame: &Frame) -> PreparedCommand {
        let admitted = self.admit(known, frame);
        let is_admitted = admitted.is_ok();
        let answer = match admitted.and_then(|known| self.understand(known, frame)) {
            Ok(prepared) => return prepared,
            Err(answer) => answer,
        };
        if matches!(self.caller, Err(Denied::Unsure | Denied::Throttled { .. })) {
            self.session.refuse_for_now(known.map(|known| known.what));
        }
        if frame.len() > 1 && known.is_some_and(|known| matches!(known.what, What::Server(Server::Exec))) {
            return PreparedCommand::Step(
                Step::Refused(transaction::abort(self.session)),
                Few::new(),
                Few::new(),
            );
        }
        let is_carried_out = is_admitted && self.session.queue.is_none();
        self.session.spoil_transaction();
        let step = if is_carried_out { Step::Ready(answer) } else { Step::Refused(answer) };
        PreparedCommand::Step(step, Few::new(), Few::new())
    }

    /// Checks whether a command may be carried out here and now, whatever its arguments mean.
    fn admit(&self, known: Option<&'static Known>, frame: &Frame) -> Result<&'static Known, Value> {
        let known = known.ok_or_else(|| unknown(frame))?;
        let called = match known.spec.resolve(&frame[1..]) {
            Some(called) => called,
            // Outside a transaction a server command replies itself, and may say why it lacks the subcommand.
            None if self.session.queue.is_none() && matches!(known.what, What::Server(_)) => known.spec,
            None => return Err(server::no_subcommand(&known.spec.name.to_ascii_uppercase(), &frame[1])),
        };
        if !called.takes(frame.len()) {
            let name = called.name;
            return Err(Value::err(format_args!("wrong number of arguments for '{name}' command")));
        }
        if frame.len() > RESP_SERVER_WORDS_MAX
            && matches!(known.what, What::Server(server) if server.is_brief(&frame[1..]))
        {
            return Err(Value::err(format_args!("too many arguments for '{}' command", known.spec.name)));
        }
        if self.session.only_hears()
            && !matches!(known.what, What::Server(server) if server.may_join_messages())
        {
            return Err(Value::err(format_args!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                known.spec.name
            )));
        }
        let (gate, called) = (self.node.gate(), (known.what, known.spec));
        acl::check_command(gate, &self.caller, called, &self.queue_context(), &frame[1..])?;
        if self.session.face == Face::Cluster {
            redirect::check(self.shared, self.node, self.session, known.spec, frame)?;
        }
        Ok(known)
    }

    fn understand(&mut self, known: &'static Known, frame: &Frame) -> Result<PreparedCommand, Value> {
        match known.what {
            What::Server(server) if self.session.queue.is_some() && !server.ends_queueing() => {
                if let Some(refused) = server::unfit_for_queue(server, &frame[1..]) {
                    return Err(refused);
                }
                if let (Server::Select, Some(queue)) = (server, &mut self.session.queue) {
                    queue.namespace =
                        server::connection::chosen(&self.context, &frame[1..]).ok().or(queue.namespace);
                }
                self.queue(frame)
            }
            What::Server(server) => Ok(PreparedCommand::Server(server)),
            What::Data(command) if self.session.queue.is_some() => self.queue_data(command, frame),
            What::Data(command) => self.plan(command, &frame[1..]),
        }
    }

    fn queue(&mut self, frame: &Frame) -> Result<PreparedCommand, Value> {
        if let Some(queue) = &mut self.session.queue {
            queue.push(frame)?;
        }
        self.session.show_queue();
        Ok(PreparedCommand::Step(Step::Queued, Few::new(), Few::new()))
    }

    /// Returns the context of the next command, which a queued `SELECT` may have changed.
    fn queue_context(&self) -> Context {
        let selected = self.session.queue.as_ref().and_then(|queue| queue.namespace);
        Context { namespace: selected.unwrap_or(self.context.namespace), ..self.context }
    }

    /// Queues a command, unless no transaction can hold it. `EXEC` reports other errors, as in Redis.
    fn queue_data(&mut self, command: &DataCommand, frame: &Frame) -> Result<PreparedCommand, Value> {
        let name = command.spec.name.to_ascii_uppercase();
        let context = self.queue_context();
        let plan = command.plan(&context, &frame[1..]);
        if let Ok(plan) = &plan {
            acl::check_plan(self.node.gate(), &self.caller, &command.spec, &context, plan)?;
        }
        match plan {
            Ok(Plan::Keyspace(_)) => Err(Value::err(format_args!(
                "{name} is not supported within MULTI: it is about the keys of all groups"
            ))),
            _ => self.queue(frame),
        }
    }

    fn plan(&self, command: &'static DataCommand, arguments: &[Bytes]) -> Result<PreparedCommand, Value> {
        let context = Context { chance: random::bits64(), ..self.context };
        let plan = command.plan(&context, arguments)?;
        acl::check_plan(self.node.gate(), &self.caller, &command.spec, &self.context, &plan)?;
        Ok(match plan {
            Plan::Now(value) => PreparedCommand::Step(Step::Ready(value), Few::new(), Few::new()),
            Plan::Read { keys, part, shape } if self.node.are_apart(&keys) => {
                PreparedCommand::ReadTogether(keys, part, shape)
            }
            Plan::Read { keys, part, shape } => {
                let step = Step::Read(keys.len(), shape);
                let keys = keys.into_iter().map(|key| (key, part.clone()));
                PreparedCommand::Step(step, keys.collect(), Few::new())
            }
            Plan::Write { commands, shape } => {
                PreparedCommand::Step(Step::Write(commands.len(), shape), Few::new(), commands)
            }
            Plan::Keyspace(keyspace) => PreparedCommand::Keyspace(keyspace),
            Plan::Take(takes, nothing) => PreparedCommand::Take(command, takes, nothing),
            Plan::Steps(_) => PreparedCommand::Steps(command),
        })
    }

    /// Returns the deadline for requests to the groups.
    fn deadline(&self) -> Instant {
        self.began + REQUEST_TIMEOUT_DEFAULT
    }

    fn read(&self, key: Key, part: ValuePart) -> Read {
        Read { key, consistency: self.session.read_consistency(), max_staleness: None, part }
    }

    /// Returns a command with the last ids of streams in place of `$`. So an entry that comes between two tries is new, too.
    async fn with_last_ids(&self, frame: &Frame) -> Result<Frame, Value> {
        let mut frame = frame.clone();
        for (key, id) in from_now_on(&frame) {
            let Plan::Read { keys, part, shape } = last_id(&self.context, &frame[key])? else { continue };
            let reads = keys.into_iter().map(|key| self.read(key, part.clone())).collect();
            let found = self.node.read_many(reads, self.deadline()).await;
            match of_read(&self.context, found.into_iter(), shape) {
                Value::Bulk(last) => frame[id] = last,
                refused => return Err(refused),
            }
        }
        Ok(frame)
    }

    /// Takes parts of the first key that has any. A key that has none costs a read, and no entry of the log.
    async fn take(&self, takes: Few<TakePlan>, nothing: Value) -> Value {
        let keys = takes.iter().filter_map(|take| take.command.key());
        let reads = keys.map(|key| self.read(key.clone(), ValuePart::Head)).collect();
        let found = self.node.read_many(reads, self.deadline()).await;
        for (TakePlan { command, shape }, found) in takes.into_iter().zip(found) {
            match found {
                Ok(found) if found.entry.is_none() => continue,
                Ok(_) => {}
                Err(error) => return errors::answer(&error),
            }
            let written = self.node.write(command, self.deadline()).await;
            let answer = of_write(&self.context, [written].into_iter(), shape);
            if !answer.is_null() {
                return answer;
            }
        }
        nothing
    }

    /// Returns the answer to a command that may wait, unless it does.
    fn answer_or_wait(
        &mut self,
        command: &DataCommand,
        frame: Frame,
        before: Option<BlockedCommand>,
        tried: (Instant, Value),
    ) -> Option<Value> {
        match after_try(&command.spec, frame, self.context.namespace, before, tried) {
            AfterTry::Answered(answer) => Some(answer),
            AfterTry::Waits(blocked) => {
                self.session.blocked = Some(blocked);
                None
            }
        }
    }

    async fn alone(&mut self, alone: PreparedCommand, frame: &Frame) -> Option<Value> {
        let (shared, node, context) = (self.shared, self.node, self.context);
        match alone {
            PreparedCommand::Server(server) => {
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                server::run(server, &mut call).await
            }
            PreparedCommand::Steps(command) => {
                let (before, tried) = (self.session.blocked.take(), Instant::now());
                let frame = match &before {
                    Some(blocked) => blocked.frame.clone(),
                    None => match self.with_last_ids(frame).await {
                        Ok(frame) => frame,
                        Err(refused) => return Some(refused),
                    },
                };
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                let answer = script::steps(&mut call, command, &frame).await;
                self.answer_or_wait(command, frame, before, (tried, answer))
            }
            PreparedCommand::Take(command, takes, nothing) => {
                let (before, tried) = (self.session.blocked.take(), Instant::now());
                let answer = self.take(takes, nothing).await;
                self.answer_or_wait(command, frame.clone(), before, (tried, answer))
            }
            PreparedCommand::Keyspace(keyspace) => {
                Some(keyspace::run(node, &context, self.session, keyspace).await)
            }
            PreparedCommand::ReadTogether(keys, part, shape) => {
                let reads: Vec<Read> = keys.into_iter().map(|key| self.read(key, part.clone())).collect();
                let tracked = self.tracked(&reads);
                let uncached = self.uncached_for(&reads);
                let mut found = node.read_together(reads, self.deadline()).await;
                uncached.complete(&mut found);
                self.note_versions(&tracked, &found);
                Some(of_read(&context, found.into_iter(), shape))
            }
            PreparedCommand::Step(..) => None,
        }
    }

    /// Sends the requests of a run to the node and writes the answers. Returns how many commands were
    /// answered. Commands whose replies did not fit into the batch are left for the next run.
    async fn finish(&mut self, run: CommandRun, out: &mut BytesMut) -> usize {
        let (reads, writes, deadline) = (run.reads, run.writes, self.deadline());
        let tracked = self.tracked(&reads);
        let count = |(_, step): &(_, Step)| if let Step::Read(count, _) = step { Some(*count) } else { None };
        let first_command_reads = run.steps.iter().find_map(count);
        let uncached = self.uncached_for(&reads);
        let mut found = match first_command_reads {
            Some(required) => self.node.read_at_least(reads, required, deadline).await,
            None => Vec::new(),
        };
        uncached.complete(&mut found);
        let written = self.write(&writes, !run.needs_replies).await;
        self.note_versions(&tracked, &found);
        if let Some(tracking) = &mut self.session.tracking {
            let written = writes.iter().zip(&written);
            tracking.answered(
                written.filter_map(|(write, written)| {
                    Some((write.keys().next(), &written.as_ref().ok()?.reply))
                }),
            );
        }
        let (mut found, mut written) = (found.into_iter(), written.into_iter());
        let (mut first_read, commands, mut turn) = (true, run.steps.len(), Turn::begin());
        let took = self.began.elapsed();
        let mut steps = run.steps.into_iter().enumerate();
        while let Some((answered, (row, step))) = steps.next() {
            let answer = match step {
                Step::Ready(value) => value,
                Step::Refused(answer) => {
                    self.shared.metrics.refused(row, &answer);
                    self.session.answer(&answer, out);
                    continue;
                }
                Step::Queued => {
                    self.session.answer(&Value::Simple("QUEUED"), out);
                    continue;
                }
                Step::Read(count, shape) => {
                    let mut parts = found.as_slice().iter().take(count);
                    if !std::mem::take(&mut first_read) && parts.any(was_full) {
                        self.session.run_commands_max = answered + 1;
                        return answered;
                    }
                    of_read(&self.context, found.by_ref().take(count), shape)
                }
                Step::Write(count, _) if answered > 0 && written.as_slice()[..count].iter().all(was_full) => {
                    written.by_ref().take(count).for_each(drop);
                    self.keep_executed(steps, written);
                    return answered;
                }
                Step::Write(count, shape) => of_write(&self.context, written.by_ref().take(count), shape),
            };
            self.shared.metrics.called(row, &answer, took);
            self.answer(&answer, out).await;
            turn.give_way().await;
        }
        commands
    }

    /// Writes an answer. An array of many large values is written in pieces, so that other tasks get their
    /// turn.
    async fn answer(&mut self, answer: &Value, out: &mut BytesMut) {
        let (protocol, bytes) = (self.session.protocol, answer.bytes());
        if self.session.replies == ReplyMode::On && !self.session.reserve_output(out.len() + bytes) {
            return;
        }
        match answer {
            Value::Array(values)
                if self.session.replies == ReplyMode::On && bytes > RESP_IN_PLACE_BYTES_MAX =>
            {
                let mut turn = Turn::begin();
                encode::array(out, values.len());
                for value in values {
                    encode::put(out, value, protocol);
                    turn.give_way().await;
                }
            }
            _ => self.session.answer(answer, out),
        }
    }
}

impl CommandRun {
    /// Returns whether a command's name excludes it from the run: it writes and the run has reads, or it
    /// reads and the run has writes.
    fn excludes(&self, spec: &Spec) -> bool {
        if spec.writes() { !self.reads.is_empty() } else { !self.writes.is_empty() }
    }
}

fn may_return_data(write: &Command) -> bool {
    matches!(write, Command::OnCollection(_) | Command::MovePart(_) | Command::Txn(_))
}

/// Returns whether a command would be carried out together with the writes, or the reads, before it.
pub(crate) fn joins(next: Option<&Frame>, writes: bool) -> bool {
    let known = next.and_then(|frame| command_table::find(&frame[0]));
    known.is_some_and(|known| matches!(known.what, What::Data(_)) && known.spec.writes() == writes)
}

/// Appends `some` to `all`. The first time, reserves room for one item of each of the `commands`, because
/// most commands have one.
fn add<T>(all: &mut Vec<T>, some: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>, commands: usize) {
    let some = some.into_iter();
    if all.is_empty() && some.len() > 0 {
        all.reserve_exact(commands.max(some.len()));
    }
    all.extend(some);
}
