//! Batched requests across groups return their results in request order.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, RequestContext};
use quorate_state::command::Reply;
use quorate_state::map::ValuePart;

use super::fakes::*;

const KEYS: usize = 30;
const ROUNDS: usize = 3;

/// Each key's name has a different length, so a misplaced result is detected.
fn name(number: usize) -> String {
    format!("key-{}", "k".repeat(number + 1))
}

/// The appends to each key must take effect in the order of the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_are_in_request_order_and_writes_in_key_order() {
    let single = SingleNode::start().await;
    let groups: BTreeSet<_> = (0..KEYS).map(|n| single.node.group_of(&key(&name(n))).unwrap()).collect();
    assert!(groups.len() > 1, "all keys fell into one group");
    let requests = || (0..ROUNDS).flat_map(|round| (0..KEYS).map(move |number| (round, number)));
    let commands =
        requests().map(|(round, number)| append(&name(number), &format!("{round}{}", name(number))));
    let written = single
        .node
        .write_many(&commands.collect::<Vec<_>>(), RequestContext::internal(within(Duration::from_secs(10))))
        .await;
    for ((round, number), written) in requests().zip(written) {
        let Ok(Reply::Written(written)) = written.map(|ok| ok.reply) else { panic!("{round}/{number}") };
        assert_eq!(written.len as usize, (round + 1) * (1 + name(number).len()), "{round}/{number}");
    }
    let reads: Vec<_> = (0..KEYS)
        .map(|number| {
            let consistency = [Consistency::Linearizable, Consistency::Lease, Consistency::Local][number % 3];
            Read { key: key(&name(number)), consistency, max_staleness: None, part: ValuePart::Full }
        })
        .collect();
    let found = single.node.read_many(reads, RequestContext::internal(within(Duration::from_secs(10)))).await;
    for (number, found) in found.into_iter().enumerate() {
        let expected: String = (0..ROUNDS).map(|round| format!("{round}{}", name(number))).collect();
        let entry = found.unwrap().entry;
        assert_eq!(entry.map(|entry| entry.value), Some(expected.into()), "{number}");
    }
}
