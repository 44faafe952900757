//! Discovery: reads the cluster's topology (its nodes, groups and slots) in the background, so that calls
//! can go to a replica of their key.
//!
//! Another process may listen at an advertised address. So before the client sends its token or any call
//! there, it verifies that the address responds with the id of this cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::header::HeaderValue;
use tokio::time::{Instant, timeout};

use super::topology::Topology;
use crate::{ApiRequest, Client, headers};

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(1);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// Decides when the topology is read again.
#[derive(Debug, Default)]
pub(super) struct RefreshSchedule {
    last_start: Option<Instant>,
    /// Whether an endpoint has failed or been silent since `last_start`.
    has_failure: bool,
}

impl RefreshSchedule {
    pub(super) fn hasten(&mut self) {
        self.has_failure = true;
    }

    fn is_due(&self) -> bool {
        let interval = if self.has_failure { REFRESH_INTERVAL_AFTER_FAILURE } else { REFRESH_INTERVAL };
        self.last_start.is_none_or(|start| start.elapsed() >= interval)
    }
}

impl Client {
    pub(super) fn refresh_topology_if_due(&self) {
        let endpoints = &self.shared.endpoints;
        let mut state = endpoints.state.lock();
        if !state.schedule.is_due() {
            return;
        }
        let Ok(refreshing) = endpoints.refreshing.clone().try_lock_owned() else { return };
        state.schedule = RefreshSchedule { last_start: Some(Instant::now()), has_failure: false };
        drop(state);

        let client = self.clone();
        tokio::spawn(async move {
            client.refresh_topology().await;
            drop(refreshing);
        });
    }

    async fn refresh_topology(&self) {
        let endpoints = &self.shared.endpoints;

        // If any configured address uses TLS, discovered ones without it are ignored, to protect the token.
        let needs_tls = endpoints.given.iter().any(|url| url.starts_with("https:"));
        let topology = match self.call_json(&ApiRequest::new(Method::GET, "/v1/topology").hedged()).await {
            Ok(received) => Topology::new(received, needs_tls),
            Err(error) => return tracing::debug!(%error, "the topology could not be read"),
        };
        let Some(topology) = topology else {
            return tracing::debug!("the topology has an invalid cluster id");
        };

        let cluster_id = topology.cluster_id.clone();
        let mut unverified: Vec<_> = topology.urls().cloned().collect();
        {
            let mut state = endpoints.state.lock();
            let is_same_cluster = state.topology.as_ref().is_some_and(|old| old.cluster_id == cluster_id);
            state.verified.retain(|url| is_same_cluster && unverified.contains(url));
            unverified.retain(|url| !state.verified.contains(url) && !endpoints.given.contains(url));
            state.topology = Some(topology);
        }

        join_all(unverified.into_iter().map(|url| self.verify(url, &cluster_id))).await;
    }

    /// Marks a discovered address as verified if its response has the cluster's id. The request has no
    /// token, because the address is not trusted yet.
    async fn verify(&self, url: Arc<str>, cluster_id: &HeaderValue) {
        let read_id = async {
            let request = ApiRequest::new(Method::GET, "/readyz").to_http(&url, VERIFY_TIMEOUT).ok()?;
            let (mut head, mut body) = self.peers.send(request).await.ok()?.into_parts();
            // The connection returns to the pool only after the body has been read.
            while let Some(Ok(_)) = body.frame().await {}
            head.headers.remove(headers::CLUSTER_ID)
        };

        if timeout(VERIFY_TIMEOUT, read_id).await.is_ok_and(|shown| shown.as_ref() == Some(cluster_id)) {
            self.shared.endpoints.state.lock().verified.insert(url);
        }
    }
}
