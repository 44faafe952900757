//! The table of `CLIENT TRACKING`: for each key, the clients that have cached it, and how old their copies
//! are. An `AsOf` is the position of a reply or a change in a key's history, so a client is notified only
//! of changes that its copy does not include. The table's memory counts towards the node's limit for client
//! memory.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use quorate_runtime::client_memory::MemoryCharge;
use smallvec::SmallVec;

use super::AsOf;

/// The memory of a key in the table besides its name and its clients, in bytes.
const KEY_BYTES: usize = 96;

/// The state of a key in one client's cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CachedKeyState {
    /// A command of the client is reading or writing the key.
    InFlight {
        /// The newest change of the key seen since the command began.
        newest: AsOf,
        /// An earlier reply that the client still has. A client caches each command separately, so
        /// the new reply does not replace that one.
        cached: Option<AsOf>,
    },
    /// The oldest reply in the client's cache.
    AsOf(AsOf),
}

/// The clients that have cached a key, sorted by mailbox id.
#[derive(Debug, Default)]
pub(super) struct CachingClients(SmallVec<(u64, CachedKeyState), 1>);

impl CachingClients {
    pub(super) fn get(&self, client_id: u64) -> Option<CachedKeyState> {
        let index = self.0.binary_search_by_key(&client_id, |(client_id, _)| *client_id).ok()?;
        Some(self.0[index].1)
    }

    pub(super) fn set(&mut self, client_id: u64, state: CachedKeyState) {
        match self.0.binary_search_by_key(&client_id, |(client_id, _)| *client_id) {
            Ok(index) => self.0[index].1 = state,
            Err(index) => self.0.insert(index, (client_id, state)),
        }
    }

    pub(super) fn remove(&mut self, client_id: u64) {
        self.0.retain(|(other, _)| *other != client_id);
    }

    /// Records a change for the clients that `is_affected` selects. Calls `notify` for each of them
    /// that has an older copy.
    pub(super) fn invalidate(
        &mut self,
        change: AsOf,
        is_affected: impl Fn(u64) -> bool,
        mut notify: impl FnMut(u64),
    ) {
        self.0.retain_mut(|(client_id, state)| match state {
            _ if !is_affected(*client_id) => true,
            CachedKeyState::AsOf(as_of) if as_of.includes(change) => true,
            CachedKeyState::AsOf(_) => {
                notify(*client_id);
                false
            }
            CachedKeyState::InFlight { newest, cached } => {
                *newest = change.newest(*newest);
                if cached.take_if(|cached| !cached.includes(change)).is_some() {
                    notify(*client_id);
                }
                true
            }
        });
    }

    /// Returns the memory of the table's entry for this key, in bytes. A key without clients has no entry.
    fn bytes(&self, key: &[u8]) -> usize {
        if self.0.is_empty() {
            0
        } else {
            KEY_BYTES + key.len() + self.0.capacity() * size_of::<(u64, CachedKeyState)>()
        }
    }
}

/// The cached keys of all clients.
#[derive(Debug)]
pub(super) struct TrackedKeys {
    keys: BTreeMap<Bytes, CachingClients>,
    bytes: usize,
    charge: MemoryCharge,
}

impl TrackedKeys {
    pub(super) fn new(charge: MemoryCharge) -> Self {
        Self { keys: BTreeMap::new(), bytes: 0, charge }
    }

    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the number of pairs of a key and a client.
    pub(super) fn pairs(&self) -> usize {
        self.keys.values().map(|clients| clients.0.len()).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, key: &[u8], client_id: u64) -> Option<CachedKeyState> {
        self.keys.get(key)?.get(client_id)
    }

    /// Returns the tracked key that follows `key` in sort order, or the first tracked key.
    pub(super) fn next_after(&self, key: Option<&[u8]>) -> Option<Bytes> {
        let after = key.and_then(|key| self.keys.range::<[u8], _>((Excluded(key), Unbounded)).next());
        after.or_else(|| self.keys.first_key_value()).map(|(key, _)| key.clone())
    }

    pub(super) fn update(&mut self, key: &[u8], change: impl FnOnce(&mut CachingClients)) {
        let (stored, mut clients) = self.keys.remove_entry(key).unwrap_or_default();
        self.bytes -= clients.bytes(key);
        change(&mut clients);
        self.bytes += clients.bytes(key);
        if !clients.0.is_empty() {
            // A new key is copied, because the argument shares the buffer it was read into.
            self.keys.insert(if stored == key { stored } else { Bytes::copy_from_slice(key) }, clients);
        }
        self.charge.set(self.bytes);
    }

    pub(super) fn update_all(&mut self, mut change: impl FnMut(&[u8], &mut CachingClients)) {
        self.bytes = 0;
        self.keys.retain(|key, clients| {
            change(key, clients);
            self.bytes += clients.bytes(key);
            !clients.0.is_empty()
        });
        self.charge.set(self.bytes);
    }
}
