//! The command executor. It splits a pipeline into *runs*: consecutive reads become one request to the node,
//! and so do consecutive writes. Commands for the same group thus share a read index round or a log entry.
//!
//! Replies are sent in command order. A run contains only reads or only writes, so reads and writes of one
//! connection are never reordered. A command's plan decides which it is, because some commands can do either.

mod get_fast_path;
mod operands;
mod prepare;
mod read_through;
mod script_batch;
mod set_fast_path;
mod tracking_invalidations;
mod unbatched;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use quorate_base::key::Key;
use quorate_common::error::Result;
use quorate_common::namespace::ReplicationMode;
use quorate_common::task_supervision::YieldBudget;
use quorate_common::trace::{Protocol, RequestTrace};
use quorate_common::{Few, trace};
use quorate_net::auth::{Caller, Denied};
use quorate_node::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_node::{CompletedRequest, LoadedKey, Node, Read, WriteOk};
use quorate_redis::commands::spec::{DataCommand, Property, Spec};
use quorate_redis::errors;
use quorate_redis::plan::{Context, KeyspaceOp, PopPlan, ReadReplyBuilder, WriteReplyBuilder};
use quorate_redis::protocol::parse::Frame;
use quorate_redis::protocol::{Value, encode};
use quorate_state::command::{Command, Encode, Reply};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use crate::command_table::CommandKind;
use crate::limits::{
    RESP_BATCH_COMMANDS_MAX, RESP_BATCH_TXNS_MAX, RESP_IN_PLACE_BYTES_MAX, RESP_POOLED_ARGUMENTS_MAX,
    RESP_RUN_WRITE_BYTES_MAX,
};
use crate::reply::{hit_reply_limit, read_reply, write_reply};
use crate::server::ServerCommand;
use crate::session::{ReplyMode, Session};
use crate::{RespShared, acl, command_table};

/// The work that remains to build the reply of one command in a run of pipelined commands.
enum Step {
    Ready(Value),
    Rejected(Value),
    Queued,
    /// The command consumes this many of the run's read results.
    Read(usize, ReadReplyBuilder),
    /// The command consumes this many of the run's write results.
    Write(usize, WriteReplyBuilder),
}

/// A command that has been validated and planned. All variants but `Step` are executed alone.
enum PreparedCommand {
    /// A command that may be batched with adjacent commands into one request.
    Step(Step, Few<(Key, ValuePart)>, Few<Command>),
    Server(ServerCommand),
    Keyspace(KeyspaceOp),
    /// A multi-step command, which is executed like a script.
    Steps(&'static DataCommand),
    /// A write with source keys. If it is too costly for the log, it is executed like a script, and later commands
    /// must not overtake it.
    Store(&'static DataCommand, Box<Command>, WriteReplyBuilder),
    Pop(&'static DataCommand, Few<PopPlan>, Value),
    /// A consistent read of keys in several groups.
    CrossGroupRead(Few<Key>, ValuePart, ReadReplyBuilder),
    /// A read such as `SINTER`, of collections of which this node has a follower replica.
    ReadOperands(Few<Key>, ReadReplyBuilder),
    /// `XREAD`, which may block.
    ReadStreams(&'static DataCommand),
    /// `XREADGROUP` with `BLOCK`.
    ReadGroup(&'static DataCommand, Few<Command>, WriteReplyBuilder),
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
        let reply = Value::Error(errors::LOADING.to_owned());
        let entry = command_table::find(&frames[at][0]);
        shared.metrics.record_rejection(entry.map(|entry| entry.row), &reply);
        session.write_reply(&reply, out);
        session.on_transient_rejection(entry);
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
    let first = session.commands + 1;
    let client = session.client.id;
    let context = session.context(node.namespaces().databases());
    let caller = acl::caller(node.authenticator(), session, &context);
    let is_authenticated = caller.is_ok();
    if is_authenticated {
        session.write_queued_messages(&shared.broker, out);
    }
    let is_tracking = session.tracking.is_some();
    let replies_at = out.len();
    let mut frames = &frames[..frames.len().min(at + session.run_commands_max)];
    if let Some(tracking) = &mut session.tracking {
        let queued = session.queue.as_ref().map(|queue| &queue.frames[..]);
        frames = &frames[..at + tracking.begin_run(&frames[at..], queued)];
    }
    let needs_slow_path = trace::enabled() || shared.config.log_keys || is_tracking;
    let (gets, stats) = if needs_slow_path {
        Default::default()
    } else {
        get_fast_path::execute(node, session, (&caller, &context), &frames[at..], out).await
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
            // Pinning the future here avoids moving it through each enclosing future.
            let work = pin!(executor.advance(frames, at, out));
            trace::with_context(request, work).await
        };
        executor.invalidate_uncached(out);
        (next, stats, key, executor.operation, None)
    };
    if session.tracking.is_some() {
        Box::pin(tracking_invalidations::write_invalidations(shared, node, session, out, replies_at)).await;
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

const UNKNOWN: &str = "unknown";

struct Executor<'a> {
    shared: &'a RespShared,
    node: &'a Node,
    context: Context,
    /// The connection's identity for the duration of this run.
    caller: Result<Caller, Denied>,
    session: &'a mut Session,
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
        let mut run = CommandRun::default();
        let commands = frames.len() - at;
        let mut time_slice = YieldBudget::start();
        let (mut txns, mut write_bytes) = (0, 0);
        for frame in &frames[at..] {
            let entry = command_table::find(&frame[0]);
            let has = |property| entry.is_some_and(|entry| entry.spec.has(property));
            if frame.len() > RESP_POOLED_ARGUMENTS_MAX || has(Property::SlowToPlan) {
                time_slice.yield_if_exhausted().await;
            }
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
                    run.needs_replies |= !has(Property::AsyncAck);
                    write_bytes += writes.iter().map(Command::bytes).sum::<usize>();
                    add(&mut run.writes, writes, commands);
                    if txns >= RESP_BATCH_TXNS_MAX || write_bytes >= RESP_RUN_WRITE_BYTES_MAX {
                        break;
                    }
                }
                _ if !run.steps.is_empty() => break,
                PreparedCommand::Server(ServerCommand::Eval(_)) => {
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

    fn deadline(&self) -> Instant {
        self.started_at + REQUEST_TIMEOUT_DEFAULT
    }

    fn read(&self, key: Key, part: ValuePart) -> Read {
        Read { key, consistency: self.session.read_consistency(), max_staleness: None, part }
    }

    /// Sends a run's requests to the node and writes the replies. Returns the number of commands completed.
    /// Commands whose replies exceeded the batch's limit are left for the next run.
    async fn finish(&mut self, run: CommandRun, out: &mut BytesMut) -> usize {
        let reads = run.reads;
        let writes = run.writes;
        let deadline = self.deadline();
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
        let mut first_read = true;
        let commands = run.steps.len();
        let mut time_slice = YieldBudget::start();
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

    /// Submits writes. `ok_only` means that their replies are just `OK`. An asynchronous acknowledgement
    /// carries no version, so it is used only then, and only if the client neither tracks keys nor uses
    /// `WAIT`.
    async fn write<W: Encode + Sync>(&mut self, writes: &[W], ok_only: bool) -> Vec<Result<WriteOk>> {
        let allows_async_ack = ok_only && self.session.tracking.is_none() && !self.session.uses_wait;
        let weakest = if allows_async_ack { ReplicationMode::Async } else { ReplicationMode::SemiSync };
        let written = self.node.write_replicated(writes, weakest, self.deadline()).await;
        self.session.has_async_write |=
            allows_async_ack && written.iter().flatten().any(|ok| ok.reply == Reply::Done);
        written
    }

    /// Saves the replies of those remaining `steps` that were already executed, so that they are not executed
    /// again when the pipeline resumes. Each step is paired with its index in the batch.
    fn save_executed_replies(
        &mut self,
        steps: impl Iterator<Item = (usize, (Option<usize>, Step))>,
        mut written: std::vec::IntoIter<Result<WriteOk>>,
    ) {
        for (index, (row, step)) in steps {
            let Step::Write(count, builder) = step else { continue };
            let results: Vec<_> = written.by_ref().take(count).collect();
            if !results.iter().all(hit_reply_limit) {
                let reply = write_reply(&self.context, results.into_iter(), builder);
                self.shared.metrics.record_call(row, &reply, self.started_at.elapsed());
                self.session.executed_ahead.insert(self.session.commands + index as u64, reply);
            }
        }
    }

    /// Writes a reply. A large array is encoded in time slices, so that other tasks can run.
    async fn send_reply(&mut self, reply: &Value, out: &mut BytesMut) {
        let protocol = self.session.protocol;
        let bytes = reply.bytes();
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
    matches!(
        write,
        Command::OnCollection(_) | Command::MoveElement(_) | Command::ReadGroup(_) | Command::Txn(_)
    )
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
