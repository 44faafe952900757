//! Scripted fake peers, and the single node that talks to them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_config::Config;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::{GroupId, NodeId};
use quorate_state::command::{Append, Command, Condition, Content, Expiry, Set};
use quorate_transport::peer::{CallOrigin, Handler, Net, Responder, Service, Transport, TransportConfig};
use tokio::time::Instant;

use crate::ClusterNode;
use crate::control_plane::ControlPlane;
use crate::testing::TestCluster;
pub(super) use crate::testing::any_local_addr;

/// A group without a local replica.
pub(super) const REMOTE_GROUP: GroupId = 77;
/// An address with no listener.
pub(super) const DEAD_ADDR: &str = "127.0.0.1:1";

/// A single-node cluster.
pub(super) struct SingleNode {
    pub(super) node: ClusterNode,
    _cluster: TestCluster,
}

impl SingleNode {
    pub(super) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts the node with custom settings.
    pub(super) async fn with(settings: impl Fn(&mut Config)) -> Self {
        let cluster = TestCluster::on_sled(1, |config| {
            config.groups = 3;
            settings(config);
        })
        .await;
        Self { node: cluster.at(1).clone(), _cluster: cluster }
    }

    pub(super) fn control(&self) -> &Arc<ControlPlane> {
        &self.node.control
    }

    /// Registers a peer. The first one becomes the cached leader of [`REMOTE_GROUP`].
    pub(super) fn introduce(&self, node: NodeId, addr: &str) {
        self.control().storage.transport.set_peer(node, addr);
        if self.control().requests.router.cached_leader(REMOTE_GROUP).is_none() {
            self.control().requests.router.cache_leader(REMOTE_GROUP, Some(node));
        }
    }
}

type Reply = Box<dyn FnMut(usize) -> Option<Bytes> + Send>;

/// A peer whose response to the nth call of one service is scripted. `None` accepts the call and never
/// responds.
pub(super) struct FakePeer {
    transport: Transport,
    state: Arc<FakeState>,
}

struct FakeState {
    service: Service,
    calls: Mutex<usize>,
    reply: Mutex<Reply>,
}

impl FakePeer {
    pub(super) async fn start(
        node: NodeId,
        service: Service,
        reply: impl FnMut(usize) -> Option<Bytes> + Send + 'static,
    ) -> Self {
        let transport = Transport::bind(TransportConfig {
            node,
            listen: any_local_addr(),
            net: Net::Tcp,
            heartbeat: quorate_transport::limits::HEARTBEAT_DEFAULT,
        })
        .await
        .unwrap();
        let state =
            Arc::new(FakeState { service, calls: Mutex::default(), reply: Mutex::new(Box::new(reply)) });
        transport.serve(state.clone());
        Self { transport, state }
    }

    pub(super) fn addr(&self) -> String {
        self.transport.local_addr().to_string()
    }

    /// Calls so far.
    pub(super) fn calls(&self) -> usize {
        *self.state.calls.lock()
    }
}

impl Handler for FakeState {
    fn handle(&self, _from: CallOrigin, service: Service, _body: Bytes, responder: Responder) {
        if service != self.service {
            return;
        }
        let call = {
            let mut calls = self.calls.lock();
            *calls += 1;
            *calls
        };
        if let Some(body) = (self.reply.lock())(call) {
            responder.send(body);
        }
    }
}

pub(super) fn key(name: &str) -> Key {
    Key::new(DEFAULT_NAMESPACE, name.as_bytes()).unwrap()
}

pub(super) fn append(name: &str, suffix: &str) -> Command {
    let suffix = suffix.to_owned().into();
    Command::Append(Append {
        key: key(name),
        suffix,
        content: Content::Octets,
        len_max: 1 << 20,
        condition: Condition::None,
    })
}

pub(super) fn set(name: &str, value: String) -> Command {
    let content = Content::Octets;
    let expiry = Expiry::Never;
    let condition = Condition::None;
    Command::Set(Set { key: key(name), value: value.into(), content, expiry, condition })
}

pub(super) fn within(time: Duration) -> Instant {
    Instant::now() + time
}
