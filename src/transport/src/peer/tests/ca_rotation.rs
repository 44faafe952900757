//! The replacement of a CA, on every kind of peer connection.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_config::Config;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::super::options::FRAGMENT_BYTES;
use super::super::{CallError, CallOrigin, Handler, Lane, Net, Responder, Route, Transport};
use super::harness::*;
use super::routes::{await_route, break_link, start_probing_on};
use crate::tls::Security;
use crate::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};

const VALID: Validity = Validity { not_before_s: 0, not_after_s: 4_000_000_000 };

fn authorities() -> [CertificateAuthority; 2] {
    ["old", "new"].map(|name| CertificateAuthority::new(name, VALID).unwrap())
}

/// The TLS files of one node.
struct Files(TempDir);

impl Files {
    fn issue(&self, authority: &CertificateAuthority) {
        let hosts = ["127.0.0.1".to_owned()];
        let issued = authority.issue("n", &hosts, CertificatePurpose::Node, VALID).unwrap();
        std::fs::write(self.0.path().join("cert"), issued.certificate).unwrap();
        std::fs::write(self.0.path().join("key"), issued.key).unwrap();
    }

    fn trust(&self, authorities: &[CertificateAuthority]) {
        let pem: String = authorities.iter().map(CertificateAuthority::certificate).collect();
        std::fs::write(self.0.path().join("ca"), pem).unwrap();
    }
}

struct Node {
    files: Files,
    security: Security,
    transport: Transport,
}

impl Node {
    async fn start(
        id: u64,
        issuer: &CertificateAuthority,
        trusted: &[CertificateAuthority],
        handler: Arc<dyn Handler>,
    ) -> Self {
        let files = Files(tempfile::tempdir().unwrap());
        files.issue(issuer);
        files.trust(trusted);
        let [tls_cert, tls_key, tls_ca] = ["cert", "key", "ca"].map(|name| Some(files.0.path().join(name)));
        let security = Security::load(&Config { tls_cert, tls_key, tls_ca, ..Config::default() }).unwrap();
        let transport = start_probing_on(Net::Tls(security.peers().unwrap()), id, handler).await;
        Self { files, security, transport }
    }

    fn reload(&self) {
        self.security.reload();
        assert_eq!(self.security.problems(), [""; 0]);
    }
}

/// The way in which the calls of node 1 reach node 2. Node 3 is the relay.
#[derive(Debug, Clone, Copy)]
enum Path {
    /// Node 2 does not know node 1, which is therefore not a member for it.
    Direct,
    Relayed,
    Reverse,
    RelayedReverse,
}

impl Path {
    fn node_count(self) -> usize {
        match self {
            Self::Direct | Self::Reverse => 2,
            Self::Relayed | Self::RelayedReverse => 3,
        }
    }

    /// Connects the nodes, and returns the listeners that stand for firewalls.
    async fn connect(self, nodes: &[Node]) -> Vec<TcpListener> {
        let [one, two, relay] = [0, 1, 2].map(|at| &nodes[at].transport);
        let mut firewalls = Vec::new();
        match self {
            Self::Direct => introduce(one, 2, two),
            Self::Reverse => {
                firewalls.push(break_link(one, 2).await);
                introduce(two, 1, one);
            }
            Self::Relayed | Self::RelayedReverse => {
                firewalls.extend([break_link(one, 2).await, break_link(two, 1).await]);
                introduce(one, 3, relay);
                introduce(two, 3, relay);
                introduce(relay, 1, one);
                if matches!(self, Self::Relayed) {
                    introduce(relay, 2, two);
                } else {
                    firewalls.push(break_link(relay, 2).await);
                }
            }
        }

        let route = match self {
            Self::Direct => Route::Direct,
            Self::Relayed => Route::Relay(3),
            Self::Reverse | Self::RelayedReverse => Route::Reverse,
        };
        await_route(one, 2, route).await;
        firewalls
    }
}

/// The calls that node 2 has received.
#[derive(Default)]
struct Received {
    /// The connection of the latest call.
    connection: u64,
    numbers: Vec<u64>,
    /// The responder of a call with an empty body.
    unfinished: Option<Responder>,
}

/// Returns a handler that echoes calls and records those whose body is a number of eight bytes. A call with
/// an empty body is left unfinished.
fn record_in(received: Arc<Mutex<Received>>) -> Arc<dyn Handler> {
    Arc::new(FnHandler(move |from: CallOrigin, _, body: Bytes, responder: Responder| {
        let mut received = received.lock();
        if body.is_empty() {
            received.unfinished = Some(responder);
            return;
        }
        if let Ok(number) = body[..].try_into() {
            received.connection = from.connection;
            received.numbers.push(u64::from_le_bytes(number));
        }
        responder.send(body);
    }))
}

/// Chains of calls to node 2, each of which makes one call at a time. The calls of the first chain are sent
/// in fragments, and the others are numbered.
#[derive(Default)]
struct Chains {
    completed: [Cell<u64>; 4],
    is_done: Cell<bool>,
}

impl Chains {
    async fn run(&self, caller: &Transport) {
        let next = Cell::new(0_u64);
        let chain = async |(at, completed): (usize, &Cell<u64>)| {
            while !self.is_done.get() {
                let result = if at == 0 {
                    caller.call_unordered(2, 0, vec![0; FRAGMENT_BYTES + 1].into(), LONG).await
                } else {
                    let number = next.replace(next.get() + 1).to_le_bytes();
                    caller.call(2, Lane::Control, 0, Bytes::copy_from_slice(&number), LONG).await
                };
                result.unwrap();
                completed.update(|count| count + 1);
            }
        };
        join_all(self.completed.iter().enumerate().map(chain)).await;
    }

    /// Waits until each chain has completed `count` further calls.
    async fn advance(&self, count: u64) {
        let targets = self.completed.each_ref().map(|completed| completed.get() + count);
        until(|| self.completed.iter().zip(targets).all(|(completed, target)| completed.get() >= target))
            .await;
    }
}

async fn assert_rotation_loses_no_call(path: Path) {
    let authorities = authorities();
    let received = Arc::new(Mutex::new(Received::default()));
    let mut nodes = Vec::new();
    for (id, handler) in [(1, echo()), (2, record_in(Arc::clone(&received))), (3, echo())] {
        nodes.push(Node::start(id, &authorities[0], &authorities, handler).await);
    }
    let _firewalls = path.connect(&nodes).await;
    let (on_path, caller) = (&nodes[..path.node_count()], &nodes[0].transport);

    let chains = Chains::default();
    let rotate = async {
        // Each certificate on the path replaces the connection, while a call on the old one is unfinished.
        for node in on_path {
            let reload = async {
                until(|| received.lock().unfinished.is_some() && received.lock().connection != 0).await;
                let before = received.lock().connection;
                node.files.issue(&authorities[1]);
                node.reload();
                until(|| received.lock().connection != before).await;
                received.lock().unfinished.take().unwrap().send("late".into());
            };
            assert_eq!(tokio::join!(call(caller, 2, ""), reload).0, Ok("late".into()));
        }

        // A replaced connection depends on the old CA until its last call has ended.
        chains.advance(1).await;
        for node in on_path {
            node.files.trust(&authorities[1..]);
            node.reload();
        }
        chains.advance(7).await;
        chains.is_done.set(true);
    };
    tokio::join!(chains.run(caller), rotate);

    assert!(received.lock().numbers.is_sorted());
    for node in &nodes {
        node.transport.shutdown().await;
    }
}

#[tokio::test]
async fn rotation_loses_no_direct_call() {
    assert_rotation_loses_no_call(Path::Direct).await;
}

#[tokio::test]
#[ignore = "slow: waits for a change of route"]
async fn rotation_loses_no_call_on_other_routes() {
    for path in [Path::Relayed, Path::Reverse, Path::RelayedReverse] {
        assert_rotation_loses_no_call(path).await;
    }
}

/// Each node on the path in turn keeps its certificate from the old CA, which the others remove.
async fn assert_removal_closes_the_connection(path: Path) {
    let authorities = authorities();
    for leaked in 0..path.node_count() {
        let (handler, mut calls) = collect();
        let mut nodes = Vec::new();
        for (at, handler) in [echo(), handler, echo()].into_iter().enumerate() {
            let issuer = &authorities[usize::from(at != leaked)];
            nodes.push(Node::start(at as u64 + 1, issuer, &authorities, handler).await);
        }
        let _firewalls = path.connect(&nodes).await;

        let remove = async {
            let unfinished = calls.recv().await;
            for (_, node) in nodes.iter().enumerate().filter(|(at, _)| *at != leaked) {
                node.files.trust(&authorities[1..]);
                node.reload();
            }
            unfinished
        };
        let (result, _) = tokio::join!(call(&nodes[0].transport, 2, "before"), remove);
        let is_closed = matches!(&result, Err(CallError::Lost(why)) if why.starts_with("connection to"));
        assert!(is_closed, "{path:?}, node at {leaked}: {result:?}");

        call(&nodes[0].transport, 2, "after").await.unwrap_err();
        assert!(calls.try_recv().is_err());
        for node in nodes {
            node.transport.shutdown().await;
        }
    }
}

#[tokio::test]
async fn removing_a_ca_closes_direct_connections() {
    assert_removal_closes_the_connection(Path::Direct).await;
}

#[tokio::test]
#[ignore = "slow: waits for a change of route"]
async fn removing_a_ca_closes_connections_on_other_routes() {
    for path in [Path::Relayed, Path::Reverse, Path::RelayedReverse] {
        assert_removal_closes_the_connection(path).await;
    }
}

#[tokio::test]
async fn connection_stays_until_the_peer_accepts_the_new_certificate() {
    let authorities = authorities();
    let one = Node::start(1, &authorities[0], &authorities, echo()).await;
    let received = Arc::new(Mutex::new(Received::default()));
    let two = Node::start(2, &authorities[0], &authorities[..1], record_in(Arc::clone(&received))).await;
    introduce(&one.transport, 2, &two.transport);

    let chains = Chains::default();
    let rotate = async {
        until(|| received.lock().connection != 0).await;
        let before = received.lock().connection;
        one.files.issue(&authorities[1]);
        one.reload();
        until(|| !two.security.metrics().contains("listener=\"peer\",reason=\"untrusted\"} 0")).await;
        assert_eq!(received.lock().connection, before);

        two.files.trust(&authorities);
        two.reload();
        until(|| received.lock().connection != before).await;
        chains.is_done.set(true);
    };
    tokio::join!(chains.run(&one.transport), rotate);
}
