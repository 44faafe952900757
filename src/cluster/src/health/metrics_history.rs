//! One hour of metrics history for charts, divided into short periods.
//!
//! Each node records its own periods and copies those of its peers, so the charts of the past do not change
//! when a node fails, restarts or leaves. The history is kept in memory only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use parking_lot::Mutex;
use quorate_api::error::Result;
use quorate_api::types::{HistoryView, PeriodView};
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_node::{Node, cpu_seconds};
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId, blocking};
use quorate_runtime::client_memory::ClientMemory;
use quorate_runtime::clock::wall_ms;
use quorate_telemetry::metrics::REQUEST_BUCKETS_US;
use serde::{Deserialize, Serialize};

use crate::admin::AdminClient;
use crate::admin_requests::{AdminRequest, KnownPeriods};
use crate::limits::{
    HISTORY_COPY_DELAY, HISTORY_COPY_REPLICAS_MAX, HISTORY_LAG_MAX, HISTORY_PERIOD, HISTORY_PERIODS,
    VIEW_TIMEOUT,
};
use crate::load_stats::GroupLoads;

const PERIOD_MS: u64 = HISTORY_PERIOD.as_millis() as u64;

/// What one node recorded for one period.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NodePeriod {
    node: NodeId,
    /// Everything but the counts of keys, which cannot be summed over nodes.
    metrics: PeriodView,
    /// For each replica on the node: its group, whether it was the leader, and its counts.
    replicas: Vec<(GroupId, bool, KeyCounts)>,
}

/// The keys of a replica, and how many were evicted and have expired.
type KeyCounts = [u64; 3];

/// The metrics of the last hour.
pub struct MetricsHistory {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    admin: Arc<AdminClient>,
    loads: Arc<GroupLoads>,
    client_memory: Arc<ClientMemory>,
    periods: Mutex<Periods>,
}

impl MetricsHistory {
    pub(crate) fn new(node: &Node, admin: Arc<AdminClient>, loads: Arc<GroupLoads>) -> Self {
        Self {
            storage: node.storage().clone(),
            requests: node.requests().clone(),
            admin,
            loads,
            client_memory: node.client_memory().clone(),
            periods: Mutex::default(),
        }
    }

    pub(crate) async fn run(self: Arc<Self>) {
        join(self.record(), self.copy_from_peers()).await;
    }

    async fn record(&self) {
        let mut before = self.sample();
        let mut removed = BTreeMap::new();
        loop {
            let at_ms = end_of_period().await;
            let now = self.sample();
            let led = self.storage.data_groups().filter(|group| group.leads());
            self.loads.end_period(led.map(|group| (group.id(), group.operations())));
            let replicas = self.count_keys(&mut removed);
            let metrics = PeriodView { at_ms, ..since(&before, &now) };
            self.periods.lock().add(vec![NodePeriod { node: self.storage.id, metrics, replicas }], at_ms);
            before = now;
        }
    }

    /// Counts the keys of each replica, and those evicted or expired since the previous call. `totals` has
    /// that call's cumulative counts, and is updated. The counts of a replica that is behind jump when it
    /// catches up, so they are not kept.
    fn count_keys(&self, totals: &mut BTreeMap<GroupId, [u64; 2]>) -> Vec<(GroupId, bool, KeyCounts)> {
        let before = std::mem::take(totals);
        let mut replicas = Vec::new();
        for group in self.storage.data_groups() {
            let stats = group.map().read().stats();
            let now = [stats.evicted_total, stats.expired_total];
            if group.status().caught_up_within(HISTORY_LAG_MAX) {
                totals.insert(group.id(), now);
            }
            let [evicted, expired] = [0, 1]
                .map(|at| before.get(&group.id()).map_or(0, |before| now[at].saturating_sub(before[at])));
            let keys = group.map().read().keyspace().client_usage().keys;
            replicas.push((group.id(), group.leads(), [keys, evicted, expired]));
        }
        replicas
    }

    /// Copies the periods that this node lacks after each period ends. Queries one peer at a time, so that
    /// each period is transferred only once.
    async fn copy_from_peers(&self) {
        loop {
            let at_ms = end_of_period().await;
            tokio::time::sleep(HISTORY_COPY_DELAY).await;
            let Ok(metadata) = self.requests.router.require_metadata() else { continue };
            let peers: Vec<NodeId> =
                metadata.nodes.keys().copied().filter(|node| *node != self.storage.id).collect();
            for peer in peers {
                let request = AdminRequest::History { known: self.periods.lock().known() };
                let response = self.admin.call_node::<Vec<NodePeriod>>(peer, &request, VIEW_TIMEOUT).await;
                if let Ok(periods) = response {
                    self.periods.lock().add(periods, at_ms);
                }
            }
            self.periods.lock().copied_until_ms = at_ms;
        }
    }

    pub(crate) fn missing_from(&self, known: &KnownPeriods) -> Vec<NodePeriod> {
        self.periods.lock().missing_from(known)
    }

    /// Returns the last hour of history of one node, or summed over all nodes, including those that are down
    /// now.
    ///
    /// # Errors
    /// `unknown-node` if `node` is not in the cluster, or `not-ready` if this node has no cluster metadata
    /// yet.
    pub fn last_hour(&self, node: Option<NodeId>) -> Result<HistoryView> {
        let metadata = self.requests.router.require_metadata()?;
        if let Some(unknown) = node.filter(|node| !metadata.nodes.contains_key(node)) {
            return Err(crate::membership::unknown_node(unknown).without_outcome());
        }
        let periods = self.periods.lock().sums(node);
        Ok(HistoryView { period_ms: PERIOD_MS, latency_bounds_us: REQUEST_BUCKETS_US.to_vec(), periods })
    }

    /// Samples this node's counters and its memory use.
    fn sample(&self) -> PeriodView {
        let [hits, misses] = self.requests.operations.hits_and_misses();
        // A simulation must not depend on the real process.
        let is_real = !blocking::runs_inline();
        let cpu_seconds = is_real.then(cpu_seconds).flatten().map_or(0.0, |[user, system]| user + system);
        PeriodView {
            connections: self.client_memory.connections() as u64,
            resident_bytes: is_real.then(quorate_alloc::resident_bytes).flatten().unwrap_or(0),
            cpu_ms: (cpu_seconds * 1e3) as u64,
            reads: hits + misses,
            hits,
            memory_bytes: self.storage.memory_bytes(),
            ..self.requests.operations.sums()
        }
    }
}

/// Waits until a period ends, and returns that time in ms.
///
/// Periods are aligned to the wall clock so that they end simultaneously on all nodes. The wait lasts at
/// least half a period, so that a small backward clock step cannot end the same period twice.
async fn end_of_period() -> UnixTime {
    let half_ms = PERIOD_MS / 2;
    let left_ms = PERIOD_MS + half_ms - (wall_ms().as_ms() + half_ms) % PERIOD_MS;
    tokio::time::sleep(Duration::from_millis(left_ms)).await;
    UnixTime::from_ms((wall_ms().as_ms() + half_ms) / PERIOD_MS * PERIOD_MS)
}

/// Returns the difference between two samples. Gauges keep their latest value.
fn since(before: &PeriodView, now: &PeriodView) -> PeriodView {
    PeriodView {
        http: now.http - before.http,
        resp: now.resp - before.resp,
        failed: now.failed - before.failed,
        reads: now.reads - before.reads,
        hits: now.hits - before.hits,
        cpu_ms: now.cpu_ms.saturating_sub(before.cpu_ms),
        latency: now.latency.iter().zip(&before.latency).map(|(now, before)| now - before).collect(),
        ..now.clone()
    }
}

/// The periods of all nodes, as far as this node has them.
#[derive(Default)]
struct Periods {
    /// By node and by the end of the period.
    nodes: BTreeMap<NodeId, BTreeMap<UnixTime, NodePeriod>>,
    /// The end of the latest period for which every peer was queried. Later sums would be incomplete.
    copied_until_ms: UnixTime,
}

impl Periods {
    /// Adds periods, and drops those that are not within the hour before `now_ms` or the period after it.
    fn add(&mut self, periods: Vec<NodePeriod>, now_ms: UnixTime) {
        for period in periods {
            self.nodes.entry(period.node).or_default().insert(period.metrics.at_ms, period);
        }
        let first_ms = now_ms.minus_ms((HISTORY_PERIODS as u64 - 1) * PERIOD_MS);
        self.nodes.retain(|_, periods| {
            periods.retain(|at_ms, _| (first_ms..=now_ms.plus_ms(PERIOD_MS)).contains(at_ms));
            !periods.is_empty()
        });
    }

    fn known(&self) -> KnownPeriods {
        let ranges = self.nodes.iter().filter_map(|(node, periods)| {
            Some((*node, (*periods.first_key_value()?.0, *periods.last_key_value()?.0)))
        });
        ranges.collect()
    }

    /// Returns up to [`HISTORY_PERIODS`] periods outside the known ranges. Those next to a range come first,
    /// so that a truncated response leaves no gap.
    fn missing_from(&self, known: &KnownPeriods) -> Vec<NodePeriod> {
        let missing = self.nodes.iter().flat_map(|(node, periods)| {
            let (first_ms, last_ms) = known.get(node).copied().unwrap_or_default();
            periods.range(last_ms.plus_ms(1)..).chain(periods.range(..first_ms).rev())
        });
        let mut replicas = 0;
        let fitting = missing.map(|(_, period)| period).take(HISTORY_PERIODS).take_while(|period| {
            replicas += period.replicas.len();
            replicas <= HISTORY_COPY_REPLICAS_MAX
        });
        fitting.cloned().collect()
    }

    /// Sums each period over all nodes, or takes those of `only`, oldest first.
    fn sums(&self, only: Option<NodeId>) -> Vec<PeriodView> {
        let nodes = self.nodes.iter().filter(|(node, _)| only.is_none_or(|only| only == **node));
        let mut by_time: BTreeMap<UnixTime, Vec<&NodePeriod>> = BTreeMap::new();
        for (at_ms, period) in nodes.flat_map(|(_, periods)| periods.range(..=self.copied_until_ms)) {
            by_time.entry(*at_ms).or_default().push(period);
        }
        by_time.into_iter().map(|(at_ms, periods)| sum(at_ms, &periods)).collect()
    }
}

fn sum(at_ms: UnixTime, periods: &[&NodePeriod]) -> PeriodView {
    let [keys, evicted, expired] = key_counts(periods);
    let mut sum = PeriodView { at_ms, keys, evicted, expired, ..PeriodView::default() };
    for metrics in periods.iter().map(|period| &period.metrics) {
        sum.http += metrics.http;
        sum.resp += metrics.resp;
        sum.failed += metrics.failed;
        sum.reads += metrics.reads;
        sum.hits += metrics.hits;
        sum.memory_bytes += metrics.memory_bytes;
        sum.connections += metrics.connections;
        sum.resident_bytes += metrics.resident_bytes;
        sum.cpu_ms += metrics.cpu_ms;
        sum.latency.resize(sum.latency.len().max(metrics.latency.len()), 0);
        for (sum, count) in sum.latency.iter_mut().zip(&metrics.latency) {
            *sum += count;
        }
    }
    sum
}

/// Counts the keys of each group once: on its leader, or on its largest replica if no leader reported.
fn key_counts(periods: &[&NodePeriod]) -> KeyCounts {
    let mut groups: BTreeMap<GroupId, (bool, KeyCounts)> = BTreeMap::new();
    for &(group, leads, keys) in periods.iter().flat_map(|period| &period.replicas) {
        let best = groups.entry(group).or_default();
        *best = (leads, keys).max(*best);
    }
    std::array::from_fn(|at| groups.values().map(|(_, counts)| counts[at]).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(at_ms: u64, count: u64) -> PeriodView {
        PeriodView {
            at_ms: UnixTime::from_ms(at_ms),
            http: count,
            keys: count,
            latency: vec![count, 1],
            ..PeriodView::default()
        }
    }

    /// Records period `number` with one request and 100 keys in each of three groups. Node N leads group N.
    fn record(periods: &mut Periods, node: NodeId, number: u64) {
        let at_ms = number * PERIOD_MS;
        let replicas =
            (1..=3).map(|group: GroupId| (group, NodeId::from(group) == node, [100, 0, 0])).collect();
        periods.add(vec![NodePeriod { node, metrics: period(at_ms, 1), replicas }], UnixTime::from_ms(at_ms));
    }

    fn recorded(node: NodeId, last: u64) -> Periods {
        let mut periods = Periods::default();
        for number in 1..=last {
            record(&mut periods, node, number);
        }
        periods
    }

    /// Returns the number of periods that were transferred.
    fn copy(to: &mut Periods, from: &Periods, number: u64) -> usize {
        let missing = from.missing_from(&to.known());
        let count = missing.len();
        to.add(missing, UnixTime::from_ms(number * PERIOD_MS));
        to.copied_until_ms = UnixTime::from_ms(number * PERIOD_MS);
        count
    }

    fn requests_and_keys(periods: &Periods) -> Vec<(u64, u64)> {
        periods.sums(None).iter().map(|period| (period.http, period.keys)).collect()
    }

    #[test]
    fn history_is_unchanged_when_a_node_fails_and_restarts() {
        let [mut first, mut second, third] = [1, 2, 3].map(|node| recorded(node, 2));
        assert_eq!(copy(&mut first, &second, 2) + copy(&mut first, &third, 2), 4);
        assert_eq!(requests_and_keys(&first), [(3, 300), (3, 300)]);

        // `Some(2)` selects the metrics of node 2 alone.
        assert_eq!(first.sums(Some(2)).iter().map(|period| period.http).collect::<Vec<_>>(), [1, 1]);

        // Node 3 is down, and its group has no leader yet.
        record(&mut first, 1, 3);
        record(&mut second, 2, 3);
        assert_eq!(first.sums(None).len(), 2, "a period is omitted until the peers were queried");
        assert_eq!(copy(&mut first, &second, 3), 1);
        assert_eq!(requests_and_keys(&first), [(3, 300), (3, 300), (2, 300)]);

        let mut restarted = Periods::default();
        record(&mut restarted, 3, 4);
        copy(&mut restarted, &first, 4);
        assert_eq!(restarted.sums(None)[..3], first.sums(None)[..]);
    }

    #[test]
    fn key_count_prefers_the_leader_to_a_stale_replica() {
        let replica = |leads, keys| NodePeriod {
            node: 1,
            metrics: period(0, 0),
            replicas: vec![(1, leads, [keys, keys, 0])],
        };
        assert_eq!(key_counts(&[&replica(false, 9), &replica(true, 4), &replica(true, 4)]), [4, 4, 0]);
    }

    #[test]
    fn history_and_responses_are_limited_to_an_hour_of_periods() {
        let last = HISTORY_PERIODS as u64 + 5;
        let mut first = recorded(1, last);
        assert_eq!(copy(&mut first, &recorded(2, last), last), HISTORY_PERIODS);
        assert_eq!(first.sums(None).len(), HISTORY_PERIODS);
        let mut joined = Periods::default();

        // The new node lacks an hour of each of two nodes, which takes two responses.
        assert_eq!([(); 3].map(|()| copy(&mut joined, &first, last)), [HISTORY_PERIODS, HISTORY_PERIODS, 0]);
        assert_eq!(joined.sums(None), first.sums(None));
    }

    #[test]
    fn responses_have_fewer_periods_if_there_are_many_groups() {
        let replicas = vec![(1, true, [1; 3]); HISTORY_COPY_REPLICAS_MAX / 2];
        let large = |number: u64| NodePeriod {
            node: 1,
            metrics: period(number * PERIOD_MS, 1),
            replicas: replicas.clone(),
        };
        let mut first = Periods::default();
        let mut joined = Periods::default();
        first.add((1..=3).map(large).collect(), UnixTime::from_ms(3 * PERIOD_MS));
        assert_eq!([(); 3].map(|()| copy(&mut joined, &first, 3)), [2, 1, 0]);
    }

    #[test]
    fn period_has_counter_deltas_and_latest_gauges() {
        let expected = PeriodView { http: 3, latency: vec![3, 0], keys: 7, ..PeriodView::default() };
        assert_eq!(since(&period(0, 4), &period(0, 7)), expected);
    }
}
