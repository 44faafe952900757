//! Shared batches, in which concurrent scripts on different keys have one overlay (their private copies of
//! keys) and one commit. Creating and committing an overlay costs about as much as running a short script,
//! so sharing it saves much of the work (`docs/design/transactions.md#scripts`).
//!
//! The scheduler has a queue for each first key of a script. Each script in a shared batch is at the head
//! of its own queue. Only later scripts on that key wait behind it, and two batches never have a first key
//! in common.
//!
//! A shared batch makes one attempt. If anything could make one script delay or fail the others, the batch
//! is *abandoned*, and each script runs separately in its own queue. That happens only if it is certain
//! that the batch has not been applied and never will be. No script therefore takes effect twice, and a
//! script that another node forwarded can still commit under that node's *proposal*, an id that can commit
//! only once.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_api::batch_fault::BatchFault;
use quorate_cluster::ClusterNode;
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_node::deadline::Deadline;
use quorate_node::{Attempted, OptimisticTxn, OptimisticWork, Requesters};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::{GroupId, task};
use quorate_runtime::batching::{Batches, Execution};
use tokio::time::Instant;

use super::{BatchFailure, JobReplies, JobStep, QueuedJob, ScriptJob, ScriptScheduler, StepWork};
use crate::limits::{
    SCRIPT_BATCH_MAX, SCRIPT_KEYS_MAX, SCRIPT_SMALL_RESULT_BYTES_MAX, SHARED_BATCH_BYTES_MAX,
    SHARED_BATCH_RUN_MAX, SHARED_BATCH_TIME_MAX, SHARING_PAUSE_FACTOR, SHARING_PAUSE_MAX,
};
use crate::scripting::overlay::Overlay;
use crate::scripting::thread_pool::Owner;
use crate::scripting::{execute, forward};

/// Scripts share a batch only with those of the same class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    user: u64,
    namespace: NamespaceId,
    group: GroupId,
}

/// A batch that is still collecting scripts. Each script is stored with the key of its queue.
#[derive(Default)]
struct OpenBatch {
    class: Option<Class>,
    scripts: Vec<(Key, QueuedJob)>,
}

/// The shared batches of a node.
pub(super) struct Sharing {
    batches: Batches<OpenBatch, ()>,
    /// The cause of an abandoned batch often persists, so its class shares no batch until this time.
    paused_until: Mutex<BTreeMap<Class, Instant>>,
    /// See [`SHARED_BATCH_RUN_MAX`].
    run_max: Duration,
    /// See [`SHARED_BATCH_TIME_MAX`].
    time_max: Duration,
}

impl Class {
    /// Returns `None` for a job that shares no batch with jobs on other keys.
    fn of(node: &ClusterNode, job: &ScriptJob) -> Option<Self> {
        // Only a job of a single script joins. The scripts of a pipeline already share an overlay and a
        // commit among themselves.
        let [JobStep { work: StepWork::Script(_), context, keys, .. }] = &job.steps[..] else { return None };
        if job.is_transaction || node.spans_groups(keys) || has_rate_limit(node, context.namespace) {
            return None;
        }

        // Only the group's leader forms shared batches. Other nodes may have to wait for the keys, and
        // their copies are more often outdated.
        let group = node.group_of(keys.first()?).ok().filter(|&group| node.storage().leads(group))?;
        Some(Self { user: job.actor.caller.as_ref().ok()?.id(), namespace: context.namespace, group })
    }
}

/// Returns whether a namespace has a rate limit. Its scripts share no batch, because the limit would admit
/// and charge a commit once, however many scripts it contains.
fn has_rate_limit(node: &ClusterNode, namespace: NamespaceId) -> bool {
    let requests = node.requests();
    if !requests.writer.admission.rates.is_enabled() {
        return false;
    }
    requests
        .router
        .metadata()
        .is_some_and(|metadata| metadata.rates().any(|(limited, _)| limited == namespace))
}

impl Default for Sharing {
    fn default() -> Self {
        Self {
            batches: Batches::default(),
            paused_until: Mutex::default(),
            run_max: SHARED_BATCH_RUN_MAX,
            time_max: SHARED_BATCH_TIME_MAX,
        }
    }
}

impl Sharing {
    fn is_paused(&self, class: Class) -> bool {
        self.paused_until.lock().get(&class).is_some_and(|&until| Instant::now() < until)
    }

    /// Pauses a class in proportion to the time that its abandoned batch has `wasted`.
    fn pause(&self, class: Class, wasted: Duration) {
        let now = Instant::now();
        let mut paused_until = self.paused_until.lock();
        paused_until.retain(|_, until| now < *until);

        let until = paused_until.entry(class).or_insert(now);
        *until = (*until).max(now + (wasted * SHARING_PAUSE_FACTOR).min(SHARING_PAUSE_MAX));
    }
}

impl ScriptScheduler {
    /// Adds the job at the head of the queue of `key` to a shared batch, or else starts it alone.
    pub(super) fn share_or_start(self: &Arc<Self>, node: &ClusterNode, key: Key, queued: QueuedJob) {
        let Some(class) = Class::of(node, &queued.job).filter(|&class| !self.sharing.is_paused(class)) else {
            return self.start_queue(node, key, vec![queued]);
        };

        let ((), _, execution) = self.sharing.batches.join(
            queued.job.deadline,
            |open| open.class == Some(class) && open.scripts.len() < SCRIPT_BATCH_MAX,
            |open| {
                open.class = Some(class);
                open.scripts.push((key, queued));
            },
        );

        // Only the script that opens a batch gets its `execution`.
        if let Some(execution) = execution {
            let scheduler = self.clone();
            let node = node.clone();
            task::spawn_with(|| scheduler.execute_shared(node, class, execution));
        }
    }

    /// Executes a shared batch, and passes the queue of each of its keys to a task of its own.
    async fn execute_shared(
        self: Arc<Self>,
        node: ClusterNode,
        class: Class,
        mut execution: Execution<OpenBatch, ()>,
    ) {
        execution.gather().await;
        let (OpenBatch { scripts, .. }, deadline) = execution.close();
        if scripts.len() == 1 {
            return self.start_separately(&node, scripts);
        }

        // After a panic the queues must still be served, or their keys would be blocked forever.
        let started_at = Instant::now();
        let jobs = scripts.iter().map(|(_, queued)| queued.job.clone()).collect();
        let batch = SharedBatch { scheduler: &self, node: &node, jobs };
        let requesters = Requesters::joined(scripts.iter().map(|(_, queued)| &queued.job.requesters));
        let attempt = node.begin_optimistic(Deadline::fixed(deadline), &requesters).run(batch);
        let results = match AssertUnwindSafe(attempt).catch_unwind().await {
            Ok(Ok(results)) => results,
            Ok(Err(BatchFailure { reply, fault: BatchFault::Unknown })) => vec![Err(reply); scripts.len()],
            Ok(Err(_)) => {
                self.sharing.pause(class, started_at.elapsed());
                return self.start_separately(&node, scripts);
            }
            Err(_) => vec![Err(super::interrupted()); scripts.len()],
        };

        for ((key, queued), result) in scripts.into_iter().zip(results) {
            let next = self.queues.lock().next_batch(&key);
            let _ = queued.reply_tx.send(result);
            if !next.is_empty() {
                self.start_queue(&node, key, next);
            }
        }
    }

    fn start_separately(self: &Arc<Self>, node: &ClusterNode, scripts: Vec<(Key, QueuedJob)>) {
        for (key, queued) in scripts {
            self.start_queue(node, key, vec![queued]);
        }
    }
}

/// The only attempt of a shared batch.
struct SharedBatch<'a> {
    scheduler: &'a ScriptScheduler,
    node: &'a ClusterNode,
    jobs: Arc<[Arc<ScriptJob>]>,
}

impl SharedBatch<'_> {
    /// Loads the keys and runs the scripts, within the time limits of a shared batch.
    async fn execute(&self, mut overlay: Box<Overlay>) -> Result<(Box<Overlay>, Vec<JobReplies>), Value> {
        let Sharing { run_max, time_max, .. } = self.scheduler.sharing;
        let deadline = overlay.deadline().min(Instant::now() + time_max);
        overlay.set_deadline(deadline);

        let keys: Vec<Key> = self.jobs.iter().flat_map(|job| job.keys()).cloned().collect();
        overlay.load(keys).await?;

        // The overlay's deadline interrupts a running script, and fails the whole batch.
        let jobs = self.jobs.clone();
        let owner = Owner { user: jobs[0].user_share(), is_long: false };
        let work = move || {
            overlay.set_deadline(deadline.min(Instant::now() + run_max));
            execute::batch(&jobs, overlay)
        };
        self.scheduler.on_worker(self.node, owner, deadline, work).await
    }
}

impl OptimisticWork for SharedBatch<'_> {
    type Output = Vec<JobReplies>;
    type Error = BatchFailure;

    async fn attempt(
        &mut self,
        optimistic: &mut OptimisticTxn<'_>,
    ) -> Result<Attempted<Vec<JobReplies>>, BatchFailure> {
        let actor = self.jobs[0].actor.clone();
        let context = self.jobs[0].steps[0].context;

        // The keys are read from this node's replica, which is safe because the commit validates them.
        let overlay =
            Overlay::new(self.node.clone(), optimistic, actor, context, Consistency::Local, SCRIPT_KEYS_MAX);
        let (mut overlay, results) = self.execute(overlay).await?;

        // Abandon a batch whose commit would be slow: Pub/Sub messages and keys of other groups make it
        // wait for further nodes, and large values take long to replicate.
        let is_small = overlay.written_bytes() <= self.jobs.len() * SCRIPT_SMALL_RESULT_BYTES_MAX
            && overlay.copied_bytes() <= SHARED_BATCH_BYTES_MAX;
        if !is_small || !overlay.is_confined() {
            return Err(abandoned());
        }

        // A latch is a claim on keys that makes other writes wait. A commit that holds latches itself is
        // rejected instead of waiting. Taking an empty set of latches therefore keeps one key that a slow
        // script has latched from delaying the whole batch.
        let deadline = optimistic.deadline.at();
        optimistic.latches = Some(self.node.latch(&[], deadline).await?);

        let delegation = forward::delegation(&self.jobs, &results)?;
        if overlay.commit(&[], optimistic, delegation, deadline).await? {
            Ok(Attempted::Done(results))
        } else {
            Err(abandoned())
        }
    }
}

/// No client sees this error, because the scripts run again separately.
fn abandoned() -> BatchFailure {
    Value::err("the scripts cannot share a batch").into()
}

#[cfg(test)]
mod tests;
