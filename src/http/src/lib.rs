//! The HTTP JSON API and the web console.
//!
//! Pass a listener and a [`quorate_node::Starting`] to [`serve`]. The server reports the startup progress
//! until the node has started, and then serves the whole API. [`openapi()`] returns the OpenAPI document, and
//! [`ENDPOINTS`] lists the permission that each endpoint requires.
//!
//! Every request gets a response in the documented format (errors are RFC 9457 problem details), nothing
//! panics, and bodies, headers and connections have named [`limits`]. A request that is rejected here never
//! reached the node, so its outcome is `not_applied`.
//!
//! Handlers parse requests, call the [`quorate_node::Node`] and encode responses. They contain no cache logic
//! and know nothing of Raft.

#![forbid(unsafe_code)]

mod body;
mod collections;
mod console;
mod etag;
mod fields;
mod handlers;
mod key_request;
pub mod limits;
mod listener;
mod middleware;
mod openapi;
mod path;
mod problem;
mod query;
mod request_options;
mod response;
#[cfg(feature = "simulation")]
mod simulation;
mod ttl;
mod value;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, delete, get, post, put};
pub use listener::{serve, serve_with_grace_period};
pub use middleware::auth::{ENDPOINTS, Endpoint, RouteAccess};
pub use openapi::openapi;
use quorate_common::error::{Error, ErrorKind};
use quorate_node::{Node, Starting};
pub use response::{entry_json, write_exported};
pub use value::json_value;

#[cfg(feature = "simulation")]
pub use self::simulation::NodeInProcess;
use crate::problem::ApiError;

/// Handler state while the node is starting.
#[derive(Debug, Clone)]
struct StartupState {
    starting: Starting,
}

/// Handler state once the node has started.
#[derive(Debug, Clone)]
struct AppState {
    node: Node,
    metrics: Arc<handlers::metrics::HttpMetrics>,
}

impl AppState {
    fn value_bytes_max(&self) -> usize {
        self.node.config().value_max
    }

    fn body_bytes_max(&self) -> usize {
        crate::limits::body_bytes_max(self.value_bytes_max())
    }
}

/// Keys come from the undecoded path. An empty key is routed so that its handler can reject it.
fn router(app: AppState) -> Router {
    let routes = routes();
    let guarded = match app.node.authenticator().is_enabled() {
        true => routes.layer(from_fn_with_state(app.clone(), middleware::auth::middleware)),
        false => routes,
    };
    guarded.with_state(app)
}

fn routes() -> Router<AppState> {
    let entry = || {
        get(handlers::kv::get).put(handlers::kv::put).patch(handlers::kv::patch).delete(handlers::kv::delete)
    };
    let bytes = || get(handlers::raw::get).put(handlers::raw::put).delete(handlers::kv::delete);
    Routes::default()
        .route("/v1/kv/{ns}", get(handlers::kv::scan))
        .route("/v1/kv/{ns}/", entry())
        .route("/v1/kv/{ns}/{*key}", entry())
        .route("/v1/raw/{ns}/", bytes())
        .route("/v1/raw/{ns}/{*key}", bytes())
        .route("/v1/watch/{ns}", get(handlers::watch::watch))
        .route("/v1/mirror/{ns}", get(handlers::mirror::show).post(handlers::mirror::merge))
        .route("/v1/mirror/{ns}/states", post(handlers::mirror::states))
        .route("/v1/backup", post(handlers::backup::backup))
        .route(
            "/v1/backup/schedule",
            get(handlers::backup::show).put(handlers::backup::set).delete(handlers::backup::delete),
        )
        .route("/v1/import/{ns}", post(handlers::backup::import))
        .route(
            "/v1/locks/{ns}/{name}",
            get(handlers::locks::get).put(handlers::locks::put).delete(handlers::locks::delete),
        )
        .route("/v1/invalidate", post(handlers::invalidate::post))
        .route("/v1/batch", post(handlers::batch::batch))
        .route("/v1/txn", post(handlers::txn::txn))
        .route("/v1/redis", post(handlers::redis::single))
        .route("/v1/redis/pipeline", post(handlers::redis::pipeline))
        .route("/v1/redis/multi-exec", post(handlers::redis::transaction))
        .route("/v1/namespaces", get(handlers::namespaces::list))
        .route(
            "/v1/namespaces/{ns}",
            get(handlers::namespaces::show)
                .put(handlers::namespaces::put)
                .delete(handlers::namespaces::delete),
        )
        .route("/v1/tokens", get(handlers::tokens::list).post(handlers::tokens::create))
        .route("/v1/tokens/{id}", get(handlers::tokens::show).delete(handlers::tokens::delete))
        .route("/v1/cluster", get(handlers::cluster::show))
        .route("/v1/cluster/init", post(handlers::cluster::init))
        .route("/v1/cluster/history", get(handlers::cluster::history))
        .route("/v1/cluster/members", get(handlers::cluster::members).post(handlers::cluster::add_member))
        .route(
            "/v1/cluster/members/{node}",
            put(handlers::cluster::drain_member).delete(handlers::cluster::remove_member),
        )
        .route(
            "/v1/cluster/rebalance",
            get(handlers::cluster::rebalancing).put(handlers::cluster::pause_rebalancing),
        )
        .route("/v1/cluster/slots", post(handlers::groups::move_slots))
        .route("/v1/cluster/groups", get(handlers::groups::list).post(handlers::groups::add_groups))
        .route(
            "/v1/cluster/groups/{group}",
            get(handlers::groups::show).delete(handlers::groups::remove_group),
        )
        .route("/v1/cluster/groups/{group}/voters", post(handlers::groups::add_voter))
        .route("/v1/cluster/groups/{group}/voters/{node}", delete(handlers::groups::remove_voter))
        .route("/v1/cluster/groups/{group}/learners", post(handlers::groups::add_learner))
        .route("/v1/cluster/groups/{group}/learners/{node}", delete(handlers::groups::remove_learner))
        .route("/v1/cluster/groups/{group}/leader", put(handlers::groups::transfer_leader))
        .route("/v1/cluster/groups/{group}/snapshot", post(handlers::groups::snapshot))
        .route("/v1/operations", get(handlers::operations::list))
        .route("/v1/operations/{id}", get(handlers::operations::show).delete(handlers::operations::cancel))
        .route("/v1/slow", get(handlers::logs::show_slow))
        .route("/v1/log", get(handlers::logs::show_filter).put(handlers::logs::change_filter))
        .route("/livez", get(handlers::health::livez))
        .route("/readyz", get(handlers::health::readyz))
        .route("/metrics", get(handlers::metrics::show))
        .route("/v1/openapi.json", get(openapi::show))
        .router()
        .merge(console::routes())
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
}

/// Builds the router used during startup. It serves the health checks, the OpenAPI document and the console,
/// and rejects everything else.
fn startup_router(state: StartupState) -> Router {
    Router::new()
        .route("/livez", get(handlers::health::livez))
        .route("/readyz", get(handlers::health::readyz_starting))
        .route("/v1/openapi.json", get(openapi::show))
        .merge(console::routes())
        .fallback(handlers::health::starting)
        .with_state(state)
}

async fn unknown_path() -> ApiError {
    Error::not_applied(ErrorKind::NotFound, "unknown path").into()
}

async fn unknown_method() -> ApiError {
    Error::not_applied(ErrorKind::MethodNotAllowed, "method not allowed for this path; see the Allow header")
        .into()
}

/// A router that accepts only documented paths. The check is a debug assertion, so in tests a node with an
/// undocumented path fails to start.
#[derive(Debug, Default)]
struct Routes(Router<AppState>);

impl Routes {
    /// Adds a path.
    ///
    /// # Panics
    /// Panics if the path is not described, in builds with debug assertions.
    fn route(self, path: &'static str, on: MethodRouter<AppState>) -> Self {
        debug_assert!(openapi::describes(path), "{path} is not described in openapi/paths");
        Self(self.0.route(path, on))
    }

    fn router(self) -> Router<AppState> {
        self.0
    }
}
