//! Integration tests of the server: real nodes, mostly in this process, on real sockets with ephemeral ports.
#![allow(clippy::unwrap_used, reason = "a test's helpers fail like the test itself")]

mod architecture;
mod auth;
mod backup;
mod client;
mod credentials;
mod deploy;
mod disk;
mod http;
mod import;
mod invalid_values;
mod log;
mod memory;
mod mirror;
#[cfg(feature = "otlp")]
mod otlp;
mod read_through;
mod repair;
mod requests;
mod resp;
mod stop;
mod support;
mod tls;
