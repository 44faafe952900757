//! The clients of one failover measurement: one per node and protocol.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::client::{Client, Running, Successes};
use super::downtime::Downtime;
use super::nodes::{NODES, Nodes};
use crate::driver::Driver;
use crate::driver::http::HttpDriver;
use crate::driver::resp::RespDriver;
use crate::driver::target::{Endpoint, Endpoints};
use crate::load::keys::Shape;

/// Without a write for so long the measurement fails.
const STOPPED_MAX: Duration = Duration::from_secs(30);
/// How often the clients are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Bytes of keys and values.
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 100;

/// All clients; they end when dropped.
#[derive(Default)]
pub(super) struct Clients {
    /// The HTTP clients and the RESP clients. The latter is empty if the nodes do not support RESP.
    by: [Vec<Successes>; 2],
    running: Vec<Running>,
}

impl Clients {
    /// Starts them.
    pub(super) fn start(nodes: &Nodes, timeout: Duration) -> anyhow::Result<Self> {
        let mut clients = Self::default();
        let shape = || Shape::new(KEY_BYTES, VALUE_BYTES, 1);
        let (http, resp) = nodes.endpoints()?;
        clients.add(0, &HttpDriver::new(all(&http)?, shape(), None), timeout);
        if let Some(resp) = resp {
            clients.add(1, &RespDriver::new(all(&resp)?, shape(), None), timeout);
        }
        Ok(clients)
    }

    fn add<D: Driver>(&mut self, which: usize, driver: &D, timeout: Duration) {
        for node in 0..NODES {
            let successes = Successes::default();
            self.by[which].push(successes.clone());
            let key = node + NODES * which as u64;
            self.running.push(Client { driver: driver.clone(), node, key, timeout, successes }.start());
        }
    }

    /// Waits until every client's successes satisfy `condition`.
    pub(super) async fn until(&self, condition: impl Fn(&[Instant]) -> bool) -> anyhow::Result<()> {
        let start = Instant::now();
        while !self.by.iter().flatten().all(|client| condition(&client.borrow())) {
            ensure!(start.elapsed() < STOPPED_MAX, "a client had no success for {STOPPED_MAX:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the downtime caused by a fault at `at`, for each protocol.
    pub(super) fn gaps(&self, at: Instant) -> [Option<Downtime>; 2] {
        self.by.each_ref().map(|clients| {
            let seen: Vec<Vec<Instant>> = clients.iter().map(|client| client.borrow().clone()).collect();
            (!seen.is_empty()).then(|| Downtime::of(&seen, at))
        })
    }
}

fn all(endpoints: &[Endpoint]) -> anyhow::Result<Endpoints> {
    Endpoints::new(endpoints, "127.0.0.1:0")
}
