//! TODO

pub mod listener;
pub mod auth;
pub mod tls;
pub mod transport;
