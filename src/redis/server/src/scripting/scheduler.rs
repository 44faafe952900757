//! The script scheduler, which also has the node's script cache.
//!
//! A *job* is what one client submits at once: script calls, multi-step commands or a `MULTI` block. Jobs
//! that may write are queued by their keys, and each queue is executed in *batches* that have one commit.
//! An attempt of a batch copies the keys into an *overlay*, runs the jobs against it on a worker thread,
//! and commits their writes if nothing that they read has changed. After a conflict, the batch *latches*
//! its keys, which makes other writes to them wait, and tries again.

mod sharing;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_api::batch_fault::{BatchFault, retry_size};
use quorate_api::error::{Error, ErrorKind};
use quorate_cluster::ClusterNode;
use quorate_commands::errors;
use quorate_commands::plan::Context;
use quorate_commands::planners::spec::{DataCommand, Property};
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_config::resource_plan::MemoryPlan;
use quorate_lua::{Script, ScriptCall};
use quorate_node::deadline::Deadline;
use quorate_node::limits::WORKER_EXTENSION_MAX;
use quorate_node::{Attempted, OptimisticTxn, OptimisticWork, RequestContext, Requesters};
use quorate_primitives::key::Key;
use quorate_primitives::task;
use quorate_state::command::Condition;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::sharing::Sharing;
use super::forward::Delegator;
use super::overlay::{Actor, Overlay};
use super::queues::{Pushed, Queues, SharedKey, Waiting};
use super::thread_pool::{Owner, ThreadShare, WorkerError, WorkerPool};
use super::{execute, forward};
use crate::audit::ScriptAudit;
use crate::commit_order::{Message, Publication};
use crate::limits::{
    READ_ONLY_RUNS_MAX, SCRIPT_BATCH_REPLY_BYTES_MAX, SCRIPT_KEYS_MAX, SCRIPT_RESULTS_BYTES_MAX,
    SCRIPT_SHARED_KEYS_MAX, SCRIPT_SMALL_RESULT_BYTES_MAX,
};
use crate::shares::PermitShares;
use crate::{command_table, commit_order};

/// One command or script call within a job of the script scheduler.
#[derive(Clone)]
pub(super) struct JobStep {
    pub(super) context: Context,
    pub(super) work: StepWork,
    /// The valid keys that the command names or the script call declares.
    pub(super) keys: Vec<Key>,
    /// The record of a script's audited calls. A script that another node has forwarded has none.
    pub(super) audit: Option<Arc<ScriptAudit>>,
}

/// The work that a step performs.
#[derive(Clone)]
pub(super) enum StepWork {
    /// Nothing is executed, because the reply is already known.
    Ready(Value),
    Data(&'static DataCommand, Vec<Bytes>),
    Script(ScriptCall),
    /// A `PUBLISH` or `SPUBLISH` in `MULTI`. Until the message is delivered, its reply is the index of the
    /// message.
    Publish(Message),
}

/// Commands of one client that are committed atomically.
pub(super) struct ScriptJob {
    /// The client's identity, and the slot to which it may be confined.
    pub(super) actor: Actor,
    pub(super) steps: Vec<JobStep>,
    /// The conditions of the client's `WATCH`ed keys. If one fails, nothing is applied.
    pub(super) watched: Vec<(Key, Condition)>,
    /// Whether the steps are those of one `MULTI`, and share its limits.
    pub(super) is_transaction: bool,
    /// Set if another node forwarded the job, and it may write. The commit then also stores the replies, so
    /// that the other node can recover them if the response is lost.
    pub(super) delegator: Option<Delegator>,
    pub(super) requesters: Requesters,
    pub(super) deadline: Instant,
}

/// One reply per step, or a single reply for the whole job.
pub(super) type JobReplies = Result<Vec<Value>, Value>;

/// A job and the channel for its result.
struct QueuedJob {
    job: Arc<ScriptJob>,
    reply_tx: oneshot::Sender<JobReplies>,
}

/// Whether a queue has had a conflict since it was last empty. If so, its cross-group batches latch their
/// keys before the first attempt, because a failed cross-group commit costs several round trips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Contention {
    None,
    /// There are other writers. A commit without latches would wait behind their latches, fail, and then
    /// wait again for its own.
    Conflicted,
}

/// The script scheduler and script cache of a node.
pub(crate) struct ScriptScheduler {
    threads: Arc<WorkerPool>,
    /// Limits the bytes of each owner's writes that wait for their commit. An *owner* is a user, whose
    /// commands on large values count separately from its scripts.
    results: PermitShares<Owner>,
    cache: Mutex<ScriptCache>,
    cache_bytes_max: usize,
    queues: Mutex<Queues<QueuedJob>>,
    /// Combines concurrent scripts on different keys into shared batches.
    sharing: Sharing,
}

impl std::fmt::Debug for ScriptScheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ScriptScheduler")
    }
}

/// The scripts that this node has run or loaded.
#[derive(Debug, Default)]
struct ScriptCache {
    by_sha: BTreeMap<String, Arc<Script>>,
    /// The scripts by their text, because comparing a text is far cheaper than computing its SHA-1.
    /// Function libraries are not in this index.
    by_text: BTreeMap<Bytes, Arc<Script>>,
    bytes: usize,
}

impl ScriptScheduler {
    pub(crate) fn new(plan: &MemoryPlan) -> Self {
        Self {
            threads: Arc::default(),
            results: PermitShares::new(SCRIPT_RESULTS_BYTES_MAX),
            cache: Mutex::default(),
            cache_bytes_max: plan.script_cache_bytes as usize,
            queues: Mutex::default(),
            sharing: Sharing::default(),
        }
    }

    pub(super) fn cached(&self, sha: &str) -> Option<Arc<Script>> {
        self.cache.lock().by_sha.get(sha).cloned()
    }

    pub(super) fn cached_text(&self, text: &[u8]) -> Option<Arc<Script>> {
        self.cache.lock().by_text.get(text).cloned()
    }

    /// Caches a script. A full cache is cleared first; clients resend scripts after `NOSCRIPT`.
    pub(super) fn add_to_cache(&self, script: &Arc<Script>) {
        let mut cache = self.cache.lock();
        if cache.bytes + script.code.len() > self.cache_bytes_max {
            *cache = ScriptCache::default();
        }
        if cache.by_sha.contains_key(&script.sha) {
            return;
        }
        cache.bytes += script.code.len();
        cache.by_sha.insert(script.sha.clone(), script.clone());
        if !script.is_library() {
            cache.by_text.insert(script.text.clone(), script.clone());
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.cache.lock().by_sha.len()
    }

    pub(super) fn clear_cache(&self) {
        *self.cache.lock() = ScriptCache::default();
    }

    /// Runs work that changes nothing in the cluster on a worker thread.
    pub(super) async fn on_worker<T: Send + 'static>(
        &self,
        node: &ClusterNode,
        owner: Owner,
        deadline: Instant,
        work: impl FnOnce() -> Result<T, Value> + Send + 'static,
    ) -> Result<T, Value> {
        self.on_reserved_worker(node, owner, deadline, |_| work()).await
    }

    /// Like [`Self::on_worker`], but the work may take its `ThreadShare` (its owner's right to use the
    /// thread), which delays the owner's next work until that is dropped.
    async fn on_reserved_worker<T: Send + 'static>(
        &self,
        node: &ClusterNode,
        owner: Owner,
        deadline: Instant,
        work: impl FnOnce(&mut Option<ThreadShare>) -> Result<T, Value> + Send + 'static,
    ) -> Result<T, Value> {
        match self.threads.run(owner, deadline, work).await {
            Ok(result) => result,
            Err(WorkerError::Panicked) => Err(panicked()),
            Err(WorkerError::TimedOut) => Err(timed_out()),
            Err(WorkerError::NoThreads) => {
                node.task_monitor().report_dead("script workers");
                Err(Value::err("no script worker thread is running; restart the node"))
            }
        }
    }

    /// Executes and commits a job, and returns its replies.
    pub(super) async fn run(self: &Arc<Self>, node: &ClusterNode, job: Arc<ScriptJob>) -> JobReplies {
        // A job that cannot write commits nothing, and in a queue it would delay the writers.
        let first = job.keys().next().filter(|_| !job.is_read_only()).cloned();
        let (reply_tx, reply_rx) = oneshot::channel();
        let queued = QueuedJob { job, reply_tx };
        match first {
            None => {
                let scheduler = self.clone();
                let node = node.clone();
                task::spawn_with(|| async move {
                    let mut contention = Contention::None;
                    scheduler.execute_batch(&node, vec![queued], &mut contention).await;
                });
            }
            Some(key) => self.enqueue(node, key, queued)?,
        }
        reply_rx.await.unwrap_or_else(|_| Err(interrupted()))
    }

    /// Executes commands that are usually committed as one batch, but need not be. If the batch fails, each
    /// command is retried separately, with a new request timeout.
    ///
    /// Returns the replies of the first commands, at least one. If these replies are large, the remaining
    /// commands are not executed, and the caller submits them again.
    pub(super) async fn run_each(self: &Arc<Self>, node: &ClusterNode, job: Arc<ScriptJob>) -> Vec<Value> {
        let error = match self.run(node, job.clone()).await {
            Ok(replies) => return replies,
            Err(error) => error,
        };

        let fault = if errors::is_unknown(&error) { BatchFault::Unknown } else { BatchFault::Refused };
        if retry_size(job.steps.len(), fault).is_none() {
            return vec![error; job.steps.len()];
        }

        // The batch may have exceeded a limit, or one command may need an unavailable group. The outcome is
        // known to be "not applied", so retrying separately is safe.
        let mut replies = Vec::with_capacity(job.steps.len());
        let mut reply_bytes = 0;
        for step in &job.steps {
            let single = ScriptJob::new(
                job.actor.clone(),
                vec![step.clone()],
                job.requesters.until(Instant::now() + node.request_timeout()),
            );
            let result = self.run(node, Arc::new(single)).await;
            let reply = result.map_or_else(|error| error, |mut all| all.remove(0));
            reply_bytes += reply.bytes();
            replies.push(reply);
            if reply_bytes > SCRIPT_BATCH_REPLY_BYTES_MAX {
                break;
            }
        }

        replies
    }

    /// Queues a job behind a batch that uses its keys, or starts it if there is none.
    fn enqueue(self: &Arc<Self>, node: &ClusterNode, key: Key, queued: QueuedJob) -> Result<(), Value> {
        let shared_keys = queued.job.shared_keys(node);
        // A job with watched keys runs alone, so that a failed condition can be attributed to it.
        let runs_alone = !queued.job.watched.is_empty();

        let mut queues = self.queues.lock();
        let is_idle = queues.is_empty();
        let pushed = queues.push(&key, Waiting { job: queued, shared_keys, runs_alone });
        drop(queues);

        match pushed {
            // No other job is running, so there is none with which this one could share a batch.
            Pushed::Started(first) if is_idle => self.start_queue(node, key, vec![first]),
            Pushed::Started(first) => self.share_or_start(node, key, first),
            Pushed::Queued => {}
            Pushed::QueueFull => {
                return Err(Value::Error(
                    "BUSY too many scripts are queued for this key; try again".to_owned(),
                ));
            }
        }
        Ok(())
    }

    /// Spawns the task that executes a batch, and then the jobs that wait in the queue of `key`.
    fn start_queue(self: &Arc<Self>, node: &ClusterNode, key: Key, batch: Vec<QueuedJob>) {
        let scheduler = self.clone();
        let node = node.clone();
        task::spawn_with(|| scheduler.serve(node, key, batch));
    }

    /// Executes the jobs of a queue until it is empty.
    async fn serve(self: Arc<Self>, node: ClusterNode, key: Key, mut next: Vec<QueuedJob>) {
        let mut contention = Contention::None;
        while !next.is_empty() {
            // After a panic the queue must still be served, or the key would be blocked forever.
            drop(AssertUnwindSafe(self.execute_batch(&node, next, &mut contention)).catch_unwind().await);
            next = self.queues.lock().next_batch(&key);
        }
    }

    /// Executes jobs as one batch. If that fails and a retry is safe, retries each job separately.
    async fn execute_batch(&self, node: &ClusterNode, queued: Vec<QueuedJob>, contention: &mut Contention) {
        let (jobs, clients): (Vec<_>, Vec<_>) = queued.into_iter().map(|one| (one.job, one.reply_tx)).unzip();
        let failed = match self.execute_and_publish(node, &jobs, contention).await {
            Ok(results) => {
                for (client, result) in clients.into_iter().zip(results) {
                    let _ = client.send(result);
                }
                return;
            }
            Err(failed) => failed,
        };
        if retry_size(jobs.len(), failed.fault).is_none() {
            for client in clients {
                let _ = client.send(Err(failed.reply.clone()));
            }
            return;
        }
        for (job, client) in jobs.into_iter().zip(clients) {
            let results = self.execute_and_publish(node, &[job], contention).await;
            let _ = client.send(results.map_or_else(|failed| Err(failed.reply), |mut all| all.remove(0)));
        }
    }

    /// Commits the jobs and then delivers their messages. Delivery waits for other writers of the same keys,
    /// so it must not begin while the jobs still block them.
    async fn execute_and_publish(
        &self,
        node: &ClusterNode,
        jobs: &[Arc<ScriptJob>],
        contention: &mut Contention,
    ) -> Result<Vec<JobReplies>, BatchFailure> {
        let CommittedBatch { mut results, publication, messages } =
            self.execute_with_retries(node, jobs, contention).await?;
        let counts = commit_order::publish(node, publication, &messages).await;
        for (job, replies) in jobs.iter().zip(&mut results) {
            for (step, reply) in job.steps.iter().zip(replies.iter_mut().flatten()) {
                if let (StepWork::Publish(_), Value::Int(number)) = (&step.work, reply) {
                    *number = counts.get(*number as usize).map_or(0, |&count| count as i64);
                }
            }
        }
        Ok(results)
    }

    /// Executes and commits the jobs, retrying after each conflict until the deadline.
    async fn execute_with_retries(
        &self,
        node: &ClusterNode,
        jobs: &[Arc<ScriptJob>],
        contention: &mut Contention,
    ) -> Result<CommittedBatch, BatchFailure> {
        let deadline = jobs.iter().map(|job| job.deadline).min().unwrap_or_else(Instant::now);
        if Instant::now() >= deadline {
            return Err(timed_out().into());
        }
        let batch = ScriptBatch {
            scheduler: self,
            node,
            jobs,
            contention,
            keys: jobs.iter().flat_map(|job| job.keys()).cloned().collect(),
            expiring_hashes: Vec::new(),
            runs: 0,
        };
        let requesters = Requesters::joined(jobs.iter().map(|job| &job.requesters));
        node.begin_optimistic(Deadline::on_worker(deadline, node.request_timeout()), &requesters)
            .run(batch)
            .await
    }
}

/// Jobs that commit as one batch, and what their earlier attempts have learned.
struct ScriptBatch<'a> {
    scheduler: &'a ScriptScheduler,
    node: &'a ClusterNode,
    jobs: &'a [Arc<ScriptJob>],
    contention: &'a mut Contention,
    /// The keys that the next attempt will probably access, and loads in one request.
    keys: Vec<Key>,
    /// The hashes whose fields the next attempt keeps from expiring, because that would cause a conflict.
    expiring_hashes: Vec<Key>,
    /// How many attempts have got as far as running the jobs.
    runs: usize,
}

struct CommittedBatch {
    results: Vec<JobReplies>,
    publication: Option<Publication>,
    messages: Vec<Message>,
}

impl ScriptBatch<'_> {
    fn conflict(&mut self, keys: Vec<Key>) -> Attempted<CommittedBatch> {
        self.keys = keys;
        Attempted::Conflict(self.keys.clone())
    }
}

impl OptimisticWork for ScriptBatch<'_> {
    type Output = CommittedBatch;
    type Error = BatchFailure;

    async fn attempt(
        &mut self,
        optimistic: &mut OptimisticTxn<'_>,
    ) -> Result<Attempted<CommittedBatch>, BatchFailure> {
        let Self { scheduler, node, jobs, .. } = *self;
        let commit_by = optimistic.deadline.last_step_at();

        // Every attempt but the first begins with latches.
        let is_first = optimistic.latches.is_none();

        // A batch that spans groups and has already had a conflict skips the attempt without latches.
        if is_first && *self.contention == Contention::Conflicted && node.spans_groups(&self.keys) {
            self.keys.sort_unstable();
            self.keys.dedup();
            return Ok(Attempted::Conflict(self.keys.clone()));
        }

        // The first attempt uses stale reads, which are usually current. This is safe because the commit
        // validates every version that was read.
        let is_read_only = jobs.iter().all(|job| job.is_read_only());
        let consistency =
            if is_first && !is_read_only { Consistency::Local } else { Consistency::Linearizable };
        let started_at = Instant::now();
        let actor = jobs[0].actor.clone();
        let context = jobs[0].steps[0].context;
        let keys_max = jobs.iter().map(|job| job.keys_max()).max().unwrap_or(0);
        let mut overlay = Overlay::new(node.clone(), optimistic, actor, context, consistency, keys_max);

        if let Some(latches) = optimistic.latches.as_ref().filter(|_| !self.expiring_hashes.is_empty()) {
            overlay.lock_expiry(&self.expiring_hashes, latches).await?;
        }
        overlay.load(std::mem::take(&mut self.keys)).await?;

        // Read-only jobs need only a consistent snapshot, so they release the latches before they run.
        // After `READ_ONLY_RUNS_MAX` runs they keep them, because a script that uses changing data to
        // choose its next keys might otherwise never get a snapshot of them all.
        if is_read_only && self.runs < READ_ONLY_RUNS_MAX {
            if let Some(_latches) = optimistic.latches.take() {
                overlay.fetch_omitted().await?;
            }
            if !overlay.is_snapshot() {
                return Ok(self.conflict(overlay.into_keys()));
            }
        }

        self.runs += 1;
        let batch = jobs.to_vec();
        // Unlike a script, a command always ends, so one on large values gets the time that it needs.
        let is_long = jobs.iter().all(|job| job.has_only_commands())
            && (overlay.has_large_collections() || jobs.iter().any(|job| job.is_slow_to_plan()));
        if is_long {
            overlay.set_deadline(commit_by);
        }
        let run_by = overlay.deadline();
        let owner = Owner { user: jobs[0].user_share(), is_long };

        // If the batch writes much, it keeps its thread until there is memory for the writes, so that its
        // owner cannot produce more of them meanwhile. A batch with latches must not wait like that,
        // because the batches that hold the memory may need its keys to commit.
        let may_wait = optimistic.latches.is_none();
        let executed = scheduler.on_reserved_worker(node, owner.clone(), run_by, move |thread| {
            let (overlay, results) = execute::batch(&batch, overlay)?;
            let thread =
                thread.take_if(|_| may_wait && overlay.written_bytes() > SCRIPT_SMALL_RESULT_BYTES_MAX);
            Ok((overlay, results, thread))
        });
        let (mut overlay, results, thread) = executed.await?;

        let mut _memory = None;
        if thread.is_some() {
            let reserved = timeout_at(run_by, scheduler.results.acquire_many(owner, overlay.written_bytes()));
            _memory = Some(reserved.await.map_err(|_| timed_out())?);
        }
        drop(thread);

        // The time spent on large values does not count towards the request timeout.
        if is_long {
            optimistic.deadline.exclude(started_at.elapsed());
        }

        let watched: &[_] = if let [job] = jobs { &job.watched } else { &[] };
        let delegation = forward::delegation(jobs, &results)?;
        if overlay.commit(watched, optimistic, delegation, commit_by).await? {
            let (publication, messages) = overlay.take_messages();
            return Ok(Attempted::Done(CommittedBatch { results, publication, messages }));
        }

        // The commit hit a conflict and changed nothing. If a watched key caused it, the transaction aborts.
        if !watched.is_empty() && !node.are_unchanged(watched, optimistic.context()).await.unwrap_or(true)
        // A null array is the reply of an `EXEC` that `WATCH` has aborted.
        {
            return Err(Value::NullArray.into());
        }

        *self.contention = Contention::Conflicted;
        if !is_read_only || self.runs >= READ_ONLY_RUNS_MAX {
            self.expiring_hashes = overlay.expiring_hashes();
        }
        Ok(self.conflict(overlay.into_keys()))
    }
}

/// A failure that affects a whole batch of jobs.
struct BatchFailure {
    reply: Value,
    fault: BatchFault,
}

impl From<Error> for BatchFailure {
    fn from(error: Error) -> Self {
        Self { reply: errors::to_reply(&error), fault: BatchFault::of(&error) }
    }
}

/// A failure before the commit.
impl From<Value> for BatchFailure {
    fn from(reply: Value) -> Self {
        Self { reply, fault: BatchFault::Refused }
    }
}

pub(super) fn deadline_exceeded() -> Error {
    let seconds = WORKER_EXTENSION_MAX.as_secs();
    let detail = format!(
        "the large result was not transferred within --request-timeout plus {seconds} seconds; nothing was changed"
    );
    Error::not_applied(ErrorKind::Timeout, detail)
}

pub(super) fn timed_out() -> Value {
    let detail = "the request did not finish within --request-timeout; nothing was changed";
    errors::to_reply(&Error::not_applied(ErrorKind::Timeout, detail))
}

/// Returns the reply to a request whose task has ended without a result.
fn interrupted() -> Value {
    Value::Error("UNKNOWN The script may have taken effect: its task was interrupted".to_owned())
}

/// Returns the reply to a request that panicked before its commit.
pub(super) fn panicked() -> Value {
    Value::err("internal error: the request caused a panic, see the node's log; nothing was changed")
}

impl ScriptJob {
    /// Returns a job of a client of this node, outside a transaction.
    pub(super) fn new(actor: Actor, steps: Vec<JobStep>, request: RequestContext<'_>) -> Self {
        Self {
            actor,
            steps,
            watched: Vec::new(),
            is_transaction: false,
            delegator: None,
            requesters: request.requesters.clone(),
            deadline: request.deadline,
        }
    }

    /// Returns whether the job consists only of data commands outside `MULTI`. The time limit of scripts
    /// does not apply to such a job.
    pub(super) fn has_only_commands(&self) -> bool {
        !self.is_transaction && self.steps.iter().all(|step| matches!(step.work, StepWork::Data(..)))
    }

    /// Returns whether the job cannot change a key, by its commands and flags or by its caller's permissions.
    fn is_read_only(&self) -> bool {
        self.steps.iter().all(JobStep::is_read_only) || !crate::acl::may_write(&self.actor.caller)
    }

    /// Returns the name under which the job's use of threads and memory is counted.
    fn user_share(&self) -> String {
        self.actor.caller.as_ref().map(|caller| caller.share()).unwrap_or_default()
    }

    fn is_slow_to_plan(&self) -> bool {
        let is_slow = |step: &JobStep| matches!(step.work, StepWork::Data(command, _) if command.spec.has(Property::SlowToPlan));
        self.steps.iter().any(is_slow)
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().flat_map(|step| &step.keys)
    }

    /// Returns how many keys the job may access. The keys that its commands name are limited by the size of
    /// the request alone, as they are when the commands go directly to the log.
    fn keys_max(&self) -> usize {
        let commands = self.steps.iter().filter(|step| matches!(step.work, StepWork::Data(..)));
        SCRIPT_KEYS_MAX + commands.map(|step| step.keys.len()).sum::<usize>()
    }

    /// Returns the job's first keys if they span groups.
    fn shared_keys(&self, node: &ClusterNode) -> Vec<SharedKey> {
        let keys: Vec<Key> = self.keys().take(SCRIPT_SHARED_KEYS_MAX).cloned().collect();
        if !node.spans_groups(&keys) {
            return Vec::new();
        }
        let Ok(group) = node.group_of(&keys[0]) else { return Vec::new() };
        keys.into_iter().map(|key| (group, key)).collect()
    }
}

impl JobStep {
    pub(super) fn new(context: Context, work: StepWork) -> Self {
        let key = |name: &Bytes| Key::new(context.namespace, name).ok();
        let keys = match &work {
            StepWork::Ready(_) | StepWork::Publish(_) => Vec::new(),
            StepWork::Script(call) => call.keys.iter().filter_map(key).collect(),
            StepWork::Data(command, arguments) => {
                let name = [Bytes::from_static(command.spec.name.as_bytes())];
                let args: Vec<Bytes> = name.into_iter().chain(arguments.iter().cloned()).collect();
                command_table::keys(&command.spec, &args).filter_map(key).collect()
            }
        };
        Self { context, work, keys, audit: None }
    }

    /// Returns whether the step neither writes nor publishes.
    pub(super) fn is_read_only(&self) -> bool {
        match &self.work {
            StepWork::Ready(_) => true,
            StepWork::Publish(_) => false,
            StepWork::Data(command, _) => !command.spec.writes(),
            StepWork::Script(call) => call.is_read_only,
        }
    }
}

#[cfg(test)]
mod tests;
