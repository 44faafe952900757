//! The command executor. It splits a pipeline into *runs*: consecutive reads become one request to the node,
//! and so do consecutive writes. Commands for the same group thus share a read index round or a log entry.
//!
//! Replies are sent in command order. A run contains only reads or only writes, so reads and writes of one
//! connection are never reordered. A command's plan decides which it is, because some commands can do either.

mod get_fast_path;
mod invalidations;
mod read_through;
mod scripts;
mod set_fast_path;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::key::Key;
use quorate_common::error::Result;
use quorate_common::trace::{Protocol, RequestTrace};
use quorate_common::yield_budget::YieldBudget;
use quorate_common::{Few, trace};
use quorate_net::auth::{Caller, Denied};
use quorate_node::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_node::{CompletedRequest, LoadedKey, Node, Read};
use quorate_redis::commands::collections::{dollar_id_positions, last_id};
use quorate_redis::commands::spec::{DataCommand, Spec};
use quorate_redis::errors;
use quorate_redis::plan::{Context, KeyspaceOp, Plan, PopPlan, ReadReplyBuilder, WriteReplyBuilder};
use quorate_redis::protocol::parse::Frame;
use quorate_redis::protocol::{Value, encode};
use quorate_state::command::Command;
use quorate_state::map::ValuePart;
use quorate_util::random;
use tokio::time::Instant;

use crate::blocking::{AttemptOutcome, BlockedCommand, after_attempt};
use crate::command_table::{CommandEntry, CommandKind};
use crate::limits::{
    RESP_BATCH_COMMANDS_MAX, RESP_BATCH_TXNS_MAX, RESP_IN_PLACE_BYTES_MAX, RESP_POOLED_ARGUMENTS_MAX,
    RESP_RUN_WRITE_BYTES_MAX, RESP_SERVER_ARGUMENTS_MAX,
};
use crate::reply::{hit_reply_limit, read_reply, unknown_command, write_reply};
use crate::scripting::commands as script;
use crate::server::{Call, ServerCommand};
use crate::session::{ListenerKind, ReplyMode, Session};
use crate::{RespShared, acl, command_table, keyspace, redirect, server, transaction};

/// The remaining work for one command of a run.
enum Step {
    /// The reply is already known.
    Ready(Value),
    /// The command was rejected with this error.
    Rejected(Value),
    /// The command was queued for `EXEC`.
    Queued,
    /// The command consumes this many of the run's read results.
    Read(usize, ReadReplyBuilder),
    /// The command consumes this many of the run's write results.
    Write(usize, WriteReplyBuilder),
}

/// A command that has been validated and planned. All variants but `Step` are executed alone.
enum PreparedCommand {
    /// A command that may share a run with others.
    Step(Step, Few<(Key, ValuePart)>, Few<Command>),
    /// A connection or server command.
    Server(ServerCommand),
    /// A command on the whole keyspace.
    Keyspace(KeyspaceOp),
    /// A multi-step command, which is executed like a script.
    Steps(&'static DataCommand),
    /// A pop from the first non-empty key.
    Pop(&'static DataCommand, Few<PopPlan>, Value),
    /// A consistent read of keys in several groups.
    CrossGroupRead(Few<Key>, ValuePart, ReadReplyBuilder),
}

/// Consecutive commands that are sent to the node as one request.
#[derive(Default)]
struct CommandRun {
    steps: Vec<(Option<usize>, Step)>,
    reads: Vec<Read>,
    writes: Vec<Command>,
    /// Whether any client reply may depend on a write's result, such as the previous value or the version.
    needs_replies: bool,
    /// Whether the reply to a write may contain stored data.
    returns_data: bool,
}

/// Executes one run of `frames`, starting at index `at`, and appends the replies to `out`. Returns the index
/// of the next command to execute.
pub(crate) async fn execute_run(
    shared: &RespShared,
    session: &mut Session,
    frames: &[Frame],
    at: usize,
    out: &mut BytesMut,
) -> usize {
    let started_at = Instant::now();
    let Some(node) = shared.node() else {
        let (reply, entry) = (Value::Error(errors::LOADING.to_owned()), command_table::find(&frames[at][0]));
        shared.metrics.record_rejection(entry.map(|entry| entry.row), &reply);
        session.write_reply(&reply, out);
        session.on_transient_rejection(entry.map(|entry| entry.kind));
        shared.metrics.record_latency(1, None, started_at.elapsed());
        return at + 1;
    };
    // An earlier run already applied this write and saved its reply, so it must not be executed again.
    if let Some(reply) = session.executed_ahead.remove(&session.commands) {
        session.write_reply(&reply, out);
        session.commands += 1;
        return at + 1;
    }
    let frames = match session.executed_ahead.first_key_value() {
        Some((executed, _)) => &frames[..at + (executed - session.commands) as usize],
        None => frames,
    };
    let (first, client) = (session.commands + 1, session.client.id);
    let context = session.context();
    let caller = acl::caller(node.authenticator(), session, &context);
    let is_authenticated = caller.is_ok();
    if is_authenticated {
        session.write_queued_messages(&shared.broker, out);
    }
    let (is_tracking, replies_at) = (session.tracking.is_some(), out.len());
    let mut frames = &frames[..frames.len().min(at + session.run_commands_max)];
    if let Some(tracking) = &mut session.tracking {
        let queued = session.queue.as_ref().map(|queue| &queue.frames[..]);
        frames = &frames[..at + tracking.begin_run(&frames[at..], queued)];
    }
    let needs_slow_path = trace::enabled() || shared.config.log_keys || is_tracking;
    let (gets, stats) = match needs_slow_path {
        true => Default::default(),
        false => get_fast_path::execute(node, session, (&caller, &context), &frames[at..], out).await,
    };
    let (next, stats, key, operation, row) = if gets > 0 {
        let row = command_table::find(get_fast_path::GET.as_bytes()).map(|entry| entry.row);
        row.inspect(|row| shared.metrics.record_successes(*row, gets as u64));
        session.client.record_command(row);
        (at + gets, stats, None, get_fast_path::GET, row)
    } else {
        let traced = start_trace(&frames[at], client, first);
        let request = trace::RequestContext::new(Protocol::Resp, traced, shared.config.log_keys);
        let operation = UNKNOWN;
        let mut executor = Executor {
            shared,
            node,
            context,
            caller,
            session,
            started_at,
            operation,
            uncached: BTreeMap::new(),
        };
        let (next, stats, key) = {
            // Pinned here, the future is not moved through all the layers around it.
            let work = pin!(executor.advance(frames, at, out));
            trace::with_context(request, work).await
        };
        executor.invalidate_uncached(out);
        (next, stats, key, executor.operation, None)
    };
    if session.tracking.is_some() {
        Box::pin(invalidations::write_invalidations(shared, node, session, out, replies_at)).await;
    }
    // The run size shrinks when replies hit their limit. Double it again after each full run.
    if next == at + session.run_commands_max {
        session.run_commands_max = (2 * session.run_commands_max).min(RESP_BATCH_COMMANDS_MAX);
    }
    session.commands += (next - at) as u64;
    if is_authenticated {
        acl::charge_rate_limit(node.authenticator(), session, next - at);
    }
    let elapsed = started_at.elapsed();
    shared.metrics.record_latency((next - at) as u64, row, elapsed);
    let served = CompletedRequest { protocol: Protocol::Resp, operation, elapsed, stats, key };
    node.request(served, || request_id(client, first));
    next
}

/// Starts a trace for a run if tracing is enabled. The trace is named after the run's first command.
fn start_trace(frame: &Frame, client: u64, command: u64) -> Option<Arc<RequestTrace>> {
    trace::enabled()
        .then(|| RequestTrace::begin(Protocol::Resp, name_of(frame), request_id(client, command), None))
}

/// Returns a request id made of the connection's id and the command's sequence number, both starting at 1.
fn request_id(client: u64, command: u64) -> String {
    format!("resp-{client}-{command}")
}

fn name_of(frame: &Frame) -> &'static str {
    command_table::find(&frame[0]).map_or(UNKNOWN, |entry| entry.spec.name)
}

/// The operation name used for unknown commands.
const UNKNOWN: &str = "unknown";

struct Executor<'a> {
    shared: &'a RespShared,
    node: &'a Node,
    context: Context,
    /// The connection's identity for the duration of this run.
    caller: Result<Caller, Denied>,
    session: &'a mut Session,
    /// When the run began.
    started_at: Instant,
    /// The name of the run's first command, used to label the whole run.
    operation: &'static str,
    /// Values that a read-through loader fetched for this run but may not cache.
    uncached: BTreeMap<Key, LoadedKey>,
}

impl Executor<'_> {
    async fn advance(&mut self, frames: &[Frame], at: usize, out: &mut BytesMut) -> usize {
        let sets = self.execute_simple_sets(&frames[at..], out).await;
        if sets > 0 {
            return at + sets;
        }
        let frames = match self.load_missing(&frames[at..]).await {
            Ok(loaded) => &frames[..at + loaded],
            Err(error) => {
                self.send_reply(&error, out).await;
                return at + 1;
            }
        };
        let (mut run, commands, mut time_slice) =
            (CommandRun::default(), frames.len() - at, YieldBudget::start());
        let (mut txns, mut write_bytes) = (0, 0);
        for frame in &frames[at..] {
            // Planning a short RESTORE can take as long as decoding the largest value.
            if frame.len() > RESP_POOLED_ARGUMENTS_MAX || frame[0].eq_ignore_ascii_case(b"restore") {
                time_slice.yield_if_exhausted().await;
            }
            let entry = command_table::find(&frame[0]);
            // Preparing a command updates counters, so skip it if the name alone shows that it cannot join
            // this run.
            if entry.is_some_and(|entry| run.excludes(entry.spec)) {
                break;
            }
            let row = entry.map(|entry| entry.row);
            if run.steps.is_empty() {
                self.operation = entry.map_or(UNKNOWN, |entry| entry.spec.name);
            }
            match self.prepare(entry, frame) {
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
                        entry.map(|entry| entry.spec.name),
                        Some("set" | "setex" | "psetex" | "mset")
                    );
                    write_bytes += writes.iter().map(Command::bytes).sum::<usize>();
                    add(&mut run.writes, writes, commands);
                    if txns >= RESP_BATCH_TXNS_MAX || write_bytes >= RESP_RUN_WRITE_BYTES_MAX {
                        break;
                    }
                }
                _ if !run.steps.is_empty() => break,
                PreparedCommand::Server(server) if script::is_eval(server) => {
                    self.session.client.record_command(row);
                    return at + self.run_scripts(&frames[at..], out).await;
                }
                prepared => {
                    self.session.client.record_command(row);
                    let reply = self.execute_alone(prepared, frame).await;
                    if self.session.blocked.is_some() {
                        return at;
                    }
                    let elapsed = self.started_at.elapsed();
                    self.shared.metrics.record_call(row, reply.as_ref().unwrap_or(&Value::OK), elapsed);
                    if let Some(reply) = reply {
                        self.send_reply(&reply, out).await;
                    }
                    return at + 1;
                }
            }
        }
        self.session.client.record_command(run.steps.last().and_then(|(row, _)| *row));
        at + self.finish(run, out).await
    }

    /// Checks and plans a command. Changes nothing except the queue of a transaction.
    fn prepare(&mut self, entry: Option<&'static CommandEntry>, frame: &Frame) -> PreparedCommand {
        let admitted = self.admit(entry, frame);
        let is_admitted = admitted.is_ok();
        let reply = match admitted.and_then(|entry| self.plan_or_queue(entry, frame)) {
            Ok(prepared) => return prepared,
            Err(reply) => reply,
        };
        if matches!(self.caller, Err(Denied::Unconfirmed | Denied::Throttled { .. })) {
            self.session.on_transient_rejection(entry.map(|entry| entry.kind));
        }
        if frame.len() > 1
            && entry.is_some_and(|entry| matches!(entry.kind, CommandKind::Server(ServerCommand::Exec)))
        {
            return PreparedCommand::Step(
                Step::Rejected(transaction::abort(self.session)),
                Few::new(),
                Few::new(),
            );
        }
        let is_executed = is_admitted && self.session.queue.is_none();
        self.session.mark_transaction_aborted();
        let step = if is_executed { Step::Ready(reply) } else { Step::Rejected(reply) };
        PreparedCommand::Step(step, Few::new(), Few::new())
    }

    /// Checks arity, connection state, permissions and routing, without parsing the arguments.
    fn admit(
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
            None => return Err(server::unknown_subcommand(&entry.spec.name.to_ascii_uppercase(), &frame[1])),
        };
        if !called.accepts_arity(frame.len()) {
            let name = called.name;
            return Err(Value::err(format_args!("wrong number of arguments for '{name}' command")));
        }
        if frame.len() > RESP_SERVER_ARGUMENTS_MAX
            && matches!(entry.kind, CommandKind::Server(server) if server.has_argument_limit(&frame[1..]))
        {
            return Err(Value::err(format_args!("too many arguments for '{}' command", entry.spec.name)));
        }
        if self.session.is_resp2_subscriber()
            && !matches!(entry.kind, CommandKind::Server(server) if server.is_allowed_while_subscribed())
        {
            return Err(Value::err(format_args!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                entry.spec.name
            )));
        }
        let (authenticator, called) = (self.node.authenticator(), (entry.kind, entry.spec));
        acl::check_command(authenticator, &self.caller, called, &self.queue_context(), &frame[1..])?;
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
        match entry.kind {
            CommandKind::Server(server) if self.session.queue.is_some() && !server.bypasses_queue() => {
                if let Some(error) = server::transaction_rejection(server, &frame[1..]) {
                    return Err(error);
                }
                if let (ServerCommand::Select, Some(queue)) = (server, &mut self.session.queue) {
                    queue.namespace =
                        server::connection::parse_select(&self.context, &frame[1..]).ok().or(queue.namespace);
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
        Ok(PreparedCommand::Step(Step::Queued, Few::new(), Few::new()))
    }

    /// Returns the context of the next command, which a queued `SELECT` may have changed.
    fn queue_context(&self) -> Context {
        let selected = self.session.queue.as_ref().and_then(|queue| queue.namespace);
        Context { namespace: selected.unwrap_or(self.context.namespace), ..self.context }
    }

    /// Queues a data command, unless it is not supported in transactions. As in Redis, other errors are
    /// reported by `EXEC`.
    fn queue_data(&mut self, command: &DataCommand, frame: &Frame) -> Result<PreparedCommand, Value> {
        let name = command.spec.name.to_ascii_uppercase();
        let context = self.queue_context();
        let plan = command.plan(&context, &frame[1..]);
        if let Ok(plan) = &plan {
            acl::check_plan(self.node.authenticator(), &self.caller, &command.spec, &context, plan)?;
        }
        match plan {
            Ok(Plan::Keyspace(_)) => Err(Value::err(format_args!(
                "{name} is not supported within MULTI: it operates on the keys of all groups"
            ))),
            _ => self.queue(frame),
        }
    }

    fn plan(&self, command: &'static DataCommand, arguments: &[Bytes]) -> Result<PreparedCommand, Value> {
        let context = Context { seed: random::bits64(), ..self.context };
        let plan = command.plan(&context, arguments)?;
        acl::check_plan(self.node.authenticator(), &self.caller, &command.spec, &self.context, &plan)?;
        Ok(match plan {
            Plan::Immediate(value) => PreparedCommand::Step(Step::Ready(value), Few::new(), Few::new()),
            Plan::Read { keys, part, builder } if self.node.spans_groups(&keys) => {
                PreparedCommand::CrossGroupRead(keys, part, builder)
            }
            Plan::Read { keys, part, builder } => {
                let step = Step::Read(keys.len(), builder);
                let keys = keys.into_iter().map(|key| (key, part.clone()));
                PreparedCommand::Step(step, keys.collect(), Few::new())
            }
            Plan::Write { commands, builder } => {
                PreparedCommand::Step(Step::Write(commands.len(), builder), Few::new(), commands)
            }
            Plan::Keyspace(keyspace) => PreparedCommand::Keyspace(keyspace),
            Plan::Pop(pops, empty_reply) => PreparedCommand::Pop(command, pops, empty_reply),
            Plan::Steps(_) => PreparedCommand::Steps(command),
        })
    }

    /// Returns the deadline for requests to the groups.
    fn deadline(&self) -> Instant {
        self.started_at + REQUEST_TIMEOUT_DEFAULT
    }

    fn read(&self, key: Key, part: ValuePart) -> Read {
        Read { key, consistency: self.session.read_consistency(), max_staleness: None, part }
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

    /// Pops from the first non-empty key. The keys are read first, so that a missing key costs no log entry.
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

    /// Returns the reply of a possibly blocking command, or `None` if it blocks.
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

    async fn execute_alone(&mut self, prepared: PreparedCommand, frame: &Frame) -> Option<Value> {
        let (shared, node, context) = (self.shared, self.node, self.context);
        match prepared {
            PreparedCommand::Server(server) => {
                let mut call = Call { shared, node, context, session: self.session, arguments: &frame[1..] };
                server::run(server, &mut call).await
            }
            PreparedCommand::Steps(command) => {
                let (previous, attempted_at) = (self.session.blocked.take(), Instant::now());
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
                let (previous, attempted_at) = (self.session.blocked.take(), Instant::now());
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

    /// Sends a run's requests to the node and writes the replies. Returns the number of commands completed.
    /// Commands whose replies exceeded the batch's limit are left for the next run.
    async fn finish(&mut self, run: CommandRun, out: &mut BytesMut) -> usize {
        let (reads, writes, deadline) = (run.reads, run.writes, self.deadline());
        let tracked = self.tracked_keys(&reads);
        let count = |(_, step): &(_, Step)| if let Step::Read(count, _) = step { Some(*count) } else { None };
        let first_command_reads = run.steps.iter().find_map(count);
        let uncached = self.uncached_for(&reads);
        let mut found = match first_command_reads {
            Some(required) => self.node.read_at_least(reads, required, deadline).await,
            None => Vec::new(),
        };
        uncached.complete(&mut found);
        let written = self.write(&writes, !run.needs_replies).await;
        self.record_versions(&tracked, &found);
        if let Some(tracking) = &mut self.session.tracking {
            let written = writes.iter().zip(&written);
            tracking.record_versions(
                written.filter_map(|(write, written)| {
                    Some((write.keys().next(), &written.as_ref().ok()?.reply))
                }),
            );
        }
        let (mut found, mut written) = (found.into_iter(), written.into_iter());
        let (mut first_read, commands, mut time_slice) = (true, run.steps.len(), YieldBudget::start());
        let elapsed = self.started_at.elapsed();
        let mut steps = run.steps.into_iter().enumerate();
        while let Some((completed, (row, step))) = steps.next() {
            let reply = match step {
                Step::Ready(value) => value,
                Step::Rejected(reply) => {
                    self.shared.metrics.record_rejection(row, &reply);
                    self.session.write_reply(&reply, out);
                    continue;
                }
                Step::Queued => {
                    self.session.write_reply(&Value::Simple("QUEUED"), out);
                    continue;
                }
                Step::Read(count, shape) => {
                    let mut results = found.as_slice().iter().take(count);
                    if !std::mem::take(&mut first_read) && results.any(hit_reply_limit) {
                        self.session.run_commands_max = completed + 1;
                        return completed;
                    }
                    read_reply(&self.context, found.by_ref().take(count), shape)
                }
                Step::Write(count, _)
                    if completed > 0 && written.as_slice()[..count].iter().all(hit_reply_limit) =>
                {
                    written.by_ref().take(count).for_each(drop);
                    self.save_executed_replies(steps, written);
                    return completed;
                }
                Step::Write(count, shape) => write_reply(&self.context, written.by_ref().take(count), shape),
            };
            self.shared.metrics.record_call(row, &reply, elapsed);
            self.send_reply(&reply, out).await;
            time_slice.yield_if_exhausted().await;
        }
        commands
    }

    /// Writes a reply. A large array is encoded in time slices, so that other tasks can run.
    async fn send_reply(&mut self, reply: &Value, out: &mut BytesMut) {
        let (protocol, bytes) = (self.session.protocol, reply.bytes());
        if self.session.reply_mode == ReplyMode::On && !self.session.reserve_output(out.len() + bytes) {
            return;
        }
        match reply {
            Value::Array(values)
                if self.session.reply_mode == ReplyMode::On && bytes > RESP_IN_PLACE_BYTES_MAX =>
            {
                let mut time_slice = YieldBudget::start();
                encode::array(out, values.len());
                for value in values {
                    encode::put(out, value, protocol);
                    time_slice.yield_if_exhausted().await;
                }
            }
            _ => self.session.write_reply(reply, out),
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
    matches!(write, Command::OnCollection(_) | Command::MoveElement(_) | Command::Txn(_))
}

/// Returns whether `next` would join the preceding run of writes (or of reads, if `writes` is false).
pub(crate) fn joins_run(next: Option<&Frame>, writes: bool) -> bool {
    let entry = next.and_then(|frame| command_table::find(&frame[0]));
    entry.is_some_and(|known| matches!(known.kind, CommandKind::Data(_)) && known.spec.writes() == writes)
}

/// Appends `items` to `all`. The first append reserves one slot per command, which is what most commands
/// need.
fn add<T>(
    all: &mut Vec<T>,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    commands: usize,
) {
    let items = items.into_iter();
    if all.is_empty() && items.len() > 0 {
        all.reserve_exact(commands.max(items.len()));
    }
    all.extend(items);
}
