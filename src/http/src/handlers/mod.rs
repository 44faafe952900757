//! The request handlers, one module for each resource of the API.

pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod cluster;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod invalidate;
pub(crate) mod key_stats;
pub(crate) mod kv;
pub(crate) mod locks;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod mirror;
pub(crate) mod namespaces;
pub(crate) mod operations;
pub(crate) mod raw;
pub(crate) mod redis;
mod scan;
pub(crate) mod tokens;
pub(crate) mod txn;
pub(crate) mod watch;
