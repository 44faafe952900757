//! Identity queries: finds out which process listens at an address, and whether another process runs as
//! this node in this node's cluster. That happens if a data directory was copied.
//!
//! ```text
//! query     a hello
//! identity  node u64 | cluster u128 | process u64 | move count u64 | serving u8 | move ids
//! ```
//! A query replaces the handshake, and the connection ends with its response. So a node can respond while
//! it is starting, and no failure detector mistakes the sender for the node whose id it has.

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_primitives::NodeId;
use tokio::io::AsyncWriteExt as _;

use super::handshake::{HandshakeError, Hello};
use super::moves::DirectoryMoves;
use crate::peer::calls::dial::{DialError, FirstHop, connect};
use crate::peer::context::TransportContext;
use crate::peer::options::HELLO_BYTES_MAX;
use crate::peer::wire::connection::CloseReason;
use crate::peer::wire::frame::{FrameKind, PeerFrame};
use crate::peer::wire::network_backend::PeerStream;
use crate::peer::{Lane, TransportShared};

/// The route over which another process has responded with this node's id and cluster id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Duplicate {
    /// The address to which this node connected.
    pub addr: String,
    /// The node at that address, if it has relayed the query.
    pub relay: Option<NodeId>,
}

/// The process that listens at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupant {
    /// Its node id.
    pub node: NodeId,
    /// Whether it is the process that has sent the query.
    pub is_this_process: bool,
    /// The id of its cluster, if it belongs to one and this node does not belong to the same.
    pub other_cluster: Option<u128>,
}

/// The response to an identity query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessIdentity {
    pub(crate) node: NodeId,
    pub(crate) cluster: u128,
    /// A random number that distinguishes processes with the same node id.
    pub(crate) process: u64,
    pub(crate) moves: DirectoryMoves,
    /// Whether the node has finished starting, and therefore relays connections.
    pub(crate) is_serving: bool,
}

impl ProcessIdentity {
    pub(crate) fn to_bytes(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.node);
        out.put_u128_le(self.cluster);
        out.put_u64_le(self.process);
        out.put_u64_le(self.moves.latest.count);
        out.put_u8(self.is_serving.into());
        self.moves.put_ids(&mut out);
        out.freeze()
    }

    pub(crate) fn from_bytes(mut body: Bytes) -> Result<Self, HandshakeError> {
        let node = body.try_get_u64_le()?;
        let cluster = body.try_get_u128_le()?;
        let process = body.try_get_u64_le()?;
        let move_count = body.try_get_u64_le()?;
        let is_serving = body.try_get_u8()? != 0;
        Ok(Self { node, cluster, process, moves: DirectoryMoves::read_ids(move_count, body)?, is_serving })
    }
}

/// Responds to an identity query.
pub(crate) async fn respond(
    shared: &TransportShared,
    stream: &mut PeerStream,
    query: PeerFrame,
) -> Result<(), CloseReason> {
    Hello::from_bytes(query.body)?;
    let identity = ProcessIdentity {
        node: shared.context.node,
        cluster: shared.context.cluster(),
        process: shared.context.status.process,
        moves: shared.context.moves.own(),
        is_serving: *shared.is_serving.borrow(),
    };
    stream.write_all(&PeerFrame::control(FrameKind::Identity, identity.to_bytes()).to_bytes()).await?;
    Ok(stream.flush().await?)
}

/// Queries all addresses of all names concurrently, and returns the first duplicate. The caller limits the
/// time.
pub(crate) async fn find(shared: &TransportShared, names: &BTreeSet<String>) -> Option<Duplicate> {
    let mut searches = FuturesUnordered::new();
    for name in names {
        searches.push(async {
            let addrs = shared.context.net.resolve(name, shared.local_addr).await.ok()?;
            find_at(&shared.context, &addrs).await
        });
    }

    while let Some(found) = searches.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}

async fn find_at(context: &TransportContext, addrs: &[String]) -> Option<Duplicate> {
    let accepted = context.moves.own().accepted.unwrap_or_default();
    let query_over = |hop: FirstHop| async move { (query(context, &hop).await, hop) };
    let mut queries = FuturesUnordered::new();
    for addr in addrs {
        queries.push(query_over(FirstHop::direct(addr)));
    }
    while let Some((response, FirstHop { addr, relay })) = queries.next().await {
        match response {
            Err(error) => tracing::debug!(addr, ?relay, %error, "an identity query got no response"),
            // No duplicate: the address now belongs to another cluster, or it is another name of this
            // process.
            Ok(other)
                if !context.is_same_cluster(other.cluster) || other.process == context.status.process => {}
            // No duplicate either: an earlier move of this node has left that directory behind.
            Ok(other) if other.node == context.node && other.moves.is_outdated_by(accepted) => {}
            Ok(other) if other.node == context.node => return Some(Duplicate { addr, relay }),
            // Repeat the query with this peer as a relay to this node's id. The peer may know a newer
            // address for that id, or have a link that this node lacks.
            Ok(peer) if peer.is_serving && relay.is_none() => {
                queries.push(query_over(FirstHop { addr, relay: Some(peer.node) }));
            }
            Ok(_) => {}
        }
    }
    None
}

/// Queries one address. The caller limits the time.
pub(crate) async fn occupant(context: &TransportContext, addr: &str) -> Option<Occupant> {
    let other = query(context, &FirstHop::direct(addr)).await.ok()?;
    let is_in_other_cluster = other.cluster != 0 && other.cluster != context.cluster();
    Some(Occupant {
        node: other.node,
        is_this_process: other.process == context.status.process,
        other_cluster: is_in_other_cluster.then_some(other.cluster),
    })
}

async fn query(context: &TransportContext, hop: &FirstHop) -> Result<ProcessIdentity, DialError> {
    // A direct query ignores the expected node. A relay connects to it, so it is this node's own id.
    let hello = Hello::new(context, Lane::Control, context.node);
    let (mut stream, mut reader) = connect(context, hop, hello).await?;
    stream.write_all(&PeerFrame::control(FrameKind::IdentityQuery, hello.to_bytes()).to_bytes()).await?;
    stream.flush().await?;
    let response = reader.read(&mut stream, HELLO_BYTES_MAX).await?;
    match response.kind {
        FrameKind::Identity => Ok(ProcessIdentity::from_bytes(response.body)?),
        other => Err(CloseReason::Unexpected(other).into()),
    }
}
