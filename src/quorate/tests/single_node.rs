//! A node that is started without `--id`, `--seeds` or `--bootstrap-expect`.

use crate::support::Process;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn node_without_cluster_flags_serves_alone_and_can_grow() {
    let first = Process::run(&[]);
    assert_eq!(first.wait_for_log("ready to accept requests").await["fields"]["node"], 1);
    let second = first.join(2, &[]).await;
    assert_eq!(second.wait_for_log("ready to accept requests").await["fields"]["node"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_seeds_logs_which_ones_it_waits_for() {
    let node = Process::start_with(&["--id=2", "--seeds=127.0.0.1:1"]);
    node.wait_for_log("missing: 127.0.0.1:1 (").await;
}
