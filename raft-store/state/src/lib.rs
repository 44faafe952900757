//! TODO

pub mod backup;
pub mod budget;
pub mod collection;
pub mod rdb;
pub mod command;
pub mod map;
pub mod snapshot;
