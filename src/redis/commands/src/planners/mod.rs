//! Planners for the Redis data commands: each converts arguments into a [`Plan`](crate::plan::Plan), and
//! the plan's results into a reply.
//!
//! A plan consists of reads and commands for the *store*, the replicated state machine. Like the store,
//! planners are pure functions: they use no clock, socket or cluster state. Semantics, replies and error
//! texts are those of Redis 7.0. Differences are recorded in the command's [`Spec`](spec::Spec), from which
//! `docs/reference/redis-compatibility.md` is generated.

mod append_setrange_setbit;
pub mod args;
mod atomic_plan;
mod bitfield;
mod bitmap;
pub mod cache;
pub mod collections;
mod dump;
mod expire;
mod expiry_time;
mod get;
pub mod glob;
pub mod hyperloglog;
mod incr;
pub mod keys;
pub mod keyspace;
mod lcs;
mod locks;
mod memory;
mod mset;
mod object;
pub mod set;
pub mod spec;
#[cfg(test)]
mod tests;
mod ttl;
pub mod unsupported;

use spec::DataCommand;

const FAMILIES: &[&[DataCommand]] = &[
    get::COMMANDS,
    set::COMMANDS,
    mset::COMMANDS,
    incr::COMMANDS,
    append_setrange_setbit::COMMANDS,
    bitmap::COMMANDS,
    bitfield::COMMANDS,
    hyperloglog::COMMANDS,
    lcs::COMMANDS,
    keys::COMMANDS,
    expire::COMMANDS,
    ttl::COMMANDS,
    memory::COMMANDS,
    object::COMMANDS,
    dump::COMMANDS,
    keyspace::COMMANDS,
    cache::COMMANDS,
    locks::COMMANDS,
];

/// Returns every data command.
pub fn commands() -> impl Iterator<Item = &'static DataCommand> {
    FAMILIES.iter().chain(collections::FAMILIES).copied().flatten()
}

/// Looks up a command that a multi-step command may call, including internal ones. A multi-step command,
/// such as `SORT`, is implemented as a sequence of other commands.
pub fn find_step(name: &str) -> Option<&'static DataCommand> {
    collections::find_step(name).or_else(|| find(name.as_bytes()))
}

/// Returns the data command with this name, in upper or lower case.
pub fn find(name: &[u8]) -> Option<&'static DataCommand> {
    commands().find(|command| command.spec.is_named(name))
}
