//! A fresh node and the seeds it asks to be let in.

use std::sync::Arc;

use bytes::Bytes;

use crate::Node;
use crate::rpc;
use crate::rpc::{JsonAnswer, Probed};
use super::fakes::{Alone, anywhere};
use super::harness::until;
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind};
use quorate_net::transport::{AnswerSender, From, Handler, Net, Service, Transport, TransportConfig};

/// A node that has left its cluster and does not know: it says it is a member, and can let nobody in.
struct Left;

impl Handler for Left {
    fn handle(&self, _from: From, service: Service, _body: Bytes, answer: AnswerSender) {
        let late: JsonAnswer = Err(Error::not_applied(ErrorKind::NotReady, "no quorum"));
        match service {
            rpc::PROBE => answer.send(rpc::json(&Probed::Member)),
            rpc::JOIN => answer.send(rpc::json(&late)),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_can_let_nobody_in_does_not_keep_a_node_from_the_others() {
    let (listen, net, pulse) = (anywhere(), Net::Tcp, quorate_common::limits::pulse(50));
    let left = Transport::bind(TransportConfig { node: 9, listen, net, pulse }).await.unwrap();
    left.serve(Arc::new(Left));
    let alone = Alone::start().await;
    let dir = tempfile::tempdir().unwrap();
    let member = alone.parts().cluster.transport.local_addr();
    let config = Config {
        id: 2,
        data_dir: dir.path().to_owned(),
        peer: anywhere(),
        seeds: vec![left.local_addr().to_string(), member.to_string()],
        log_segment: 1 << 20,
        ..Config::default()
    };
    let node = Node::start(config, anywhere()).await.unwrap();
    until("the other seed lets it in", || node.parts.storage.cluster_id().is_some()).await;
    assert_eq!(node.parts.storage.cluster_id(), alone.parts().storage.cluster_id());
    node.shutdown().await;
}
