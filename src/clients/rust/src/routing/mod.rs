//! The endpoints of a client: which ones it may use, and in which order a call tries them.
//!
//! They come from the given URLs and, with discovery, from the verified URLs of the other nodes. A URL with
//! a host name has one endpoint for each address. Only calls start the background work that keeps this
//! knowledge current, so an idle client does nothing.

mod discovery;
mod endpoint;
mod health;
mod names;
mod topology;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::discovery::RefreshSchedule;
pub(crate) use self::endpoint::{Endpoint, Unanswered};
use self::health::PROBE_INTERVAL;
pub(crate) use self::names::{Lookup, Unresolved};
use self::names::{Name, name_in};
use self::topology::Topology;
use crate::{Client, PeerClient};

/// A background probe may take this many hedge delays, if that is longer than `PROBE_INTERVAL`.
const PROBE_HEDGE_DELAYS: u32 = 3;

/// An endpoint that may get an attempt, with its state at the time of the choice.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) endpoint: Arc<Endpoint>,
    /// The cluster id to send to a discovered address. `None` for a given address.
    pub(crate) cluster_id: Option<HeaderValue>,
    pub(crate) is_avoided: bool,
}

/// The choices for one attempt.
#[derive(Debug, Default)]
pub(crate) struct Choices {
    /// The endpoints in order of preference.
    pub(crate) candidates: Vec<Candidate>,
    pub(crate) unresolved: Vec<Unresolved>,
}

/// What the clones of a client know about the nodes.
#[derive(Debug)]
pub(crate) struct Endpoints {
    /// The given URLs, in order of preference.
    given: Vec<Arc<str>>,
    state: Mutex<State>,
    /// Locked during a refresh of the topology.
    refreshing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct State {
    max_connections: usize,
    /// The given URLs, and those of the topology.
    urls: BTreeMap<Arc<str>, UrlEndpoints>,
    names: BTreeMap<Arc<str>, Name>,
    topology: Option<Topology>,
    schedule: RefreshSchedule,
    /// The background probes and lookups. They end when the last clone of the client is dropped.
    tasks: JoinSet<()>,
}

/// The endpoints of one URL.
#[derive(Debug)]
struct UrlEndpoints {
    /// The host, if it needs a lookup. Otherwise the URL has exactly one endpoint.
    name: Option<Arc<str>>,
    is_given: bool,
    endpoints: Vec<Arc<Endpoint>>,
}

impl Endpoints {
    pub(crate) fn new(urls: Vec<String>, peers: &dyn PeerClient, max_connections: usize) -> Self {
        let mut state = State { max_connections, ..State::default() };
        let mut given = Vec::new();
        for url in urls.into_iter().map(Arc::from) {
            if !given.contains(&url) {
                state.add_url(&url, peers).is_given = true;
                given.push(url);
            }
        }
        Self { given, state: Mutex::new(state), refreshing: Arc::default() }
    }

    /// Returns the URL to name in an error that concerns all endpoints.
    pub(crate) fn first_url(&self) -> &str {
        self.given.first().map_or("", |url| url)
    }
}

impl State {
    fn add_url(&mut self, url: &Arc<str>, peers: &dyn PeerClient) -> &mut UrlEndpoints {
        self.urls.entry(url.clone()).or_insert_with(|| {
            let name = peers.resolver().and_then(|_| name_in(url));
            let mut entry = UrlEndpoints { name: name.clone(), is_given: false, endpoints: Vec::new() };
            match name {
                Some(name) => {
                    let addresses = &self.names.entry(name).or_default().addresses;
                    entry.set_addresses(url, addresses, self.max_connections);
                }
                None => entry.endpoints.push(Endpoint::new(url.clone(), None, self.max_connections)),
            }
            entry
        })
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(task);
    }

    /// Appends the usable endpoints of a URL, unless they are among the choices already.
    fn add_choices(&self, url: &Arc<str>, choices: &mut Choices, now: Instant) {
        let Some(entry) = self.urls.get(url) else { return };
        for endpoint in &entry.endpoints {
            let cluster_id = endpoint.cluster_id.lock().clone();
            let is_new = choices.candidates.iter().all(|candidate| candidate.endpoint != *endpoint);
            if is_new && (entry.is_given || cluster_id.is_some()) {
                let is_avoided = endpoint.health.lock().is_avoided(now);
                choices.candidates.push(Candidate { endpoint: endpoint.clone(), cluster_id, is_avoided });
            }
        }

        if entry.is_given
            && entry.endpoints.is_empty()
            && let Some(name) = entry.name.as_ref().and_then(|name| self.names.get(name))
        {
            choices.unresolved.push(name.unresolved(url.clone(), now));
        }
    }
}

impl UrlEndpoints {
    /// Adds and removes endpoints. Those whose address is repeated keep their state and their connections.
    fn set_addresses(&mut self, url: &Arc<str>, addresses: &[IpAddr], max_connections: usize) {
        let mut old = std::mem::take(&mut self.endpoints);
        for &address in addresses {
            self.endpoints.push(match old.iter().position(|known| known.pool.address == Some(address)) {
                Some(position) => old.swap_remove(position),
                None => Endpoint::new(url.clone(), Some(address), max_connections),
            });
        }

        for removed in old {
            removed.pool.close();
        }
    }
}

impl Client {
    /// Returns the choices for an attempt with this key, and starts the background work that is due.
    pub(crate) fn route(&self, key: Option<&[u8]>, now: Instant) -> Choices {
        let mut state = self.shared.endpoints.state.lock();
        self.start_probes_and_lookups(&mut state, now);
        if self.has_discovery {
            self.refresh_topology_if_due(&mut state);
        }

        let mut choices = Choices::default();
        if let Some(topology) = &state.topology {
            for url in topology.urls_in_order(key) {
                state.add_choices(url, &mut choices, now);
            }
        }

        // Keep the given addresses too, because this client may be unable to reach the advertised ones.
        for url in &self.shared.endpoints.given {
            state.add_choices(url, &mut choices, now);
        }
        choices
    }

    /// Probes the avoided endpoints, and looks up the names that have an avoided address or none at all.
    fn start_probes_and_lookups(&self, state: &mut State, now: Instant) {
        let timeout = PROBE_INTERVAL.max(self.hedge_delay * PROBE_HEDGE_DELAYS);
        let (mut to_probe, mut to_look_up) = (Vec::new(), Vec::new());
        for entry in state.urls.values() {
            let mut needs_lookup = entry.endpoints.is_empty();
            for endpoint in &entry.endpoints {
                let mut health = endpoint.health.lock();
                needs_lookup |= health.is_avoided(now);
                if std::mem::take(&mut health.has_new_failure) {
                    state.schedule.hasten();
                }
                if health.start_probe(timeout, now) {
                    let topology = state.topology.as_ref().filter(|_| !entry.is_given);
                    to_probe.push((endpoint.clone(), topology.map(|topology| topology.cluster_id.clone())));
                }
            }
            if needs_lookup {
                to_look_up.extend(entry.name.clone());
            }
        }

        for (endpoint, cluster_id) in to_probe {
            let peers = self.peers.clone();
            state.spawn(async move {
                endpoint.probe(&*peers, cluster_id, now + timeout).await;
                endpoint.health.lock().end_probe(now, timeout);
            });
        }
        for host in to_look_up {
            self.look_up_if_due(state, &host, now);
        }
    }
}
