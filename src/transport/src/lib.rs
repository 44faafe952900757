//! Networking and security: the RPC transport between nodes, TLS, and listeners.
//!
//! - [`peer::Transport`] connects a node to its peers. Create it with `bind`, pass a
//!   [`peer::Handler`] to `serve`, register peers with `set_peer`, and send requests with `call`. A
//!   [`peer::CallError`] states whether the request may have arrived.
//! - [`tls::Security`] loads a node's certificates for the peer and client ports, and reloads them when they
//!   change.
//! - [`listener`] accepts TCP connections.
//!
//! Messages are opaque bytes: this crate knows nothing of Raft or groups, and parses neither HTTP nor RESP.
//! The node supplies the addresses of the peers.

#![forbid(unsafe_code)]

pub mod admission;
pub mod limits;
pub mod listener;
pub mod peer;
pub mod tls;
