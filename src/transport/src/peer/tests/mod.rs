//! Tests of the whole transport over loopback.

mod ca_rotation;
mod calls;
mod closing;
mod duplicate;
mod failures;
mod handshake;
mod harness;
#[cfg(feature = "simulation")]
mod narrow_links;
#[cfg(feature = "simulation")]
mod quick_rate;
mod routes;
#[cfg(feature = "simulation")]
mod simulated;
#[cfg(feature = "simulation")]
mod timing;
mod tls;
