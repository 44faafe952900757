//! Discovery: reads the cluster's topology (its nodes, groups and slots) in the background, so that calls
//! can go to a replica of their key.
//!
//! Another process may listen at an advertised address. So before the client sends its token or any call
//! there, it verifies that the address responds with the id of this cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use hyper::header::HeaderValue;
use tokio::time::{Instant, timeout};

use super::State;
use super::topology::Topology;
use crate::{ApiRequest, Client, PeerClient, after};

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
    pub(super) fn refresh_topology_if_due(&self, state: &mut State) {
        if !state.schedule.is_due() {
            return;
        }
        let Ok(refreshing) = self.shared.endpoints.refreshing.clone().try_lock_owned() else { return };
        state.schedule = RefreshSchedule { last_start: Some(Instant::now()), has_failure: false };

        let client = self.for_background();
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
        let urls: Vec<_> = topology.urls().filter(|url| !endpoints.given.contains(url)).cloned().collect();
        {
            let mut state = endpoints.state.lock();
            state.set_topology(topology, &*self.peers);
            self.start_probes_and_lookups(&mut state, Instant::now());
        }

        join_all(urls.iter().map(|url| self.verify(url, &cluster_id))).await;
    }

    /// Probes the unverified addresses of a discovered URL, after the lookup of its name.
    async fn verify(&self, url: &Arc<str>, cluster_id: &HeaderValue) {
        let state = &self.shared.endpoints.state;
        let lookup = {
            let state = state.lock();
            let name = state.urls.get(url).and_then(|entry| entry.name.as_ref());
            name.and_then(|name| state.names.get(name)?.in_flight())
        };
        if let Some(lookup) = lookup {
            // If the lookup takes longer, the next refresh verifies its addresses.
            let _ = timeout(VERIFY_TIMEOUT, lookup.ended()).await;
        }

        // An avoided address is left to the background probes, which verify it too.
        let mut endpoints =
            state.lock().urls.get(url).map(|entry| entry.endpoints.clone()).unwrap_or_default();
        endpoints.retain(|endpoint| endpoint.cluster_id.lock().is_none());
        endpoints.retain(|endpoint| !endpoint.health.lock().is_avoided(Instant::now()));

        let deadline = after(VERIFY_TIMEOUT);
        let probes =
            endpoints.iter().map(|endpoint| endpoint.probe(&*self.peers, Some(cluster_id.clone()), deadline));
        join_all(probes).await;
    }
}

impl State {
    /// Replaces the discovered URLs. One that stays in the same cluster keeps its state.
    fn set_topology(&mut self, topology: Topology, peers: &dyn PeerClient) {
        let is_same_cluster = self.topology.as_ref().is_some_and(|old| old.cluster_id == topology.cluster_id);
        self.urls.retain(|url, entry| {
            entry.is_given || (is_same_cluster && topology.urls().any(|listed| listed == url))
        });
        self.names.retain(|name, _| self.urls.values().any(|entry| entry.name.as_ref() == Some(name)));

        for url in topology.urls() {
            self.add_url(url, peers);
        }
        self.topology = Some(topology);
    }
}
