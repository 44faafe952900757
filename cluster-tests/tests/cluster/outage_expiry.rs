//! An outage counts towards TTLs, whichever nodes were down and however the keys are read.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_checker::clock_bounds::Tolerances;
use quorate_checker::history::{Consistency, Input, Operation, Outcome, Output, Seen};
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::workload::Workload;
use quorate_harness::{admin, short_or_full, wait};
use quorate_test_resp::Value;

use crate::support::{FAILOVER_MAX, redis, resp_address, with_cluster};

const TTL_MS: u64 = 1500;
/// The duration of an outage. It is longer than the TTL plus the checker's tolerance.
const OUTAGE: Duration = Duration::from_millis(2500);
/// The ways to write and read a value with a TTL. Each has its own outage, because one read expires all due
/// keys. In a short run, each of the two tests takes half of them.
const CASES: [(&str, &[&str]); 4] = [
    ("SET token x PX", &["GET token"]),
    ("SET token x PX", &["EVAL return(redis.call('GET',KEYS[1])) 1 token"]),
    ("SET token x PX", &["MULTI", "GET token", "EXEC"]),
    ("HSETEX hash PX", &["EVAL return(redis.call('HGET',KEYS[1],'field')) 1 hash"]),
];

/// The survivor has the longest log, whose last entries are not committed, and therefore wins the election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn keys_expire_while_a_majority_is_down() -> anyhow::Result<()> {
    with_cluster(3, options(), async |cluster| {
        for (write, read) in CASES.into_iter().skip(short_or_full(1, 0)).step_by(short_or_full(2, 1)) {
            let leader = admin::leader(cluster, 1).await?;
            let lagging = leader % 3 + 1;
            let survivor = (leader + 1) % 3 + 1;
            let mut history = History::new();
            cluster.kill(lagging)?;

            // The load keeps writes in flight, so that the leader dies with entries that are not committed.
            let load = Workload::default().start(vec![(leader, cluster.http(leader)?)]);
            load.await_writes(20, FAILOVER_MAX).await?;
            history.write(resp_address(cluster, leader)?, write).await?;
            load.await_writes(5, FAILOVER_MAX).await?;
            cluster.kill(leader)?;
            load.finish(&[], 0).await?;
            history.read_after_outage(cluster, &[lagging], survivor, read).await?;
            cluster.restart(leader).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn keys_expire_while_all_nodes_are_down() -> anyhow::Result<()> {
    with_cluster(3, options(), async |cluster| {
        for (write, read) in CASES.into_iter().step_by(short_or_full(2, 1)) {
            let mut history = History::new();
            history.write(resp_address(cluster, 1)?, write).await?;
            cluster.kill_all()?;
            history.read_after_outage(cluster, &cluster.ids(), 1, read).await?;
        }
        Ok(())
    })
    .await
}

/// The test runs alone, because a write must be acknowledged before its TTL has passed.
fn options() -> Options {
    Options { groups: Some(1), runs_alone: true, ..Options::default() }
}

/// The operations on one value, for the checker.
struct History {
    epoch: Instant,
    operations: Vec<Operation>,
}

impl History {
    fn new() -> Self {
        Self { epoch: Instant::now(), operations: Vec::new() }
    }

    fn record(&mut self, called: Instant, input: Input, output: Output) {
        let call_ns = (called - self.epoch).as_nanos() as u64;
        let return_ns = self.epoch.elapsed().as_nanos() as u64;
        let key = "token".to_owned();
        let output = Some(output);
        self.operations.push(Operation {
            key,
            call_ns,
            return_ns,
            input,
            output,
            outcome: Outcome::Ok,
            ..Operation::default()
        });
    }

    /// Completes a command of `CASES` with the TTL, and with a field if it is for a hash, and sends it.
    async fn write(&mut self, node: SocketAddr, command: &str) -> anyhow::Result<()> {
        let fields = if command.starts_with('H') { " FIELDS 1 field x" } else { "" };
        let called = Instant::now();
        let reply = redis(node, &[&format!("{command} {TTL_MS}{fields}")]).await?;
        ensure!(!matches!(reply, Value::Error(_)), "{reply:?}");
        let input = Input::Set { value: "x".to_owned(), ttl_ms: Some(TTL_MS) };
        self.record(called, input, Output::Written { version: None, created: None, value: None });
        Ok(())
    }

    /// Starts nodes after the outage, reads at `reader` as soon as they are ready, and checks the history.
    async fn read_after_outage(
        mut self,
        cluster: &mut Cluster,
        start: &[u64],
        reader: u64,
        read: &[&str],
    ) -> anyhow::Result<()> {
        tokio::time::sleep(OUTAGE).await;
        start.iter().try_for_each(|&id| cluster.start(id))?;
        // Wait until the nodes are ready. A script reads the local replica only if that replica is ready,
        // and otherwise the test would miss a bug in the validation of such reads.
        cluster.ready().await?;
        let node = resp_address(cluster, reader)?;
        let succeeded = wait::until("a read succeeds", FAILOVER_MAX, async || {
            let called = Instant::now();
            match redis(node, read).await.ok()? {
                Value::Error(_) => None,
                Value::Array(mut replies) => Some((called, replies.pop()?)),
                reply => Some((called, reply)),
            }
        });
        let (called, reply) = succeeded.await?;
        let seen = reply.bulk_text().map(|value| Seen { value: value.to_owned(), version: None });
        self.record(called, Input::Get(Consistency::Linearizable), Output::Read(seen));
        let verdict = quorate_checker::check_with_tolerances(&self.operations, &Tolerances::DOCUMENTED);
        ensure!(verdict.is_ok(), "{read:?}: {verdict}");
        Ok(())
    }
}
