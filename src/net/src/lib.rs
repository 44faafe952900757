//! TODO

#![forbid(unsafe_code)]

pub mod auth;
pub mod limits;
pub mod listener;
pub mod tls;
pub mod transport;
