//! The probes that precede a call: requests for `/readyz` that learn the cluster time, or find an endpoint
//! that responds. Concurrent calls share one probe, because probes are exempt from the connection limit.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};

use super::{Call, Expect};
use crate::request::Delivery;
use crate::routing::Endpoint;
use crate::{ApiRequest, Client, ClientError, millis};

/// The endpoint that has responded to a probe. One caller sends the probe, and the next one takes over if
/// that caller fails or is cancelled.
type Responder = OnceCell<Arc<Endpoint>>;

/// The probes in progress, by their hedge delay in ms. A call with a short timeout must not wait for a probe
/// that hedges too late for it.
#[derive(Debug, Default)]
pub(crate) struct SharedProbes(Mutex<BTreeMap<u64, Weak<Responder>>>);

impl SharedProbes {
    fn join(&self, hedge_delay: Duration) -> Arc<Responder> {
        let mut probes = self.0.lock();
        let running = probes.get(&millis(hedge_delay)).and_then(Weak::upgrade);
        if let Some(running) = running.filter(|responder| !responder.initialized()) {
            return running;
        }

        let responder = Arc::default();
        probes.retain(|_, responder| responder.strong_count() > 0);
        probes.insert(millis(hedge_delay), Arc::downgrade(&responder));
        responder
    }
}

impl Client {
    /// Learns the cluster time from one of the endpoints that `request` could go to, and returns that
    /// endpoint.
    pub(super) async fn probe(
        &self,
        request: &ApiRequest,
        delivery: Delivery,
        deadline: Instant,
    ) -> Result<Arc<Endpoint>, ClientError> {
        let mut probe = ApiRequest::new(Method::GET, "/readyz").unqueued();
        probe.routing_key.clone_from(&request.routing_key);
        probe.delivery = delivery;

        // The `wait` of the request is part of its deadline, but must not delay the hedges of the probe.
        let time_left = || deadline.saturating_duration_since(Instant::now()).saturating_sub(request.wait);
        let send = || async {
            // A probe needs no token.
            let mut call = Call::new(self, &probe, None, Expect::ClusterTime, time_left(), deadline);
            call.next_success().await?;
            Ok(call.responder())
        };
        if probe.delivery != Delivery::Hedged || self.peers.is_in_process() {
            return send().await;
        }

        // The calls of a burst time out together, and must not each start a probe when they do.
        let timed_out = || ClientError::Unreachable {
            endpoint: self.shared.endpoints.first_url().to_owned(),
            detail: "no endpoint has responded to a probe in time".to_owned(),
            is_untrusted: false,
        };
        let send_in_time =
            || async { if Instant::now() < deadline { send().await } else { Err(timed_out()) } };

        let responder = self.shared.probes.join(self.hedge_delay_within(time_left()));
        match timeout_at(deadline, responder.get_or_try_init(send_in_time)).await {
            Ok(result) => result.cloned(),
            Err(_) => Err(timed_out()),
        }
    }
}
