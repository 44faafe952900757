//! A node names both versions if a peer's protocol is incompatible with its own.

use quorate_primitives::version::PROTOCOL_VERSION;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::support::machine::{Machine, PRODUCTION};

/// The kinds of the frames that follow a hello.
const WELCOME: u8 = 1;
const REFUSE: u8 = 2;

/// Responds to every hello at `address` from now on, with the bytes that a build of this protocol version
/// sends. It refuses this build unless it is the previous one.
pub(super) async fn respond_as_build(address: &str, version: u16) {
    let (kind, body) = if version + 1 == PROTOCOL_VERSION {
        // The node id, then the cluster id, the process and the move count, and then the version.
        (WELCOME, [&2_u64.to_le_bytes()[..], &[0; 32], &version.to_le_bytes()].concat())
    } else {
        let supported = format!("{}..={}", version - 1, version + 1);
        let reason =
            format!("protocol version {PROTOCOL_VERSION} is not supported; this node supports {supported}");
        (REFUSE, reason.into_bytes())
    };
    // The length is followed by the frame's kind, its service and its call number.
    let response = [&(10 + body.len() as u32).to_le_bytes()[..], &[kind], &[0; 9], &body].concat();

    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut peer, _)) = listener.accept().await {
            let _ = peer.read(&mut [0; 512]).await;
            let _ = peer.write_all(&response).await;
        }
    });
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn doctor_and_readiness_name_the_versions_of_an_incompatible_peer() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("cluster", &PRODUCTION).await;
    let cause = format!("it has protocol version 1, but this node has version {PROTOCOL_VERSION}");

    drop(nodes.pop());
    respond_as_build(&machine.address(PRODUCTION[2]), 1).await;
    nodes[0]
        .doctor_reports(&format!("protocol versions: 1 on node 3 and {PROTOCOL_VERSION} on nodes 1,2"))
        .await;
    assert!(!nodes[0].run(&["doctor"]).1.contains("start the node"));

    // A new node has only that peer as its seed.
    machine.spawn_with("cluster", 4, PRODUCTION[2] + 1, &PRODUCTION[2..], &[]).waits_because(&cause).await;

    // A member that restarts needs that peer for its quorum.
    drop(nodes);
    machine.spawn("cluster", 1, &PRODUCTION).waits_because(&cause).await;
}
