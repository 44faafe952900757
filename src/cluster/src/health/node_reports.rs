//! What each node reports to all others: its resources, and the groups that it leads and serves. Routing,
//! readiness and rebalancing use these reports.
//!
//! A report travels in the transport's status messages, and only when it has changed. It may be stale, so
//! safety never depends on it. The task that publishes the report also detects when the node is idle.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_group::wire;
use quorate_node::Node;
use quorate_node::metadata::META_GROUP;
use quorate_primitives::codec::{Decoder, put_value};
use quorate_primitives::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::admin_requests::{LedGroup, NodeReport};
use crate::changes::Changes;
use crate::limits::{AVAILABILITY_CHECK_INTERVAL_MIN, IDLE_AFTER, REPORT_INTERVAL};
use crate::load_stats::GroupLoads;
use crate::service_level::ServiceLevel;

pub(crate) struct NodeReports {
    pub(crate) node: Node,
    pub(crate) loads: Arc<GroupLoads>,
    /// Which groups this node could serve, and how healthy it was, when `Availability` last checked.
    pub(crate) service: watch::Sender<ServiceLevel>,
    /// This node's last published report.
    pub(crate) published: watch::Sender<Option<NodeReport>>,
}

impl NodeReports {
    /// Returns this node's report as of now.
    pub(crate) fn own(&self) -> NodeReport {
        let storage = self.node.storage();
        let metadata = self.node.metadata_store().get();

        let mut led = Vec::new();
        for replica in storage.replicas.all().into_iter().filter(|replica| replica.leads()) {
            let status = replica.status();
            let Some((term, _)) = status.leadership_seen() else { continue };
            let view = status.view(false);
            let health = metadata.as_ref().map(|metadata| metadata.health_of(&view));
            let lagging = view.replicas.iter().filter(|replica| !replica.caught_up && replica.lag > 0);
            led.push(LedGroup {
                group: replica.id(),
                term,
                operations: self.loads.in_last_period(replica.id()),
                bytes: replica.quotas().memory_bytes(),
                voters: status.voters(),
                lagging: lagging.map(|replica| replica.node).collect(),
                lacks_quorum: !status.is_available(),
                failure_tolerance: health.unwrap_or_default().failure_tolerance,
            });
        }

        NodeReport {
            is_stopping: storage.is_draining(),
            disk_shortage: storage.disk.state().shortage,
            capacity: storage.capacity(),
            group_bytes: storage
                .data_groups()
                .map(|group| (group.id(), group.quotas().memory_bytes()))
                .collect(),
            led,
            service: self.service.borrow().clone(),
        }
    }

    /// Returns the latest reports of the peers to which this node can send requests.
    pub(crate) fn of_peers(&self) -> BTreeMap<NodeId, NodeReport> {
        let storage = self.node.storage();
        let transport = &storage.transport;
        self.decoded(|node| {
            transport.reaches(node)
                && transport.unreachable_for(node) < REPORT_INTERVAL
                && storage.is_alive(node)
        })
    }

    /// Returns the reports of the peers whose statuses still arrive, even if no request reaches them.
    pub(crate) fn current(&self) -> BTreeMap<NodeId, NodeReport> {
        self.decoded(|node| self.node.storage().transport.receives_statuses_from(node))
    }

    fn decoded(&self, is_included: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, NodeReport> {
        let encoded = self.node.storage().transport.watch_reports().borrow().clone();
        let mut reports = BTreeMap::new();
        for (node, report) in encoded {
            if is_included(node)
                && let Ok(report) = wire::decode(report, Decoder::value)
            {
                reports.insert(node, report);
            }
        }
        reports
    }

    /// Returns the published reports of all nodes without their load, which every write changes.
    pub(crate) fn without_load(&self) -> Vec<NodeReport> {
        let own = self.published.borrow().clone();
        let mut reports: Vec<NodeReport> = self.of_peers().into_values().chain(own).collect();
        for report in &mut reports {
            report.group_bytes.clear();
            for led in &mut report.led {
                (led.operations, led.bytes) = (None, 0);
            }
        }
        reports
    }

    /// Background task that publishes each change of this node's report, and suspends the other background
    /// tasks once nothing has happened for [`IDLE_AFTER`].
    pub(crate) async fn run(self: Arc<Self>) {
        let storage = self.node.storage();
        let mut changes = Changes::of(storage, self.node.metadata_store());
        let mut limits_changed = storage.memory_limits_changed.subscribe();
        let mut service = self.service.subscribe();
        let mut operations_before = 0;
        let mut active_at = Instant::now();
        let mut client_activity = BTreeMap::new();

        loop {
            self.monitor_peers();
            self.use_quick_rate(&mut client_activity);
            let is_urgent = self.has_unreported_leadership();
            let report = self.own();

            let [hits, misses] = self.node.requests().operations.hits_and_misses();
            let operations = storage.entries_written() + hits + misses;
            let is_new = self.published.borrow().as_ref() != Some(&report);
            if is_new || operations != operations_before || self.has_pending_work(&report) {
                active_at = Instant::now();
            }
            operations_before = operations;
            storage.activity.set_idle(active_at.elapsed() >= IDLE_AFTER);

            if is_new {
                storage.transport.publish_report(wire::encode(|out| put_value(out, &report)));
                self.published.send_replace(Some(report));
            }
            // The nodes without a replica learn of a new leader only from its report.
            if is_urgent {
                storage.transport.send_report_now();
            }

            let has_changed = tokio::select! {
                biased;
                has_changed = changes.within(REPORT_INTERVAL) => has_changed,
                _ = limits_changed.changed() => true,
                _ = service.changed() => true,
            };
            if has_changed {
                active_at = Instant::now();
                storage.activity.set_idle(false);
                // Changes come in bursts, so wait briefly and report the whole burst at once.
                let _ = timeout(AVAILABILITY_CHECK_INTERVAL_MIN, self.await_unreported_leadership()).await;
            }
        }
    }

    /// Returns whether this node serves a group in a term that its published report lacks.
    fn has_unreported_leadership(&self) -> bool {
        let published = self.published.borrow();
        let is_reported = |group, term| {
            let mut led = published.iter().flat_map(|report| &report.led);
            led.any(|led| (led.group, led.term) == (group, term) && !led.lacks_quorum)
        };

        self.node.storage().replicas.all().iter().filter(|replica| replica.leads()).any(|replica| {
            let status = replica.status();
            status.leadership_seen().is_some_and(|(term, _)| !is_reported(replica.id(), term))
                && status.is_available()
        })
    }

    async fn await_unreported_leadership(&self) {
        let mut roles = self.node.storage().replicas.deps().roles.subscribe();
        while !self.has_unreported_leadership() && roles.changed().await.is_ok() {}
    }

    /// Sends statuses at the quick rate to the voters of the groups that this node leads, if it has served a
    /// client since the last call. `activity` has the count of each group at that call.
    fn use_quick_rate(&self, activity: &mut BTreeMap<GroupId, u64>) {
        let storage = self.node.storage();
        let before = std::mem::take(activity);
        activity.extend(storage.data_groups().map(|group| (group.id(), group.client_activity())));

        let has_served = |(&group, count): (&GroupId, &u64)| {
            *count > before.get(&group).copied().unwrap_or(0) && storage.leads(group)
        };
        if activity.iter().any(has_served) {
            for replica in storage.replicas.all().iter().filter(|replica| replica.leads()) {
                for voter in replica.status().voters() {
                    storage.transport.use_quick_rate(voter);
                }
            }
        }
    }

    /// Returns whether background tasks have work that neither writes to the log nor changes the report.
    fn has_pending_work(&self, report: &NodeReport) -> bool {
        let storage = self.node.storage();
        let Some(metadata) = self.node.metadata_store().get() else { return true };

        // A group that has slots, but whose keys this node cannot serve.
        let is_unserved =
            |group: &GroupId| metadata.has_slots(*group) && !report.service.groups.contains(group);
        report.disk_shortage.is_some()
            || metadata.groups.keys().any(is_unserved)
            || report.led.iter().any(|led| !led.lagging.is_empty())
            || storage.replicas.all().iter().any(|replica| !replica.status().is_available())
            || metadata.nodes.keys().any(|&node| !storage.is_alive(node))
            || metadata.running().next().is_some()
            || metadata.settings.values().any(|settings| settings.idle_ttl_ms.is_some())
    }

    /// Monitors the nodes that this one may have to replace, so that it notices their failure as early as
    /// possible: its fellow voters, and the node that Redis Sentinel clients see as the master.
    fn monitor_peers(&self) {
        let storage = self.node.storage();
        let master = self.node.metadata_store().get().and_then(|metadata| metadata.sentinel_master);
        for replica in storage.replicas.all() {
            let voters = replica.status().voters();
            if voters.contains(&storage.id) {
                for node in voters.into_iter().chain(master.filter(|_| replica.id() == META_GROUP)) {
                    storage.transport.monitor(node);
                }
            }
        }
    }
}
