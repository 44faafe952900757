//! Simulated clients that run transactions over lists in several groups.
//!
//! They share nodes and faults with the other clients, but have their own keys and their own history, which
//! [`quorate_checker::transactions`] checks.

mod client;
mod list_keys;
mod lock_leaks;
mod request;

use quorate_checker::failover::WriteRequest;
use quorate_checker::history::Outcome;
use quorate_checker::transactions;
use quorate_checker::transactions::{MicroOp, Transaction};

use self::client::{TxnClient, TxnRequest};
pub(crate) use self::list_keys::ListNames;
pub(crate) use self::lock_leaks::check_unlocked;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::seed::Seed;

/// The id of the first transaction client. Lower ids belong to the other clients.
const FIRST_CLIENT: u64 = 100;

/// All transaction clients.
#[derive(Default)]
pub(crate) struct TxnClients {
    clients: Vec<TxnClient>,
    requests: Vec<TxnRequest>,
    /// The clients' history.
    pub(crate) history: Vec<Transaction>,
}

impl TxnClients {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let lists = ListNames::new(plan);
        let client = |nth| TxnClient::new(FIRST_CLIENT + nth, seed, plan, lists.clone());
        Self { clients: (0..plan.txn_clients).map(client).collect(), ..Self::default() }
    }

    /// Returns whether no client is waiting for a response.
    pub(crate) fn quiet(&self) -> bool {
        !self.clients.iter().any(TxnClient::is_waiting)
    }

    /// Checks the history for strict serialisability.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        let verdict = transactions::check(&self.history);
        if verdict.is_ok() { Ok(()) } else { Err(Violation::new("transactions", verdict.to_string())) }
    }
}

impl Cluster {
    /// Advances the transaction clients: collects responses, delivers due requests, and issues new ones.
    pub(crate) fn transact(&mut self) {
        let TxnClients { mut clients, requests, history } = std::mem::take(&mut self.transactions);
        self.transactions.history = history;
        for client in &mut clients {
            if let Some((transaction, error)) = client.poll_response(self.now_ns) {
                self.record_transaction(client.node, client.timeout_ns, transaction, &error);
            }
        }
        let nodes: Vec<u64> = self.machines.keys().copied().collect();
        let is_due =
            |request: &TxnRequest| request.at_ns <= self.now_ns && !self.unreachable.contains(&request.node);
        let (due, mut later): (Vec<TxnRequest>, Vec<TxnRequest>) = requests.into_iter().partition(is_due);
        due.into_iter().for_each(|request| self.deliver_transaction(request));
        for client in &mut clients {
            if self.clients_active && client.is_due(self.now_ns) {
                later.push(client.call(self.stamp(), &nodes));
            }
        }
        (self.transactions.clients, self.transactions.requests) = (clients, later);
    }

    /// Delivers a request to a node. A machine that is off rejects it, and a paused one handles it later.
    fn deliver_transaction(&self, request: TxnRequest) {
        let TxnRequest { node, call, timeout, responder, .. } = request;
        let Some(machine) = self.machines.get(&node) else { return };
        if machine.node().is_none() {
            // The client may have timed out.
            let _ = responder.send(call.without_response(Outcome::Fail, "connection refused".to_owned()));
            return;
        }
        machine.spawn(|node| async move {
            let _ = responder.send(call.execute(&node, timeout).await);
        });
    }

    /// Adds a transaction to the history, with the current time as its return time.
    fn record_transaction(&mut self, node: u64, timeout_ns: u64, transaction: Transaction, error: &str) {
        let transaction = Transaction { return_ns: self.stamp(), ..transaction };
        let description = format!("{transaction} {error}");
        if transaction.operations.iter().any(|operation| matches!(operation, MicroOp::Append { .. })) {
            self.failover.writes.push(WriteRequest {
                node,
                connected_ns: transaction.call_ns,
                call_ns: transaction.call_ns,
                return_ns: transaction.return_ns,
                timeout_ns,
                may_wait: true,
                unknown: (transaction.outcome == Outcome::Unknown).then(|| description.clone()),
            });
        }
        self.trace.event(description);
        self.transactions.history.push(transaction);
    }
}
