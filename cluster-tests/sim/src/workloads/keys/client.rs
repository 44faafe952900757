//! A simulated client: it pauses, sends a request to a node, waits, and records the result.
//!
//! It is a state machine that its workload drives on every tick, not a task. Each [`Request`] has a network
//! delay and may never arrive.

use std::time::Duration;

use quorate_checker::history::{Input, Operation, Outcome, Output};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::client::api_paths::ApiPath;
use crate::client::result::OperationResult;
use crate::plan::Plan;
use crate::workloads::keys::operation_generator;
use crate::workloads::keys::operation_generator::OperationGenerator;
use crate::world::clock::MS;
use crate::world::seed::Seed;

/// Maximum network delay between client and node, in ns.
const NETWORK_DELAY_NS: u64 = MS;
/// A node measures staleness on its own clock, which may be slow by less than 1 part in this many
/// (`faults::DRIFT_PPM_MAX`).
const AGE_DRIFT_DIVISOR: u64 = 45;
/// The range of client timeouts, in ms.
const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 300..=4000;
/// Maximum pause after a failed operation, so that a node that rejects requests is not flooded.
const BACK_OFF_NS: u64 = 50 * MS;

/// Operations in flight to a node.
pub(crate) struct Request {
    pub(crate) node: u64,
    /// When it arrives, ns.
    pub(crate) at_ns: u64,
    pub(crate) operations: Vec<(String, Input)>,
    pub(crate) timeout: Duration,
    pub(crate) api: ApiPath,
    pub(crate) responder: oneshot::Sender<Vec<OperationResult>>,
}

enum State {
    /// Pauses until this time, in ns.
    Idle(u64),
    Waiting(Waiting),
}

struct Waiting {
    node: u64,
    /// The number of process starts on that node. A new process means a new connection.
    starts: u64,
    operations: Vec<(String, Input)>,
    called_ns: u64,
    deadline_ns: u64,
    response: oneshot::Receiver<Vec<OperationResult>>,
}

/// One client.
pub(crate) struct Client {
    id: u64,
    /// The logical process, as in Jepsen. After an operation with unknown outcome, the client continues as
    /// a new one.
    process: u64,
    random: StdRng,
    state: State,
    generator: OperationGenerator,
    /// The longest pause after a successful operation, in ns.
    pause_ns: u64,
    /// Whether the client always uses the same node.
    pinned: bool,
    /// The timeout of the last request, in ns.
    pub(crate) timeout_ns: u64,
}

impl Client {
    pub(crate) fn new(id: u64, seed: Seed, plan: &Plan) -> Self {
        let random = seed.split("client", id).stream("choices");
        let generator = OperationGenerator::new(id, plan);
        let pinned = id < plan.pinned_readers;
        Self {
            id,
            process: id,
            random,
            state: State::Idle(0),
            generator,
            pause_ns: plan.pause_ns,
            pinned,
            timeout_ns: 0,
        }
    }

    /// Polls for a response or timeout and returns the completed operations. The caller sets their return
    /// times.
    pub(crate) fn poll_response(&mut self, now_ns: u64) -> Vec<Operation> {
        let State::Waiting(waiting) = &mut self.state else { return Vec::new() };
        let lost =
            |why| waiting.operations.iter().map(|(_, input)| OperationResult::lost(input, why)).collect();
        let results = match waiting.response.try_recv() {
            Ok(results) => results,
            Err(TryRecvError::Closed) => lost("the connection broke"),
            Err(TryRecvError::Empty) if now_ns >= waiting.deadline_ns => lost("timed out"),
            Err(TryRecvError::Empty) => return Vec::new(),
        };
        let State::Waiting(waiting) = std::mem::replace(&mut self.state, State::Idle(0)) else {
            return Vec::new();
        };
        let good = results.iter().all(|one| one.outcome == Outcome::Ok);
        let pause_ns = if good { self.pause_ns } else { self.pause_ns.max(BACK_OFF_NS) };
        self.state = State::Idle(now_ns + self.random.random_range(0..=pause_ns));
        self.record(waiting, results)
    }

    fn record(&mut self, waiting: Waiting, results: Vec<OperationResult>) -> Vec<Operation> {
        // The history's process id also changes when the node restarts.
        let process = self.process * operation_generator::PROCESSES_STEP + waiting.starts;
        if results.iter().any(|one| one.outcome == Outcome::Unknown) {
            self.process += operation_generator::PROCESSES_STEP;
        }

        let id = self.id;
        let node = waiting.node;
        let call_ns = waiting.called_ns;
        let operation = |((key, input), one): ((String, Input), OperationResult)| {
            let error = expired_value_error(&one).unwrap_or(one.error);
            let OperationResult { outcome, output, time_ms, age_ms, is_from_near_cache, .. } = one;
            let age_ms = age_ms.map(|age_ms| age_ms + age_ms.div_ceil(AGE_DRIFT_DIVISOR));
            Operation {
                client: id,
                process,
                node,
                key,
                call_ns,
                return_ns: 0,
                input,
                output,
                outcome,
                time_ms,
                age_ms,
                // The near cache has its own connection. It loads keys with linearizable reads, so it may be
                // ahead of the node's local reads.
                connection: 2 * waiting.starts + u64::from(is_from_near_cache),
                error,
                ..Operation::default()
            }
        };

        let completed: Vec<_> = waiting.operations.into_iter().zip(results).map(operation).collect();
        for one in &completed {
            self.generator.observe(one);
        }
        completed
    }

    /// Issues the next request once the pause is over. `nodes` lists the available nodes with their process
    /// start counts.
    pub(crate) fn call(&mut self, now_ns: u64, nodes: &[(u64, u64)]) -> Option<Request> {
        let State::Idle(until_ns) = self.state else { return None };
        if now_ns < until_ns || nodes.is_empty() {
            return None;
        }
        let sampled = self.random.random_range(0..nodes.len());
        let (node, starts) = nodes[if self.pinned { self.id as usize % nodes.len() } else { sampled }];
        let operations = self.generator.choose(&mut self.random);
        let timeout_ms = self.random.random_range(TIMEOUT_MS);
        let (sender, receiver) = oneshot::channel();
        self.timeout_ns = timeout_ms * MS;
        let deadline_ns = now_ns + self.timeout_ns;
        let waiting = Waiting {
            node,
            operations: operations.clone(),
            starts,
            called_ns: now_ns,
            deadline_ns,
            response: receiver,
        };
        self.state = State::Waiting(waiting);
        let at_ns = now_ns + self.random.random_range(0..=NETWORK_DELAY_NS);
        let timeout = Duration::from_millis(timeout_ms);
        let api = ApiPath::of(self.id);
        Some(Request { node, at_ns, operations, timeout, api, responder: sender })
    }

    /// Whether the client is waiting for a response.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }
}

/// The prefix of the error from [`expired_value_error`].
pub(crate) const EXPIRED_VALUE_RETURNED: &str = "value returned at or past its expiry time";

/// Checks that a read does not return a value whose expiry time is at or before the reported group time.
fn expired_value_error(one: &OperationResult) -> Option<String> {
    let expiry_time = one.expiry_time?;
    let time_ms = one.time_ms?;
    let read = matches!(one.output, Some(Output::Read(Some(_))));
    (read && expiry_time <= time_ms)
        .then(|| format!("{EXPIRED_VALUE_RETURNED}: {expiry_time} at group time {time_ms}"))
}
