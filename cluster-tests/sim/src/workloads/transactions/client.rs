//! A simulated client that runs transactions over lists.
//!
//! Like the other clients, it is a state machine. After reading lists, it often follows up with a transaction
//! conditional on their being unchanged, as with `WATCH`.

use std::time::Duration;

use quorate_checker::history::{Consistency, Outcome};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::large_values::{LargeAction, STAGED_ELEMENT_CHUNKS, large_list};
use super::list_keys::ListNames;
use super::pipeline::PipelineCommand;
use super::request::{ListOperation, SeenList, TxnCall, TxnResponse, reads_of};
use crate::plan::Plan;
use crate::world::clock::MS;
use crate::world::seed::Seed;

/// Maximum network delay between client and node, in ns.
const NETWORK_DELAY_NS: u64 = MS;
/// The range of client timeouts, in ms.
const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 300..=4000;
/// Longest pause after a transaction that failed, ns.
const BACK_OFF_NS: u64 = 50 * MS;
/// Longest pause of a client with large values, ns. Their lists are never deleted, so they must grow slowly.
const LARGE_VALUE_PAUSE_NS: u64 = 200 * MS;
/// A delegated transaction is committed on behalf of a sender, as for a forwarded script. This is the
/// longest time after which that sender queries its outcome, in ms.
const RECOVERY_DELAY_MS_MAX: u64 = 12;
/// Most lists in one transaction.
const LISTS_MAX: usize = 4;
/// The range of the number of commands in a pipeline.
const PIPELINE_COMMANDS: std::ops::RangeInclusive<usize> = 2..=4;
/// The size of each client's range of elements, which keeps elements unique.
const ELEMENTS_STEP: u64 = 1_000_000;

/// A transaction in flight to a node.
pub(super) struct TxnRequest {
    pub(super) node: u64,
    /// When it arrives, ns.
    pub(super) at_ns: u64,
    pub(super) call: TxnCall,
    pub(super) timeout: Duration,
    pub(super) responder: oneshot::Sender<Vec<TxnResponse>>,
}

/// A transaction that is waiting for its response.
struct Pending {
    call: TxnCall,
    called_ns: u64,
    deadline_ns: u64,
    response: oneshot::Receiver<Vec<TxnResponse>>,
}

/// One client.
pub(super) struct TxnClient {
    pub(super) id: u64,
    random: StdRng,
    /// Chooses which conditional transactions first latch their keys, which makes other writes to those
    /// keys wait.
    latching: StdRng,
    /// Chooses which requests are pipelines.
    pipelining: StdRng,
    pipeline_percent: u32,
    /// Whether the client sends delegated transactions (see `RECOVERY_DELAY_MS_MAX`).
    may_delegate: bool,
    /// The size of the chunks in which nodes send large values, in bytes, if this client uses the lists of
    /// large elements.
    chunk_bytes: Option<usize>,
    lists: ListNames,
    pending: Option<Pending>,
    /// When the client issues its next request, in ns.
    idle_until_ns: u64,
    /// The longest pause after a successful request, in ns.
    pause_ns: u64,
    /// The number of elements generated so far.
    appended: u64,
    /// The lists in the last response, if it was a read.
    seen: Vec<SeenList>,
    /// The node of the last request.
    pub(super) node: u64,
    /// The timeout of the last request, in ns.
    pub(super) timeout_ns: u64,
}

impl TxnClient {
    pub(super) fn new(id: u64, seed: Seed, plan: &Plan, lists: ListNames) -> Self {
        let random = seed.split("transactions", id).stream("choices");
        let latching = seed.split("transactions", id).stream("latches");
        let pipelining = seed.split("transactions", id).stream("pipelines");
        let pause_ns = plan.pause_ns;
        let seen = Vec::new();
        Self {
            id,
            random,
            latching,
            pipelining,
            pipeline_percent: plan.pipeline_percent,
            may_delegate: plan.checks_commits,
            chunk_bytes: None,
            lists,
            pending: None,
            idle_until_ns: 0,
            pause_ns,
            appended: 0,
            seen,
            node: 0,
            timeout_ns: 0,
        }
    }

    /// Makes the client use only the lists of large elements.
    pub(super) fn with_large_values(self, plan: &Plan) -> Self {
        Self { chunk_bytes: Some(plan.chunk_bytes), pause_ns: LARGE_VALUE_PAUSE_NS, ..self }
    }

    /// Polls for a response or timeout. Returns the time of the call and its results, once it has completed.
    pub(super) fn poll_response(&mut self, now_ns: u64) -> Option<(u64, Vec<TxnResponse>)> {
        let pending = self.pending.as_mut()?;
        let responses = match pending.response.try_recv() {
            Ok(responses) => responses,
            Err(TryRecvError::Closed) => pending.lost("the connection broke"),
            Err(TryRecvError::Empty) if now_ns >= pending.deadline_ns => pending.lost("timed out"),
            Err(TryRecvError::Empty) => return None,
        };
        let call_ns = pending.called_ns;
        self.pending = None;
        let succeeded = responses.iter().all(|response| response.outcome == Outcome::Ok);
        let pause_ns = if succeeded { self.pause_ns } else { self.pause_ns.max(BACK_OFF_NS) };
        self.idle_until_ns = now_ns + self.random.random_range(0..=pause_ns);
        self.seen = responses.iter().flat_map(|response| &response.seen).cloned().collect();
        Some((call_ns, responses))
    }

    /// Returns whether the client is ready to issue its next request.
    pub(super) fn is_due(&self, now_ns: u64) -> bool {
        self.pending.is_none() && now_ns >= self.idle_until_ns
    }

    /// Issues a request to one of `nodes`.
    pub(super) fn call(&mut self, now_ns: u64, nodes: &[u64]) -> TxnRequest {
        let node = nodes[self.random.random_range(0..nodes.len())];
        let call = self.choose(now_ns);
        let timeout_ms = self.random.random_range(TIMEOUT_MS);
        let (sender, receiver) = oneshot::channel();
        self.node = node;
        self.timeout_ns = timeout_ms * MS;
        let deadline_ns = now_ns + self.timeout_ns;
        self.pending =
            Some(Pending { call: call.clone(), called_ns: now_ns, deadline_ns, response: receiver });
        let at_ns = now_ns + self.random.random_range(0..=NETWORK_DELAY_NS);
        TxnRequest { node, at_ns, call, timeout: Duration::from_millis(timeout_ms), responder: sender }
    }

    /// Returns whether the client is waiting for a response.
    pub(super) fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    fn choose(&mut self, now_ns: u64) -> TxnCall {
        if let Some(chunk_bytes) = self.chunk_bytes {
            return self.large_value_call(now_ns, chunk_bytes);
        }
        if self.pipelining.random_ratio(self.pipeline_percent, 100) {
            return TxnCall::Pipeline(self.pipeline(now_ns));
        }

        let mut keys = self.shuffled_lists(now_ns);
        keys.truncate(self.random.random_range(1..=LISTS_MAX));
        let seen = std::mem::take(&mut self.seen);
        if self.may_delegate && self.random.random_ratio(1, 6) {
            let delay = Duration::from_millis(self.random.random_range(0..=RECOVERY_DELAY_MS_MAX));
            return TxnCall::Delegated(self.operations(keys), delay);
        }

        // A transaction without writes is executed on a snapshot. After a read, it watches or compares.
        if self.random.random_ratio(1, 6) {
            if self.random.random() {
                return TxnCall::Commit(seen, reads_of(&keys));
            }
            let mut otherwise = self.shuffled_lists(now_ns);
            otherwise.truncate(LISTS_MAX);
            return TxnCall::ReadBranch(seen, keys, otherwise);
        }

        if !seen.is_empty() && self.random.random_bool(0.6) {
            let operations = self.operations(keys);
            return match self.latching.random_range(0..6) {
                0 => TxnCall::Latched(seen, operations, false),
                1 => TxnCall::Latched(seen, operations, true),
                _ => TxnCall::Commit(seen, operations),
            };
        }

        match self.random.random_range(0..10) {
            0..3 => {
                let is_lease = self.random.random();
                let consistency = if is_lease { Consistency::Lease } else { Consistency::Linearizable };
                TxnCall::ConsistentRead(keys, consistency)
            }
            3..5 => {
                keys.truncate(1);
                let operation = self.operations(keys).swap_remove(0);
                TxnCall::Single(operation, self.random.random())
            }
            5..7 => TxnCall::Copied(self.operations(keys)),
            _ => TxnCall::Commit(Vec::new(), self.operations(keys)),
        }
    }

    fn large_value_call(&mut self, now_ns: u64, chunk_bytes: usize) -> TxnCall {
        // There are at least two lists, which begin in different groups if there are several.
        let lists = self.shuffled_lists(now_ns);
        self.appended += 1;
        let element = self.id * ELEMENTS_STEP + self.appended;
        let action = match self.random.random_range(0..10) {
            0..4 => LargeAction::Append { element, bytes: self.random.random_range(0..3 * chunk_bytes) },
            4..6 => LargeAction::Append { element, bytes: STAGED_ELEMENT_CHUNKS * chunk_bytes },
            6..8 => LargeAction::Read,
            _ => LargeAction::ReadCopy {
                copy: format!("{}-copy-{element}", lists[1]),
                renamed: format!("{}-renamed-{element}", lists[0]),
            },
        };
        TxnCall::Large(large_list(&lists[0]), action)
    }

    fn shuffled_lists(&mut self, now_ns: u64) -> Vec<String> {
        let mut keys: Vec<String> = self.lists.at(now_ns).collect();
        keys.shuffle(&mut self.random);
        keys
    }

    /// A third of the pipelines only read. In the others, a fifth of the commands are transactions on two
    /// lists. Commands choose their lists independently, so some pipelines read their own writes.
    fn pipeline(&mut self, now_ns: u64) -> Vec<PipelineCommand> {
        let only_reads = self.random.random_ratio(1, 3);
        let mut commands = Vec::new();
        for _ in 0..self.random.random_range(PIPELINE_COMMANDS) {
            let mut keys = self.shuffled_lists(now_ns);
            if only_reads {
                commands.push(vec![(keys.swap_remove(0), None)]);
            } else {
                keys.truncate(if self.random.random_ratio(1, 5) { 2 } else { 1 });
                commands.push(self.operations(keys));
            }
        }
        commands
    }

    /// Appends to each list or reads it.
    fn operations(&mut self, keys: Vec<String>) -> Vec<ListOperation> {
        let mut operation = |key| {
            let appends: bool = self.random.random();
            self.appended += u64::from(appends);
            (key, appends.then_some(self.id * ELEMENTS_STEP + self.appended))
        };
        keys.into_iter().map(&mut operation).collect()
    }
}

impl Pending {
    fn lost(&self, why: &str) -> Vec<TxnResponse> {
        self.call.without_response(Outcome::Unknown, why)
    }
}
