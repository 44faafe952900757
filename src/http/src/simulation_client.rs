//! An in-process HTTP client for simulations, which calls the router without a socket.

use std::sync::Arc;
use std::{fmt, io};

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::{Request, Response};
use quorate_client::simulation::{self, Sources};
use quorate_client::{PeerClient, PeerError, ResponseBody};
use quorate_cluster::ClusterNode;
use quorate_runtime::{clock, random};

use crate::AppState;
use crate::metrics::HttpMetrics;
use crate::middleware::InstrumentedRouter;
use crate::router::router;

/// An HTTP client that sends every request to one node in the same process.
pub struct NodeInProcess(InstrumentedRouter);

impl fmt::Debug for NodeInProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeInProcess")
    }
}

impl NodeInProcess {
    /// Creates a client for a started node. Every simulated [`quorate_client::Client`] has this transport, so
    /// this also gives those the clocks and the random numbers of the simulated machine.
    pub fn new(node: ClusterNode) -> Self {
        let wall_ms = || clock::wall_ms().as_ms();
        simulation::install(Sources { boot_ns: clock::boot_ns, wall_ms, random_bits: random::bits64 });

        let metrics = Arc::<HttpMetrics>::default();
        let router = router(AppState { node: node.clone(), metrics: metrics.clone() });
        Self(InstrumentedRouter { router, metrics, node: Some(node), allowed_hosts: None })
    }
}

impl PeerClient for NodeInProcess {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        Box::pin(async {
            let response = self.0.handle(request.map(Body::from), None).await;
            Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
        })
    }
}
