//! TODO

#![forbid(unsafe_code)]

pub mod commands;
pub mod errors;
pub mod limits;
pub mod plan;
pub mod protocol;
