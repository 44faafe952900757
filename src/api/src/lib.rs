//! The errors and API types that the server's layers, its two front ends (HTTP and Redis) and the tools
//! exchange.
//!
//! | Module | Provides |
//! |---|---|
//! | [`error`] | [`error::Error`], which every failed request returns, with its kind and outcome |
//! | [`batch_fault`] | The rule by which no request fails because of another in its batch |
//! | [`types`] | The JSON types of the admin API |
//! | [`health`] | The health of a group and of the cluster |
//! | [`idempotency`] | The conversion of a write to an idempotent one |
//! | [`functions`] | Function libraries |
//! | [`base64`](mod@base64) | The encoding of binary keys and values in JSON |
//!
//! Create an error with [`error::Error::not_applied`] only if the request certainly had no effect, because
//! clients then retry it. Otherwise use [`error::Error::unknown`].
//!
//! This crate does no I/O. The routes are in `quorate-http`.

#![forbid(unsafe_code)]

pub mod base64;
pub mod batch_fault;
pub mod error;
pub mod functions;
pub mod health;
pub mod idempotency;
pub mod types;
