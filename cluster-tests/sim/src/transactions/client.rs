//! One client whose operations are transactions over lists.
//!
//! It is a state, as the other clients are (`sim/client.rs`). When it has read lists, it often goes on with a
//! transaction on the condition that nobody has changed them since, as `WATCH` does.

use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::request::{ListOperation, Question, SeenList, TxnAnswer};
use super::lists::ListNames;
use quorate_checker::transactions::Transaction;
use quorate_checker::history::{Consistency, Outcome};
use crate::clock::MS;
use crate::plan::Plan;
use crate::seed::Seed;

/// Longest time on the way between client and node, ns.
const WAY_NS: u64 = MS;
/// Longest a client waits before it gives up, ms.
const PATIENCE_MS: std::ops::RangeInclusive<u64> = 300..=4000;
/// Longest pause after a transaction that failed, ns.
const BACK_OFF_NS: u64 = 50 * MS;
/// Most lists in one transaction.
const LISTS_MAX: usize = 4;
/// The elements of two clients are so far apart, so no element is appended twice.
const ELEMENTS_STEP: u64 = 1_000_000;

/// A question on its way to a node.
pub(super) struct TxnRequest {
    pub(super) node: u64,
    /// When it arrives, ns.
    pub(super) at_ns: u64,
    pub(super) question: Question,
    pub(super) timeout: Duration,
    pub(super) answer: oneshot::Sender<TxnAnswer>,
}

/// A question that was not answered yet.
struct Awaited {
    question: Question,
    called_ns: u64,
    gives_up_ns: u64,
    answer: oneshot::Receiver<TxnAnswer>,
}

/// One client.
pub(super) struct TxnClient {
    id: u64,
    random: StdRng,
    lists: ListNames,
    awaited: Option<Awaited>,
    /// When it asks again, ns.
    idle_until_ns: u64,
    pause_ns: u64,
    appended: u64,
    /// What the last answer showed, if it was a read.
    seen: Vec<SeenList>,
}

impl TxnClient {
    pub(super) fn new(id: u64, seed: Seed, plan: &Plan, lists: ListNames) -> Self {
        let random = seed.split("transactions", id).stream("choices");
        let (pause_ns, seen) = (plan.pause_ns, Vec::new());
        Self { id, random, lists, awaited: None, idle_until_ns: 0, pause_ns, appended: 0, seen }
    }

    /// Returns the transaction that ended, if one did. The caller sets the time of its return.
    pub(super) fn hear(&mut self, now_ns: u64) -> Option<(Transaction, String)> {
        let awaited = self.awaited.as_mut()?;
        let answer = match awaited.answer.try_recv() {
            Ok(answer) => answer,
            Err(TryRecvError::Closed) => awaited.lost("the connection broke"),
            Err(TryRecvError::Empty) if now_ns >= awaited.gives_up_ns => awaited.lost("no answer in time"),
            Err(TryRecvError::Empty) => return None,
        };
        let call_ns = awaited.called_ns;
        self.awaited = None;
        let TxnAnswer { outcome, operations, seen, error } = answer;
        let pause_ns = if outcome == Outcome::Ok { self.pause_ns } else { self.pause_ns.max(BACK_OFF_NS) };
        self.idle_until_ns = now_ns + self.random.random_range(0..=pause_ns);
        self.seen = seen;
        Some((Transaction { client: self.id, call_ns, return_ns: 0, outcome, operations }, error))
    }

    /// Returns whether it has thought for long enough to ask again.
    pub(super) fn is_due(&self, now_ns: u64) -> bool {
        self.awaited.is_none() && now_ns >= self.idle_until_ns
    }

    /// Asks one of `nodes`.
    pub(super) fn call(&mut self, now_ns: u64, nodes: &[u64]) -> TxnRequest {
        let node = nodes[self.random.random_range(0..nodes.len())];
        let question = self.choose(now_ns);
        let patience_ms = self.random.random_range(PATIENCE_MS);
        let (tell, answer) = oneshot::channel();
        let gives_up_ns = now_ns + patience_ms * MS;
        self.awaited = Some(Awaited { question: question.clone(), called_ns: now_ns, gives_up_ns, answer });
        let at_ns = now_ns + self.random.random_range(0..=WAY_NS);
        TxnRequest { node, at_ns, question, timeout: Duration::from_millis(patience_ms), answer: tell }
    }

    /// Returns whether it waits for an answer.
    pub(super) fn waits(&self) -> bool {
        self.awaited.is_some()
    }

    fn choose(&mut self, now_ns: u64) -> Question {
        let mut keys: Vec<String> = self.lists.at(now_ns).collect();
        keys.shuffle(&mut self.random);
        keys.truncate(self.random.random_range(1..=LISTS_MAX));
        let seen = std::mem::take(&mut self.seen);
        if !seen.is_empty() && self.random.random_bool(0.6) {
            return Question::Commit(seen, self.operations(keys));
        }
        match self.random.random_range(0..10) {
            0..3 => {
                let is_lease = self.random.random();
                let consistency = if is_lease { Consistency::Lease } else { Consistency::Linearizable };
                Question::Together(keys, consistency)
            }
            3..5 => {
                keys.truncate(1);
                let operation = self.operations(keys).swap_remove(0);
                Question::Alone(operation, self.random.random())
            }
            _ => Question::Commit(Vec::new(), self.operations(keys)),
        }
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

impl Awaited {
    fn lost(&self, why: &str) -> TxnAnswer {
        self.question.unanswered(Outcome::Unknown, why.to_owned())
    }
}
