//! The entries of one directory of the fault-injecting disk: as processes see them, and as they survive a
//! power loss. This is an in-memory model that performs no I/O.
//!
//! Creating, removing and renaming are durable only once the directory has been synced. Syncing the file
//! alone is not enough, since POSIX promises no more. Changes reach the disk in order, as through the
//! journal of ext4 or XFS, and a rename is atomic.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

/// An inode number.
pub(super) type Inode = u64;

#[derive(Debug, Clone)]
enum Change {
    Put(OsString, Inode),
    Remove(OsString),
    Rename(OsString, OsString),
}

/// The entries of one directory.
#[derive(Debug, Default)]
pub(super) struct Names {
    now: BTreeMap<OsString, Inode>,
    durable: BTreeMap<OsString, Inode>,
    /// Changes not durable yet, in order, each with its number.
    pending: Vec<(u64, Change)>,
    /// The number of the next change.
    next: u64,
}

impl Names {
    /// Returns the entries that processes see.
    pub(super) fn now(&self) -> &BTreeMap<OsString, Inode> {
        &self.now
    }

    /// Returns every inode that a visible, durable or pending entry refers to.
    pub(super) fn referenced(&self) -> impl Iterator<Item = Inode> {
        let pending = self.pending.iter().filter_map(|(_, change)| match change {
            Change::Put(_, inode) => Some(*inode),
            Change::Remove(_) | Change::Rename(..) => None,
        });
        self.now.values().chain(self.durable.values()).copied().chain(pending)
    }

    /// Adds an entry.
    pub(super) fn put(&mut self, name: &OsStr, inode: Inode) {
        self.change(Change::Put(name.to_owned(), inode));
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, name: &OsStr) {
        self.change(Change::Remove(name.to_owned()));
    }

    /// Renames an entry, replacing any entry called `to`.
    pub(super) fn rename(&mut self, from: &OsStr, to: &OsStr) {
        self.change(Change::Rename(from.to_owned(), to.to_owned()));
    }

    /// Begins a sync of all changes so far. Returns its ticket, the number of the first change that it does
    /// not cover, which the caller passes to `end_sync`.
    pub(super) fn begin_sync(&self) -> u64 {
        self.next
    }

    /// Completes a sync: the changes made before its ticket are now durable.
    pub(super) fn end_sync(&mut self, ticket: u64) {
        let synced = self.pending.partition_point(|(number, _)| *number < ticket);
        self.persist(synced);
    }

    /// How many changes are not durable.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Simulates a power loss in which only the first `kept` pending changes reached the disk.
    pub(super) fn lose_power(&mut self, kept: usize) {
        self.persist(kept);
        self.pending.clear();
        self.now = self.durable.clone();
    }

    fn change(&mut self, change: Change) {
        apply(&mut self.now, &change);
        self.pending.push((self.next, change));
        self.next += 1;
    }

    fn persist(&mut self, count: usize) {
        for (_, change) in self.pending.drain(..count) {
            apply(&mut self.durable, &change);
        }
    }
}

fn apply(names: &mut BTreeMap<OsString, Inode>, change: &Change) {
    match change {
        Change::Put(name, inode) => {
            names.insert(name.clone(), *inode);
        }
        Change::Remove(name) => {
            names.remove(name);
        }
        Change::Rename(from, to) => {
            if let Some(inode) = names.remove(from) {
                names.insert(to.clone(), inode);
            }
        }
    }
}
