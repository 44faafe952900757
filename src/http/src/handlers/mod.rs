//! The routes and their handlers, in one module for each resource of the API.

mod backup;
mod batch;
mod batch_loads;
mod batch_runs;
mod cluster;
mod fills;
mod groups;
pub(crate) mod health;
mod invalidate;
mod key_stats;
mod kv;
mod locks;
mod logs;
mod metrics;
mod mirror;
mod namespaces;
mod openapi;
mod operations;
mod raw;
mod redis;
mod scan;
mod shared_reads;
mod tokens;
mod topology;
mod txn;
mod watch;

use std::sync::LazyLock;

pub use self::openapi::openapi;
use crate::console;
use crate::route::HttpRoute;

/// A section of the OpenAPI document: its name, its description and the declarations of its routes.
type Tag = (&'static str, &'static str, &'static [fn() -> Vec<HttpRoute>]);

pub(crate) const TAGS: [Tag; 10] = [
    (
        "entries",
        "Reading and writing entries as JSON or raw bytes; batches; transactions; key scans",
        &[
            kv::routes,
            raw::routes,
            scan::routes,
            watch::routes,
            invalidate::routes,
            batch::routes,
            fills::routes,
            txn::routes,
        ],
    ),
    ("locks", "Distributed locks with fencing tokens", &[locks::routes]),
    ("redis", "Redis commands over HTTP", &[redis::routes]),
    (
        "cluster",
        "Cluster status, membership and long-running operations",
        &[cluster::routes, cluster::node_routes, topology::routes, key_stats::routes, operations::routes],
    ),
    (
        "groups",
        "The Raft groups: voters, learners, leaders, snapshots",
        &[groups::routes, groups::member_routes],
    ),
    ("namespaces", "Namespaces, with their quotas and eviction policies", &[namespaces::routes]),
    ("mirror", "Cross-cluster mirroring, used by `quorate mirror`", &[mirror::routes]),
    (
        "backup",
        "Backup and import, used by `quorate backup`, `import` and `export`",
        &[backup::routes, backup::import_routes],
    ),
    ("tokens", "Authentication tokens and their permissions", &[tokens::routes]),
    (
        "node",
        "Per-node health, metrics and logging, and this OpenAPI document",
        &[health::routes, metrics::routes, logs::routes, openapi::routes, console::routes],
    ),
];

/// Returns every route of the HTTP API and of the console.
pub fn routes() -> &'static [HttpRoute] {
    static ROUTES: LazyLock<Vec<HttpRoute>> = LazyLock::new(|| {
        let mut routes = Vec::new();
        for (tag, _, declarations) in TAGS {
            for mut route in declarations.iter().flat_map(|declare| declare()) {
                route.description.tag = tag;
                routes.push(route);
            }
        }
        routes
    });
    &ROUTES
}
