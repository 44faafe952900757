//! The connections that peers open: accepts them, checks the hello and passes calls to the handler.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, Semaphore};

use super::responder::{AnswerSender, Outbox};
use super::connection::{ConnectionEnd, Ended, FrameReader, drive};
use super::frame::{FrameKind, PeerFrame};
use super::handshake::{Hello, Mismatch, Welcome, same_cluster};
use super::net::{Listener, PeerStream};
use super::shared::AcceptedPeer;
use super::options::{BACKOFF_MAX, BACKOFF_MIN, HELLO_BYTES_MAX};
use super::{From, Handler, TransportShared};
use crate::tls::NotTls;

/// Accepts peers until the transport ends.
pub(super) async fn accept_all(
    shared: Arc<TransportShared>,
    mut listener: Listener,
    handler: Arc<dyn Handler>,
) {
    let room = Arc::new(Semaphore::new(shared.context.tuning.inbound_max));
    let mut backoff = BACKOFF_MIN;
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                // The usual reason is that there are no file descriptors left. An immediate retry would only
                // waste CPU time.
                tracing::warn!(%error, "cannot accept a peer");
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
                continue;
            }
        };
        backoff = BACKOFF_MIN;
        let Ok(place) = Arc::clone(&room).try_acquire_owned() else {
            tracing::warn!(max = shared.context.tuning.inbound_max, "too many peer connections, one refused");
            continue;
        };
        let (peer, handler) = (Arc::clone(&shared), Arc::clone(&handler));
        shared.context.spawn(async move {
            serve(peer, stream, handler).await;
            drop(place);
        });
    }
}

async fn serve(shared: Arc<TransportShared>, accepted: PeerStream, handler: Arc<dyn Handler>) {
    let Some(mut stream) = secure(&shared, accepted).await else { return };
    let mut reader = FrameReader::default();
    let greeting = greet(&shared, &mut stream, &mut reader);
    let hello = match tokio::time::timeout(shared.context.tuning.hello, greeting).await {
        Ok(Ok(hello)) => hello,
        Ok(Err(reason)) => return tracing::info!(%reason, "refused a peer connection"),
        Err(_) => return tracing::info!("closed a peer connection that said no hello in time"),
    };
    let inbound = InboundConnection::new(shared, hello, handler);
    let ended = drive(&mut stream, &mut reader, &inbound, &inbound.shared.context).await;
    if !matches!(ended, Ended::Closed) {
        tracing::warn!(node = hello.node, lane = ?hello.lane, %ended, "closed a peer's connection");
    }
}

/// The refusal for peers that speak plain text when this node expects TLS.
const SPEAKS_TLS: &str = "this node's peers speak TLS";

/// Does the TLS handshake if certificates are in use, in which the peer proves that it is a node. Returns
/// `None` if the peer is refused.
async fn secure(shared: &TransportShared, accepted: PeerStream) -> Option<PeerStream> {
    let within = shared.context.tuning.hello;
    match shared.context.net.secure(accepted, within).await {
        Ok(stream) => return Some(stream),
        Err(NotTls::Failed(error)) => tracing::info!(%error, "refused a peer connection: TLS"),
        Err(NotTls::Plain(mut stream)) => {
            tracing::info!("refused a peer connection in plain text");
            let refusal = PeerFrame::control(FrameKind::Refuse, Bytes::from_static(SPEAKS_TLS.as_bytes()));
            let tell = async {
                // Read the hello first. Closing a connection with unread data would make the peer lose the
                // answer.
                FrameReader::default().read(&mut stream, HELLO_BYTES_MAX).await?;
                Ok::<_, Ended>(stream.write_all(&refusal.to_bytes()).await?)
            };
            // The peer is refused, whether or not it receives the reason.
            let _ = tokio::time::timeout(within, tell).await;
        }
    }
    None
}

/// Reads the hello and answers it.
async fn greet(
    shared: &TransportShared,
    stream: &mut PeerStream,
    reader: &mut FrameReader,
) -> Result<Hello, Ended> {
    stream.set_nodelay()?;
    let frame = reader.read(stream, HELLO_BYTES_MAX).await?;
    if frame.kind != FrameKind::Hello {
        return Err(Ended::Unexpected(frame.kind));
    }
    let (node, cluster) = (shared.context.node, shared.context.cluster());
    let judged = Hello::from_bytes(frame.body).and_then(|hello| hello.accept(node, cluster).map(|()| hello));
    let answer = match &judged {
        Ok(_) => PeerFrame::control(FrameKind::Welcome, Welcome { node, cluster }.to_bytes()),
        Err(mismatch) => PeerFrame::control(FrameKind::Refuse, Bytes::from(mismatch.to_string())),
    };
    stream.write_all(&answer.to_bytes()).await?;
    stream.flush().await?;
    Ok(judged?)
}

/// The accepting end of one connection. The transport lists it while it is open.
struct InboundConnection {
    shared: Arc<TransportShared>,
    handler: Arc<dyn Handler>,
    outbox: Arc<Outbox>,
    node: NodeId,
    connection: u64,
    /// The cluster id that the peer announced last.
    cluster: Mutex<u128>,
}

impl InboundConnection {
    fn new(shared: Arc<TransportShared>, hello: Hello, handler: Arc<dyn Handler>) -> Self {
        let connection = shared.last_connection.fetch_add(1, Ordering::Relaxed) + 1;
        let outbox = Arc::new(Outbox::new());
        let node = hello.node;
        shared.inbound.lock().insert(connection, AcceptedPeer { node, outbox: Arc::clone(&outbox) });
        Self { shared, handler, outbox, node: hello.node, connection, cluster: Mutex::new(hello.cluster) }
    }

    fn joined(&self, body: &[u8]) -> Result<(), Ended> {
        let cluster = u128::from_le_bytes(body.try_into().map_err(|_| Mismatch::Malformed)?);
        *self.cluster.lock() = cluster;
        Ok(same_cluster(self.shared.context.cluster(), cluster)?)
    }
}

impl Drop for InboundConnection {
    fn drop(&mut self) {
        self.shared.inbound.lock().remove(&self.connection);
        self.outbox.close();
    }
}

impl ConnectionEnd for InboundConnection {
    fn wake(&self) -> &Notify {
        self.outbox.wake()
    }

    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), Ended> {
        self.outbox.take(batch)
    }

    fn beat(&self) {
        self.outbox.beat();
    }

    fn note_contact(&self) {
        self.shared.note_contact(self.node);
    }

    fn receive(&self, frame: PeerFrame) -> Result<(), Ended> {
        match frame.kind {
            FrameKind::Call => {}
            FrameKind::Cluster => return self.joined(&frame.body),
            other => return Err(Ended::Unexpected(other)),
        }
        // Either node may have joined a cluster since the hello.
        let theirs = *self.cluster.lock();
        same_cluster(self.shared.context.cluster(), theirs)?;
        let member = self.shared.context.is_member(theirs);
        let from = From { node: self.node, member, connection: self.connection };
        let answer = AnswerSender::peer(Arc::clone(&self.outbox), frame.call);
        self.handler.handle(from, frame.service, frame.body, answer);
        Ok(())
    }
}
