//! Contract tests of the HTTP API: the documented status codes, and handling of invalid input.

mod admin;
mod bad_input;
mod batch;
mod conditional_requests;
mod connections;
mod csrf;
mod fill_lease;
mod health;
mod idempotency;
mod ignored_inputs;
mod invalidate;
mod kv;
mod limits;
mod locks;
mod namespaces;
mod openapi;
mod quorum_loss;
mod raw;
mod rebalancing;
mod redis;
mod routing;
mod scan;
mod topology;
mod ttl;
mod txn;
mod watch;
