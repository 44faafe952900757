//! The command executor. It splits a pipeline into *runs*: consecutive commands that are sent to the node
//! as one request. Commands for the same group thus share one read round (a quorum's confirmation of the
//! read index) or one log entry.
//!
//! For each run, `Executor::advance` checks and plans commands and adds them to a `CommandRun`, until one
//! cannot join. `Executor::finish` then submits the run and writes the replies, in command order. A command
//! that cannot join any run, such as a script, is executed alone (`unbatched.rs`).
//!
//! If a run has a write, its reads and transactions go through the Raft log too, which keeps them in order
//! (`docs/design/request-path.md#pipelines`). A command's plan decides whether it writes, because some
//! commands can do either.
//!
//! To *plan* a command is to translate it into reads or writes of keys, without executing them. A
//! *read-through loader*, if the namespace has one, fetches missing keys from the *origin*, the database
//! behind the cache.

mod observers;
mod pop;
mod prepare;
mod rate_limit;
mod read_through;
mod run;
mod script_batch;
mod send_reply;
mod series;
mod tracking_invalidations;
mod unbatched;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{Caller, Denied, GuardedProtocol};
use quorate_cluster::ClusterNode;
use quorate_commands::errors;
use quorate_commands::plan::{Context, ReadReplyBuilder};
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_config::Consistency;
use quorate_node::{
    Acknowledge, Completed, LoadedKey, Order, Read, ReadOk, RequestContext, Stop, Write, WriteOk,
};
use quorate_primitives::Few;
use quorate_primitives::blocking;
use quorate_primitives::key::Key;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::BootTime;
use quorate_runtime::clock;
use quorate_runtime::task_supervision::YieldBudget;
use quorate_state::command::{Command, Reply};
use quorate_state::map::ValuePart;
use quorate_telemetry::trace;
use tokio::time::Instant;
use tracing::Instrument as _;

use self::observers::Observers;
use self::prepare::{Alone, Next};
use self::run::{CommandRun, Step};
use self::send_reply::is_large;
use self::tracking_invalidations::TrackedRun;
use crate::classify::ExecutionMode;
use crate::limits::{RESP_FEW_ARGUMENTS_MAX, RESP_LOGGED_VALUE_BYTES_MAX, RESP_YIELD_CHECK_BYTES};
use crate::reply::{BuildCost, read_reply, write_reply};
use crate::server::{Call, ServerCommand};
use crate::session::{ListenerKind, Session};
use crate::{RespShared, acl, command_table, transaction};

/// Executes one run of `frames`, starting at index `at`, and appends the replies to `out`. Returns the index
/// of the next command to execute. The caller provides the [`trace::scope`].
///
/// The rate limit, the observers and client tracking each wrap the execution with a step before it and one
/// after it. They are not nested futures, because each of those would add to the cost of every poll.
pub(crate) async fn execute_run(
    shared: &RespShared,
    session: &mut Session,
    frames: &[Frame],
    at: usize,
    out: &mut BytesMut,
) -> usize {
    let started_ns = clock::boot_ns();
    let Some(node) = shared.node() else {
        let reply = Value::Error(errors::LOADING.to_owned());
        let entry = command_table::find(&frames[at][0]);
        shared.metrics.record_rejection(entry.map(|entry| entry.row), &reply);
        session.write_reply(&reply, out);
        session.on_transient_rejection(entry);
        shared.metrics.record_latency(1, clock::since(started_ns));
        return at + 1;
    };

    let context = session.context(node.namespaces().databases());
    let (caller, throttled_for_ms) = rate_limit::admit(node, session, &frames[at], context.wall_ms);
    let is_authenticated = caller.is_ok() && throttled_for_ms.is_none();
    // A client that protected mode refuses receives one error with the reason, and is then
    // disconnected.
    if matches!(caller, Err(Denied::Forbidden(_))) {
        session.quit();
    }
    if is_authenticated {
        session.write_queued_messages(&shared.broker, out);
    }

    let commands_max = if throttled_for_ms.is_some() { 1 } else { session.run_limits.commands_max };
    let frames = &frames[..frames.len().min(at + commands_max)];
    let observers = Observers::begin(session, &frames[at], started_ns, is_authenticated);
    let (tracked, frames) = TrackedRun::begin(session, frames, at, out);

    let span = trace::enabled().then(|| observers.start_trace(session, &frames[at]));
    let deadline = Instant::now() + node.request_timeout();
    let mut executor = Executor {
        shared,
        node,
        context,
        caller,
        throttled_for_ms,
        session,
        started_ns,
        deadline,
        uncached: None,
    };
    let next = match span {
        Some(span) => Box::pin(executor.advance(frames, at, out).instrument(span)).await,
        None => executor.advance(frames, at, out).await,
    };
    executor.invalidate_uncached(out);
    session.decoded_charge.set(0);
    let stats = trace::end_request();

    // A command that blocks is attempted in several runs, and completes only in the last one.
    let completed = &frames[at..next];
    if session.tracking.is_some() {
        Box::pin(tracked.end(shared, node, session, completed, out)).await;
    }
    session.run_limits.record_run(completed.len());
    session.commands += completed.len() as u64;
    if is_authenticated {
        rate_limit::spend(node, session, completed.len());
    }
    observers.end(shared, node, session, completed, &context, &stats);
    next
}

struct Executor<'a> {
    shared: &'a RespShared,
    node: &'a ClusterNode,
    context: Context,
    /// The connection's identity for the duration of this run.
    caller: Result<Caller, Denied>,
    /// Set if the run is a `CACHE.ONCE` whose user is over its rate limit: the time until it is not.
    throttled_for_ms: Option<u64>,
    session: &'a mut Session,
    /// When the run began, in ns since the machine booted.
    started_ns: u64,
    deadline: Instant,
    /// Values that a read-through loader fetched for this run but may not cache. They include the
    /// *bypassed* keys, which were fetched from the origin because their group is unavailable.
    uncached: Option<BTreeMap<Key, LoadedKey>>,
}

impl Executor<'_> {
    /// Returns the context of the run's request to the node.
    fn request(&self) -> RequestContext<'_> {
        self.session.requesters.until(self.deadline)
    }

    /// Executes the run that begins at index `at`, and returns the index after it. This future is part of
    /// every connection's memory, so the futures for anything but a run of data commands are boxed.
    async fn advance(&mut self, mut frames: &[Frame], at: usize, out: &mut BytesMut) -> usize {
        let has_loader = self.node.read_through().has_loader(self.context.namespace);
        if has_loader && self.session.queue.is_none() && self.session.batch_refusal.is_none() {
            // The future is boxed as a trait object, because otherwise the compiler's check for
            // `Send` would exceed its recursion limit.
            match self.load_missing(&frames[at..]).boxed().await {
                Ok(loaded) => frames = &frames[..at + loaded],
                Err(error) => {
                    self.send_reply(error, true, out).await;
                    return at + 1;
                }
            }
        }

        // A run can mix reads and writes only without `CLIENT TRACKING` and without a read-through loader,
        // because invalidations are written before or after all replies of a run, and loaders fetch keys
        // before a run.
        let may_mix = frames.len() - at > 1 && self.session.tracking.is_none() && !has_loader;
        let mut run = CommandRun::new(frames.len() - at, may_mix);
        // Reads do not go through the Raft log at `local` consistency, because a later `local` read
        // could then return an older value.
        let may_log_reads = may_mix
            && self.session.read_consistency() != Consistency::Local
            && !self.session.run_limits.has_large_reads;
        let mut time_slice = YieldBudget::default();

        for frame in &frames[at..] {
            let entry = command_table::find(&frame[0]);
            if frame.len() > RESP_FEW_ARGUMENTS_MAX
                || entry.is_some_and(|entry| entry.spec.has(Property::SlowToPlan))
            {
                time_slice.yield_if_exhausted().await;
            }
            if entry.is_some_and(|entry| entry.names_database) {
                Box::pin(self.catch_up_to_databases(frame)).await;
            }

            run.is_next_loggable = may_log_reads && entry.is_some_and(|entry| entry.is_cheap_read(frame));
            // Preparing a command updates counters, so skip it if the name alone shows that it cannot join
            // this run.
            if run.is_full(self.node)
                || self.session.queue.is_none() && entry.is_some_and(|entry| run.excludes(entry))
            {
                break;
            }

            self.context.seed = self.session.next_seed();
            let row = entry.map(|entry| entry.row);

            // If the whole `MULTI` block is in this run, it may become one of the run's writes. Otherwise
            // the run ends, and `EXEC` is executed alone.
            match self.add_to_run(&mut run, entry, frame) {
                Next::Continue => {}
                Next::Alone(Alone::Server(ServerCommand::Exec)) if run.multi_at.is_some() => {
                    let planned =
                        Box::pin(transaction::plan_batched(self.node, self.context, self.session)).await;
                    let Some((multi_at, (txn, exec))) = run.multi_at.take().zip(planned) else { break };
                    run.count_txn_reads(self.node, &txn);
                    run.needs_replies = true;
                    run.push_write(row, Step::Exec(multi_at, exec), Few::from([Command::Txn(txn)]));
                }
                Next::Alone(Alone::Planned(_, ExecutionMode::Pop, plan)) if self.pop_joins(&run, &plan) => {
                    if !self.add_pop(&mut run, row, *plan) {
                        break;
                    }
                }
                Next::Alone(alone) if run.steps.is_empty() => {
                    self.session.client.record_command(row, BootTime::from_ms(self.started_ns / 1_000_000));
                    return at + Box::pin(self.run_alone(alone, row, &frames[at..], out)).await;
                }
                Next::Alone(_) | Next::End => break,
            }
        }

        let last = run.steps.last().and_then(|(row, _)| *row);
        self.session.client.record_command(last, BootTime::from_ms(self.started_ns / 1_000_000));
        at + self.finish(&mut run, out).await
    }

    fn elapsed(&self) -> Duration {
        clock::since(self.started_ns)
    }

    fn call<'c>(&'c mut self, arguments: &'c [Bytes]) -> Call<'c> {
        Call { shared: self.shared, node: self.node, context: self.context, session: self.session, arguments }
    }

    fn read(&self, key: Key, part: ValuePart) -> Read {
        Read { key, consistency: self.session.read_consistency(), max_staleness: None, part }
    }

    /// Sends a run's requests to the node and writes the replies. Returns the number of commands completed.
    /// Commands that failed only because of the others are left for the next run. Each command has one
    /// `Step`, which says how to build its reply.
    async fn finish(&mut self, run: &mut CommandRun, out: &mut BytesMut) -> usize {
        let has_writes = !run.writes.is_empty();
        let mut found = Vec::new();
        let mut written = Vec::new();
        let first = run.first_command_reads();

        // If all reads belong to one command with several keys, they are read from one state.
        let is_snapshot = first > 1 && first == run.reads.len();
        if has_writes {
            let Completed { results, stop } = self.write(run).await;
            if let Some(stop) = stop {
                let resumed = run.step_of_write(results.len());
                run.steps.truncate(resumed);

                // After `OutOfSpace`, the next command needs no space and may succeed in a run of its own.
                self.resume_after(if stop == Stop::OutOfSpace { 0 } else { resumed });
            }
            written = results;
        } else if self.has_bypassed() {
            found = Box::pin(self.read_with_bypassed(&run.reads)).await;
        } else if is_snapshot {
            found = self.node.read_consistent(&run.reads, self.request()).await;
        } else if !run.reads.is_empty() {
            found = self.node.read_pipeline(&run.reads, first, self.request()).await.results;
        }
        self.complete_reads(&run.reads, &mut found);

        let mut next_read = 0;
        let mut written = written.into_iter();
        // The size of some reads cannot be estimated in advance, so the size of their replies is
        // measured.
        let watches_reads = has_writes || self.session.run_limits.has_large_reads;
        let mut largest_read = 0;
        let commands = run.steps.len();
        let mut time_slice = YieldBudget::default();
        let mut unchecked_bytes = 0;
        let elapsed = self.elapsed();

        for (completed, (row, step)) in std::mem::take(&mut run.steps).into_iter().enumerate() {
            let is_read = matches!(step, Step::Read(..));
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
                Step::Read(_, shape, _) if has_writes => {
                    self.logged_read_reply(next_result(&mut written), shape)
                }
                Step::Read(count, shape, fill) => {
                    let own = next_read..next_read + count;
                    next_read = own.end;
                    // A read of several keys is *torn* if they were read from different states. It is then
                    // repeated in shorter runs, until it is the only read of its run, which is read as one
                    // snapshot.
                    let Some(results) = found
                        .get_mut(own.clone())
                        .filter(|results| is_snapshot || count == 1 || !may_be_torn(results))
                    else {
                        self.resume_after(completed);
                        return completed;
                    };
                    let fill =
                        fill.filter(|fill| matches!(results, [Ok(first)] if !first.is_fresh(fill.refresh)));
                    if fill.is_some() || BuildCost::of_results(results) != BuildCost::Light {
                        // This reply is slow to build, or it is a miss that must acquire a fill lease (the
                        // exclusive right to load the key). The run ends here, and the later reads are
                        // repeated. Their results must not stay in memory while a slow client reads, and
                        // must not be older than the value for which this command waits.
                        let results = found.drain(own).collect();
                        if completed + 1 < commands {
                            blocking::free(found);
                            self.resume_after(completed);
                        }
                        Box::pin(self.send_slow_read(row, results, shape, fill, out)).await;
                        return if self.session.blocked.is_some() { completed } else { completed + 1 };
                    }
                    read_reply(&self.context, results, shape)
                }
                Step::Exec(_, exec) => {
                    let result = next_result(&mut written);
                    let started_ns = self.started_ns;
                    Box::pin(exec.reply(&mut self.call(&[]), result, started_ns)).await
                }
                Step::Write(count, shape) => write_reply(&self.context, written.by_ref().take(count), shape),
            };

            let bytes = reply.bytes();
            if watches_reads && is_read {
                largest_read = bytes.max(largest_read);
                self.session.run_limits.has_large_reads = largest_read > RESP_LOGGED_VALUE_BYTES_MAX;
            }
            self.shared.metrics.record_call(row, &reply, elapsed);
            if is_large(&reply, bytes) {
                Box::pin(self.send_reply(reply, completed + 1 == commands, out)).await;
            } else {
                self.write_small(&reply, bytes, out);
            }

            unchecked_bytes += bytes;
            if unchecked_bytes >= RESP_YIELD_CHECK_BYTES {
                unchecked_bytes = 0;
                time_slice.yield_if_exhausted().await;
            }
        }

        commands
    }

    /// Called when a run has stopped early, after `commands` commands. Limits the next run to one command
    /// more than that. Otherwise each run would submit the whole rest of the pipeline again, and charge it
    /// to the rate limit.
    fn resume_after(&mut self, commands: usize) {
        self.session.run_limits.commands_max = commands + 1;
        self.session.rewind_transaction();
    }

    /// Fills in the values that a read-through loader fetched but could not cache, and records the versions
    /// that were read for `CLIENT TRACKING`.
    #[inline]
    fn complete_reads(&mut self, reads: &[Read], found: &mut [Result<ReadOk>]) {
        self.complete_uncached(reads, found);
        if let Some(tracking) = &mut self.session.tracking {
            for (read, found) in reads.iter().zip(found) {
                if let Ok(found) = found {
                    tracking.record_read(&read.key, found);
                }
            }
        }
    }

    /// Builds the reply to a read that went through the Raft log with the writes of its run.
    fn logged_read_reply(&self, result: Result<WriteOk>, builder: ReadReplyBuilder) -> Value {
        let WriteOk { reply, time_ms, .. } = match result {
            Ok(ok) => ok,
            // A read changes nothing, so its outcome is never unknown.
            Err(mut error) => {
                if error.outcome == Some(Outcome::Unknown) {
                    error.detail = "no result arrived for the batch that contained this read".to_owned();
                }
                return errors::to_reply(&error.without_outcome());
            }
        };
        let replies = match reply {
            Reply::Many(replies) => Few::from_vec(replies),
            reply => Few::from([reply]),
        };
        self.node.count_lookups(&replies);
        transaction::read_reply(&self.context, replies.into_iter(), time_ms, builder)
    }

    /// Submits the writes of a run.
    async fn write(&mut self, run: &mut CommandRun) -> Completed<WriteOk> {
        // An asynchronous acknowledgement carries no version, so it is used only if the replies are just
        // `OK`, and if the client neither tracks keys nor uses `WAIT`.
        let only_replies_ok = !run.needs_replies;
        let allows_async_ack =
            only_replies_ok && self.session.tracking.is_none() && !self.session.writes.uses_wait;
        let acknowledge = if allows_async_ack { Acknowledge::EarlyIfAsync } else { Acknowledge::AfterCommit };

        // The standalone port keeps the pipeline's order across groups. On the cluster port, each group
        // executes its commands independently, unless replies with data may stop the run early.
        let is_ordered = self.session.listener_kind == ListenerKind::Standalone
            || run.writes.iter().any(Command::may_return_data);
        // A `DEL` that is too large for a transaction is one step with several writes, and cannot resume
        // halfway.
        let order = if is_ordered && run.steps.len() > 1 { Order::Pipeline } else { Order::PerGroup };

        let written = match (self.throttled_for_ms, &run.writes[..]) {
            (Some(retry_after_ms), [once]) => {
                Box::pin(self.replay_throttled(once.clone(), retry_after_ms)).await
            }
            _ => self.node.write_pipeline(&run.writes, order, acknowledge, self.request()).await,
        };
        for ok in written.results.iter().flatten() {
            self.session.writes.record_result(ok, allows_async_ack, only_replies_ok);
        }

        // `WAIT` must then cover all groups. Writes to several groups may share a transaction, whose
        // results name only one of them, and a write that has failed may still have been applied.
        if run.spans_slots() || written.results.iter().any(Result::is_err) {
            self.session.writes.include_all_groups();
        }

        if let Some(tracking) = &mut self.session.tracking {
            let results = run.writes.iter().zip(&written.results);
            tracking.record_versions(
                results.filter_map(|(write, result)| Some((write.key(), &result.as_ref().ok()?.reply))),
            );
        }
        written
    }

    /// Returns the stored result of a `CACHE.ONCE`, or else the refusal of its user's rate limit.
    async fn replay_throttled(&self, once: Command, retry_after_ms: u64) -> Completed<WriteOk> {
        let denied = Denied::Throttled { retry_after_ms };
        self.node.authenticator().count(GuardedProtocol::Resp, Some(&denied));

        let refusal = Error { detail: acl::throttled_detail(retry_after_ms), ..denied.into() };
        let write = Write { refusal: Some(Box::new(refusal)), ..once.into() };
        Completed { results: vec![self.node.write(write, self.request()).await], stop: None }
    }
}

/// Returns whether the keys of one command were read from several states. That happens even in one group, if
/// the values exceed one response or a slot migrates.
pub(crate) fn may_be_torn(results: &[Result<ReadOk>]) -> bool {
    let mut states = results.iter().flatten().map(|found| (found.group, found.revision, found.time_ms));
    states.next().is_some_and(|first| states.any(|state| state != first))
}

fn next_result(written: &mut impl Iterator<Item = Result<WriteOk>>) -> Result<WriteOk> {
    let missing = || Err(Error::unknown(ErrorKind::Internal, "internal error: the write returned no result"));
    written.next().unwrap_or_else(missing)
}

#[cfg(test)]
mod tests;
