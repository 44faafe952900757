//! TODO

pub mod commands;
pub mod errors;
pub mod plan;
pub mod protocol;
