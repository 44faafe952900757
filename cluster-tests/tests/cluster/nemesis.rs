//! One short nemesis round with all fault types. For a long run, use `cluster-tests nemesis`.

use std::io::{Write, stderr};
use std::time::Duration;

use quorate_harness::{nemesis, short_or_full};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_nemesis_round_passes() -> anyhow::Result<()> {
    if let Err(why) = nemesis::available() {
        // Bypass the test harness's output capture so that the skip is visible.
        writeln!(stderr(), "LEFT OUT: a nemesis round: {why}")?;
        return Ok(());
    }
    nemesis::run_one(rand::random(), Duration::from_secs(short_or_full(6, 12))).await.map(|_| ())
}
