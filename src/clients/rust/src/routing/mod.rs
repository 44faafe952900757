//! The endpoints of a client: which ones it may use, and in which order a call tries them.
//!
//! They are the configured addresses and, with discovery, the verified addresses of the other nodes. An
//! endpoint that has just failed or been silent is *avoided*: for a few seconds it is the last choice.

mod discovery;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::discovery::RefreshSchedule;
use self::topology::Topology;
use crate::Client;

const AVOIDANCE: Duration = Duration::from_secs(5);

/// An endpoint that may get an attempt.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) url: Arc<str>,
    /// The cluster id that requests to a discovered address send in a header, so that another cluster at
    /// that address refuses them. `None` for a configured address.
    pub(crate) cluster_id: Option<HeaderValue>,
    pub(crate) is_avoided: bool,
}

/// What the clones of a client know about the nodes.
#[derive(Debug)]
pub(crate) struct Endpoints {
    /// The configured addresses, in order of preference.
    given: Vec<Arc<str>>,
    state: Mutex<State>,
    /// Locked during a refresh of the topology.
    refreshing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct State {
    avoided_until: BTreeMap<String, Instant>,
    topology: Option<Topology>,
    /// The discovered addresses that have shown the id of the topology's cluster.
    verified: BTreeSet<Arc<str>>,
    schedule: RefreshSchedule,
}

impl Endpoints {
    pub(crate) fn new(given: Vec<String>) -> Self {
        let given = given.into_iter().map(Arc::from).collect();
        Self { given, state: Mutex::default(), refreshing: Arc::default() }
    }

    /// Makes an endpoint the last choice for a while.
    pub(crate) fn avoid(&self, url: &str) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.avoided_until.retain(|_, until| *until > now);
        state.avoided_until.insert(url.to_owned(), now + AVOIDANCE);
        state.schedule.hasten();
    }

    /// Avoids an endpoint whose connection has failed. Another process may listen there by now, so a
    /// discovered address must be verified again before it is used.
    pub(crate) fn report_broken(&self, url: &str) {
        self.avoid(url);
        self.state.lock().verified.remove(url);
    }

    pub(crate) fn report_response(&self, url: &str) {
        self.state.lock().avoided_until.remove(url);
    }

    fn in_order(&self, key: Option<&[u8]>) -> Vec<Endpoint> {
        let state = self.state.lock();
        let now = Instant::now();
        let endpoint = |url: &Arc<str>, cluster_id| Endpoint {
            url: url.clone(),
            cluster_id,
            is_avoided: state.avoided_until.get(&**url).is_some_and(|until| *until > now),
        };

        let mut endpoints = Vec::new();
        if let Some(topology) = &state.topology {
            for url in topology.urls_in_order(key) {
                if self.given.contains(url) {
                    endpoints.push(endpoint(url, None));
                } else if state.verified.contains(url) {
                    endpoints.push(endpoint(url, Some(topology.cluster_id.clone())));
                }
            }
        }

        // Keep the configured addresses too, because this client may be unable to reach the advertised ones.
        for url in &self.given {
            if endpoints.iter().all(|endpoint| endpoint.url != *url) {
                endpoints.push(endpoint(url, None));
            }
        }
        endpoints
    }
}

impl Client {
    /// Returns the endpoints in the order of preference for a key.
    pub(crate) fn route(&self, key: Option<&[u8]>) -> Vec<Endpoint> {
        if self.has_discovery {
            self.refresh_topology_if_due();
        }
        self.shared.endpoints.in_order(key)
    }
}
