//! Runs all clients of a workload. In closed loop, each client sends its next request when it has the
//! previous response. In open loop, requests become due at a fixed rate (*arrivals*), and any idle client
//! executes them.
//!
//! The open-loop load does not wait for responses. While the cluster is slow, more clients are started and
//! then arrivals are queued, each up to a limit. A stalled cluster thus faces the load it would face in
//! production.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_checker::history::Operation;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Workload;
use super::client_loop::Actor;
use super::shared_state::Shared;

/// Maximum number of clients. With hundreds of concurrent clients on few keys, the linearizability search
/// cannot finish.
const CLIENTS_MAX: u64 = 32;
/// Maximum number of queued arrivals. Further ones are dropped.
const ARRIVALS_MAX: usize = 1000;
/// Maximum sleep between arrivals, so that the end of the run is noticed promptly.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// Makes the arrival times independent of the clients' choices.
const ARRIVALS_SEED: u64 = 0xA11A_1A11;

/// Runs the clients until stopped and returns their combined history.
pub(super) async fn run(workload: Workload, shared: Arc<Shared>) -> anyhow::Result<Vec<Operation>> {
    let mut clients = JoinSet::new();
    for id in 0..workload.clients {
        clients.spawn(Actor::new(id, shared.first_client + id, &workload, &shared).run());
    }
    if let Some(rate) = workload.rate {
        arrive(rate, &workload, &shared, &mut clients).await;
        shared.arrivals.close();
    }
    let mut history = Vec::new();
    while let Some(operations) = clients.join_next().await {
        history.extend(operations.context("a client panicked")?);
    }
    Ok(history)
}

/// Generates arrivals as a Poisson process with `rate` per second, until the run ends.
async fn arrive(rate: f64, workload: &Workload, shared: &Arc<Shared>, clients: &mut JoinSet<Vec<Operation>>) {
    let mut random = StdRng::seed_from_u64(workload.seed ^ ARRIVALS_SEED);
    let mut client_count = workload.clients;
    let mut next = Instant::now();
    while !shared.stopped() {
        let now = Instant::now();
        while next <= now {
            if shared.arrivals.available_permits() < ARRIVALS_MAX {
                shared.arrivals.add_permits(1);
            }
            next += interarrival_time(rate, &mut random);
        }
        sleep(next.saturating_duration_since(now).min(SLEEP_MAX)).await;
        // Arrivals still queued at this point found every client busy.
        let waiting = shared.arrivals.available_permits() as u64;
        for _ in 0..waiting.min(CLIENTS_MAX.saturating_sub(client_count)) {
            let process = shared.new_process();
            clients.spawn(Actor::new(client_count, process, workload, shared).run());
            client_count += 1;
        }
    }
}

/// The time between two arrivals.
fn interarrival_time(rate: f64, random: &mut StdRng) -> Duration {
    Duration::from_secs_f64(-(1.0 - random.random::<f64>()).ln() / rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrivals_keep_to_their_rate() {
        let mut random = StdRng::seed_from_u64(1);
        let took: Duration = (0..20_000).map(|_| interarrival_time(400.0, &mut random)).sum();
        assert!((48.5..51.5).contains(&took.as_secs_f64()), "20,000 arrivals at 400 a second in {took:?}");
    }
}
