//! One endpoint: a URL and, if its host is a name, one address of that name.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::health::Health;
use crate::pool::{Pool, PoolAccess};
use crate::{ApiRequest, PeerClient, headers};

/// What all calls of a client know about an endpoint.
pub(crate) struct Endpoint {
    pub(crate) url: Arc<str>,
    pub(crate) pool: Arc<Pool>,
    pub(super) health: Mutex<Health>,
    /// The id that a discovered address has shown. Its requests send the id in a header, so that another
    /// cluster at that address refuses them. `None` for a given address, and for an unverified one.
    pub(super) cluster_id: Mutex<Option<HeaderValue>>,
}

/// Counts a request as unanswered until its response begins, or until this value is dropped.
pub(crate) struct Unanswered {
    endpoint: Arc<Endpoint>,
    silence_max: Option<Duration>,
}

impl Endpoint {
    pub(crate) fn new(url: Arc<str>, address: Option<IpAddr>, max_connections: usize) -> Arc<Self> {
        let pool = Pool::new(address, max_connections);
        Arc::new(Self { url, pool, health: Mutex::default(), cluster_id: Mutex::default() })
    }

    /// Records the start of a request. The endpoint is avoided if it is silent for `silence_max` from now.
    pub(crate) fn start_request(self: &Arc<Self>, silence_max: Duration, now: Instant) -> Unanswered {
        self.health.lock().start_request(silence_max, now);
        Unanswered { endpoint: self.clone(), silence_max: Some(silence_max) }
    }

    /// Returns when the endpoint becomes avoided if it stays silent.
    pub(crate) fn silent_at(&self) -> Option<Instant> {
        self.health.lock().due()
    }

    pub(crate) fn avoid(&self) {
        self.health.lock().avoid(Instant::now());
    }

    pub(crate) fn restore(&self) {
        self.health.lock().restore();
    }

    /// Avoids an endpoint whose connection has failed. Another process may listen there by now, so a
    /// discovered address must be verified again before it is used.
    pub(crate) fn report_broken(&self) {
        self.avoid();
        *self.cluster_id.lock() = None;
    }

    /// Stops using and probing a discovered address that belongs to another cluster.
    pub(crate) fn report_foreign(&self) {
        self.report_broken();
        self.restore();
    }

    /// Sends a background probe, which restores the endpoint if it gets a 200. With `cluster_id`, the probe
    /// also verifies a discovered address. It has no token, because that address is not trusted yet.
    pub(super) async fn probe(
        &self,
        peers: &dyn PeerClient,
        cluster_id: Option<HeaderValue>,
        deadline: Instant,
    ) {
        let exchange = async {
            let mut request =
                ApiRequest::new(Method::GET, "/readyz").to_http(&self.url, Duration::ZERO).ok()?;
            request.extensions_mut().insert(PoolAccess::new(&self.pool, None));
            let (head, mut body) = peers.send(request).await.ok()?.into_parts();

            // The connection returns to the pool only after the body has been read.
            while let Some(Ok(_)) = body.frame().await {}
            Some(head)
        };
        let Ok(Some(head)) = timeout_at(deadline, exchange).await else { return };

        if cluster_id.is_some() {
            match head.headers.get(headers::CLUSTER_ID) {
                None => return,
                shown if shown == cluster_id.as_ref() => *self.cluster_id.lock() = cluster_id,
                Some(_) => return self.report_foreign(),
            }
        }

        if head.status == StatusCode::OK {
            let mut health = self.health.lock();
            health.record_response(Instant::now());
            health.restore();
        }
    }
}

/// An endpoint equals only itself, because an address that was removed and added again has a new state.
impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Endpoint {}

impl fmt::Debug for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Endpoint").field(&self.url).field(&self.pool.address).finish()
    }
}

impl Unanswered {
    /// Records that bytes of the response have arrived.
    pub(crate) fn record_response(&mut self, now: Instant) {
        let mut health = self.endpoint.health.lock();
        if let Some(silence_max) = self.silence_max.take() {
            health.end_request(silence_max);
        }
        health.record_response(now);
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(silence_max) = self.silence_max {
            self.endpoint.health.lock().end_request(silence_max);
        }
    }
}
