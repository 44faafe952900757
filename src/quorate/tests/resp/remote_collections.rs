//! Concurrent scripts on a large collection that stays at another node, checked for strict serializability.

use std::net::SocketAddr;
use std::time::Instant;

use futures_util::future::join_all;
use quorate_checker::history::Outcome;
use quorate_checker::transactions::{self, MicroOp, Transaction};
use quorate_primitives::key::Key;
use quorate_primitives::limits::SMALL_COLLECTION_BYTES_MAX;

use crate::support::{Cluster, Redis};

const CLIENTS: u64 = 4;
const ROUNDS: u64 = 8;
const LIST: &str = "list";

/// Reads the list after its padding, and appends to it. The key is not declared, so the script runs on the
/// client's node and does not queue behind the others.
const SCRIPT: &str = "local seen = redis.call('LRANGE', ARGV[1], 1, -1)
    redis.call('RPUSH', ARGV[1], ARGV[2])
    return table.concat(seen, ',')";

async fn run_client(address: SocketAddr, client: u64, start: Instant) -> Vec<Transaction> {
    let now_ns = || start.elapsed().as_nanos() as u64;
    let mut redis = Redis::connect(address).await;
    let mut history = Vec::new();
    for round in 0..ROUNDS {
        let element = client * ROUNDS + round;
        let call_ns = now_ns();
        let reply = redis.call_args(&["EVAL", SCRIPT, "0", LIST, &element.to_string()]).await;
        let append = MicroOp::Append { key: LIST.to_owned(), element };
        // A script may time out on a loaded machine.
        let (outcome, operations) = if reply.starts_with('-') {
            (Outcome::Unknown, vec![append])
        } else {
            let seen = reply.trim_matches('"').split_terminator(',');
            let list = seen.map(|element| element.parse().expect(&reply)).collect();
            (Outcome::Ok, vec![MicroOp::Read { key: LIST.to_owned(), list }, append])
        };
        history.push(Transaction {
            client,
            call_ns,
            return_ns: now_ns(),
            outcome,
            operations,
            continues_pipeline: false,
        });
    }
    history
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_scripts_on_a_remote_collection_are_serializable() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let padding = "x".repeat(2 * SMALL_COLLECTION_BYTES_MAX);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call_args(&["RPUSH", LIST, &padding]).await, ":1");
    let group = cluster.servers[0].node.group_of(&Key::new(0, LIST.as_bytes()).unwrap()).unwrap();
    let remote = cluster.servers.iter().find(|server| !server.node.storage().has_replica(group));
    let address = remote.expect("the group has only one replica").resp;

    let start = Instant::now();
    let history = join_all((0..CLIENTS).map(|client| run_client(address, client, start))).await.concat();
    assert!(history.iter().any(|transaction| transaction.outcome == Outcome::Ok), "every script failed");
    let verdict = transactions::check(&history);
    assert!(verdict.is_ok(), "{verdict}");
    cluster.stop().await;
}
