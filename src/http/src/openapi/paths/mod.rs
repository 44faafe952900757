//! The calls of the API, with one file for each group of paths.

mod backup;
mod cluster;
mod entries;
mod groups;
mod locks;
mod mirror;
mod namespaces;
mod node;
mod redis;
mod multi_key;
mod tokens;

use super::document::Document;

/// The tags of the API, each with its description.
pub(super) const TAGS: [(&str, &str); 10] = [
    ("entries", "Single entries, as JSON or as bytes; many at once; transactions; the keys of a namespace"),
    ("locks", "Locks with fences"),
    ("redis", "Commands of the Redis protocol as JSON"),
    ("cluster", "The cluster, its nodes and the progress of long operations"),
    ("groups", "The Raft groups: voters, learners, leaders, snapshots"),
    ("namespaces", "What each namespace may hold, and which keys make room for others"),
    ("mirror", "What `quorate mirror` asks of two clusters"),
    ("backup", "What `quorate backup`, `import` and `export` ask of a cluster"),
    ("tokens", "Who may do what"),
    ("node", "One node: health, figures, its log, this description"),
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
