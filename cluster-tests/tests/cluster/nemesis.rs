//! One short nemesis round with all fault types. For a long run, use `cluster-tests nemesis`.

use std::time::Duration;

use quorate_harness::{nemesis, short_or_full};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/fuse, /dev/net/tun and ip"]
async fn short_nemesis_round_passes() -> anyhow::Result<()> {
    nemesis::available()?;
    nemesis::run_one(rand::random(), Duration::from_secs(short_or_full(6, 12))).await.map(|_| ())
}
