//! The peer RPC server, which dispatches each request to the component that handles it.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_node::rpc;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::task;
use quorate_transport::peer::{CallOrigin, Handler, Responder, Service};

use crate::admin::AdminHandler as _;
use crate::control_plane::ControlPlane;
use crate::membership::seeds::Applicant;

/// Passes the requests of peers to the node, as long as the node exists.
pub(crate) struct PeerHandler(pub(crate) Weak<ControlPlane>);

impl Handler for PeerHandler {
    fn handle(&self, from: CallOrigin, service: Service, body: Bytes, responder: Responder) {
        let Some(control) = self.0.upgrade() else { return };
        if let Err(error) = control.serve_peer(from, service, body, responder) {
            tracing::warn!(peer = from.node, service, %error, "malformed message");
        }
    }
}

impl ControlPlane {
    fn serve_peer(
        self: Arc<Self>,
        from: CallOrigin,
        service: Service,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        match service {
            rpc::PROBE => {
                responder.send(rpc::json(&self.bootstrap.handle_probe(&rpc::from_json::<Applicant>(&body)?)))
            }
            rpc::BOOTSTRAP_PREPARE => {
                respond_json(responder, self.bootstrap.clone().handle_prepare(rpc::from_json(&body)?))
            }
            rpc::BOOTSTRAP_COMMIT => {
                respond_json(responder, self.bootstrap.clone().handle_bootstrap(rpc::from_json(&body)?))
            }
            rpc::JOIN => respond_json(responder, self.bootstrap.clone().handle_join(rpc::from_json(&body)?)),
            // All other RPC services are restricted to nodes of this node's cluster.
            _ if !from.in_cluster => {
                tracing::debug!(peer = from.node, service, "ignored a call from outside the cluster")
            }
            rpc::ADMIN => respond_json(responder, self.handle_admin(rpc::from_json(&body)?)),
            _ => self.node.serve_peer(from, service, body, responder)?,
        }
        Ok(())
    }
}

fn respond_json<T: serde::Serialize>(
    responder: Responder,
    response: impl Future<Output = T> + Send + 'static,
) {
    task::spawn(async move {
        let body = rpc::json(&response.await);
        responder.send(body);
    });
}
