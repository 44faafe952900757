//! The HTTP JSON API and the web console.
//!
//! Pass a listener and a [`quorate_cluster::Starting`] to [`serve`]. The server reports the startup progress
//! until the node has started, and then serves the whole API. [`openapi()`] returns the OpenAPI document, and
//! [`ENDPOINTS`] lists the permission that each endpoint requires.
//!
//! Every request gets a response in the documented format (errors are RFC 9457 problem details), nothing
//! panics, and bodies, headers and connections have named [`limits`]. A request that is rejected here never
//! reached the node, so its outcome is `not_applied`.
//!
//! Handlers parse requests, call the [`quorate_cluster::ClusterNode`] and encode responses. They contain no
//! cache logic and know nothing of Raft.

#![forbid(unsafe_code)]

mod collections;
mod console;
mod etag;
mod fill_lease;
mod handlers;
mod idempotency;
mod key_path;
mod key_request;
pub mod limits;
mod listener;
mod metrics;
mod middleware;
mod name_resolution;
mod openapi;
mod problem;
mod query_string;
mod request_body;
mod response;
#[cfg(feature = "simulation")]
mod simulation_client;
mod ttl;
mod value_encoding;
mod write_request;

use std::sync::Arc;

use axum::Router;
use axum::http::Uri;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::{MethodRouter, delete, get, post, put};
use quorate_cluster::{ClusterNode, Starting};
use quorate_common::error::{Error, ErrorKind};

use crate::handlers::{
    backup, batch, cluster, groups, health, invalidate, key_stats, kv, locks, logs, mirror, namespaces,
    operations, raw, redis, tokens, txn, watch,
};
use crate::name_resolution::Namespaced;
use crate::problem::ApiError;

pub use listener::{ServedRoutes, serve, serve_with_grace_period};
pub use middleware::auth::{ENDPOINTS, Endpoint, RouteAccess};
pub use openapi::openapi;
pub use response::{entry_json, write_exported};
pub use value_encoding::json_value;

#[cfg(feature = "simulation")]
pub use self::simulation_client::NodeInProcess;

/// Handler state once the node has started.
#[derive(Debug, Clone)]
struct AppState {
    node: ClusterNode,
    metrics: Arc<metrics::HttpMetrics>,
}

impl AppState {
    fn value_bytes_max(&self) -> usize {
        self.node.config().value_max
    }

    fn body_bytes_max(&self) -> usize {
        self.value_body_bytes_max().min(crate::limits::BODY_BYTES_MAX)
    }

    fn value_body_bytes_max(&self) -> usize {
        crate::limits::value_body_bytes_max(self.value_bytes_max())
    }
}

/// Builds the API router. Keys come from the undecoded path.
fn router(app: AppState) -> Router {
    routes().layer(from_fn_with_state(app.clone(), middleware::auth::middleware)).with_state(app)
}

fn routes() -> Router<AppState> {
    let entry = || {
        get(Namespaced(kv::get))
            .put(Namespaced(kv::put))
            .patch(Namespaced(kv::patch))
            .delete(Namespaced(kv::delete))
    };
    let bytes = || get(Namespaced(raw::get)).put(Namespaced(raw::put)).delete(Namespaced(kv::delete));
    Routes::default()
        .route("/v1/kv/{ns}", get(Namespaced(kv::scan)))
        .route("/v1/kv/{ns}/", entry().layer(map_response(key_path::vary_by_key)))
        .route("/v1/kv/{ns}/{*key}", entry())
        .route("/v1/raw/{ns}/", bytes().layer(map_response(key_path::vary_by_key)))
        .route("/v1/raw/{ns}/{*key}", bytes())
        .route("/v1/watch/{ns}", get(Namespaced(watch::watch)))
        .route("/v1/mirror/{ns}", get(Namespaced(mirror::show)).post(Namespaced(mirror::merge)))
        .route("/v1/mirror/{ns}/states", post(Namespaced(mirror::states)))
        .route("/v1/backup", post(backup::backup))
        .route("/v1/backup/schedule", get(backup::show).put(backup::set).delete(backup::delete))
        .route("/v1/import/{ns}", post(Namespaced(backup::import)))
        .route("/v1/import/{ns}/chunks", post(Namespaced(backup::import_chunk)))
        .route("/v1/import/{ns}/functions", post(Namespaced(backup::import_functions)))
        .route(
            "/v1/locks/{ns}/{name}",
            get(Namespaced(locks::get)).put(Namespaced(locks::put)).delete(Namespaced(locks::delete)),
        )
        .route("/v1/invalidate", post(Namespaced(invalidate::post)))
        .route("/v1/batch", post(batch::batch))
        .route("/v1/txn", post(Namespaced(txn::txn)))
        .route("/v1/redis", post(redis::single))
        .route("/v1/redis/pipeline", post(redis::pipeline))
        .route("/v1/redis/multi-exec", post(redis::transaction))
        .route("/v1/namespaces", get(namespaces::list))
        .route(
            "/v1/namespaces/{ns}",
            get(namespaces::show).put(namespaces::put).patch(namespaces::patch).delete(namespaces::delete),
        )
        .route("/v1/tokens", get(tokens::list).post(tokens::create))
        .route("/v1/tokens/{id}", get(tokens::show).delete(tokens::delete))
        .route("/v1/cluster", get(cluster::show))
        .route("/v1/cluster/init", post(cluster::init))
        .route("/v1/cluster/history", get(cluster::history))
        .route("/v1/cluster/events", get(cluster::events))
        .route("/v1/cluster/config", get(cluster::settings).patch(cluster::change_settings))
        .route("/v1/cluster/verify", post(cluster::verify))
        .route("/v1/cluster/hot-keys", get(key_stats::hot_keys))
        .route("/v1/cluster/big-keys", get(key_stats::big_keys))
        .route("/v1/cluster/nodes", get(cluster::nodes).post(cluster::add_node))
        .route(
            "/v1/cluster/nodes/{node}",
            get(cluster::node).put(cluster::drain_node).delete(cluster::remove_node),
        )
        .route("/v1/cluster/rebalance", get(cluster::rebalancing).put(cluster::configure_rebalancing))
        .route("/v1/cluster/merge", post(groups::merge_groups))
        .route("/v1/cluster/slots", post(groups::move_slots))
        .route("/v1/cluster/groups", get(groups::list).post(groups::add_groups))
        .route("/v1/cluster/groups/{group}", get(groups::show).delete(groups::remove_group))
        .route("/v1/cluster/groups/{group}/voters", get(groups::voters).post(groups::add_voter))
        .route("/v1/cluster/groups/{group}/placement", delete(groups::place_automatically))
        .route("/v1/cluster/groups/{group}/voters/{node}", delete(groups::remove_voter))
        .route("/v1/cluster/groups/{group}/learners", post(groups::add_learner))
        .route("/v1/cluster/groups/{group}/learners/{node}", delete(groups::remove_learner))
        .route("/v1/cluster/groups/{group}/leader", put(groups::transfer_leader))
        .route("/v1/cluster/groups/{group}/snapshot", post(groups::snapshot))
        .route("/v1/operations", get(operations::list))
        .route("/v1/operations/{id}", get(operations::show).delete(operations::cancel))
        .route("/v1/cluster/slow", get(logs::show_cluster_slow))
        .route("/v1/slow", get(logs::show_slow))
        .route("/v1/log", get(logs::show_filter).put(logs::change_filter))
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz))
        .route("/metrics", get(handlers::metrics::show))
        .route("/v1/openapi.json", get(openapi::show))
        .router()
        .merge(console::routes())
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
}

/// Builds the router used during startup. It serves the health checks, the OpenAPI document and the console,
/// and rejects everything else.
fn startup_router(starting: Starting) -> Router {
    Router::new()
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz_starting))
        .route("/v1/openapi.json", get(openapi::show))
        .merge(console::routes())
        .fallback(health::starting)
        .with_state(starting)
}

async fn unknown_path(uri: Uri) -> ApiError {
    key_path::explain_namespaces(Error::not_applied(ErrorKind::NotFound, "unknown path"), uri.path()).into()
}

async fn unknown_method(uri: Uri) -> ApiError {
    let detail = "method not allowed for this path; see the Allow header";
    key_path::explain_namespaces(Error::not_applied(ErrorKind::MethodNotAllowed, detail), uri.path()).into()
}

/// A router that accepts only documented paths. The check is a debug assertion, so in tests a node with an
/// undocumented path fails to start.
#[derive(Debug, Default)]
struct Routes(Router<AppState>);

impl Routes {
    /// Adds a path, whose handlers receive only the inputs that are documented for them.
    ///
    /// # Panics
    /// Panics if the path is not described, in builds with debug assertions.
    fn route(self, path: &'static str, on: MethodRouter<AppState>) -> Self {
        let inputs = openapi::route_inputs(path);
        debug_assert!(inputs.is_some(), "{path} is not described in openapi/paths");
        Self(self.0.route(path, on.route_layer(from_fn_with_state(inputs, middleware::inputs::middleware))))
    }

    fn router(self) -> Router<AppState> {
        self.0
    }
}
