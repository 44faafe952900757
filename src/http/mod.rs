//! The HTTP JSON API. It parses requests, calls the node and writes the answers. It holds no logic and never
//! names openraft.
//!
//! [`crate::node::Node`] makes all decisions. Guarantees: every request gets an answer of the documented form
//! (errors are RFC 9457 problems), nothing panics, and no body, head or connection takes more than its named
//! limit. A request that is refused here never reached the node, so its outcome is `not_applied`.
//!
//! | Part | Files |
//! |---|---|
//! | Connections | `listen`, `linger`, `memory` |
//! | Every request | `track` (request id, problems, metrics), `browsers`, `guard` (tokens), `request_id`, `problem`, `metrics` |
//! | Parsing | `path`, `query`, `duration`, `ttl`, `etag`, `body`, `fields`, `value` |
//! | Data | `call`, `answer`, `backup`, `kv`, `raw`, `fill`, `once`, `scan`, `batch`, `txn`, `invalidate`, `locks`, `redis` |
//! | Cluster | `cluster`, `groups`, `operations`, `tokens`, `health`, `log`, `slow` |
//! | Description | `routes`, `openapi` |
//! | For people | `console` |

mod answer;
mod backup;
mod batch;
mod body;
mod browsers;
mod call;
mod cluster;
mod console;
mod duration;
mod etag;
mod fields;
mod fill;
mod groups;
mod guard;
mod health;
mod invalidate;
mod kv;
mod linger;
mod listen;
mod locks;
mod log;
mod memory;
mod metrics;
mod mirror;
mod namespaces;
mod once;
mod openapi;
mod operations;
mod parts;
mod path;
mod problem;
mod query;
mod raw;
mod redis;
mod request_id;
mod routes;
mod scan;
#[cfg(feature = "simulation")]
mod simulation;
mod slow;
mod tokens;
mod track;
mod ttl;
mod txn;
mod value;
mod watch;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{delete, get, post, put};

pub(crate) use answer::{entry_json, write_exported};
pub use guard::{ENDPOINTS, Endpoint, RouteAccess};
pub use listen::{serve, serve_within};
pub use openapi::openapi;
pub(crate) use value::json_value;

#[cfg(feature = "simulation")]
pub use self::simulation::NodeInProcess;
use crate::error::{Error, ErrorKind};
use crate::node::{Node, Starting};
use routes::Routes;

/// The state of the handlers while the node is still starting.
#[derive(Debug, Clone)]
struct Before {
    starting: Starting,
}

/// The state of the handlers once the node has started.
#[derive(Debug, Clone)]
struct App {
    node: Node,
    metrics: Arc<metrics::HttpMetrics>,
}

impl App {
    /// Returns the length of the longest accepted value, in bytes.
    fn value_bytes_max(&self) -> usize {
        self.node.config().value_max
    }

    /// Returns the length of the longest accepted body, in bytes.
    fn body_bytes_max(&self) -> usize {
        crate::limits::body_bytes_max(self.value_bytes_max())
    }
}

/// Returns the router for all paths of the API. Keys are taken from the undecoded path. An empty key also has
/// a path, and its handler refuses it.
fn router(app: App) -> Router {
    let routes = routes();
    let guarded = match app.node.gate().is_on() {
        true => routes.layer(from_fn_with_state(app.clone(), guard::guard)),
        false => routes,
    };
    guarded.with_state(app)
}

fn routes() -> Router<App> {
    let entry = || get(kv::get).put(kv::put).patch(kv::patch).delete(kv::delete);
    let bytes = || get(raw::get).put(raw::put).delete(kv::delete);
    Routes::default()
        .route("/v1/kv/{ns}", get(kv::scan))
        .route("/v1/kv/{ns}/", entry())
        .route("/v1/kv/{ns}/{*key}", entry())
        .route("/v1/raw/{ns}/", bytes())
        .route("/v1/raw/{ns}/{*key}", bytes())
        .route("/v1/watch/{ns}", get(watch::watch))
        .route("/v1/mirror/{ns}", get(mirror::show).post(mirror::merge))
        .route("/v1/mirror/{ns}/states", post(mirror::states))
        .route("/v1/backup", post(backup::backup))
        .route("/v1/backup/schedule", get(backup::show).put(backup::set).delete(backup::delete))
        .route("/v1/import/{ns}", post(backup::import))
        .route("/v1/locks/{ns}/{name}", get(locks::get).put(locks::put).delete(locks::delete))
        .route("/v1/invalidate", post(invalidate::post))
        .route("/v1/batch", post(batch::batch))
        .route("/v1/txn", post(txn::txn))
        .route("/v1/redis", post(redis::one))
        .route("/v1/redis/pipeline", post(redis::pipeline))
        .route("/v1/redis/multi-exec", post(redis::transaction))
        .route("/v1/namespaces", get(namespaces::list))
        .route("/v1/namespaces/{ns}", get(namespaces::show).put(namespaces::put).delete(namespaces::delete))
        .route("/v1/tokens", get(tokens::list).post(tokens::create))
        .route("/v1/tokens/{id}", get(tokens::show).delete(tokens::delete))
        .route("/v1/cluster", get(cluster::show))
        .route("/v1/cluster/init", post(cluster::init))
        .route("/v1/cluster/history", get(cluster::history))
        .route("/v1/cluster/members", get(cluster::members).post(cluster::add_member))
        .route("/v1/cluster/members/{node}", put(cluster::drain_member).delete(cluster::remove_member))
        .route("/v1/cluster/rebalance", get(cluster::rebalancing).put(cluster::pause_rebalancing))
        .route("/v1/cluster/slots", post(groups::move_slots))
        .route("/v1/cluster/groups", get(groups::list).post(groups::add_groups))
        .route("/v1/cluster/groups/{group}", get(groups::show).delete(groups::remove_group))
        .route("/v1/cluster/groups/{group}/voters", post(groups::add_voter))
        .route("/v1/cluster/groups/{group}/voters/{node}", delete(groups::remove_voter))
        .route("/v1/cluster/groups/{group}/learners", post(groups::add_learner))
        .route("/v1/cluster/groups/{group}/learners/{node}", delete(groups::remove_learner))
        .route("/v1/cluster/groups/{group}/leader", put(groups::transfer_leader))
        .route("/v1/cluster/groups/{group}/snapshot", post(groups::snapshot))
        .route("/v1/operations", get(operations::list))
        .route("/v1/operations/{id}", get(operations::show).delete(operations::cancel))
        .route("/v1/slow", get(slow::show))
        .route("/v1/log", get(log::show).put(log::change))
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz))
        .route("/metrics", get(metrics::show))
        .route("/v1/openapi.json", get(openapi::show))
        .router()
        .merge(console::routes())
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
}

/// Returns the router for a node that is still starting. It serves the health checks, the API description and
/// the console, and refuses everything else.
fn router_before(before: Before) -> Router {
    Router::new()
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz_before))
        .route("/v1/openapi.json", get(openapi::show))
        .merge(console::routes())
        .fallback(health::starting)
        .with_state(before)
}

async fn unknown_path() -> Error {
    Error::not_applied(ErrorKind::NotFound, "nothing is served at this path")
}

async fn unknown_method() -> Error {
    Error::not_applied(
        ErrorKind::MethodNotAllowed,
        "this path does not take this method; see the Allow header",
    )
}
