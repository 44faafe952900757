//! The contract of the HTTP API: every status of `api.md`'s table that is due, and every bad input.

mod admin;
mod bad_input;
mod batch;
mod csrf;
mod conditions;
mod connections;
mod faults;
mod read_through;
mod health;
mod invalidate;
mod kv;
mod limits;
mod locks;
mod namespaces;
mod openapi;
mod raw;
mod redis;
mod routing;
mod scan;
mod ttl;
mod txn;
mod watch;
