//! The state shared by a workload's clients, and the execution and recording of operations.
//!
//! A history attributes each operation to a *logical process*, as Jepsen does. A process has only one
//! request in flight, so after an operation with an unknown outcome its client continues as a new process.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_checker::history::{Input, Operation, Outcome, Output};
use tokio::sync::{Semaphore, watch};

use super::large_values;
use super::protocol::{Protocol, ProtocolClient};
use crate::client::{OPERATION_TIMEOUT, OperationResult};

/// A node's id and client address.
pub(super) type Node = (u64, SocketAddr);

/// What the clients of one run share.
#[derive(Debug)]
pub(super) struct Shared {
    /// The zero of the history's clock.
    pub(super) epoch: Instant,
    /// The id of the first client, and of its first logical process.
    pub(super) first_client: u64,
    pub(super) stop: AtomicBool,
    /// The next unused id of a logical process.
    pub(super) processes: AtomicU64,
    /// The number of acknowledged writes.
    pub(super) acknowledged: AtomicU64,
    /// The number of elements that the set workload has added or is adding.
    pub(super) elements: AtomicU64,
    /// One permit for each request that is due and not yet sent, if the workload has a fixed rate (open
    /// loop).
    pub(super) arrivals: Semaphore,
    pub(super) endpoints: watch::Sender<Vec<Node>>,
    /// The clients' protocol.
    pub(super) protocol: Protocol,
    pub(super) http_timeout: Duration,
}

impl Shared {
    /// Creates the state for a run with this many clients and these nodes.
    pub(super) fn new(clients: u64, protocol: Protocol, endpoints: Vec<Node>) -> Self {
        Self {
            epoch: Instant::now(),
            first_client: 0,
            stop: AtomicBool::new(false),
            processes: AtomicU64::new(clients),
            acknowledged: AtomicU64::new(0),
            elements: AtomicU64::new(0),
            arrivals: Semaphore::new(0),
            endpoints: watch::Sender::new(endpoints),
            protocol,
            http_timeout: OPERATION_TIMEOUT,
        }
    }

    /// Now, ns since the run began.
    pub(super) fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Whether the run is over.
    pub(super) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Allocates a new logical process id.
    pub(super) fn new_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }
}

/// A client with its connections and its current logical process.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) client: u64,
    pub(super) process: u64,
    protocol_client: ProtocolClient,
}

impl Caller {
    /// Creates a client that starts as logical process `process`.
    pub(super) fn new(client: u64, process: u64, shared: &Shared) -> Self {
        Self { client, process, protocol_client: shared.protocol.client(shared.http_timeout) }
    }

    /// Executes one operation and returns its history record.
    pub(super) async fn one(&mut self, shared: &Shared, node: Node, key: String, input: Input) -> Operation {
        let input = self.protocol_client.adapt_input(input);
        let call_ns = shared.now_ns();
        let result = self.protocol_client.execute(node.1, &key, &expand_input(&input)).await;
        self.record(shared, node, call_ns, (key, input), result)
    }

    /// Executes several operations, over HTTP in one request, and returns their history records.
    pub(super) async fn batch(
        &mut self,
        shared: &Shared,
        node: Node,
        list: Vec<(String, Input)>,
    ) -> Vec<Operation> {
        let list: Vec<_> =
            list.into_iter().map(|(key, input)| (key, self.protocol_client.adapt_input(input))).collect();
        let call_ns = shared.now_ns();
        let sent: Vec<_> = list.iter().map(|(key, input)| (key.clone(), expand_input(input))).collect();
        let results = self.protocol_client.batch(node.1, &sent).await;
        let pairs = list.into_iter().zip(results);
        pairs.map(|(request, result)| self.record(shared, node, call_ns, request, result)).collect()
    }

    fn record(
        &self,
        shared: &Shared,
        (node, address): Node,
        call_ns: u64,
        (key, input): (String, Input),
        result: OperationResult,
    ) -> Operation {
        let OperationResult { outcome, output, time_ms, age_ms, expires, error, .. } = result;
        Operation {
            client: self.client,
            process: self.process,
            node,
            key,
            call_ns,
            return_ns: shared.now_ns(),
            input,
            output: output.map(contract_output),
            outcome,
            time_ms,
            age_ms,
            expires,
            connection: self.protocol_client.connections(address),
            error,
        }
    }

    /// Switches to a new logical process after an operation with unknown outcome, since that operation may
    /// still take effect.
    pub(super) fn learn(&mut self, shared: &Shared, done: &[Operation]) {
        if done.iter().any(|op| op.outcome == Outcome::Unknown) {
            self.process = shared.new_process();
        }
    }
}

/// The input with a huge value expanded for sending.
fn expand_input(input: &Input) -> Input {
    let mut input = input.clone();
    if let Input::Set { value, .. } | Input::Cas { value, .. } = &mut input {
        *value = large_values::expand(value).into_owned();
    }
    input
}

/// The output with a huge value contracted to its name for the history.
fn contract_output(mut output: Output) -> Output {
    if let Output::Read(Some(seen)) = &mut output {
        seen.value = large_values::contract(std::mem::take(&mut seen.value));
    }
    output
}
