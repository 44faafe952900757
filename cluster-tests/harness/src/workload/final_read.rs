//! The final read of every key after all writes have stopped. Every acknowledged write must be visible at
//! every node.

use std::collections::BTreeSet;

use anyhow::Context;
use quorate_checker::history::{Consistency, Input, Operation, Outcome};

use super::shared_state::{Caller, Node, Shared};
use crate::wait;

/// Keys per batch. Limited because values may be huge.
const BATCH_KEYS: usize = 32;

/// Reads all keys at one node. Every read must eventually succeed.
pub(super) async fn read_all(
    shared: &Shared,
    node: Node,
    keys: &BTreeSet<String>,
) -> anyhow::Result<Vec<Operation>> {
    // The new process id also serves as the id of this client.
    let process = shared.new_process();
    let mut caller = Caller::new(process, process, shared);
    let keys: Vec<&String> = keys.iter().collect();
    let mut history = Vec::with_capacity(keys.len());
    for chunk in keys.chunks(BATCH_KEYS) {
        let reads: Vec<_> =
            chunk.iter().map(|key| ((*key).clone(), Input::Get(Consistency::Linearizable))).collect();
        let mut failed = None;
        let read = wait::until("the final reads succeed", shared.http_timeout * 3, async || {
            let done = caller.batch(shared, node, reads.clone()).await;
            failed = done.iter().find(|op| op.outcome != Outcome::Ok).cloned();
            failed.is_none().then_some(done)
        });
        let read = read.await.with_context(|| format!("node {}: {failed:?}", node.0));
        history.extend(read?);
    }
    Ok(history)
}
