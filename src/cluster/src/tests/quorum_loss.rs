//! Five nodes of which some are lost for good.

use std::collections::BTreeSet;

use quorate_api::error::Outcome;
use quorate_config::online::Capacity;
use quorate_config::read_consistency::Consistency;
use quorate_group::Batch;
use quorate_node::limits::ROUTE_PAUSE;
use quorate_node::rpc;
use quorate_node::storage::{IdentityFile, PendingRecovery};
use quorate_node::{RequestContext, Requesters};
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::command::{Command, Prepare, Txn, TxnId};
use tokio::time::{sleep, timeout};

use super::fakes::{any_local_addr, key, within};
use super::harness::{LONG, POLL, TestCluster, read, set, until, write};
use crate::ClusterNode;
use crate::recovery::OfflineNode;
use crate::recovery::plan::RecoveryPlan;

/// Opens a stopped node, whose file locks are released only when its last task ends.
async fn offline(cluster: &TestCluster, node: NodeId) -> OfflineNode {
    let opened = async {
        loop {
            match OfflineNode::open(&cluster.dir(node)).await {
                Ok(offline) => return offline,
                Err(_) => sleep(POLL).await,
            }
        }
    };
    timeout(LONG, opened).await.unwrap()
}

async fn plan(cluster: &TestCluster, survivors: &[NodeId], lost: &[NodeId]) -> anyhow::Result<RecoveryPlan> {
    let mut reports = Vec::new();
    for &node in survivors {
        let offline = offline(cluster, node).await;
        reports.push(offline.report().await?);
        offline.close().await?;
    }
    RecoveryPlan::new(reports, &BTreeSet::from_iter(lost.iter().copied()))
}

async fn apply(cluster: &TestCluster, node: NodeId, plan: &RecoveryPlan) -> anyhow::Result<()> {
    let offline = offline(cluster, node).await;
    let applied = offline.apply_plan(plan).await;
    offline.close().await.and(applied)
}

async fn recover(cluster: &mut TestCluster, plan: &RecoveryPlan) {
    for node in plan.survivors() {
        apply(cluster, node, plan).await.unwrap();
        cluster.restart(node).await;
    }
    for node in plan.survivors() {
        cluster.ready(node).await;
    }
}

pub(super) fn name_in(node: &ClusterNode, group: GroupId, prefix: &str) -> String {
    (0..)
        .map(|number| format!("{prefix}{number}"))
        .find(|name| node.group_of(&key(name)) == Ok(group))
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn recovery_uses_the_most_advanced_replica_and_refuses_lost_nodes() {
    let mut cluster = TestCluster::on_sled(5, |config| {
        config.groups = 1;
        config.replication_factor = 5;
    })
    .await;

    // Nodes 1 and 5 miss the write, so of the later survivors 1 and 2, only node 2 has it.
    cluster.stop(1).await;
    cluster.stop(5).await;
    // The quorum needs node 2.
    cluster.at(2).write(set("key", "new"), RequestContext::internal(within(LONG))).await.unwrap();
    for node in [2, 3, 4] {
        cluster.stop(node).await;
    }
    let forgotten = plan(&cluster, &[1], &[3, 4, 5]).await.unwrap_err();
    assert!(forgotten.to_string().contains("no report of node 2"), "{forgotten}");
    let needless = plan(&cluster, &[1, 2, 3], &[4, 5]).await.unwrap_err();
    assert!(needless.to_string().contains("every group has a quorum"), "{needless}");

    // The first attempt reaches only one node, and is interrupted there before its last step.
    let first = plan(&cluster, &[1, 2], &[3, 4, 5]).await.unwrap();
    let outdated = plan(&cluster, &[1, 2], &[3, 4, 5]).await.unwrap();
    apply(&cluster, 2, &first).await.unwrap();
    let mut file = IdentityFile::open(&cluster.dir(2), 2).unwrap();
    file.set_recovery(Some(PendingRecovery { is_applied: false, ..file.identity.recovery.clone().unwrap() }))
        .unwrap();
    let started = ClusterNode::start(cluster.config(2).clone(), any_local_addr()).await;
    assert!(started.is_err_and(|error| error.to_string().contains("was interrupted")));
    apply(&cluster, 2, &first).await.unwrap();
    assert!(
        apply(&cluster, 2, &outdated).await.unwrap_err().to_string().contains("has changed since its report")
    );

    let second = plan(&cluster, &[1, 2], &[3, 4, 5]).await.unwrap();
    recover(&mut cluster, &second).await;
    assert_eq!(read(cluster.at(1), "key", Consistency::Linearizable).await.unwrap().unwrap(), "new");

    // The recovered cluster has a new id, so it refuses a lost node that returns.
    cluster.restart(3).await;
    let survivor = cluster.config(1).peer.to_string();
    let probe = rpc::json(&cluster.at(3).control.bootstrap.applicant());
    let refusal =
        cluster.at(3).storage().transport.call_addr(&survivor, rpc::PROBE, probe, LONG).await.unwrap_err();
    assert!(refusal.to_string().contains("cluster id mismatch"), "{refusal}");
}

/// Group 1 has the voters 1, 2 and 3, and group 2 has 2, 3 and 4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn lock_names_the_lost_group_and_recovery_releases_it() {
    let mut cluster = TestCluster::on_sled(5, |config| config.groups = 2).await;
    let [lost, locked, free] = [(1, "lost"), (2, "locked"), (2, "free")]
        .map(|(group, prefix)| name_in(cluster.at(5), group, prefix));
    cluster.stop(1).await;
    for name in [&lost, &locked, &free] {
        cluster.at(5).write(set(name, "old"), RequestContext::internal(within(LONG))).await.unwrap();
    }

    // Group 1 loses its quorum. The transaction below locks a key in group 2, and cannot be resolved
    // without group 1.
    cluster.stop(3).await;
    let node = cluster.at(5);
    let lock = Prepare::lock(TxnId(7), Txn::new(Vec::new(), vec![set(&locked, "new")]));
    let prepare = Command::Prepare(Prepare { participants: vec![1, 2], start_ms: GroupTime::MAX, ..lock });
    node.requests()
        .writer
        .write_group(2, Batch::new(&[prepare]), RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    until("group 1 is down", || [2, 4, 5].iter().all(|&id| cluster.at(id).requests().router.is_down(1)))
        .await;
    for error in [
        write(node, set(&locked, "other")).await.unwrap_err(),
        read(node, &locked, Consistency::Linearizable).await.unwrap_err(),
    ] {
        assert!(error.group == Some(1) && error.detail.contains("waits for group 1"), "{error}");
    }
    // The query for the outcome of a proposal in group 1 must keep trying until its deadline, although the
    // group is down. Found by seed 334 of the profile `five-nodes`.
    let proposal = node.delegate(1);
    let recovery = timeout(50 * ROUTE_PAUSE, proposal.recover(within(LONG))).await;
    assert!(recovery.is_err(), "an outcome is given up before its deadline: {recovery:?}");
    drop(proposal);
    node.write(set(&free, "new"), RequestContext::internal(within(LONG))).await.unwrap();
    let leader = cluster.at(cluster.leader(2).await).storage().replica(2).unwrap();
    assert_eq!(leader.status().view(false).locks_wait_for, [1]);
    drop(leader);
    for verdict in ["Group 1 is unavailable", "The cluster is unavailable"] {
        until(verdict, || node.control.events.own().iter().any(|event| event.text.starts_with(verdict)))
            .await;
    }

    for node in [2, 4, 5] {
        cluster.stop(node).await;
    }
    let plan = plan(&cluster, &[2, 4, 5], &[1, 3]).await.unwrap();
    assert_eq!(plan.intact_groups, [0, 2]);
    let [txn] = &plan.in_doubt[..] else { panic!("{plan:?}") };
    assert!(!txn.commits && txn.keys == [format!("0/{locked}")], "{txn:?}");
    recover(&mut cluster, &plan).await;
    for (name, value) in [(&lost, "old"), (&locked, "old"), (&free, "new")] {
        assert_eq!(read(cluster.at(5), name, Consistency::Linearizable).await.unwrap().unwrap(), value);
    }
}

/// Group 1 has the voters 1, 2 and 3, and group 2 has 2, 3 and 4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn namespace_change_names_the_group_that_lacks_it_and_completes_later() {
    let mut cluster = TestCluster::on_sled(5, |config| config.groups = 2).await;
    cluster.stop(1).await;
    cluster.stop(3).await;
    until("group 1 is down", || cluster.at(5).requests().router.is_down(1)).await;
    let error = cluster
        .at(5)
        .namespaces()
        .change(Requesters::NONE, "sessions", |own| own.ttl_max_ms = Some(9))
        .await
        .unwrap_err();
    assert!(error.detail.contains("have not reached group 1 ("), "{error}");
    assert_eq!(error.outcome, Some(Outcome::Unknown));
    cluster.restart(3).await;
    let replica = cluster.at(2).storage().replica(1).unwrap();

    // 1024 is the id of the first named namespace. The lower ids are the numbered databases.
    until("group 1 has the change", || replica.map().read().namespaces().ttl_policies.contains_key(&1024))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_takes_the_namespaces_that_only_a_data_group_has() {
    let mut cluster = TestCluster::on_sled(3, |config| config.groups = 1).await;
    // The data group gets a change whose entry in the meta group is lost.
    let mut lost = cluster.at(1).metadata_store().read_for_update().await.unwrap();

    // 1024 is the id of the first named namespace.
    lost.namespaces.insert("orders".to_owned(), 1024);
    lost.settings.entry(1024).or_default();
    lost.namespaces_created = 1;
    lost.namespace_epochs.record_change(1024);
    let survivor = cluster.leader(1).await;
    cluster
        .at(survivor)
        .requests()
        .send_namespaces(&lost, &[1], RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    let others: Vec<NodeId> = (1..=3).filter(|node| *node != survivor).collect();
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let plan = plan(&cluster, &[survivor], &others).await.unwrap();
    recover(&mut cluster, &plan).await;
    assert_eq!(cluster.at(survivor).namespace("orders", Requesters::NONE), Ok(1024));
    assert_eq!(
        cluster.at(survivor).namespaces().change(Requesters::NONE, "next", |_| {}).await.unwrap().db,
        1025
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fragmentation_of_a_dead_node_stops_lowering_the_memory_limit() {
    let mut cluster = TestCluster::on_sled(3, |config| config.groups = 1).await;
    let mut config = cluster.config(3).clone();
    config.host.memory_bytes = Some(1 << 30);
    config.memory_max = 256 << 20;
    let mut capacity = Capacity::of(&config);
    let full_limit = capacity.memory_max(None);

    // `gap_bytes` is the memory that is lost to fragmentation.
    capacity.gap_bytes = 1 << 30;
    assert!(capacity.memory_max(None) < full_limit);

    cluster.stop(3).await;
    let node = cluster.at(1);
    until("node 3 is gone", || !node.storage().is_alive(3)).await;

    // These are the last reports of node 3, and of a node that has been removed from the cluster.
    let admission = &node.requests().writer.admission;
    admission.record_capacities([(3, capacity), (9, capacity)]);
    until("the limit is restored", || admission.memory_limits().get(&3) == Some(&full_limit)).await;
    assert!(!admission.memory_limits().contains_key(&9));
}
