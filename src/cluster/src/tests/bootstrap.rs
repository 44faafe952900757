//! Bootstrapping a cluster, and joining one through seeds.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind};
use quorate_config::Config;
use quorate_node::rpc;
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_transport::peer::{CallOrigin, Handler, Net, Responder, Service, Transport, TransportConfig};

use super::fakes::{DEAD_ADDR, SingleNode, any_local_addr};
use super::harness::until;
use crate::admin_requests::JsonResponse;
use crate::membership::bootstrap::PromiseRequest;
use crate::membership::seeds::ProbeResponse;
use crate::testing::{self, LONG, POLL, free_addresses};
use crate::{ClusterNode, Starting};

/// A node that was removed without knowing it: it claims membership but cannot admit other nodes.
struct Left;

impl Handler for Left {
    fn handle(&self, _from: CallOrigin, service: Service, _body: Bytes, responder: Responder) {
        let late: JsonResponse = Err(Error::not_applied(ErrorKind::NotReady, "no quorum"));
        match service {
            rpc::PROBE => responder.send(rpc::json(&ProbeResponse::InCluster)),
            rpc::JOIN => responder.send(rpc::json(&late)),
            _ => {}
        }
    }
}

async fn start_left() -> Transport {
    let heartbeat = quorate_transport::limits::HEARTBEAT_DEFAULT;
    let config = TransportConfig { node: 9, listen: any_local_addr(), net: Net::Tcp, heartbeat };
    let left = Transport::bind(config).await.unwrap();
    left.serve(Arc::new(Left));
    left
}

/// Starts a node in a subdirectory of `dir`, as soon as its previous run has released its files.
async fn start(dir: &tempfile::TempDir, config: &Config) -> ClusterNode {
    let config = Config { data_dir: dir.path().join(config.id.to_string()), ..config.clone() };
    let deadline = tokio::time::Instant::now() + LONG;
    loop {
        let starting = Starting::new().with_snapshots(FaultySnapshots::default().open_store().unwrap());
        match starting.start(config.clone(), any_local_addr()).await {
            Ok(node) => return node,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error:#}"),
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn await_reason(node: &ClusterNode, reason: &str) {
    until(reason, || node.status().waiting_for_peers().is_some_and(|wait| wait.contains(reason))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn majority_of_the_seeds_does_not_bootstrap_while_another_seed_has_a_cluster() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let left = start_left().await;
    let peers = free_addresses(2).await;
    let empty: Vec<String> = peers.iter().map(ToString::to_string).collect();

    // Only the second node knows of the cluster, which cannot admit anyone at the moment.
    let all = [empty.clone(), vec![left.local_addr().to_string()]].concat();
    let config = |id, peer, seeds| Config { peer, seeds, bootstrap_expect: 2, ..testing::config(id) };
    let second = start(&dir, &config(2, peers[1], all)).await;
    await_reason(&second, "has not admitted this node yet").await;
    let first = start(&dir, &config(1, peers[0], empty)).await;
    await_reason(&first, &format!("its seed {} belongs to a cluster", left.local_addr())).await;

    // The cluster still exists when its seed falls silent.
    left.shutdown().await;
    await_reason(&second, "Connection refused").await;
    assert_eq!((first.storage().cluster_id(), second.storage().cluster_id()), (None, None));
    first.shutdown().await;
    second.shutdown().await;
}

/// A node *promises* to bootstrap only with one *coordinator*, the node that drives the bootstrap, so that
/// it cannot become a member of two clusters.
#[tokio::test(flavor = "multi_thread")]
async fn promise_outlasts_a_restart_and_ends_only_when_its_coordinator_has_no_cluster() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let peers = free_addresses(3).await;
    let [first, second, third] =
        [1, 2, 3].map(|id| Config { peer: peers[id as usize - 1], ..testing::config(id) });

    // Node 1 gets the promise of node 3 and stops. As far as node 3 knows, it may have committed.
    let coordinator = start(&dir, &first).await;
    let promiser = start(&dir, &third).await;
    let request = PromiseRequest {
        coordinator: coordinator.bootstrap().applicant(),
        store: promiser.storage().store_id(),
    };
    assert_eq!(promiser.bootstrap().clone().handle_prepare(request).await, None);
    coordinator.shutdown().await;
    promiser.shutdown().await;
    drop((coordinator, promiser));

    let promiser = start(&dir, &third).await;
    let rival = start(&dir, &second).await;
    let refusal = rival.bootstrap().init(vec![third.peer.to_string()]).await.unwrap_err();
    assert!(refusal.detail.contains("it has promised to bootstrap with node 1"), "{refusal}");

    // Once node 1 is back, node 3 can learn that it has no cluster, which ends the promise.
    let coordinator = start(&dir, &first).await;
    assert!(rival.bootstrap().init(vec![third.peer.to_string()]).await.unwrap());
    for node in [coordinator, promiser, rival] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_falls_back_to_another_seed() {
    let left = start_left().await;
    let single = SingleNode::start().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let in_cluster = single.control().storage.transport.local_addr();
    let config = Config {
        id: 2,
        data_dir: dir.path().to_owned(),
        peer: any_local_addr(),
        seeds: vec![left.local_addr().to_string(), in_cluster.to_string()],
        log_segment: 1 << 20,
        ..Config::default()
    };
    let node = ClusterNode::start(config, any_local_addr()).await.unwrap();
    until("the other seed lets it in", || node.control.storage.cluster_id().is_some()).await;
    assert_eq!(node.control.storage.cluster_id(), single.control().storage.cluster_id());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_node_names_the_missing_seeds() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let config = Config {
        id: 1,
        data_dir: dir.path().to_owned(),
        peer: any_local_addr(),
        seeds: vec![DEAD_ADDR.to_owned()],
        bootstrap_expect: 2,
        log_segment: 1 << 20,
        ..Config::default()
    };
    let node = ClusterNode::start(config, any_local_addr()).await.unwrap();
    until("the node has probed its seeds", || node.status().waiting_for_peers().is_some()).await;
    let expected = format!("found 1 of 2 nodes; missing: {DEAD_ADDR} (");
    assert!(node.status().waiting_for_peers().unwrap().contains(&expected));
    assert!(node.status().ready().checks.iter().any(|check| check.detail.contains(&expected)));
    node.shutdown().await;
}

/// A process responds to identity queries as soon as it has its peer port. It must therefore fail at the lock
/// of the directory, and not at that port, which the first process has too.
#[tokio::test(flavor = "multi_thread")]
async fn second_process_on_a_directory_fails_before_it_listens_for_peers() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let first = start(&dir, &Config { id: 1, peer: any_local_addr(), ..Config::default() }).await;
    let config =
        Config { peer: first.storage().transport.local_addr(), ..(*first.storage().own_config).clone() };

    let error = ClusterNode::start(config, any_local_addr()).await.unwrap_err();

    assert!(error.to_string().contains("is in use by another process"), "{error:#}");
    first.shutdown().await;
}
