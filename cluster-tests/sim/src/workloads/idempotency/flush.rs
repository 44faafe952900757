//! Runs `FLUSHALL` between the copies of requests. A flush deletes the effects of earlier requests, but not
//! their idempotency records. A later copy that was executed again would get a different stored result.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_node::{RequestContext, Scope};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use super::request::COPY_TIMEOUT;
use crate::cluster::Cluster;
use crate::world::clock::SECOND;

/// The longest time between two flushes, in ns.
const INTERVAL_NS_MAX: u64 = 4 * SECOND;

/// Whether the final state must show the effects of a request that was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    /// Every flush had finished before the request was first sent.
    Kept,
    /// A flush may have run after the request, so a missing effect proves nothing.
    MayBeFlushed,
}

impl Retention {
    /// Returns the retention of the request with this `number`, if the first `flushed` ones may be flushed.
    pub(super) fn of(number: usize, flushed: usize) -> Self {
        if number < flushed { Self::MayBeFlushed } else { Self::Kept }
    }
}

/// The flushes of one simulation.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    next_ns: u64,
    /// The number of flushes that have not succeeded. One that has failed may still take effect at any time.
    /// Each running flush holds a reference.
    unfinished: Arc<AtomicUsize>,
}

impl Flushes {
    /// Sends a flush to a random node, if one is due.
    pub(super) fn tick(&mut self, cluster: &mut Cluster, random: &mut StdRng) {
        if !cluster.plan.flushes_all || cluster.now_ns < self.next_ns {
            return;
        }
        self.next_ns = cluster.now_ns + random.random_range(0..=INTERVAL_NS_MAX);

        let Some(&machine) = cluster.reachable().choose(random) else { return };
        cluster.trace.event(format!("FLUSHALL at node {}", machine.number));

        let unfinished = self.unfinished.clone();
        machine.spawn(move |node| {
            unfinished.fetch_add(1, Ordering::Relaxed);
            async move {
                if node
                    .flush(None, Scope::All, RequestContext::internal(Instant::now() + COPY_TIMEOUT))
                    .await
                    .is_ok()
                {
                    unfinished.fetch_sub(1, Ordering::Relaxed);
                }
            }
        });
    }

    /// Returns whether a node is still working on a flush.
    pub(super) fn is_running(&self) -> bool {
        Arc::strong_count(&self.unfinished) > 1
    }

    /// Returns whether a flush that has been sent may still take effect.
    pub(super) fn is_unfinished(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) > 0
    }
}
