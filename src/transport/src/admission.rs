//! Limits the connections of a listener, so that unauthenticated connections cannot lock out legitimate
//! clients.
//!
//! Each admitted connection has a `Ticket`. When the listener is full, a new connection *displaces*
//! (closes) the oldest one that has not authenticated. Each user also has a limit, so that one user cannot
//! take all connections.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::limits::USER_CONNECTIONS_PER_FREE;

/// The connections of one listener. If it is full, a new connection displaces the oldest one that has not
/// authenticated.
#[derive(Debug)]
pub struct ConnectionAdmission {
    connections_max: AtomicUsize,
    /// The time for which a new connection is not displaced.
    grace_period: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    authenticated: usize,
    /// How many authenticated connections each user has. The empty name stands for the clients without a
    /// limit.
    by_user: BTreeMap<String, usize>,
    /// The unauthenticated connections in the order of their arrival, each with its arrival time and the
    /// channel that closes it.
    unauthenticated: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
    /// The key of the next connection in `unauthenticated`.
    next_number: u64,
}

/// A connection's claim on the limit, until it is dropped.
#[derive(Debug)]
pub struct Ticket {
    admission: Arc<ConnectionAdmission>,
    number: u64,
    /// The user with which the connection first authenticated.
    user: OnceLock<String>,
}

/// The error for a user that already has as many of a listener's connections as one user may have.
#[derive(Debug, thiserror::Error)]
#[error(
    "max number of clients reached: this user has {0} connections to this port, and the rest are reserved; close some"
)]
pub struct TooManyConnections(usize);

/// The signal that closes a connection which has not authenticated.
#[derive(Debug)]
pub struct Displaced(oneshot::Receiver<()>);

impl ConnectionAdmission {
    /// Creates the limit. A connection can be displaced once it is older than `grace_period`.
    pub fn new(connections_max: usize, grace_period: Duration) -> Arc<Self> {
        Arc::new(Self { connections_max: connections_max.into(), grace_period, state: Mutex::default() })
    }

    /// Changes the limit. Connections above it stay open.
    pub fn set_limit(&self, connections_max: usize) {
        self.connections_max.store(connections_max, Ordering::Relaxed);
    }

    /// Admits a connection, or returns `None` if it must be refused.
    pub fn admit(self: &Arc<Self>) -> Option<(Ticket, Displaced)> {
        let mut state = self.state.lock();
        if state.authenticated + state.unauthenticated.len() >= self.connections_max.load(Ordering::Relaxed) {
            let oldest = state.unauthenticated.first_entry();
            let (_, close) = oldest.filter(|oldest| oldest.get().0.elapsed() >= self.grace_period)?.remove();
            // The connection may be closing already.
            let _ = close.send(());
        }
        let (number, (close, displaced)) = (state.next_number, oneshot::channel());
        state.next_number += 1;
        state.unauthenticated.insert(number, (Instant::now(), close));
        Some((Ticket { admission: self.clone(), number, user: OnceLock::new() }, Displaced(displaced)))
    }
}

impl Ticket {
    /// Records that the connection has authenticated. It is never displaced afterwards. The empty `user`
    /// has no limit.
    ///
    /// # Errors
    /// If the user already has too many connections. The limit is a multiple of the connections that are
    /// still free, so some always remain for other users.
    pub fn authenticate(&self, user: &str) -> Result<(), TooManyConnections> {
        if self.user.get().is_some() {
            return Ok(());
        }
        let mut state = self.admission.state.lock();
        let own = state.by_user.get(user).copied().unwrap_or(0);
        let free =
            self.admission.connections_max.load(Ordering::Relaxed).saturating_sub(state.authenticated + 1);
        if !user.is_empty() && own > USER_CONNECTIONS_PER_FREE * free {
            return Err(TooManyConnections(own));
        }

        // A connection that has been displaced meanwhile is not counted, because it is closing.
        if state.unauthenticated.remove(&self.number).is_some() {
            state.authenticated += 1;
            state.by_user.insert(self.user.get_or_init(|| user.to_owned()).clone(), own + 1);
        }
        Ok(())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        state.unauthenticated.remove(&self.number);
        let Some(user) = self.user.take() else { return };
        state.authenticated -= 1;
        if let Some(own @ 2..) = state.by_user.remove(&user) {
            state.by_user.insert(user, own - 1);
        }
    }
}

impl Displaced {
    /// Returns when the connection must close: because a new connection has displaced it, or because it has
    /// not authenticated when `deadline` completes. Never returns once it has authenticated or dropped its
    /// ticket.
    pub async fn wait(self, deadline: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            closed = self.0 => if closed.is_err() { pending().await },
            () = deadline => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_old_unauthenticated_connections_are_displaced() {
        let second = Duration::from_secs(1);
        let is_closed = |signal: Displaced| signal.wait(pending()).now_or_never();

        // Two connections fit, and a new one cannot be displaced (closed for another) during its first
        // second.
        let admission = ConnectionAdmission::new(2, second);
        let (known, known_signal) = admission.admit().unwrap();
        let (idle, idle_signal) = admission.admit().unwrap();
        known.authenticate("").unwrap();
        assert!(admission.admit().is_none());

        tokio::time::advance(second).await;
        let (new, _) = admission.admit().unwrap();
        assert_eq!((is_closed(known_signal), is_closed(idle_signal)), (None, Some(())));
        drop(idle);
        new.authenticate("").unwrap();
        tokio::time::advance(second).await;
        assert!(admission.admit().is_none());
        drop(known);
        assert!(admission.admit().is_some());
    }
}
