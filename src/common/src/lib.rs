//! TODO

#![forbid(unsafe_code)]

pub mod api_types;
pub mod client_memory;
pub mod config;
pub mod content_type;
pub mod error;
pub mod limits;
pub mod namespace;
pub mod rate_limit;
pub mod tasks;
pub mod trace;
pub mod yield_budget;

/// A list that stores a single item without allocating.
pub type Few<T> = smallvec::SmallVec<[T; 1]>;
