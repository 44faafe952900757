//! The last check of the crash test. That test crashes nodes in rounds, and uses new keys every few rounds.
//! The audit verifies at the end that the earlier keys have kept their values through all later crashes.

use std::collections::{BTreeMap, HashSet};

use anyhow::ensure;
use quorate_checker::history::{Consistency, Input, Operation, Outcome, Output, Seen};

use crate::client::{Client, OPERATION_TIMEOUT};
use crate::cluster::Cluster;
use crate::wait;

/// The last value read from each key.
#[derive(Debug, Default)]
pub struct Audit {
    last: BTreeMap<String, Option<Seen>>,
}

impl Audit {
    /// Records the last linearizable read of every key, which followed all writes. Skips keys that were ever
    /// given a TTL.
    pub fn remember(&mut self, history: &[Operation]) {
        let expiring = history.iter().filter(|op| op.input.ttl_ms().is_some());
        let expiring: HashSet<&str> = expiring.map(|op| op.key.as_str()).collect();
        let persistent = history.iter().filter(|op| !expiring.contains(op.key.as_str()));
        for op in persistent.filter(|op| op.outcome == Outcome::Ok && op.input.is_linearizable_read()) {
            if let Some(Output::Read(seen)) = &op.output {
                self.last.insert(op.key.clone(), seen.clone());
            }
        }
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.last.len()
    }

    /// Whether no keys are recorded.
    pub fn is_empty(&self) -> bool {
        self.last.is_empty()
    }

    /// Rereads every key, rotating through the nodes, and checks that it is unchanged.
    pub(crate) async fn check(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let nodes = cluster.endpoints();
        let mut client = Client::default();
        for (at, (key, expected)) in self.last.iter().enumerate() {
            let (id, node) = nodes[at % nodes.len()];
            let found = wait::until(&format!("{key} is read"), OPERATION_TIMEOUT * 3, async || {
                let read = client.execute(node, key, &Input::Get(Consistency::Linearizable)).await;
                if let Some(Output::Read(seen)) = read.output { Some(seen) } else { None }
            })
            .await?;
            ensure!(found == *expected, "{key} at node {id} was {expected:?} and is {found:?}");
        }
        Ok(())
    }
}
