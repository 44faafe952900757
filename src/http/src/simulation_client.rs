//! An in-process HTTP client for simulations, which calls the router without a socket.

use std::sync::Arc;
use std::{fmt, io};

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::{Request, Response};
use quorate_client::{PeerClient, PeerError, ResponseBody};
use quorate_cluster::ClusterNode;
use tower::ServiceExt as _;

use crate::{AppState, router};

/// An HTTP client that sends every request to one node in the same process.
pub struct NodeInProcess(Router);

impl fmt::Debug for NodeInProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeInProcess")
    }
}

impl NodeInProcess {
    /// Creates a client for a started node.
    pub fn new(node: ClusterNode) -> Self {
        Self(router(AppState { node, metrics: Arc::default() }))
    }
}

impl PeerClient for NodeInProcess {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        let response = self.0.clone().oneshot(request.map(Body::from));
        Box::pin(async {
            let response = response.await.unwrap_or_else(|never| match never {});
            Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
        })
    }
}
