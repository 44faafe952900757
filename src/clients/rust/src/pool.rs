//! The connections to one endpoint, their limit, and the queue of the attempts that wait for one.
//!
//! An attempt that counts towards the limit first acquires a *permit*. The permit lasts while its connection
//! is being dialled or is in use. A connection is dialled only if none is idle, so the limit covers the idle
//! connections too.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long an idle connection may be reused. The nodes' own idle timeout is longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type Connection = SendRequest<Full<Bytes>>;
/// The right to one connection. An attempt shares it with its dial, which may outlive the attempt.
pub(crate) type Permit = Arc<OwnedSemaphorePermit>;

#[derive(Debug)]
pub(crate) struct Pool {
    /// The address to dial. `None` means the host in the request's URI.
    pub(crate) address: Option<IpAddr>,
    permits: Arc<Semaphore>,
    /// The idle connections, with the times since which they are idle, oldest first.
    idle: Mutex<VecDeque<(Connection, Instant)>>,
}

/// The extension of a request that tells the HTTP transport which pool to use. Other transports ignore it.
#[derive(Debug, Clone)]
pub(crate) struct PoolAccess {
    pub(crate) pool: Arc<Pool>,
    /// `None` if the request does not count towards the limit.
    pub(crate) permit: Option<Permit>,
    pub(crate) dialling: Dialling,
}

/// Whether a request is waiting for its dial, so that none of it has been sent. Only the HTTP transport sets
/// this, so with any other, every request in flight may have been sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Dialling(Arc<AtomicBool>);

impl Dialling {
    pub(crate) fn set(&self, is_dialling: bool) {
        self.0.store(is_dialling, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Pool {
    pub(crate) fn new(address: Option<IpAddr>, max_connections: usize) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(max_connections.min(Semaphore::MAX_PERMITS)));
        Arc::new(Self { address, permits, idle: Mutex::default() })
    }

    /// Returns a permit if one is free, which implies that the queue is empty.
    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        self.permits.clone().try_acquire_owned().ok().map(Arc::new)
    }

    /// Queues for a permit. Returns `None` if the pool is closed.
    pub(crate) fn acquire(&self) -> impl Future<Output = Option<Permit>> + use<> {
        let permits = self.permits.clone();
        async move { permits.acquire_owned().await.ok().map(Arc::new) }
    }

    pub(crate) fn has_idle(&self) -> bool {
        !self.usable_idle().is_empty()
    }

    /// Takes the connection that was used last, so that the surplus ones expire.
    pub(crate) fn take_idle(&self) -> Option<Connection> {
        self.usable_idle().pop_back().map(|(connection, _)| connection)
    }

    /// Closes the idle connections and ends the queue. The connections in use close after their responses.
    pub(crate) fn close(&self) {
        self.permits.close();
        self.idle.lock().clear();
    }

    /// Drops expired and closed connections from both ends. This needs no timer in an idle client.
    fn usable_idle(&self) -> MutexGuard<'_, VecDeque<(Connection, Instant)>> {
        let mut idle = self.idle.lock();
        while idle.front().is_some_and(|(_, since)| since.elapsed() >= IDLE_TIMEOUT) {
            idle.pop_front();
        }
        while idle.back().is_some_and(|(connection, _)| connection.is_closed()) {
            idle.pop_back();
        }
        idle
    }
}

impl PoolAccess {
    pub(crate) fn new(pool: &Arc<Pool>, permit: Option<Permit>) -> Self {
        Self { pool: pool.clone(), permit, dialling: Dialling::default() }
    }

    /// Adds a connection to the idle ones, or closes it if that would exceed the limit.
    pub(crate) fn release(&self, connection: Connection) {
        let Pool { permits, idle, .. } = &*self.pool;
        let mut idle = idle.lock();
        let is_within_limit = self.permit.is_some() || idle.len() < permits.available_permits();
        if is_within_limit && !permits.is_closed() {
            idle.push_back((connection, Instant::now()));
        }
    }
}
