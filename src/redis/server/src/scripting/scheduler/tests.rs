//! Tests of the script scheduler on a real node: panics in worker threads, and the limit on keys.

use std::sync::Weak;
use std::time::Duration;

use quorate_cluster::testing::TestCluster;
use quorate_commands::plan::Plan;
use quorate_commands::planners::spec::{KeyPositions, Spec};
use quorate_node::Requesters;
use quorate_primitives::time::UnixTime;
use quorate_runtime::task_supervision;

use super::*;
use crate::scripting::overlay::Origin;

static PANIC: DataCommand = Spec::new("generic", "panic", 2, &[], KeyPositions::ONE).planned_by(plan_panic);

fn plan_panic(_: &Context, _: &[Bytes]) -> Result<Plan, Value> {
    panic!("a panic that the test requested");
}

fn job(command: &'static DataCommand) -> Arc<ScriptJob> {
    job_of(vec![StepWork::Data(command, vec![Bytes::from_static(b"key")])])
}

fn job_of(work: Vec<StepWork>) -> Arc<ScriptJob> {
    let context = Context {
        namespace: 0,
        databases: 1,
        value_bytes_max: 1024,
        wall_ms: UnixTime::ZERO,
        seed: 0,
        caller: 0,
    };
    Arc::new(ScriptJob {
        actor: Actor {
            caller: Ok(quorate_auth::Caller::unchecked(quorate_auth::User::open_default())),
            slot: None,
            origin: Origin::remote(Weak::new()),
        },
        steps: work.into_iter().map(|work| JobStep::new(context, work)).collect(),
        watched: Vec::new(),
        is_transaction: false,
        delegator: None,
        requesters: Requesters::NONE.clone(),
        deadline: Instant::now() + Duration::from_secs(600),
    })
}

/// A real `MULTI` of this size would exceed its time limit in a debug build. The key limit is the same for
/// every job.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: many keys or requests"]
async fn key_limit_applies_to_scripts_but_not_to_commands() {
    let cluster = TestCluster::of(1, |config| config.log_segment = 4 << 20).await;
    let node = cluster.at(1).clone();
    let scripts = Arc::new(ScriptScheduler::new(&MemoryPlan::default()));

    // More keys than `SCRIPT_KEYS_MAX`.
    let keys: Vec<Bytes> = (0..70_000).map(|number| format!("k{number}").into()).collect();
    let command = |name: &str, key: &Bytes| {
        let command = quorate_commands::planners::find(name.as_bytes()).unwrap();
        StepWork::Data(command, vec![key.clone(), Bytes::from_static(b"v")])
    };
    let mut work: Vec<StepWork> = keys.iter().map(|key| command("set", key)).collect();
    work.push(command("msetnx", &keys[0]));
    let mut replies = scripts.run(&node, job_of(work)).await.unwrap();
    assert_eq!(replies.pop(), Some(Value::Int(0)));
    assert!(replies == vec![Value::OK; keys.len()]);

    let script = Arc::new(Script::parse(b"return 1").unwrap());
    let call = ScriptCall { script, keys, arguments: Vec::new(), is_read_only: false, function: None };
    let refused = scripts.run(&node, job_of(vec![StepWork::Script(call)])).await;
    assert!(matches!(&refused, Err(Value::Error(text)) if text.contains("too many keys")), "{refused:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_panic_fails_one_request_and_is_counted() {
    let cluster = TestCluster::of(1, |config| config.log_segment = 4 << 20).await;
    let node = cluster.at(1).clone();
    let scripts = Arc::new(ScriptScheduler::new(&MemoryPlan::default()));
    let incr = quorate_commands::planners::find(b"incr").unwrap();
    let panics_before = task_supervision::panics();
    let rounds = quorate_primitives::blocking::cores() as i64 + 1;
    // There are more panics than threads. The last two jobs wait for the first, so they usually share a
    // batch.
    for round in 1..=rounds {
        let run = |command| scripts.run(&node, job(command));
        let replies = tokio::join!(run(incr), run(&PANIC), run(incr));
        let counted = |count| Ok(vec![Value::Int(count)]);
        assert_eq!(replies, (counted(2 * round - 1), Err(panicked()), counted(2 * round)));
    }
    assert!(task_supervision::panics() >= panics_before + rounds as u64);
    assert!(!node.metrics().contains("\nquorate_panics_total 0\n"));
    assert!(node.status().ready().ready);
    node.shutdown().await;
}
