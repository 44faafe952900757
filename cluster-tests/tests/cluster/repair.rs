//! The repair of a full cache at a small scale. `cluster-tests repair` runs it at the real size.

use quorate_harness::cluster::TEST_TIMEOUT;
use quorate_harness::repair::Plan;

/// The writes are more than half of the transfer rate, and fill many times `--snapshot-log` during the
/// transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn node_of_a_full_cache_is_replaced_with_one_transfer() -> anyhow::Result<()> {
    // The arguments are the memory limit, the write rate and the value size.
    let mut plan = Plan::new(32 << 20, 2_500_000, 16 << 10);
    plan.options.snapshot_rate = Some(4 << 20);
    plan.options.snapshot_log = Some(512 << 10);
    plan.options.log_segment = Some(1 << 20);
    plan.options.timeout = Some(TEST_TIMEOUT);
    plan.options.keep = Some(quorate_test_dir::root());
    plan.run(&mut std::io::stderr()).await
}
