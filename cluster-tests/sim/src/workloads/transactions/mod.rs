//! Simulated clients that run transactions and pipelines over lists in several groups.
//!
//! They share nodes and faults with the other clients, but have their own keys and their own history, which
//! [`quorate_checker::transactions`] checks.

mod backups;
mod client;
mod contention;
mod entry_count;
mod final_checks;
mod large_values;
mod list_keys;
mod pipeline;
mod request;

use quorate_checker::failover::ClientRequest;
use quorate_checker::history::Outcome;
use quorate_checker::transactions;
use quorate_checker::transactions::{MicroOp, Transaction};

use self::backups::Backups;
pub(crate) use self::backups::take_backup;
use self::client::{TxnClient, TxnRequest};
pub(crate) use self::contention::check_contention;
pub(crate) use self::entry_count::{check_entry_count, log_entries};
pub(crate) use self::final_checks::{check_transfers, check_unlocked, read_large_lists};
pub(crate) use self::list_keys::ListNames;
use self::request::TxnResponse;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::simulation::Workload;
use crate::world::seed::Seed;

/// The id of the first transaction client. Lower ids belong to the other clients.
const FIRST_CLIENT: u64 = 100;
/// The id of the first client with large values.
const FIRST_LARGE_VALUE_CLIENT: u64 = 2000;

/// All transaction clients.
pub(crate) struct TxnClients {
    clients: Vec<TxnClient>,
    requests: Vec<TxnRequest>,
    backups: Backups,
}

impl TxnClients {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let lists = ListNames::new(plan);
        let client = |nth| TxnClient::new(FIRST_CLIENT + nth, seed, plan, lists.clone());
        let large = |nth| {
            TxnClient::new(FIRST_LARGE_VALUE_CLIENT + nth, seed, plan, lists.clone()).with_large_values(plan)
        };
        let clients = (0..plan.txn_clients).map(client).chain((0..plan.large_value_clients).map(large));
        Self { clients: clients.collect(), requests: Vec::new(), backups: Backups::default() }
    }
}

impl Workload for TxnClients {
    /// Collects responses, delivers due requests, and issues new ones.
    fn tick(&mut self, cluster: &mut Cluster) {
        if cluster.plan.checks_commits && cluster.clients_active {
            self.backups.tick(cluster.now_ns, &cluster.machines);
        }
        for client in &mut self.clients {
            if let Some((call_ns, responses)) = client.poll_response(cluster.now_ns) {
                record_call(cluster, client.id, client.node, call_ns, client.timeout_ns, responses);
            }
        }
        let nodes: Vec<u64> = cluster.machines.keys().copied().collect();
        let is_due = |request: &TxnRequest| {
            request.at_ns <= cluster.now_ns && !cluster.unreachable.contains(&request.node)
        };
        let (due, later): (Vec<TxnRequest>, Vec<TxnRequest>) =
            std::mem::take(&mut self.requests).into_iter().partition(is_due);
        self.requests = later;
        for request in due {
            deliver_transaction(cluster, request);
        }
        for client in &mut self.clients {
            if cluster.clients_active && client.is_due(cluster.now_ns) {
                self.requests.push(client.call(cluster.stamp(), &nodes));
            }
        }
    }

    fn is_waiting(&self) -> bool {
        self.clients.iter().any(TxnClient::is_waiting)
    }

    /// Checks the history for strict serialisability and program order, and the backups against it.
    fn check_history(&self, cluster: &Cluster) -> Result<(), Violation> {
        let verdict = transactions::check(&cluster.transactions);
        if verdict.is_ok() {
            self.backups.check(&cluster.transactions)
        } else {
            Err(Violation::new("transactions", verdict.to_string()))
        }
    }
}

/// Delivers a request to a node. A machine that is off rejects it, and a paused one handles it later.
fn deliver_transaction(cluster: &Cluster, request: TxnRequest) {
    let TxnRequest { node, call, timeout, responder, .. } = request;
    let Some(machine) = cluster.machines.get(&node) else { return };
    if machine.node().is_none() {
        // The client may have timed out.
        let _ = responder.send(call.without_response(Outcome::Fail, "connection refused"));
        return;
    }
    machine.spawn(|node| async move {
        let _ = responder.send(call.execute(&node, timeout).await);
    });
}

/// Adds the transactions of a call to the history, with the current time as their return time.
fn record_call(
    cluster: &mut Cluster,
    client: u64,
    node: u64,
    call_ns: u64,
    timeout_ns: u64,
    responses: Vec<TxnResponse>,
) {
    let return_ns = cluster.stamp();
    for (position, TxnResponse { outcome, operations, error, .. }) in responses.into_iter().enumerate() {
        let continues_pipeline = position > 0;
        let transaction = Transaction { client, call_ns, return_ns, outcome, operations, continues_pipeline };
        record_transaction(cluster, node, timeout_ns, transaction, &error);
    }
}

fn record_transaction(
    cluster: &mut Cluster,
    node: u64,
    timeout_ns: u64,
    transaction: Transaction,
    error: &str,
) {
    let description = format!("{transaction} {error}");
    let appends = transaction.operations.iter().any(|operation| matches!(operation, MicroOp::Append { .. }));
    // Clients with large values are exempt from the failover check: a transfer of chunks that makes
    // progress may outlast its client's timeout, even without a fault.
    if appends && transaction.client < FIRST_LARGE_VALUE_CLIENT {
        cluster.failover.requests.push(ClientRequest {
            is_write: true,
            node,
            connected_ns: transaction.call_ns,
            call_ns: transaction.call_ns,
            return_ns: transaction.return_ns,
            timeout_ns,
            may_wait: true,
            outcome: transaction.outcome,
            description: description.clone(),
        });
    }
    cluster.trace.event(description);
    cluster.transactions.push(transaction);
}
