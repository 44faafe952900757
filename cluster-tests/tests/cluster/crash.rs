//! A short crash test on ordinary directories: `kill -9` of one node, a majority, or all. For a long run, or
//! one with power loss, use `cluster-tests crash`.

use quorate_harness::cluster::Storage;
use quorate_harness::crash::plan::{FaultKind, Plan};
use quorate_harness::{crash, seed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn random_kills_lose_no_writes() -> anyhow::Result<()> {
    let plan = Plan {
        semi_sync: false,
        rounds: 4,
        seed: seed::from_env_or_random(),
        nodes: 3,
        faults: FaultKind::PLAIN.to_vec(),
        storage: Storage::Plain,
        keep: Some(quorate_test_dir::root()),
    };
    crash::run(&plan, &mut std::io::sink()).await
}
