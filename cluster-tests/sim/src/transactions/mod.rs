//! Clients whose operations are transactions over lists in several groups.
//!
//! They share the nodes and the faults with the other clients, but have keys of their own and a history of their
//! own, which [`quorate_checker::transactions`] judges.

mod request;
mod client;
mod lock_leaks;
mod lists;

use self::client::{TxnClient, TxnRequest};
pub(crate) use self::lock_leaks::check_free;
pub(crate) use self::lists::ListNames;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::seed::Seed;
use quorate_checker::transactions;
use quorate_checker::transactions::Transaction;
use quorate_checker::history::Outcome;

/// The number of the first client. Those before it are the other clients.
const FIRST_CLIENT: u64 = 100;

/// All such clients.
#[derive(Default)]
pub(crate) struct TxnClients {
    clients: Vec<TxnClient>,
    requests: Vec<TxnRequest>,
    /// What they saw.
    pub(crate) history: Vec<Transaction>,
}

impl TxnClients {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let lists = ListNames::new(plan);
        let client = |nth| TxnClient::new(FIRST_CLIENT + nth, seed, plan, lists.clone());
        Self { clients: (0..plan.txn_clients).map(client).collect(), ..Self::default() }
    }

    /// Returns whether no client waits for an answer.
    pub(crate) fn quiet(&self) -> bool {
        !self.clients.iter().any(TxnClient::waits)
    }

    /// Judges what they saw.
    pub(crate) fn judge(&self) -> Result<(), Violation> {
        let verdict = transactions::check(&self.history);
        if verdict.is_ok() { Ok(()) } else { Err(Violation::new("transactions", verdict.to_string())) }
    }
}

impl Cluster {
    /// Lets clients of transactions hear, ask, and reach their nodes.
    pub(crate) fn transact(&mut self) {
        let TxnClients { mut clients, requests, history } = std::mem::take(&mut self.transactions);
        self.transactions.history = history;
        for client in &mut clients {
            if let Some((transaction, error)) = client.hear(self.now_ns) {
                self.note(transaction, &error);
            }
        }
        let nodes: Vec<u64> = self.machines.keys().copied().collect();
        let is_due =
            |request: &TxnRequest| request.at_ns <= self.now_ns && !self.unreachable.contains(&request.node);
        let (due, mut later): (Vec<TxnRequest>, Vec<TxnRequest>) = requests.into_iter().partition(is_due);
        due.into_iter().for_each(|request| self.deliver_transaction(request));
        for client in &mut clients {
            if self.clients_go_on && client.is_due(self.now_ns) {
                later.push(client.call(self.stamp(), &nodes));
            }
        }
        (self.transactions.clients, self.transactions.requests) = (clients, later);
    }

    /// Gives a node a question. A machine that is off refuses it, and one that is stopped answers later.
    fn deliver_transaction(&self, request: TxnRequest) {
        let TxnRequest { node, question, timeout, answer, .. } = request;
        let Some(machine) = self.machines.get(&node) else { return };
        if machine.node().is_none() {
            // Whoever asked may have given up.
            let _ = answer.send(question.unanswered(Outcome::Fail, "nobody listens".to_owned()));
            return;
        }
        machine.spawn(|node| async move {
            let _ = answer.send(question.ask(&node, timeout).await);
        });
    }

    /// Adds a transaction to the history, as one that returns now.
    fn note(&mut self, transaction: Transaction, error: &str) {
        let transaction = Transaction { return_ns: self.stamp(), ..transaction };
        self.trace.event(format!("{transaction} {error}"));
        self.transactions.history.push(transaction);
    }
}
