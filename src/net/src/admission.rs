//! Limits the connections of a listener, so that connections without credentials cannot keep out those that have some.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::auth::Caller;
use crate::limits::TOKEN_CONNECTIONS_PER_FREE;

/// The connections of one listener. If it is full, a new connection displaces the oldest one that has not authenticated.
#[derive(Debug)]
pub struct Admission {
    connections_max: AtomicUsize,
    /// The time for which a new connection is not displaced.
    grace_period: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    authenticated: usize,
    /// How many of those each token has. The empty name stands for the clients without a limit.
    by_token: BTreeMap<String, usize>,
    /// The other connections in the order of their arrival, each with the channel that closes it.
    unauthenticated: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
    next_number: u64,
}

/// A connection's claim on the limit, until it is dropped.
#[derive(Debug)]
pub struct Ticket {
    admission: Arc<Admission>,
    number: u64,
    /// The token with which the connection first authenticated.
    token: OnceLock<String>,
}

/// A token has its share of a listener's connections.
#[derive(Debug, thiserror::Error)]
#[error(
    "max number of clients reached: this token has {0} connections to this port, and the rest are reserved; close some"
)]
pub struct TooManyConnections(usize);

/// The signal that closes a connection which has not authenticated.
#[derive(Debug)]
pub struct Displaced(oneshot::Receiver<()>);

impl Admission {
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
        Some((Ticket { admission: self.clone(), number, token: OnceLock::new() }, Displaced(displaced)))
    }
}

impl Ticket {
    /// Records that the connection needs no credentials. It is never displaced afterwards.
    pub fn trust(&self) {
        // Only tokens have a share.
        let _ = self.authenticate(&Caller::Trusted);
    }

    /// Records that the connection has shown its credentials. It is never displaced afterwards.
    ///
    /// # Errors
    /// If its token already has its share. That depends on the free connections, so some always remain for other tokens.
    pub fn authenticate(&self, caller: &Caller) -> Result<(), TooManyConnections> {
        if self.token.get().is_some() {
            return Ok(());
        }
        let token = if caller.rules().is_some() { caller.name() } else { "" };
        let mut state = self.admission.state.lock();
        let own = state.by_token.get(token).copied().unwrap_or(0);
        let free =
            self.admission.connections_max.load(Ordering::Relaxed).saturating_sub(state.authenticated + 1);
        if !token.is_empty() && own > TOKEN_CONNECTIONS_PER_FREE * free {
            return Err(TooManyConnections(own));
        }
        if state.unauthenticated.remove(&self.number).is_some() {
            state.authenticated += 1;
            state.by_token.insert(self.token.get_or_init(|| token.to_owned()).clone(), own + 1);
        }
        Ok(())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        state.unauthenticated.remove(&self.number);
        let Some(token) = self.token.take() else { return };
        state.authenticated -= 1;
        if let Some(own @ 2..) = state.by_token.remove(&token) {
            state.by_token.insert(token, own - 1);
        }
    }
}

impl Displaced {
    /// Returns when the connection must close: because another needs its ticket, or because it has not authenticated
    /// `within` this time. Never returns once it has authenticated or dropped its ticket.
    pub async fn wait(self, within: Duration) {
        if let Ok(Err(_)) = timeout(within, self.0).await {
            pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_old_unauthenticated_connections_are_displaced() {
        let (second, is_closed) =
            (Duration::from_secs(1), |signal: Displaced| signal.wait(Duration::MAX).now_or_never());
        let admission = Admission::new(2, second);
        let (known, known_signal) = admission.admit().unwrap();
        let (idle, idle_signal) = admission.admit().unwrap();
        known.trust();
        assert!(admission.admit().is_none());

        tokio::time::advance(second).await;
        let (new, _) = admission.admit().unwrap();
        assert_eq!((is_closed(known_signal), is_closed(idle_signal)), (None, Some(())));
        drop(idle);
        new.trust();
        tokio::time::advance(second).await;
        assert!(admission.admit().is_none());
        drop(known);
        assert!(admission.admit().is_some());
    }
}
