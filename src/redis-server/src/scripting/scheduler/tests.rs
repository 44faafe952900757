//! Tests of panics in the script worker threads of a real node.

use std::net::SocketAddr;
use std::sync::Weak;

use quorate_commands::commands::spec::{KeyPositions, Spec};
use quorate_commands::plan::Plan;
use quorate_common::config::Config;
use quorate_common::task_supervision;

use super::*;
use crate::scripting::overlay::Origin;

static PANIC: DataCommand = Spec::new("generic", "panic", 2, &[], KeyPositions::ONE).planned_by(plan_panic);

fn plan_panic(_: &Context, _: &[Bytes]) -> Result<Plan, Value> {
    panic!("a panic that the test requested");
}

fn job(command: &'static DataCommand) -> Arc<ScriptJob> {
    let context =
        Context { namespace: 0, databases: 1, value_bytes_max: 1024, wall_ms: 0, seed: 0, caller: 0 };
    Arc::new(ScriptJob {
        actor: Actor {
            caller: Ok(quorate_net::auth::Caller::Trusted),
            slot: None,
            origin: Origin::remote(Weak::new()),
        },
        steps: vec![JobStep::new(context, StepWork::Data(command, vec![Bytes::from_static(b"key")]))],
        watched: Vec::new(),
        is_transaction: false,
        delegator: None,
        deadline: Instant::now() + Duration::from_secs(60),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_panic_fails_one_request_and_is_counted() {
    let (dir, address) = (tempfile::tempdir().unwrap(), SocketAddr::from(([127, 0, 0, 1], 0)));
    let data_dir = dir.path().to_owned();
    let config = Config {
        id: 1,
        peer: address,
        data_dir,
        bootstrap_expect: 1,
        groups: 1,
        log_segment: 4 << 20,
        ..Config::default()
    };
    let node = ClusterNode::start(config, address).await.unwrap();
    let ready = async {
        while !node.status().ready().ready {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), ready).await.unwrap();

    let (scripts, incr) =
        (Arc::new(ScriptScheduler::default()), quorate_commands::commands::find(b"incr").unwrap());
    let (panics_before, rounds) = (task_supervision::panics(), quorate_base::blocking::cores() as i64 + 1);
    // There are more panics than threads. The last two jobs wait for the first, so they usually share a batch.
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
