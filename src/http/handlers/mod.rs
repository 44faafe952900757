//! The request handlers, one module for each resource of the API.

pub(super) mod backup;
pub(super) mod batch;
pub(super) mod cluster;
pub(super) mod groups;
pub(super) mod health;
pub(super) mod invalidate;
pub(super) mod kv;
pub(super) mod locks;
pub(super) mod log_filter;
pub(super) mod metrics;
pub(super) mod mirror;
pub(super) mod namespaces;
pub(super) mod operations;
pub(super) mod raw;
pub(super) mod read_through;
pub(super) mod redis;
mod scan;
pub(super) mod slow_log;
pub(super) mod tokens;
pub(super) mod txn;
pub(super) mod watch;
