//! Decides when a TLS connection is replaced (*renewed*) because it uses an outdated certificate
//! (`docs/design/security.md`). Connections are renewed one at a time. Without renewal, the later removal
//! of the old CA would close all of them at once.
//!
//! On each connection, one end sends requests and the other serves them. The end that sends the requests
//! always performs the replacement. The serving end, which is normally the one that did not dial, asks for
//! it with a `Reopen` frame. A relay only copies bytes and cannot send that frame, so the node that has
//! connected to the relay watches the relay's certificate instead.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use quorate_primitives::NodeId;
use rustls::pki_types::CertificateDer;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::peer::context::TransportContext;
use crate::peer::options::{DIAL_ROUND_TRIPS, RENEWAL_HEARTBEATS};
use crate::peer::wire::network_backend::PeerStream;
use crate::tls::Session;

/// The state that the renewals of all connections of a node share.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Locked while a connection is being renewed.
    in_progress: Mutex<()>,
    /// The certificates that each node has presented when this node last connected to it.
    certificates: watch::Sender<BTreeMap<NodeId, Vec<CertificateDer<'static>>>>,
}

impl Renewals {
    /// Records the certificate on a connection that this node has just opened to `node`.
    pub(crate) fn record_certificate(&self, node: NodeId, stream: &PeerStream) {
        let Some(session) = stream.session() else { return };
        self.certificates.send_if_modified(|known| {
            let previous = known.insert(node, session.peer_chain().to_vec());
            previous.as_deref() != Some(session.peer_chain())
        });
    }

    /// Waits until `relay` has presented another certificate than in `session`. A relay renews its own
    /// connections after a change, so this node soon sees the new one.
    async fn relay_certificate_changed(&self, relay: Option<NodeId>, session: &Session) {
        let Some(relay) = relay else { return pending().await };
        let mut certificates = self.certificates.subscribe();

        // The wait cannot fail, because `self` owns the sender.
        let _ = certificates
            .wait_for(|known| known.get(&relay).is_some_and(|chain| chain != session.peer_chain()))
            .await;
    }
}

/// Waits until a connection with `peer` is to be renewed, and then calls `start` once, which begins or
/// requests the replacement. `relay` is the node through which this node has opened the connection, if any.
///
/// Never returns. The renewal of the next connection may begin after a fixed time, or earlier if this future
/// is dropped.
pub(crate) async fn schedule(
    context: &TransportContext,
    session: Option<Arc<Session>>,
    peer: NodeId,
    relay: Option<NodeId>,
    start: impl FnOnce(),
) -> ! {
    let Some(session) = session else { pending().await };
    tokio::select! {
        () = session.own_certificate_changed() => {}
        () = context.renewals.relay_certificate_changed(relay, &session) => {}
    }

    // The lock is held for a fixed time, and not until the renewal succeeds. Otherwise a peer which is
    // paused or refuses the new certificate could keep the other connections on the old one. The time
    // covers the dial, and one more round trip each for the `Reopen` request and the switch.
    let in_progress = context.renewals.in_progress.lock().await;
    start();
    sleep(RENEWAL_HEARTBEATS * context.heartbeat + (DIAL_ROUND_TRIPS + 2) * context.round_trip(peer)).await;
    drop(in_progress);

    pending().await
}
