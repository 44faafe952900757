//! Tests of shared batches on a real node. The runtime has one thread, so scripts that are submitted together
//! are queued before any runs: the first runs alone, and the others can share a batch.

use std::ops::Range;
use std::sync::Weak;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_auth::{Caller, User};
use quorate_cluster::testing::TestCluster;
use quorate_commands::plan::Context;
use quorate_commands::protocol::encode::RespVersion;
use quorate_config::resource_plan::MemoryPlan;
use quorate_lua::{Script, ScriptCall};
use quorate_node::RequestContext;
use quorate_primitives::time::UnixTime;
use tokio::time::timeout;

use super::*;
use crate::scripting::forward::Delegator;
use crate::scripting::overlay::{Actor, Origin};

const INCREMENT: &str = "return redis.call('INCR', KEYS[1])";
const LONG: Duration = Duration::from_secs(60);

struct Fixture {
    cluster: TestCluster,
    scripts: Arc<ScriptScheduler>,
}

impl Fixture {
    /// Starts a node on which a shared batch may run for `run_max`.
    async fn start(run_max: Duration) -> Self {
        let cluster = TestCluster::of(1, |config| {
            config.groups = 1;
            config.script_timeout = Some(LONG.as_millis() as u64);
        });
        let sharing = Sharing { run_max, time_max: LONG, ..Sharing::default() };
        let scripts = Arc::new(ScriptScheduler { sharing, ..ScriptScheduler::new(&MemoryPlan::default()) });
        let fixture = Self { cluster: cluster.await, scripts };

        // After this write, the node leads the group.
        assert_eq!(fixture.run([job("return redis.call('DEL', KEYS[1])", 0)]).await, [counted(0)]);
        fixture
    }

    fn node(&self) -> &ClusterNode {
        self.cluster.at(1)
    }

    async fn run(&self, jobs: impl IntoIterator<Item = ScriptJob>) -> Vec<JobReplies> {
        let runs = jobs.into_iter().map(|job| self.scripts.run(self.node(), Arc::new(job)));
        join_all(runs).await
    }

    /// Returns the number of commits so far, including rejected ones.
    fn commits(&self) -> u64 {
        let metrics = self.node().metrics();
        let lines = metrics.lines().filter(|line| line.starts_with("quorate_operations_total"));
        let commits = lines.filter(|line| line.contains("operation=\"txn\""));
        commits.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }
}

fn key(number: usize) -> Key {
    Key::new(0, format!("k{number}").as_bytes()).unwrap()
}

fn job(text: &str, number: usize) -> ScriptJob {
    let script = Arc::new(Script::parse(text.as_bytes()).unwrap());
    let keys = vec![Bytes::copy_from_slice(key(number).user_key())];
    let call = ScriptCall { script, keys, arguments: Vec::new(), is_read_only: false, function: None };
    let context = Context {
        namespace: 0,
        databases: 1,
        value_bytes_max: 1024,
        wall_ms: UnixTime::ZERO,
        seed: 0,
        caller: 0,
    };
    let caller = Ok(Caller::unchecked(User::open_default()));
    let actor = Actor { caller, slot: None, origin: Origin::remote(Weak::new()) };
    ScriptJob::new(
        actor,
        vec![JobStep::new(context, StepWork::Script(call))],
        RequestContext::internal(Instant::now() + LONG),
    )
}

fn increments(numbers: Range<usize>) -> Vec<ScriptJob> {
    numbers.map(|number| job(INCREMENT, number)).collect()
}

#[expect(clippy::unnecessary_wraps, reason = "the result is compared with that of a job")]
fn counted(count: i64) -> JobReplies {
    Ok(vec![Value::Int(count)])
}

#[track_caller]
fn assert_error(replies: &JobReplies, expected: &str) {
    let is_expected = matches!(replies.as_deref(), Ok([Value::Error(text)]) if text.contains(expected));
    assert!(is_expected, "{replies:?}");
}

#[tokio::test]
async fn scripts_on_different_keys_share_a_commit_and_fail_separately() {
    let fixture = Fixture::start(LONG).await;
    let before = fixture.commits();

    let mut jobs = increments(0..20);
    jobs[7] = job("redis.call('INCR', KEYS[1]) error('seeded')", 7);
    let mut replies = fixture.run(jobs).await;
    assert_error(&replies.remove(7), "seeded");
    assert_eq!(replies, vec![counted(1); 19]);

    // One commit for the first script, and one for the shared batch.
    assert_eq!(fixture.commits() - before, 2);

    // The second script on key 6 waits in that key's queue, behind the shared batch.
    let replies = fixture.run([5, 6, 7, 6].map(|number| job(INCREMENT, number))).await;
    assert_eq!(replies, [2, 2, 1, 3].map(counted));
    fixture.node().shutdown().await;
}

#[tokio::test]
async fn slow_script_is_interrupted_and_the_others_commit_without_it() {
    let fixture = Fixture::start(SHARED_BATCH_RUN_MAX).await;

    // This script cannot end before the scripts behind it in the batch have committed.
    let mut jobs = increments(0..10);
    jobs[1] = job(&format!("while redis.call('DBSIZE') < 9 do end {INCREMENT}"), 1);
    assert_eq!(fixture.run(jobs).await, vec![counted(1); 10]);
    assert_eq!(fixture.run(increments(0..10)).await, vec![counted(2); 10]);
    fixture.node().shutdown().await;
}

#[tokio::test]
async fn latched_key_delays_only_its_own_script() {
    let fixture = Fixture::start(LONG).await;

    // A latch reserves a key at the leader, so that other writes to it wait.
    let latches = fixture.node().latch(&[key(9)], Instant::now() + 2 * LONG).await.unwrap();

    let others = async {
        // A commit that waited for the latch would be abandoned too, but only just before its deadline.
        let replies = timeout(LONG / 2, fixture.run(increments(0..9))).await;
        drop(latches);
        replies.expect("the other scripts do not wait for the latch")
    };
    let (others, latched) = tokio::join!(biased; others, fixture.run(increments(9..10)));
    assert_eq!([others, latched].concat(), vec![counted(1); 10]);
    fixture.node().shutdown().await;
}

#[tokio::test]
async fn fenced_script_changes_nothing_and_the_others_store_their_replies() {
    let fixture = Fixture::start(LONG).await;
    let node = fixture.node();
    let group = node.group_of(&key(0)).unwrap();
    let deadline = Instant::now() + LONG;

    // The first batch commits as a whole. The second is rejected, because one of its proposals is fenced.
    for (first, fenced) in [(0, None), (10, Some(3))] {
        let proposals: Vec<_> = (0..6).map(|_| node.delegate(group)).collect();
        let mut jobs = increments(first..first + 6);
        for (job, proposal) in jobs.iter_mut().zip(&proposals) {
            job.delegator = Some(Delegator { group, tag: proposal.tag(), protocol: RespVersion::Resp2 });
        }
        if let Some(fenced) = fenced {
            // Querying the outcome of an uncommitted proposal *fences* it: the group will refuse it from
            // now on.
            assert_eq!(proposals[fenced].recover(deadline).await.unwrap(), None);
        }

        for (index, replies) in fixture.run(jobs).await.into_iter().enumerate() {
            let is_applied = fenced != Some(index);
            assert_eq!(replies.ok(), is_applied.then(|| vec![Value::Int(1)]));
            let stored = proposals[index].recover(deadline).await.unwrap();
            assert_eq!(stored.is_some_and(|stored| stored.ends_with(b":1\r\n")), is_applied);
            assert_eq!(
                fixture.run([job(INCREMENT, first + index)]).await,
                [counted(1 + i64::from(is_applied))]
            );
        }
    }
    node.shutdown().await;
}

#[tokio::test]
async fn cluster_client_cannot_use_a_key_that_another_script_has_loaded() {
    let fixture = Fixture::start(LONG).await;

    let mut jobs = increments(0..3);
    jobs[2] = job("return redis.call('INCR', 'k1')", 2);

    // A client of the cluster port may use only the keys of its command's slot.
    jobs[2].actor.slot = Some(key(2).slot());
    let replies = fixture.run(jobs).await;
    assert_eq!(replies[..2], [counted(1), counted(1)]);
    assert_error(&replies[2], "non local key");
    fixture.node().shutdown().await;
}
