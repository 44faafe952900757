//! The HTTP JSON API and the web console.
//!
//! Pass a listener and a [`quorate_cluster::Starting`] to [`serve`]. The server reports the startup progress
//! until the node has started, and then serves the whole API. [`openapi()`] returns the OpenAPI document, and
//! [`routes`] lists the routes with the permission that each requires.
//!
//! Every request gets a response in the documented format (errors are RFC 9457 problem details), nothing
//! panics, and bodies, headers and connections have named [`limits`]. A request that is rejected here never
//! reached the node, so its outcome is `not_applied`.
//!
//! Handlers parse requests, call the [`quorate_cluster::ClusterNode`] and encode responses. They contain no
//! cache logic and know nothing of Raft.

#![forbid(unsafe_code)]

mod audit;
mod collections;
mod console;
mod etag;
mod extract;
mod fence;
mod fill_lease;
mod handlers;
mod header_map;
mod idempotency;
mod json_line;
mod json_object;
mod key_path;
mod key_request;
pub mod limits;
mod listener;
mod metrics;
mod middleware;
#[cfg(test)]
mod openapi;
mod problem;
mod query_string;
mod request_body;
mod response;
mod route;
mod router;
#[cfg(feature = "simulation")]
mod simulation_client;
mod ttl;
mod value_encoding;
mod write_request;

use std::sync::Arc;

use quorate_cluster::ClusterNode;

pub use handlers::{openapi, routes};
pub use json_line::{fits_a_line, json_line};
pub use listener::{ServedRoutes, serve, serve_with_grace_period};
pub use response::{entry_json, write_exported};
pub use route::{HttpRoute, RouteAccess};
pub use value_encoding::json_value;
pub use write_request::UNKNOWN_FIELD_TTL;

#[cfg(feature = "simulation")]
pub use self::simulation_client::NodeInProcess;

/// Handler state once the node has started.
#[derive(Debug, Clone)]
struct AppState {
    node: ClusterNode,
    metrics: Arc<metrics::HttpMetrics>,
}

impl AppState {
    /// Returns the size limit of one value (`--value-max`).
    fn value_bytes_max(&self) -> usize {
        self.node.config().value_max
    }

    /// Returns the size limit of a request body that contains no values.
    fn body_bytes_max(&self) -> usize {
        self.value_body_bytes_max().min(crate::limits::BODY_BYTES_MAX)
    }

    /// Returns the size limit of a JSON body that contains values, which allows for their encoding.
    fn value_body_bytes_max(&self) -> usize {
        crate::limits::value_body_bytes_max(self.value_bytes_max())
    }
}
