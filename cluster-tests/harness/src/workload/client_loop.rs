//! One client of a workload. In a loop, it samples a kind of workload, lets that kind's script choose an
//! operation, executes the operation, and records it in its history.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_checker::history::{Input, Operation, Outcome};
use rand::seq::IndexedRandom;

use super::Workload;
use super::kind::Mix;
use super::random::Sampler;
use super::script::{self, Script, Step};
use super::shared_state::{Caller, Node, Shared};

/// Maximum pause after a failed operation, so that a node that rejects requests is not flooded.
const BACK_OFF_MS_MAX: u64 = 20;

/// One client.
pub(super) struct Actor {
    caller: Caller,
    sampler: Sampler,
    mix: Mix,
    /// One for each kind in the mix, in its order.
    scripts: Vec<Box<dyn Script>>,
    /// Whether it always uses the same node.
    pinned: bool,
    /// Whether the client sends a request only when the workload's fixed rate has scheduled one (open
    /// loop), rather than right after its previous response.
    on_arrival: bool,
    shared: Arc<Shared>,
    history: Vec<Operation>,
}

impl Actor {
    /// Creates client number `client`, starting as logical process `process`.
    pub(super) fn new(client: u64, process: u64, workload: &Workload, shared: &Arc<Shared>) -> Self {
        let id = shared.first_client + client;
        Self {
            caller: Caller::new(id, process, shared),
            sampler: Sampler::new(id, workload),
            mix: workload.mix.clone(),
            scripts: workload.mix.kinds().map(|kind| script::of(kind, shared)).collect(),
            pinned: client < workload.pinned,
            on_arrival: workload.rate.is_some(),
            shared: shared.clone(),
            history: Vec::new(),
        }
    }

    /// Runs until stopped and returns the client's history.
    pub(super) async fn run(mut self) -> Vec<Operation> {
        while !self.shared.stopped() {
            if self.on_arrival {
                let Ok(arrival) = self.shared.arrivals.acquire().await else { break };
                arrival.forget();
            }
            self.act().await;
        }
        self.history
    }

    async fn act(&mut self) {
        let Some(node) = self.pick_node() else { return self.back_off().await };
        self.sampler.now_ns = self.shared.now_ns();
        let index = self.mix.sample(&mut self.sampler.random);
        let step = self.scripts[index].next(&mut self.sampler);
        let done = match step {
            Step::One(key, input) => vec![self.caller.one(&self.shared, node, key, input).await],
            Step::Batch(list) => self.caller.batch(&self.shared, node, list).await,
            Step::Wait(pause) => return tokio::time::sleep(pause).await,
        };
        for operation in &done {
            self.scripts[index].learn(operation);
            self.count(operation);
        }
        self.caller.learn(&self.shared, &done);
        let failed = done.iter().any(|op| op.outcome != Outcome::Ok);
        self.history.extend(done);
        if failed {
            self.back_off().await;
        }
    }

    /// Counts an acknowledged write, for tests that wait for progress.
    fn count(&self, done: &Operation) {
        if done.outcome == Outcome::Ok && !matches!(done.input, Input::Get(_)) {
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A random node, or always the same one for a pinned client while the node list is unchanged. `None` if
    /// there are no nodes.
    fn pick_node(&mut self) -> Option<Node> {
        let endpoints = self.shared.endpoints.borrow();
        if self.pinned {
            let index = self.caller.client.checked_rem(endpoints.len() as u64)?;
            return endpoints.get(index as usize).copied();
        }
        endpoints.choose(&mut self.sampler.random).copied()
    }

    async fn back_off(&mut self) {
        let pause = 1 + self.sampler.below(BACK_OFF_MS_MAX);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
