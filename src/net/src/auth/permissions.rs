//! Maps a store command to the permissions it requires, based on how it accesses its keys.
//!
//! The rules follow Redis ACLs. A write requires the write permission. A command that reveals an existing
//! value also requires the read permission (`INCR`, `SETBIT`, `GETSET`); the length of a value and the
//! existence of a key may be revealed without it.

use quorate_base::key::Key;
use quorate_state::command::{Access, Command};

use super::{Grant, Verb};

/// Returns whether `grant` allows everything that a command does, in every branch that it could take.
pub(super) fn permits(grant: &Grant, command: &Command) -> bool {
    let read = |key: &Key| grant.allows_key(Verb::Read, key);
    let write = |key: &Key| grant.allows_key(Verb::Write, key);
    let has_nested = matches!(command, Command::Txn(_) | Command::Branch(_));
    if command.key().is_none() && !has_nested {
        // The command is about the group itself, or names no key.
        return grant.allows_cluster(Verb::Admin);
    }
    let own = command.own_keys().all(|(key, access)| match access {
        Access::Reads => read(key),
        Access::Writes => write(key),
        Access::Both => read(key) && write(key),
    });
    let compared = command.compared().iter().all(|(key, _)| match command {
        // Comparing a version reveals almost nothing about the key, so permission to read or to write is
        // enough.
        Command::Txn(_) => read(key) || write(key),
        _ => read(key),
    });
    own && compared && command.nested().all(|nested| permits(grant, nested))
}
