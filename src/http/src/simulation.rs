//! Requests to a node in the same process, for simulations: without sockets.

use std::fmt;
use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::{Request, Response};
use tower::ServiceExt;

use crate::{App, router};
use crate::handlers::metrics;
use quorate_client::{AnswerBody, PeerClient, PeerError};
use quorate_node::Node;

/// Sends every request to this node.
pub struct NodeInProcess(Router);

impl fmt::Debug for NodeInProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeInProcess")
    }
}

impl NodeInProcess {
    /// Creates it for a node that has started.
    pub fn new(node: Node) -> Self {
        Self(router(App { node, metrics: Arc::new(metrics::HttpMetrics::default()) }))
    }
}

impl PeerClient for NodeInProcess {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<AnswerBody>, PeerError>> {
        let answer = self.0.clone().oneshot(request.map(Body::from));
        Box::pin(async {
            let answer = answer.await.unwrap_or_else(|never| match never {});
            Ok(answer.map(|body| body.map_err(io::Error::other).boxed_unsync()))
        })
    }
}
