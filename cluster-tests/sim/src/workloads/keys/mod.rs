//! The main workload: clients read and write a few single keys, and record a history. Each request is also
//! recorded in `cluster.failover`, for the check that a leader change causes no errors while a majority
//! works.

pub(crate) mod client;
pub(crate) mod operation_generator;

use quorate_checker::failover::ClientRequest;
use quorate_checker::history::Outcome;

use self::client::{Client, Request};
use crate::client::api_paths::execute_via;
use crate::client::result::{OperationResult, is_read};
use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::plan::Plan;
use crate::simulation::Workload;
use crate::world::seed::Seed;

/// The clients, and their requests that have not arrived yet.
pub(crate) struct KeyWorkload {
    clients: Vec<Client>,
    requests: Vec<Request>,
}

impl Workload for KeyWorkload {
    fn tick(&mut self, cluster: &mut Cluster) {
        self.collect_responses(cluster);
        self.issue_requests(cluster);
        self.deliver(cluster);
    }

    fn is_waiting(&self) -> bool {
        self.clients.iter().any(Client::is_waiting)
    }
}

impl KeyWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let clients = (0..plan.clients).map(|id| Client::new(id, seed, plan)).collect();
        Self { clients, requests: Vec::new() }
    }

    /// Collects the clients' responses into the history.
    fn collect_responses(&mut self, cluster: &mut Cluster) {
        for client in &mut self.clients {
            let completed = client.poll_response(cluster.now_ns);
            if completed.is_empty() {
                continue;
            }

            let return_ns = cluster.stamp();
            for mut operation in completed {
                operation.return_ns = return_ns;
                let description = quorate_checker::describe(&operation);
                cluster.failover.requests.push(ClientRequest {
                    is_write: !is_read(&operation.input),
                    node: operation.node,
                    connected_ns: operation.call_ns,
                    call_ns: operation.call_ns,
                    return_ns: operation.return_ns,
                    timeout_ns: client.timeout_ns,
                    may_wait: false,
                    outcome: operation.outcome,
                    description: match operation.outcome {
                        Outcome::Ok => String::new(),
                        _ => format!("{description} on {}: {}", operation.key, operation.error),
                    },
                });

                cluster.trace.event(description);
                cluster.history.push(operation);
            }
        }
    }

    /// Lets the clients issue new requests.
    fn issue_requests(&mut self, cluster: &mut Cluster) {
        if !cluster.clients_active {
            return;
        }
        let nodes: Vec<(u64, u64)> = cluster.machines.values().map(|m| (m.number, m.starts)).collect();
        for client in &mut self.clients {
            if let Some(request) = client.call(cluster.next_stamp(), &nodes) {
                // Use up the timestamp that the call has taken, so that the next event gets a later one.
                cluster.stamp();
                self.requests.push(request);
            }
        }
    }

    /// Delivers the requests that are due.
    fn deliver(&mut self, cluster: &Cluster) {
        let is_due = |request: &Request| {
            request.at_ns <= cluster.now_ns && !cluster.unreachable.contains(&request.node)
        };
        let (due, later): (Vec<Request>, Vec<Request>) =
            std::mem::take(&mut self.requests).into_iter().partition(is_due);
        self.requests = later;
        for request in due {
            if let Some(machine) = cluster.machines.get(&request.node) {
                execute(machine, request);
            }
        }
    }
}

/// Executes a request. A machine that is off rejects it, and a paused one handles it later.
fn execute(machine: &Machine, request: Request) {
    let Request { operations, timeout, api, responder, .. } = request;
    if machine.node().is_none() {
        let refused =
            operations.iter().map(|_| OperationResult::failed("connection refused".to_owned())).collect();
        // The client may have timed out.
        let _ = responder.send(refused);
        return;
    }
    let near = machine.near_cache();
    machine.spawn(|node| async move {
        let _ = responder.send(execute_via(&node, operations, timeout, (api, near)).await);
    });
}
