//! The replicated state machine of one Raft group: a map of keys with TTLs, and the commands that change it.
//!
//! A replica passes each committed batch of [`command::Command`]s to [`map::TtlMap::apply`], which returns a
//! [`command::Reply`] for each. Reads use [`map::TtlMap::get`]. [`map::TtlMap::freeze`] returns a cheap
//! copy-on-write view, which [`snapshot`] encodes while the map keeps changing.
//!
//! [`chunk`] transfers large values in pieces.
//! [`collection`] implements the Redis collection types, [`reply_budget`] limits the size of replies,
//! [`backup`] is the format of backups, and [`rdb`] is Redis's dump format.
//!
//! This crate has no clock, randomness or I/O, and knows nothing of Raft. Time is data in the log, so the
//! same log produces the same state on every replica.

#![forbid(unsafe_code)]

pub mod backup;
mod block;
pub mod chunk;
pub mod collection;
pub mod command;
mod decimal;
mod growth;
pub mod hyperloglog;
mod key_hash;
pub mod map;
pub mod rdb;
#[cfg(test)]
mod recording;
mod rejection;
pub mod reply_budget;
pub mod snapshot;
