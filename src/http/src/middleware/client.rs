//! The client of a write that must not be executed late (`docs/design/retries.md#late-commands`).

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_node::routing::{Presence, Router};
use quorate_transport::tls::Stream;

/// The client of one connection.
pub(crate) struct HttpClient {
    pub(crate) presence: Arc<Presence>,
    /// `None` for a request from within the process.
    pub(crate) socket: Option<Arc<Mutex<Stream>>>,
}

impl HttpClient {
    /// Returns the client of one request from within the process.
    pub(crate) fn in_process(router: &Router) -> Self {
        let presence = Arc::<Presence>::default();
        presence.open(router);
        Self { presence, socket: None }
    }

    /// Runs a request. hyper drops it when the client leaves, but not while it has buffered further input, so
    /// a check queries the socket.
    pub(crate) async fn attend<F: Future>(&self, router: &Router, request: Pin<&mut F>) -> F::Output {
        let has_left = || self.socket.as_ref().is_some_and(|socket| socket.lock().has_closed());
        self.presence.attend_until_dropped(router, request, has_left).await
    }
}
