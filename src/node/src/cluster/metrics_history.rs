//! One hour of metrics history for charts. Each node records its own, and the node that serves the request
//! sums them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_common::api_types::{HistoryView, PeriodView};
use quorate_common::error::Result;
use quorate_common::metrics::REQUEST_BUCKETS_US;
use quorate_util::clock::wall_ms;

use crate::limits::{HISTORY_PERIOD, HISTORY_PERIODS, VIEW_TIMEOUT};
use crate::placement::load_stats::GroupLoads;
use crate::routing::Requests;
use crate::rpc::AdminRequest;
use crate::rpc::admin::AdminClient;
use crate::storage::Storage;

const PERIOD_MS: u64 = HISTORY_PERIOD.as_millis() as u64;

/// The metrics of the last hour.
pub struct MetricsHistory {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    admin: Arc<AdminClient>,
    loads: Arc<GroupLoads>,
    /// This node's recent periods, oldest first.
    periods: Mutex<VecDeque<PeriodView>>,
}

impl MetricsHistory {
    pub(super) fn new(
        storage: Arc<Storage>,
        requests: Arc<Requests>,
        admin: Arc<AdminClient>,
        loads: Arc<GroupLoads>,
    ) -> Self {
        Self { storage, requests, admin, loads, periods: Mutex::default() }
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let mut before = self.sample();
        loop {
            // Align periods to the wall clock so that they end simultaneously on all nodes. Sleep at least
            // half a period, so that a small backward clock step cannot end the same period twice.
            let half_ms = PERIOD_MS / 2;
            let left_ms = PERIOD_MS + half_ms - (wall_ms() + half_ms) % PERIOD_MS;
            tokio::time::sleep(Duration::from_millis(left_ms)).await;
            let now = self.sample();
            let led = self.storage.data_groups().filter(|group| group.leads());
            self.loads.end_period(led.map(|group| (group.id(), group.operations())));
            let at_ms = (wall_ms() + PERIOD_MS / 2) / PERIOD_MS * PERIOD_MS;
            let mut periods = self.periods.lock();
            periods.push_back(PeriodView { at_ms, ..since(&before, &now) });
            if periods.len() > HISTORY_PERIODS {
                periods.pop_front();
            }
            drop(periods);
            before = now;
        }
    }

    pub(super) fn own_history(&self) -> Vec<PeriodView> {
        self.periods.lock().iter().cloned().collect()
    }

    /// Returns the last hour of history, summed over all reachable nodes.
    pub async fn last_hour(&self) -> Result<HistoryView> {
        let metadata = self.requests.require_metadata()?;
        let requests = metadata
            .nodes
            .keys()
            .map(|&node| self.admin.call_node::<Vec<PeriodView>>(node, &AdminRequest::History, VIEW_TIMEOUT));
        let nodes = join_all(requests).await.into_iter().flatten().collect();
        let latency_bounds_us = REQUEST_BUCKETS_US.to_vec();
        Ok(HistoryView { period_ms: PERIOD_MS, latency_bounds_us, periods: sum_periods(nodes) })
    }

    /// Samples this node's counters, its memory use and the key count of the groups it leads.
    fn sample(&self) -> PeriodView {
        let [hits, misses] = self.requests.lookups.counts();
        let led = self.storage.data_groups().filter(|group| group.leads());
        PeriodView {
            reads: hits + misses,
            hits,
            keys: led.map(|group| group.map().read().key_count()).sum(),
            memory_bytes: self.storage.memory_bytes(),
            ..self.requests.operations.sums()
        }
    }
}

/// Returns the difference between two samples. Gauges keep their latest value.
fn since(before: &PeriodView, now: &PeriodView) -> PeriodView {
    PeriodView {
        http: now.http - before.http,
        resp: now.resp - before.resp,
        failed: now.failed - before.failed,
        reads: now.reads - before.reads,
        hits: now.hits - before.hits,
        latency: now.latency.iter().zip(&before.latency).map(|(now, before)| now - before).collect(),
        ..now.clone()
    }
}

/// Sums the periods of all nodes, omitting the latest ones until every node has reported them.
fn sum_periods(nodes: Vec<Vec<PeriodView>>) -> Vec<PeriodView> {
    let last_ms = nodes.iter().filter_map(|periods| Some(periods.last()?.at_ms)).min().unwrap_or(0);
    let mut all: BTreeMap<u64, PeriodView> = BTreeMap::new();
    for period in nodes.into_iter().flatten().filter(|period| period.at_ms <= last_ms) {
        let sum = all.entry(period.at_ms).or_insert_with(|| PeriodView {
            at_ms: period.at_ms,
            latency: vec![0; period.latency.len()],
            ..PeriodView::default()
        });
        sum.http += period.http;
        sum.resp += period.resp;
        sum.failed += period.failed;
        sum.reads += period.reads;
        sum.hits += period.hits;
        sum.keys += period.keys;
        sum.memory_bytes += period.memory_bytes;
        sum.latency.iter_mut().zip(period.latency).for_each(|(sum, count)| *sum += count);
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(at_ms: u64, count: u64) -> PeriodView {
        PeriodView { at_ms, http: count, keys: count, latency: vec![count, 1], ..PeriodView::default() }
    }

    #[test]
    fn periods_are_added_up_once_all_nodes_have_them() {
        let nodes = vec![vec![period(10, 1), period(20, 2)], vec![period(20, 5), period(30, 9)], vec![]];
        let expected = vec![period(10, 1), PeriodView { latency: vec![7, 2], ..period(20, 7) }];
        assert_eq!(sum_periods(nodes), expected);
    }

    #[test]
    fn period_has_counter_deltas_and_latest_gauges() {
        let expected = PeriodView { http: 3, latency: vec![3, 0], keys: 7, ..PeriodView::default() };
        assert_eq!(since(&period(0, 4), &period(0, 7)), expected);
    }
}
