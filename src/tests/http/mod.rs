//! Contract tests of the HTTP API: the documented status codes, and handling of invalid input.

mod admin;
mod bad_input;
mod batch;
mod conditions;
mod connections;
mod csrf;
mod faults;
mod health;
mod invalidate;
mod kv;
mod limits;
mod locks;
mod namespaces;
mod openapi;
mod raw;
mod read_through;
mod redis;
mod routing;
mod scan;
mod ttl;
mod txn;
mod watch;
