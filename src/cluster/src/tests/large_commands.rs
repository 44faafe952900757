//! Commands that are written as several log entries.

use quorate_config::read_consistency::Consistency;
use quorate_node::RequestContext;
use quorate_primitives::limits::CHUNK_BYTES;
use quorate_state::command::{Append, Command, Condition, Content, Reply};

use super::fakes::{key, within};
use super::harness;
use super::harness::{LONG, TestCluster, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn large_append_is_applied_once_although_its_leader_stops() {
    const CHUNKS: usize = 24;
    let mut cluster = TestCluster::with(|config| config.groups = 1).await;
    let leader = cluster.leader(1).await;
    let node = cluster.at(leader % 3 + 1).clone();
    let replica = node.control.storage.replicas.get(1).unwrap();
    let append = Command::Append(Append {
        key: key("log"),
        suffix: vec![b'x'; CHUNKS * CHUNK_BYTES].into(),
        content: Content::Octets,
        len_max: u64::MAX,
        condition: Condition::None,
    });
    let writer = node.clone();
    let writing =
        tokio::spawn(async move { writer.write(append, RequestContext::internal(within(LONG))).await });

    // Each log entry *stages* one chunk of the command in the map, until the command is complete.
    until("some chunks are staged", || replica.map().read().bytes() >= CHUNK_BYTES as u64).await;
    cluster.stop(leader).await;

    let written = writing.await.unwrap().unwrap();
    assert!(matches!(written.reply, Reply::Written(_)), "{written:?}");
    let value = harness::read(&node, "log", Consistency::Linearizable).await.unwrap().unwrap();
    assert_eq!(value.len(), CHUNKS * CHUNK_BYTES);
    harness::write(&node, harness::delete("log")).await.unwrap();
    until("no chunks are left", || replica.map().read().bytes() < CHUNK_BYTES as u64).await;
}
