//! Request coalescing: the callers of one process that wait for the same missing key share a *flight*, so
//! that only one of them sends requests.
//!
//! That caller either loads the key from the origin (the application's own data source), or is a *watcher*,
//! which waits at the server for another process's load. The other callers are *joiners*, and wait for the
//! flight's result. The cluster grants the right to load a key as a lease, which a *fill token* identifies.
//!
//! A caller may join after an invalidation that has made the running load outdated. A joiner may therefore
//! use the result only if the cluster accepted a fill (the write of the loaded value) that was sent after
//! it joined. To ensure that order, the loading caller takes the flight out of the table before it sends
//! the fill.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// What the callers of a flight get. If the flight is dropped without a result, they read the key again.
#[derive(Debug, Clone)]
pub(super) enum FlightResult {
    /// The cluster accepted this value, or this absence.
    Filled(Option<Bytes>),
    /// The load failed with this message.
    Failed(String),
}

/// The flights by key.
#[derive(Debug, Default)]
pub(super) struct Flights(Mutex<BTreeMap<String, Flight>>);

#[derive(Debug, Default)]
pub(super) struct Flight {
    result: watch::Sender<Option<FlightResult>>,
    /// The fill token of the latest load in this process, or `None` while only a watcher waits for another
    /// process.
    token: Option<u64>,
}

/// How a caller waits for a key.
pub(super) enum Role<'a> {
    /// Another caller of this process loads the key or waits for it.
    Joiner(Joiner),
    /// This caller waits at the server, on behalf of those that join later.
    Watcher(Watcher<'a>),
}

pub(super) struct Joiner(watch::Receiver<Option<FlightResult>>);

/// The caller that waits at the server for a key. Dropping it ends its flight, unless a load in this
/// process has claimed the flight meanwhile.
pub(super) struct Watcher<'a> {
    flights: &'a Flights,
    key: &'a str,
    result: watch::Receiver<Option<FlightResult>>,
}

impl Flights {
    pub(super) fn join<'a>(&'a self, key: &'a str) -> Role<'a> {
        let mut all = self.0.lock();
        if let Some(flight) = all.get(key) {
            return Role::Joiner(Joiner(flight.result.subscribe()));
        }
        let result = all.entry(key.to_owned()).or_default().result.subscribe();
        Role::Watcher(Watcher { flights: self, key, result })
    }

    /// Gives the key's flight to the load with this fill token. Tokens increase, so a load with a lower
    /// token has lost its lease.
    pub(super) fn begin_load(&self, key: &str, token: u64) {
        let mut all = self.0.lock();
        let flight = all.entry(key.to_owned()).or_default();
        flight.token = flight.token.max(Some(token));
    }

    /// Removes the key's flight if it still belongs to this load, so that no more callers can join it.
    pub(super) fn take(&self, key: &str, token: u64) -> Option<Flight> {
        let mut all = self.0.lock();
        if all.get(key)?.token == Some(token) { all.remove(key) } else { None }
    }
}

impl Flight {
    pub(super) fn end(self, result: FlightResult) {
        self.result.send_replace(Some(result));
    }
}

impl Joiner {
    pub(super) async fn result(mut self) -> Option<FlightResult> {
        self.0.wait_for(Option::is_some).await.ok()?.clone()
    }
}

impl Watcher<'_> {
    /// Returns the error message if a load in this process has claimed the flight and has failed.
    pub(super) fn failure(&self) -> Option<String> {
        match &*self.result.borrow() {
            Some(FlightResult::Failed(message)) => Some(message.clone()),
            _ => None,
        }
    }
}

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        let mut all = self.flights.0.lock();
        let is_own =
            |flight: &Flight| flight.token.is_none() && flight.result.subscribe().same_channel(&self.result);
        if all.get(self.key).is_some_and(is_own) {
            all.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joiner(flights: &Flights) -> Joiner {
        let Role::Joiner(joiner) = flights.join("k") else { panic!("there is no flight") };
        joiner
    }

    #[tokio::test]
    async fn flight_belongs_to_the_latest_load() {
        let flights = Flights::default();
        let watcher = flights.join("k");
        let early = joiner(&flights);

        // Two loads begin, with the fill tokens 2 and 1. The higher token owns the flight, whatever the
        // order.
        flights.begin_load("k", 2);
        flights.begin_load("k", 1);
        drop(watcher);
        assert!(flights.take("k", 1).is_none());
        let flight = flights.take("k", 2).unwrap();

        // Callers that arrive after `take` form a new flight. It ends without a result when its watcher is
        // dropped.
        let late = flights.join("k");
        assert!(matches!(late, Role::Watcher(_)), "the fill may have been sent");
        let later = joiner(&flights);
        flight.end(FlightResult::Filled(None));
        assert!(matches!(early.result().await, Some(FlightResult::Filled(None))));
        drop(late);
        assert!(later.result().await.is_none() && flights.0.lock().is_empty());
    }
}
