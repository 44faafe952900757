//! TODO

#![forbid(unsafe_code)]

pub mod backup;
pub mod budget;
pub mod collection;
pub mod command;
pub mod map;
pub mod rdb;
pub mod snapshot;
