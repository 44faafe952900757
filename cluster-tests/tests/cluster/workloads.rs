//! All workloads on a fault-free cluster: every outcome must be known and correct.

use std::collections::BTreeSet;

use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_harness::cluster::Options;
use quorate_harness::workload::{Kind, Mix, Workload};

use crate::support::{GENEROUS_TIMEOUT, mixed_workload, with_cluster, without_timeouts};

/// Enough writes for every workload to run many times.
const WRITES: u64 = 4000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn all_workloads_pass_without_faults() -> anyhow::Result<()> {
    with_cluster(3, without_timeouts(Options::default()), async |cluster| {
        let workload = Workload { http_timeout: GENEROUS_TIMEOUT, ..mixed_workload() };
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        running.await_writes(WRITES, GENEROUS_TIMEOUT).await?;
        let history = running.stop_and_check(cluster, keys).await?;
        let unknown = history.iter().filter(|op| op.outcome == Outcome::Unknown).count();
        assert_eq!(unknown, 0, "without faults, every outcome must be known");
        let worked: BTreeSet<Kind> = history.iter().filter_map(|op| Kind::of(&op.key)).collect();
        assert_eq!(worked, Mix::all().kinds().collect());
        let mut local = history.iter().filter(|op| op.input == Input::Get(Consistency::Local));
        assert!(local.any(|op| op.age_ms.is_some()), "local reads state their age");
        Ok(())
    })
    .await
}
