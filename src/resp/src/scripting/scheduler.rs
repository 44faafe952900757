//! Carries out scripts: lets those with the same first key run one after the other, and tries again what met a change
//! by others.

use std::collections::{BTreeMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_state::command::Condition;
use quorate_base::key::Key;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::thread_pool::{Threads, WorkerError};
use super::overlay::{Actor, Workspace};
use super::{Script, ScriptCall, execute};
use crate::lua::vm;
use quorate_common::config::Consistency;
use quorate_common::error::{Error, ErrorKind};
use quorate_util::outcome::Outcome;
use quorate_common::limits::{REQUEST_TIMEOUT_DEFAULT, SCRIPT_BATCH_REPLY_BYTES_MAX, SCRIPTS_KNOWN_BYTES_MAX, SCRIPTS_TOGETHER_MAX, SCRIPTS_WAITING_MAX};
use quorate_node::Node;
use quorate_redis::commands::spec::DataCommand;
use quorate_redis::errors;
use quorate_redis::plan::Context;
use crate::command_table;
use quorate_redis::protocol::Value;

/// One of the commands that a job carries out.
#[derive(Clone)]
pub(super) struct JobStep {
    /// The context in which the command is planned.
    pub(super) context: Context,
    pub(super) work: StepWork,
}

/// What a command comes to.
#[derive(Clone)]
pub(super) enum StepWork {
    /// Nothing: this is the answer.
    Ready(Value),
    /// A command about data, with its arguments.
    Data(&'static DataCommand, Vec<Bytes>),
    /// A script.
    Script(ScriptCall),
}

/// Commands of one client that take effect together.
pub(super) struct ScriptJob {
    pub(super) actor: Actor,
    pub(super) steps: Vec<JobStep>,
    /// The conditions of the keys that the client watches. If one does not hold, nothing is carried out.
    pub(super) watched: Vec<(Key, Condition)>,
    /// Whether the steps are those of one `MULTI`, and share its limits.
    pub(super) is_transaction: bool,
    pub(super) deadline: Instant,
}

/// The answer to each step, or the answer that stands for all of them.
pub(super) type JobAnswers = Result<Vec<Value>, Value>;

/// A job, and where its client waits.
struct Waiting {
    job: Arc<ScriptJob>,
    answer: oneshot::Sender<JobAnswers>,
}

/// Runs the scripts of a node's clients.
#[derive(Default)]
pub(crate) struct Scripts {
    threads: Threads,
    known: Mutex<KnownScripts>,
    /// For each key on which jobs are carried out now, the jobs that wait for it.
    queues: Mutex<BTreeMap<Key, VecDeque<Waiting>>>,
}

impl std::fmt::Debug for Scripts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Scripts")
    }
}

/// The scripts that this node has run, by their SHA-1.
#[derive(Debug, Default)]
struct KnownScripts {
    scripts: BTreeMap<String, Arc<Script>>,
    bytes: usize,
}

impl Scripts {
    /// Returns a script that this node has run or loaded.
    pub(super) fn known(&self, sha: &str) -> Option<Arc<Script>> {
        self.known.lock().scripts.get(sha).cloned()
    }

    /// Remembers a script. Forgets all others if they take too much room: clients send them again.
    pub(super) fn remember(&self, script: &Arc<Script>) {
        let mut known = self.known.lock();
        if known.bytes + script.code.len() > SCRIPTS_KNOWN_BYTES_MAX {
            *known = KnownScripts::default();
        }
        if known.scripts.insert(script.sha.clone(), script.clone()).is_none() {
            known.bytes += script.code.len();
        }
    }

    /// Returns the number of scripts that this node has run or loaded.
    pub(crate) fn count(&self) -> usize {
        self.known.lock().scripts.len()
    }

    /// Forgets all scripts.
    pub(super) fn forget(&self) {
        *self.known.lock() = KnownScripts::default();
    }

    /// Checks on a thread of its own whether a script can be compiled.
    pub(super) async fn check(&self, node: &Node, script: Arc<Script>) -> Result<(), Value> {
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        self.on_worker(node, deadline, move || vm::check(&script)).await
    }

    /// Runs work that changes nothing in the cluster on a worker thread.
    async fn on_worker<T: Send + 'static>(
        &self,
        node: &Node,
        deadline: Instant,
        work: impl FnOnce() -> Result<T, Value> + Send + 'static,
    ) -> Result<T, Value> {
        match self.threads.run(deadline, work).await {
            Ok(result) => result,
            Err(WorkerError::Panicked) => Err(panicked()),
            Err(WorkerError::TimedOut) => Err(timed_out()),
            Err(WorkerError::NoThreads) => {
                node.task_monitor().report_dead("script workers");
                Err(Value::err("no script worker thread is running; restart the node"))
            }
        }
    }

    /// Carries out a job.
    pub(super) async fn run(self: &Arc<Self>, node: &Node, job: Arc<ScriptJob>) -> JobAnswers {
        let first = job.keys().next();
        let (answer, answered) = oneshot::channel();
        let waiting = Waiting { job, answer };
        match first {
            None => drop(tokio::spawn(self.clone().carry_out(node.clone(), vec![waiting]))),
            Some(key) => self.enqueue(node, key, waiting)?,
        }
        let lost =
            || Value::Error("UNKNOWN The script may have taken effect: its task was interrupted".to_owned());
        answered.await.unwrap_or_else(|_| Err(lost()))
    }

    /// Executes commands that are usually committed as one batch, but need not be. If the batch fails, each command
    /// is retried separately, until `retry_deadline` or else with a new request timeout.
    ///
    /// Returns the replies of the first commands, at least one. If these replies are large, the remaining commands are
    /// not executed, and the caller submits them again.
    pub(super) async fn run_each(
        self: &Arc<Self>,
        node: &Node,
        job: ScriptJob,
        retry_deadline: Option<Instant>,
    ) -> Vec<Value> {
        let job = Arc::new(job);
        let refused = match self.run(node, job.clone()).await {
            Ok(answers) => return answers,
            Err(refused) => refused,
        };
        if job.steps.len() < 2 || errors::is_unknown(&refused) {
            return vec![refused; job.steps.len()];
        }
        // Together they may be too much, or one of them asks for a group that does not answer.
        let mut replies = Vec::with_capacity(job.steps.len());
        let mut reply_bytes = 0;
        for step in &job.steps {
            let single = ScriptJob {
                actor: job.actor.clone(),
                steps: vec![step.clone()],
                watched: Vec::new(),
                is_transaction: false,
                deadline: retry_deadline.unwrap_or_else(|| Instant::now() + REQUEST_TIMEOUT_DEFAULT),
            };
            let result = self.run(node, Arc::new(single)).await;
            let reply = result.map_or_else(|refused| refused, |mut all| all.remove(0));
            reply_bytes += reply.bytes();
            replies.push(reply);
            if reply_bytes > SCRIPT_BATCH_REPLY_BYTES_MAX {
                break;
            }
        }
        replies
    }

    /// Lets a job wait for its first key, or begins with it if none is carried out on that key.
    fn enqueue(self: &Arc<Self>, node: &Node, key: Key, waiting: Waiting) -> Result<(), Value> {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&key) else {
            queues.insert(key.clone(), VecDeque::new());
            drop(tokio::spawn(self.clone().serve(node.clone(), key, waiting)));
            return Ok(());
        };
        if queue.len() >= SCRIPTS_WAITING_MAX {
            return Err(Value::Error("BUSY too many scripts wait for this key; try again".to_owned()));
        }
        queue.push_back(waiting);
        Ok(())
    }

    /// Carries out the jobs on a key until none waits.
    async fn serve(self: Arc<Self>, node: Node, key: Key, first: Waiting) {
        let mut next = vec![first];
        while !next.is_empty() {
            // After a panic the queue must still be served, or the key would be blocked forever.
            drop(AssertUnwindSafe(self.clone().carry_out(node.clone(), next)).catch_unwind().await);
            next = self.next(&key);
        }
    }

    /// Takes the jobs that are carried out together next. If there are none, the key is free.
    fn next(&self, key: &Key) -> Vec<Waiting> {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(key) else { return Vec::new() };
        // Whether watched keys are unchanged is known only of a job that is alone.
        let together =
            queue.iter().take(SCRIPTS_TOGETHER_MAX).take_while(|next| next.job.watched.is_empty()).count();
        let next: Vec<_> = queue.drain(..together.max(1).min(queue.len())).collect();
        if next.is_empty() {
            queues.remove(key);
        }
        next
    }

    /// Carries out jobs together. If that fails, each gets its chance alone.
    async fn carry_out(self: Arc<Self>, node: Node, waiting: Vec<Waiting>) {
        let (jobs, clients): (Vec<_>, Vec<_>) = waiting.into_iter().map(|one| (one.job, one.answer)).unzip();
        let failed = match self.attempts(&node, &jobs).await {
            Ok(results) => {
                clients.into_iter().zip(results).for_each(|(client, result)| drop(client.send(result)));
                return;
            }
            Err(failed) => failed,
        };
        if failed.is_final || jobs.len() < 2 {
            clients.into_iter().for_each(|client| drop(client.send(Err(failed.answer.clone()))));
            return;
        }
        for (job, client) in jobs.into_iter().zip(clients) {
            let results = self.attempts(&node, &[job]).await;
            drop(client.send(results.map_or_else(|failed| Err(failed.answer), |mut all| all.remove(0))));
        }
    }

    /// Tries until nobody changes what the jobs read.
    async fn attempts(&self, node: &Node, jobs: &[Arc<ScriptJob>]) -> Result<Vec<JobAnswers>, Failed> {
        // This node's own copies are mostly current. What they lead to counts only if they are.
        let mut consistency = Consistency::Local;
        let deadline = jobs.iter().map(|job| job.deadline).min().unwrap_or_else(Instant::now);
        let mut keys: Vec<Key> = jobs.iter().flat_map(|job| job.keys()).collect();
        let watched: &[_] = if let [job] = jobs { &job.watched } else { &[] };
        let not_committed = |answer| Failed { answer, is_final: false };
        if Instant::now() >= deadline {
            return Err(not_committed(timed_out()));
        }
        loop {
            let who = (jobs[0].actor.clone(), jobs[0].steps[0].context);
            let mut workspace = Workspace::new(node.clone(), who, consistency, deadline);
            workspace.load(keys).await.map_err(not_committed)?;
            let batch = jobs.to_vec();
            let executed = self.on_worker(node, deadline, move || execute::batch(&batch, workspace)).await;
            let (workspace, results) = executed.map_err(not_committed)?;
            if workspace.commit(watched).await? {
                workspace.publish().await;
                return Ok(results);
            }
            if !watched.is_empty() && !node.are_unchanged(watched, deadline).await.unwrap_or(true) {
                return Err(Failed { answer: Value::NullArray, is_final: true });
            }
            if Instant::now() >= deadline {
                return Err(Failed::from(changed_all_the_time()));
            }
            consistency = Consistency::Linearizable;
            // What the scripts asked for one after the other is probably wanted again, and comes at once.
            keys = workspace.into_keys();
        }
    }
}

/// The reason why jobs have no answers of their own.
struct Failed {
    /// The answer to all of them.
    answer: Value,
    /// Whether trying again cannot help, or might do harm.
    is_final: bool,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self { answer: errors::answer(&error), is_final: error.outcome == Some(Outcome::Unknown) }
    }
}

fn changed_all_the_time() -> Error {
    Error::not_applied(ErrorKind::Timeout, "others changed the script's keys until the deadline")
}

/// Returns the reply to a request that was still waiting or executing at its deadline.
pub(super) fn timed_out() -> Value {
    let seconds = REQUEST_TIMEOUT_DEFAULT.as_secs();
    let detail = format!("the request did not finish within {seconds} seconds; nothing was changed");
    errors::answer(&Error::not_applied(ErrorKind::Timeout, detail))
}

/// Returns the reply to a request that panicked before its commit.
pub(super) fn panicked() -> Value {
    Value::err("internal error: the request caused a panic, see the node's log; nothing was changed")
}

impl ScriptJob {
    /// Returns the keys that the job names.
    fn keys(&self) -> impl Iterator<Item = Key> {
        self.steps.iter().flat_map(JobStep::keys)
    }
}

impl JobStep {
    /// Returns the keys that the command names.
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        let names = match &self.work {
            StepWork::Ready(_) => Vec::new(),
            StepWork::Script(call) => call.keys.clone(),
            StepWork::Data(command, arguments) => {
                let name = [Bytes::from_static(command.spec.name.as_bytes())];
                let words: Vec<Bytes> = name.into_iter().chain(arguments.iter().cloned()).collect();
                command_table::keys(&command.spec, &words).cloned().collect()
            }
        };
        names.into_iter().filter_map(|name| Key::new(self.context.namespace, &name).ok())
    }
}

#[cfg(test)]
mod tests;
