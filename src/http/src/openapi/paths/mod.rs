//! OpenAPI definitions of all operations, grouped by tag.

mod backup;
mod cluster;
mod entries;
mod groups;
mod locks;
mod mirror;
mod multi_key;
mod namespaces;
mod node;
mod redis;
mod tokens;

use super::document::Document;

/// The tags of the API, each with its description.
pub(super) const TAGS: [(&str, &str); 10] = [
    ("entries", "Reading and writing entries as JSON or raw bytes; batches; transactions; key scans"),
    ("locks", "Distributed locks with fencing tokens"),
    ("redis", "Redis commands over HTTP"),
    ("cluster", "Cluster status, membership and long-running operations"),
    ("groups", "The Raft groups: voters, learners, leaders, snapshots"),
    ("namespaces", "Namespaces, with their quotas and eviction policies"),
    ("mirror", "Cross-cluster mirroring, used by `quorate mirror`"),
    ("backup", "Backup and import, used by `quorate backup`, `import` and `export`"),
    ("tokens", "Authentication tokens and their permissions"),
    ("node", "Per-node health, metrics and logging, and this OpenAPI document"),
];

/// Describes every route.
pub(super) fn add(document: &mut Document) {
    entries::add(document);
    multi_key::add(document);
    locks::add(document);
    redis::add(document);
    cluster::add(document);
    groups::add(document);
    namespaces::add(document);
    mirror::add(document);
    backup::add(document);
    tokens::add(document);
    node::add(document);
}
