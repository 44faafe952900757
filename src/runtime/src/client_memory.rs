//! One limit for the buffers of all clients of a node, like `maxmemory-clients` in Redis.
//!
//! Every connection has a [`ClientAccount`]. The owner of a buffer keeps a [`MemoryCharge`] next to it, which
//! is released when it is dropped. When a charge takes the total over the limit, the clients with the largest
//! accounts are evicted: their tasks wake up and close the connections, which frees the buffers.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::task::Poll;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use crate::limits::{
    CLIENT_EVICTION_POLL, CLIENT_EVICTION_SLACK_DIVISOR, CLIENT_MEMORY_INITIAL_BYTES,
    CLIENT_MEMORY_UNIT_BYTES,
};

tokio::task_local! {
    /// The memory account of the client connection that the current task serves.
    static CURRENT_CLIENT: Arc<ClientAccount>;
}

/// Returns an empty memory charge for the current task's client, or `None` in a background task.
pub fn current_client_buffer() -> Option<MemoryCharge> {
    CURRENT_CLIENT.try_with(ClientAccount::buffer).ok()
}

/// Waits until evicted clients have freed their buffers, if the limit is exceeded. Returns at once in a
/// background task.
///
/// Call it just before building a reply that may be large. An evicted client frees its memory only when its
/// task runs again, and every task that is scheduled before it could build a reply in the meantime.
pub async fn wait_for_evictions() {
    while are_evictions_pending() {
        // Boxing keeps the timer out of the future of every read.
        Box::pin(tokio::time::sleep(CLIENT_EVICTION_POLL)).await;
    }
}

/// Returns whether [`wait_for_evictions`] would wait.
#[inline]
pub fn are_evictions_pending() -> bool {
    let is_pending = |account: &Arc<ClientAccount>| {
        let memory = &account.memory;
        memory.releasing.load(Relaxed) > 0 && !account.is_evicted() && memory.used() > memory.limit()
    };
    CURRENT_CLIENT.try_with(is_pending).unwrap_or(false)
}

/// The memory that all clients of a node use, and its limit.
#[derive(Debug)]
pub struct ClientMemory {
    limit: AtomicUsize,
    used: AtomicUsize,
    /// The bytes of evicted clients whose tasks have not closed their connections yet.
    releasing: AtomicUsize,
    evicted_clients: AtomicU64,
    last_id: AtomicU64,
    accounts: Mutex<BTreeMap<u64, Weak<ClientAccount>>>,
    /// Locked during an eviction, so that two threads do not evict clients for the same excess.
    evicting: Mutex<()>,
}

impl Default for ClientMemory {
    fn default() -> Self {
        Self {
            limit: AtomicUsize::new(CLIENT_MEMORY_INITIAL_BYTES),
            used: AtomicUsize::new(0),
            releasing: AtomicUsize::new(0),
            evicted_clients: AtomicU64::new(0),
            last_id: AtomicU64::new(0),
            accounts: Mutex::default(),
            evicting: Mutex::default(),
        }
    }
}

impl ClientMemory {
    /// Sets the limit, in bytes. It is not known at construction, because the listeners accept connections
    /// before the node has applied its configuration.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
    }

    /// Returns the limit, in bytes.
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns the number of client connections.
    pub fn connections(&self) -> usize {
        self.accounts.lock().len()
    }

    /// Returns the number of clients evicted so far.
    pub fn evicted_clients(&self) -> u64 {
        self.evicted_clients.load(Relaxed)
    }

    /// Returns whether more than half of the limit is in use.
    pub fn is_under_pressure(&self) -> bool {
        self.used() > self.limit() / 2
    }

    /// Opens the memory account of a new client connection.
    pub fn open_account(self: &Arc<Self>) -> Arc<ClientAccount> {
        let account = self.shared_account();
        self.accounts.lock().insert(account.id, Arc::downgrade(&account));
        account
    }

    /// Returns an account for memory that several clients share. It counts towards the limit and is never
    /// evicted.
    pub fn shared_account(self: &Arc<Self>) -> Arc<ClientAccount> {
        Arc::new(ClientAccount {
            memory: self.clone(),
            id: self.last_id.fetch_add(1, Relaxed),
            bytes: Mutex::new(0),
            is_evicted: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    /// Returns by how many bytes the limit is still exceeded once the evicted clients have disconnected.
    fn excess(&self) -> usize {
        self.used().saturating_sub(self.releasing.load(Relaxed)).saturating_sub(self.limit())
    }

    fn evict_largest(&self) {
        let _evicting = self.evicting.lock();
        let excess = self.excess();
        if excess == 0 {
            return;
        }
        let mut accounts: Vec<_> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        accounts.sort_by_cached_key(|account| Reverse(*account.bytes.lock()));
        let mut to_free = excess + self.limit() / CLIENT_EVICTION_SLACK_DIVISOR;
        for account in &accounts {
            to_free = to_free.saturating_sub(account.evict());
            if to_free == 0 {
                break;
            }
        }
    }
}

/// The memory that one connection uses.
#[derive(Debug)]
pub struct ClientAccount {
    memory: Arc<ClientMemory>,
    id: u64,
    /// The sum of all charges, including the shared memory that the client keeps alive.
    bytes: Mutex<usize>,
    /// Whether the client is evicted. Changes only while `bytes` is locked, which keeps
    /// [`ClientMemory::releasing`] exact.
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

impl ClientAccount {
    /// Returns an empty memory charge for a buffer that grows and shrinks.
    pub fn buffer(self: &Arc<Self>) -> MemoryCharge {
        MemoryCharge { account: self.clone(), own: 0, shared: 0 }
    }

    /// Charges exactly `own` bytes. `shared` bytes are already charged to a [shared account], and the client
    /// keeps them alive. They count only for the order of eviction.
    ///
    /// [shared account]: ClientMemory::shared_account
    pub fn charge(self: &Arc<Self>, own: usize, shared: usize) -> MemoryCharge {
        self.add(own, shared);
        MemoryCharge { account: self.clone(), own, shared }
    }

    /// Runs the work of the connection, in which [`current_client_buffer`] charges this account.
    pub fn scope<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_CLIENT.scope(self.clone(), work)
    }

    /// Returns whether the client was evicted, so that its connection must close.
    pub fn is_evicted(&self) -> bool {
        self.is_evicted.load(Acquire)
    }

    /// Waits until the client is evicted. Only the task of the connection may call this.
    pub async fn evicted(&self) {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if self.is_evicted() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Evicts the client unless it uses no memory. Returns the bytes that this will free.
    fn evict(&self) -> usize {
        let bytes = self.bytes.lock();
        if *bytes == 0 || self.is_evicted() {
            return 0;
        }
        self.is_evicted.store(true, Release);
        self.memory.releasing.fetch_add(*bytes, Relaxed);
        self.memory.evicted_clients.fetch_add(1, Relaxed);
        self.waker.wake();
        *bytes
    }

    fn add(&self, own: usize, shared: usize) {
        let mut bytes = self.bytes.lock();
        *bytes += own + shared;
        if self.is_evicted() {
            self.memory.releasing.fetch_add(own + shared, Relaxed);
        }
        self.memory.used.fetch_add(own, Relaxed);
        drop(bytes);
        if self.memory.excess() > 0 {
            self.memory.evict_largest();
        }
    }

    fn release(&self, own: usize, shared: usize) {
        let mut bytes = self.bytes.lock();
        *bytes -= own + shared;
        self.memory.used.fetch_sub(own, Relaxed);
        if self.is_evicted() {
            self.memory.releasing.fetch_sub(own + shared, Relaxed);
        }
    }
}

impl Drop for ClientAccount {
    fn drop(&mut self) {
        self.memory.accounts.lock().remove(&self.id);
    }
}

/// Bytes that are charged to an account until this is dropped.
#[derive(Debug)]
pub struct MemoryCharge {
    account: Arc<ClientAccount>,
    /// The bytes that count towards the node's total.
    own: usize,
    /// The bytes that are charged to a shared account, and count here only for the order of eviction.
    shared: usize,
}

impl MemoryCharge {
    /// Returns the charged bytes.
    pub fn bytes(&self) -> usize {
        self.own
    }

    /// Sets the size of the buffer, rounded down to a multiple of `CLIENT_MEMORY_UNIT_BYTES` so that small
    /// changes update no shared counter. This may evict clients, including the owner of the buffer.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes - bytes % CLIENT_MEMORY_UNIT_BYTES;
        if bytes != self.own {
            self.resize(bytes);
        }
    }

    #[inline(never)]
    fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.own, bytes);
        if bytes > before {
            self.account.add(bytes - before, 0);
        } else {
            self.account.release(before - bytes, 0);
        }
    }

    /// Raises the charge to at least `bytes`. A buffer keeps its memory when data is consumed from it.
    #[inline]
    pub fn grow_to(&mut self, bytes: usize) {
        if bytes > self.own {
            self.set(bytes);
        }
    }

    /// Returns whether the owner of the buffer was evicted.
    pub fn is_evicted(&self) -> bool {
        self.account.is_evicted()
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        if self.own + self.shared > 0 {
            self.account.release(self.own, self.shared);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn memory(limit_mib: u64) -> Arc<ClientMemory> {
        let memory = Arc::<ClientMemory>::default();
        memory.set_limit(limit_mib << 20);
        memory
    }

    #[test]
    fn largest_client_is_evicted_once_even_if_another_exceeds_the_limit() {
        let memory = memory(10);
        let [small, large, growing] = [(); 3].map(|()| memory.open_account());
        let charges = [small.charge(MIB, 0), large.charge(6 * MIB, 0)];
        let mut buffer = growing.buffer();
        buffer.set(3 * MIB);
        assert_eq!(memory.evicted_clients(), 0);
        buffer.set(4 * MIB);
        buffer.set(5 * MIB);
        assert_eq!([&small, &large, &growing].map(|account| account.is_evicted()), [false, true, false]);
        drop((charges, buffer));
        assert_eq!((memory.used(), memory.releasing.load(Relaxed), memory.evicted_clients()), (0, 0, 1));
        drop((small, large, growing));
        assert!(memory.accounts.lock().is_empty());
    }

    #[test]
    fn shared_memory_counts_once_and_ranks_the_clients_that_keep_it() {
        let memory = memory(10);
        let _message = memory.shared_account().charge(6 * MIB, 0);
        let [one, two, other] = [(); 3].map(|()| memory.open_account());

        // The second argument is shared memory that the client keeps alive. It counts only for the order of
        // eviction.
        let _queued = [one.charge(0, 6 * MIB), two.charge(0, 5 * MIB)];
        assert_eq!((memory.used(), memory.evicted_clients()), (6 * MIB, 0));
        let _buffer = other.charge(4 * MIB + 1, 0);
        assert!(one.is_evicted() && !other.is_evicted());
    }
}
