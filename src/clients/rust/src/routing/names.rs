//! Host names, and their lookups in the background. Each address of a name is an endpoint.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Endpoint, State};
use crate::Client;

/// The shortest time between the starts of two lookups of a name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// An address that was resolved longer ago than this is looked up again before it is dialled.
const ADDRESS_AGE_MAX: Duration = Duration::from_secs(30);

/// What is known about a host name. All URLs with this host share it.
#[derive(Debug, Default)]
pub(super) struct Name {
    pub(super) addresses: Vec<IpAddr>,
    resolved_at: Option<Instant>,
    latest: Option<Lookup>,
    /// When and why a lookup last failed.
    failure: Option<(Instant, String)>,
}

/// A lookup that has started.
#[derive(Debug, Clone)]
pub(crate) struct Lookup {
    pub(crate) started: Instant,
    /// The lookup's task holds the sender, so the lookup also ends if its runtime shuts down.
    running: watch::Receiver<()>,
}

/// A given URL whose name has no address.
#[derive(Debug)]
pub(crate) struct Unresolved {
    pub(crate) url: Arc<str>,
    pub(crate) in_flight: Option<Lookup>,
    pub(crate) next_lookup_at: Instant,
    /// When and why a lookup last failed.
    pub(crate) failure: Option<(Instant, String)>,
}

impl Lookup {
    pub(crate) async fn ended(mut self) {
        while self.running.changed().await.is_ok() {}
    }
}

impl Name {
    pub(super) fn in_flight(&self) -> Option<Lookup> {
        self.latest.as_ref().filter(|lookup| lookup.running.has_changed().is_ok()).cloned()
    }

    pub(super) fn unresolved(&self, url: Arc<str>, now: Instant) -> Unresolved {
        let (in_flight, failure) = (self.in_flight(), self.failure.clone());
        Unresolved { url, in_flight, next_lookup_at: self.next_lookup_at(now), failure }
    }

    fn next_lookup_at(&self, now: Instant) -> Instant {
        self.latest.as_ref().map_or(now, |lookup| lookup.started + LOOKUP_INTERVAL)
    }
}

/// Returns the host of a URL, unless it is an IP address.
pub(super) fn name_in(url: &str) -> Option<Arc<str>> {
    let uri: Uri = url.parse().ok()?;
    let host = uri.host()?;
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    (!is_address).then(|| host.to_ascii_lowercase().into())
}

impl Client {
    /// Returns the lookup to wait for before an endpoint is dialled, if its address is too old.
    pub(crate) fn lookup_before_dial(&self, endpoint: &Endpoint, now: Instant) -> Option<Lookup> {
        endpoint.pool.address?;
        let mut state = self.shared.endpoints.state.lock();
        let host = state.urls.get(&endpoint.url)?.name.clone()?;
        if now <= state.names.get(&host)?.resolved_at? + ADDRESS_AGE_MAX || endpoint.pool.has_idle() {
            return None;
        }

        self.look_up_if_due(&mut state, &host, now);
        state.names.get(&host)?.in_flight()
    }

    /// Starts a lookup, unless the name has one in flight, or the previous one has started too recently.
    pub(super) fn look_up_if_due(&self, state: &mut State, host: &Arc<str>, now: Instant) {
        let Some(name) = state.names.get_mut(host) else { return };
        if now < name.next_lookup_at(now) || name.in_flight().is_some() {
            return;
        }
        let Some(resolver) = self.peers.resolver() else { return };

        let (sender, running) = watch::channel(());
        name.latest = Some(Lookup { started: now, running });

        let (lookup, host, shared) = (resolver.look_up(host), host.clone(), Arc::downgrade(&self.shared));
        state.spawn(async move {
            let result = lookup.await;
            if let Some(shared) = shared.upgrade() {
                shared.endpoints.state.lock().end_lookup(&host, result);
            }
            drop(sender);
        });
    }
}

impl State {
    fn end_lookup(&mut self, host: &str, result: io::Result<Vec<IpAddr>>) {
        let Some(name) = self.names.get_mut(host) else { return };
        let now = Instant::now();
        let found = match result {
            Ok(found) if !found.is_empty() => found,
            result => {
                let detail = result.err().map_or("the name has no address".into(), |error| error.to_string());
                name.failure = Some((now, detail));
                return;
            }
        };

        // Known addresses keep their order, so that a resolver which rotates them does not move the calls.
        name.addresses.retain(|address| found.contains(address));
        for address in found {
            if !name.addresses.contains(&address) {
                name.addresses.push(address);
            }
        }
        name.resolved_at = Some(now);

        for (url, entry) in &mut self.urls {
            if entry.name.as_deref() == Some(host) {
                entry.set_addresses(url, &name.addresses, self.max_connections);
            }
        }
    }
}
