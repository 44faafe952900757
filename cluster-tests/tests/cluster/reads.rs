//! A write acknowledged by one node is immediately visible through every other node.

use quorate_checker::history::{Consistency, Expect, Input, Outcome, Output};
use quorate_harness::client::Client;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::workload::Workload;

use crate::support::{GENEROUS_TIMEOUT, get, set, set_input, with_cluster, without_timeouts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn set_through_any_node_is_read_through_every_other() -> anyhow::Result<()> {
    with_cluster(3, without_timeouts(Options::default()), every_pair).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn set_through_any_node_is_read_through_every_other_with_8_groups() -> anyhow::Result<()> {
    with_cluster(3, without_timeouts(Options { groups: Some(8), ..Options::default() }), every_pair).await
}

async fn every_pair(cluster: &mut Cluster) -> anyhow::Result<()> {
    for round in 0..10 {
        for (writer, at) in cluster.endpoints() {
            let key = format!("pair-{round}-{writer}");
            let value = format!("{round} by {writer}");
            let version = set(at, &key, &value).await?;
            for (reader, node) in cluster.endpoints() {
                for consistency in [Consistency::Linearizable, Consistency::Lease] {
                    let seen = get(node, &key, consistency).await?;
                    let seen = seen.map(|seen| (seen.value, seen.version));
                    assert_eq!(
                        seen,
                        Some((value.clone(), Some(version))),
                        "{consistency:?} read at node {reader} of a write through node {writer}"
                    );
                }
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn history_without_faults_is_linearizable() -> anyhow::Result<()> {
    with_cluster(3, without_timeouts(Options::default()), async |cluster| {
        let workload = Workload { http_timeout: GENEROUS_TIMEOUT, ..Workload::default() };
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        running.await_writes(1000, GENEROUS_TIMEOUT).await?;
        let history = running.stop_and_check(cluster, keys).await?;
        let unknown = history.iter().filter(|op| op.outcome == Outcome::Unknown).count();
        assert_eq!(unknown, 0, "without faults, every outcome must be known");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_reports_each_operation() -> anyhow::Result<()> {
    with_cluster(3, without_timeouts(Options::default()), async |cluster| {
        let mut client = Client::with_timeout(GENEROUS_TIMEOUT);
        let named = |key: &str, input| (key.to_owned(), input);
        let absent =
            |value: &str| Input::Cas { expect: Expect::Absent, value: value.to_owned(), ttl_ms: None };
        let operations = [
            named("batch-a", set_input("1")),
            named("batch-b", set_input("2")),
            named("batch-a", absent("3")),
            named("batch-c", Input::Incr { by: 5 }),
            named("batch-a", Input::Get(Consistency::Linearizable)),
            named("batch-d", Input::Get(Consistency::Linearizable)),
        ];
        let result = client.batch(cluster.http(2)?, &operations).await;
        let present = Input::Cas { expect: Expect::Present, value: "4".into(), ttl_ms: None };
        let refused = client.batch(cluster.http(2)?, &[named("batch-a", present)]).await;
        assert_eq!(refused[0].outcome, Outcome::Fail, "batches have no such condition: {}", refused[0].error);
        assert!(result.iter().all(|j| j.outcome == Outcome::Ok), "{result:?}");
        assert!(matches!(result[2].output, Some(Output::Mismatch { .. })), "{:?}", result[2]);
        let version = result[0].output.as_ref().and_then(Output::version);
        let Some(Output::Read(Some(seen))) = &result[4].output else { panic!("{:?}", result[4]) };
        assert_eq!((seen.value.as_str(), seen.version), ("1", version));
        assert_eq!(result[5].output, Some(Output::Read(None)));
        Ok(())
    })
    .await
}
