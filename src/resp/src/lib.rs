//! The Redis protocol: parses requests, calls the node, and writes answers. This module has no cluster logic
//! and never names openraft.
//!
//! [`quorate_node::Node`] makes every decision. Guarantees: whatever a client sends, it gets its answers in
//! the order of its requests and in the words of Redis 7.0. Nothing panics, and no connection takes more than
//! its named limits. An error that begins with `UNKNOWN` means that a write may have happened. Any other
//! error means that it did not.
//!
//! | Part | Files |
//! |---|---|
//! | Connections | `listen`, `connection`, `clients` |
//! | Parsing and encoding | `parse`, `encode`, `value` |
//! | What commands mean | `data`, `plan` (pure) |
//! | Access control | `guard` |
//! | Carrying out commands | `table`, `facts`, `run`, `route`, `transaction`, `keyspace`, `outcome`, `errors` |
//! | The state of a connection | `session` |
//! | What connections hear | `hub` (messages), `tracker`, `tracking` (changes of the keys they keep) |
//! | Commands about the server | `server` |
//! | Scripts | `script` |
//! | Commands that came over HTTP | `json` |
//! | Metrics | `metrics` |

#[cfg(test)]
mod command_docs;
mod lua;
mod blocking;
mod clients;
mod connection;
mod command_info;
mod acl;
mod pubsub;
mod json;
mod keyspace;
mod listener;
mod metrics;
mod reply;
mod redirect;
mod executor;
mod scripting;
mod server;
mod session;
mod command_table;
mod tracking;
mod transaction;

use std::sync::Arc;

pub use command_info::changed_keys;
pub use session::Face;

use quorate_common::config::Config;
use quorate_node::{Node, Starting};
use clients::Clients;
use pubsub::Hub;
use metrics::RespMetrics;
use redirect::KnownTopology;
use scripting::Scripts;
use tokio::time::Instant;
use tracking::Tracker;

/// The Redis protocol of one node. All its listeners and clones share one state and one set of metrics.
#[derive(Debug, Clone)]
pub struct Resp {
    shared: Arc<RespShared>,
}

/// The state that all connections share.
#[derive(Debug)]
struct RespShared {
    starting: Starting,
    config: Config,
    metrics: RespMetrics,
    plain: Clients,
    cluster: Clients,
    routes: KnownTopology,
    scripts: Arc<Scripts>,
    hub: Arc<Hub>,
    tracker: Arc<Tracker>,
    since: Instant,
}

impl Resp {
    /// Creates the Redis protocol of `node`, which may still be starting. Until the node has started, every
    /// command is answered with `LOADING`.
    pub fn new(config: Config, node: impl Into<Starting>) -> Self {
        let starting: Starting = node.into();
        let memory = starting.client_memory().clone();
        let shared = RespShared {
            starting,
            config,
            metrics: RespMetrics::new(),
            plain: Clients::new(memory.clone()),
            cluster: Clients::new(memory.clone()),
            routes: KnownTopology::default(),
            scripts: Arc::default(),
            hub: Arc::new(Hub::new(&memory)),
            tracker: Arc::new(Tracker::new(&memory)),
            since: Instant::now(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Lets a node show the metrics of this protocol, and carry out commands that came another way.
    pub fn join(&self, node: &Node) {
        let resp = self.clone();
        node.expose(move || resp.metrics());
        node.serve_redis(Arc::new(self.clone()));
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        self.shared.metrics.text()
    }
}

impl RespShared {
    fn node(&self) -> Option<&Node> {
        self.starting.node()
    }

    /// Returns the connections of a listener.
    fn clients(&self, face: Face) -> &Clients {
        match face {
            Face::Plain => &self.plain,
            Face::Cluster => &self.cluster,
        }
    }
}
