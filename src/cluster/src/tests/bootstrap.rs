//! Joining a cluster through seeds.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind};
use quorate_config::Config;
use quorate_node::rpc;
use quorate_transport::peer::{CallOrigin, Handler, Net, Responder, Service, Transport, TransportConfig};

use super::fakes::{DEAD_ADDR, SingleNode, any_local_addr};
use super::harness::until;
use crate::ClusterNode;
use crate::admin_requests::JsonResponse;
use crate::membership::bootstrap::ProbeResponse;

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

#[tokio::test(flavor = "multi_thread")]
async fn join_falls_back_to_another_seed() {
    let listen = any_local_addr();
    let net = Net::Tcp;
    let heartbeat_interval = quorate_transport::limits::HEARTBEAT_DEFAULT;
    let left = Transport::bind(TransportConfig { node: 9, listen, net, heartbeat: heartbeat_interval })
        .await
        .unwrap();
    left.serve(Arc::new(Left));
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
