//! One short nemesis round with all fault types. For a long run, use `cluster-tests nemesis`.

use std::io::{Write, stderr};
use std::time::Duration;

use quorate_harness::nemesis;

/// Duration of fault injection.
const SHORT: Duration = Duration::from_secs(12);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_nemesis_round_passes() -> anyhow::Result<()> {
    if let Err(why) = nemesis::available() {
        // Bypass the test harness's output capture so that the skip is visible.
        writeln!(stderr(), "LEFT OUT: a nemesis round: {why}")?;
        return Ok(());
    }
    nemesis::run_one(rand::random(), SHORT).await.map(|_| ())
}
