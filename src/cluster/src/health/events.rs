//! The recent events of the cluster: elections, membership, health, repairs and settings. Each node logs
//! them.
//!
//! After each change, a node lists the facts that it knows, such as "node 2 is unreachable". A fact that
//! begins or ends is an event. Many nodes know the same fact, so each fact has one reporting node, which
//! sends the event to all nodes. A change of a *verdict*, which is the health state of a group or of the
//! cluster (available, degraded or unavailable), is an event too.
//!
//! Events are kept in memory, and a starting node copies them from its peers. They are therefore recorded
//! even without a quorum, and lost when all nodes stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::health::{GroupHealth, HealthState, named};
use quorate_api::types::{
    ClusterView, Event, HealthChange, Operation, OperationKind, OperationState, TransferPhase,
};
use quorate_config::online::EVICTION_POLICY;
use quorate_group::Group;
use quorate_node::catalog::namespaces::display_name;
use quorate_node::catalog::store::MetadataStore;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::storage::Storage;
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::wall_ms;
use quorate_transport::peer::PeerState;
use tokio::time::sleep;

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::changes::Changes;
use crate::health::node_reports::NodeReports;
use crate::health::status::Status;
use crate::limits::{EVENTS_IDLE_INTERVAL, EVENTS_INTERVAL, EVENTS_KEPT_MAX, VERDICT_INTERVAL, VIEW_TIMEOUT};

/// The node that reports the beginning and the end of a fact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reporter {
    /// The only node that knows the fact.
    ThisNode,
    Leader(GroupId),
    /// The running node with the lowest id, other than the given node, which the fact is about. Choosing it
    /// needs no quorum.
    PeerOf(NodeId),
}

#[derive(Debug)]
struct Fact {
    kind: &'static str,
    reporter: Reporter,
    /// The text of the event when the fact begins, or `None` for no event.
    began: Option<String>,
    /// The text of the event when the fact ends, or `None` for no event.
    ended: Option<String>,
}

/// What a node knows at one time. Facts with the same key are the same fact.
#[derive(Debug, Default)]
struct Facts(BTreeMap<String, Fact>);

/// The recent events of the cluster.
pub struct Events {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    admin: Arc<AdminClient>,
    kept: Mutex<BTreeSet<Event>>,
}

impl Events {
    pub(crate) fn new(storage: Arc<Storage>, metadata: Arc<MetadataStore>, admin: Arc<AdminClient>) -> Self {
        Self { storage, metadata, admin, kept: Mutex::default() }
    }

    /// Returns the recent events that this node or a running peer has, newest first.
    pub async fn recent(&self) -> Vec<Event> {
        let copies = self
            .admin
            .call_nodes::<Vec<Event>>(self.running_peers(), &AdminRequest::Events, VIEW_TIMEOUT)
            .await;
        self.add(copies.into_values().flatten());
        self.own()
    }

    pub(crate) fn own(&self) -> Vec<Event> {
        self.kept.lock().iter().rev().cloned().collect()
    }

    /// Logs and keeps events that have just happened.
    pub(crate) fn record(&self, events: Vec<Event>) {
        for Event { node, kind, text, .. } in &events {
            tracing::info!(kind, reporter = node, "{text}");
        }
        self.add(events);
    }

    async fn publish(&self, events: Vec<Event>) {
        if !events.is_empty() {
            self.record(events.clone());
            self.admin
                .call_nodes::<()>(self.running_peers(), &AdminRequest::AddEvents { events }, VIEW_TIMEOUT)
                .await;
        }
    }

    fn add(&self, events: impl IntoIterator<Item = Event>) {
        let mut kept = self.kept.lock();
        kept.extend(events);
        while kept.len() > EVENTS_KEPT_MAX {
            kept.pop_first();
        }
    }

    fn running_peers(&self) -> Vec<NodeId> {
        self.storage.peers().into_keys().filter(|&node| self.storage.is_alive(node)).collect()
    }

    pub(crate) async fn run(self: Arc<Self>, reports: Arc<NodeReports>) {
        let mut own = reports.published.subscribe();
        let mut changes = Changes::of(&self.storage, &self.metadata);
        let mut before: Option<Facts> = None;
        loop {
            // Poll more often during a transfer or a repair, because no notification announces their
            // progress.
            let has_lagging = own.borrow().iter().flat_map(|own| &own.led).any(|led| !led.lagging.is_empty());
            let is_settled = before.is_some() && !has_lagging && self.storage.replicas.repairs().is_empty();
            tokio::select! {
                _ = changes.within(if is_settled { EVENTS_IDLE_INTERVAL } else { EVENTS_INTERVAL }) => {}
                _ = own.changed() => {}
            }
            let Some(metadata) = self.metadata.get() else { continue };
            let mut now = self.facts(&metadata);
            let is_first = before.is_none();
            let events = self.changes(before.take(), &mut now, &metadata);
            before = Some(now);
            if is_first {
                // Copy the earlier events from the peers.
                self.recent().await;
            }
            self.publish(events).await;
        }
    }

    /// Background task that reports each change of a health verdict, while this is the running node with the
    /// lowest id.
    pub(crate) async fn report_verdicts(self: Arc<Self>, status: Arc<Status>, reports: Arc<NodeReports>) {
        let mut changes = Changes::of(&self.storage, &self.metadata);
        let mut own = reports.published.subscribe();
        let mut others = self.storage.transport.watch_reports();

        loop {
            sleep(VERDICT_INTERVAL).await;
            if self.running_peers().iter().any(|&peer| peer < self.storage.id) {
                changes.next().await;
                continue;
            }

            let judged = reports.without_load();
            let Ok(ClusterView { groups, health, .. }) = status.cluster().await else { continue };
            let mut events = Vec::new();
            for group in groups {
                let GroupHealth { state, reason, .. } = group.health.unwrap_or_default();
                events.extend(self.new_verdict(Some(group.id), state, &reason));
            }
            events.extend(self.new_verdict(None, health.state, &health.reasons.join("; ")));
            self.publish(events).await;

            // While the cluster is available, wait for a change instead of querying all nodes at every
            // interval.
            if health.state == HealthState::Available {
                let news = async {
                    while reports.without_load() == judged {
                        tokio::select! {
                            _ = own.changed() => {}
                            _ = others.changed() => {}
                        }
                    }
                };
                tokio::select! {
                    _ = changes.within(EVENTS_IDLE_INTERVAL) => {}
                    () = news => {}
                }
            }
        }
    }

    /// Returns the event for the health state of a group, or of the cluster if `group` is `None`. Returns
    /// `None` if the last such event has the same state, even if another node reported it.
    fn new_verdict(&self, group: Option<GroupId>, state: HealthState, reason: &str) -> Option<Event> {
        let kept = self.kept.lock();
        let last = kept.iter().rfind(|event| event.health.is_some_and(|health| health.group == group));
        if state == last.and_then(|last| last.health).map_or(HealthState::Available, |health| health.state) {
            return None;
        }
        let subject = group.map_or("The cluster".to_owned(), |group| format!("Group {group}"));
        let verdict = format!("{subject} is {}", state.name());
        Some(Event {
            // Keep the events in order even if the node that reported the last one has a clock that is
            // ahead.
            at_ms: wall_ms().max(last.map_or(UnixTime::ZERO, |last| last.at_ms.plus_ms(1))),
            node: self.storage.id,
            kind: "health".to_owned(),
            text: if reason.is_empty() { format!("{verdict}.") } else { format!("{verdict}: {reason}.") },
            health: Some(HealthChange { group, state }),
        })
    }

    /// Returns the events that this node must report. On the first pass, when `before` is `None`, facts that
    /// other nodes also know are not reported.
    fn changes(&self, before: Option<Facts>, now: &mut Facts, metadata: &ClusterMetadata) -> Vec<Event> {
        let is_first = before.is_none();
        let mut before = before.unwrap_or_default().0;
        let mut events = Vec::new();
        let mut report = |fact: &Fact, text: &Option<String>| {
            if let Some(text) = text.clone().filter(|_| self.reports(fact.reporter, metadata)) {
                events.push(Event {
                    at_ms: wall_ms(),
                    node: self.storage.id,
                    kind: fact.kind.to_owned(),
                    text,
                    health: None,
                });
            }
        };

        for (key, fact) in &mut now.0 {
            match before.remove(key) {
                Some(known) => fact.ended = known.ended,
                // The peers of a starting node seem down until it has reached them.
                None if is_first && matches!(fact.reporter, Reporter::PeerOf(_)) => fact.ended = None,
                None if is_first && fact.reporter != Reporter::ThisNode => {}
                None => report(fact, &fact.began),
            }
        }

        for fact in before.values() {
            report(fact, &fact.ended);
        }
        events
    }

    fn reports(&self, reporter: Reporter, metadata: &ClusterMetadata) -> bool {
        match reporter {
            Reporter::ThisNode => true,
            Reporter::Leader(group) => self.storage.leads(group),
            Reporter::PeerOf(subject) => {
                let first =
                    metadata.nodes.keys().find(|&&node| node != subject && self.storage.is_alive(node));
                first == Some(&self.storage.id) && metadata.nodes.contains_key(&subject)
            }
        }
    }

    fn facts(&self, metadata: &ClusterMetadata) -> Facts {
        let mut facts = Facts::default();
        let me = self.storage.id;
        facts.add_metadata(metadata);
        for group in self.storage.replicas.all() {
            facts.add_replica(me, &group);
        }

        for (node, health) in self.storage.transport.healths() {
            if health.state == PeerState::Down && self.storage.transport.last_contact(node).is_some() {
                let ended = format!("Node {node} is reachable again.");
                facts.add(
                    "node",
                    Reporter::PeerOf(node),
                    format!("Node {node} is unreachable."),
                    Some(ended),
                );
            }
        }

        if self.storage.is_disk_full() {
            let ended = format!("The disk of node {me} has free space again.");
            facts.add("node", Reporter::ThisNode, format!("The disk of node {me} is full."), Some(ended));
        }

        for group in self.storage.replicas.repairs().into_iter().map(|need| need.group) {
            let began = format!(
                "Node {me} needs a snapshot of group {group} from a peer, because its own is corrupt or missing."
            );
            facts.add(
                "repair",
                Reporter::ThisNode,
                began,
                Some(format!("Node {me} has repaired its replica of group {group}.")),
            );
        }
        for group in self.storage.replicas.diverged().into_keys() {
            let began = format!(
                "Node {me} has closed its replica of group {group}, which has entries that the group has lost."
            );
            facts.add("repair", Reporter::ThisNode, began, None);
        }
        facts
    }
}

impl Facts {
    fn add(&mut self, kind: &'static str, reporter: Reporter, began: String, ended: Option<String>) {
        self.0.insert(began.clone(), Fact { kind, reporter, began: Some(began), ended });
    }

    /// Adds a fact of the cluster metadata. The leader of the meta group reports it.
    fn add_keyed(&mut self, kind: &'static str, key: String, began: Option<String>, ended: Option<String>) {
        self.0.insert(key, Fact { kind, reporter: Reporter::Leader(META_GROUP), began, ended });
    }

    fn add_metadata(&mut self, metadata: &ClusterMetadata) {
        let leader = Reporter::Leader(META_GROUP);
        for node in metadata.nodes.keys() {
            let ended = format!("Node {node} left the cluster.");
            self.add("membership", leader, format!("Node {node} joined the cluster."), Some(ended));
        }
        for node in &metadata.drained {
            let why =
                if metadata.replaced.contains(node) { ", because it came back without its data" } else { "" };
            self.add("membership", leader, format!("Node {node} is being drained{why}."), None);
        }

        let risen = format!("The cluster version has risen to {}.", metadata.cluster_version);
        self.add("version", leader, risen, None);

        for operation in &metadata.operations {
            self.add_keyed(
                "operation",
                format!("{} {:?}", operation.id, operation.state),
                describe(operation),
                None,
            );
        }

        for (name, value) in &metadata.config {
            self.add("settings", leader, format!("{name} is {value} now."), None);
            let ended = format!("{name} has returned to the value that each node was started with.");
            self.add_keyed("settings", name.clone(), None, Some(ended));
        }
        for (&id, settings) in &metadata.settings {
            let began = format!("The settings of namespace {} have changed.", display_name(metadata, id));
            self.add_keyed("settings", format!("{id} {settings:?}"), Some(began), None);
        }
        let policy = metadata.eviction_of(DEFAULT_NAMESPACE).redis_name();
        self.add("settings", leader, format!("{EVICTION_POLICY} is {policy} now."), None);
        self.add(
            "settings",
            leader,
            format!("The replication factor is {} now.", metadata.replication_factor),
            None,
        );
        if !metadata.rebalances {
            self.add(
                "settings",
                leader,
                "Rebalancing is paused.".to_owned(),
                Some("Rebalancing has resumed.".to_owned()),
            );
        }

        for mismatch in &metadata.consistency.mismatches {
            let began = format!("The consistency check has failed: {mismatch}.");
            let ended = format!("Group {} is no longer inconsistent.", mismatch.group);
            self.add_keyed("repair", format!("mismatch {}", mismatch.group), Some(began), Some(ended));
        }
    }

    fn add_replica(&mut self, me: NodeId, replica: &Group) {
        let view = replica.status().view(false);
        let group = replica.id();
        if !view.summary.voters.is_empty() {
            let began = format!("Group {group} has the {} now.", named("voter", &view.summary.voters));
            self.add("membership", Reporter::Leader(group), began, None);
        }

        if let Some(term) = view.summary.term.filter(|_| replica.leads()) {
            self.add(
                "election",
                Reporter::ThisNode,
                format!("Node {me} leads group {group} now, in term {term}."),
                None,
            );
        }

        for (node, transfer) in
            view.replicas.iter().filter_map(|replica| Some((replica.node, replica.transfer?)))
        {
            if transfer.phase != TransferPhase::Log {
                let began = format!("Node {me} sends a snapshot of group {group} to node {node}.");
                self.add("repair", Reporter::ThisNode, began, None);
            }
            if transfer.write_limit.is_some() {
                let began = format!("Writes to group {group} are slowed so that node {node} can catch up.");
                let ended = format!("Writes to group {group} are no longer slowed for node {node}.");
                self.add("repair", Reporter::ThisNode, began, Some(ended));
            }
        }
    }
}

/// Describes the state of an operation. Leadership transfers appear as elections instead.
fn describe(operation: &Operation) -> Option<String> {
    let node = operation.node.map(|node| format!(" of node {node}")).unwrap_or_default();
    let group = operation.group.map(|group| format!(" in group {group}")).unwrap_or_default();
    let what = match (operation.state, &operation.reason) {
        _ if operation.kind == OperationKind::SpreadLeaders => return None,
        (OperationState::Running, Some(reason)) => format!("has started: {reason}"),
        (OperationState::Running, None) => "has started".to_owned(),
        (OperationState::Done, _) => "is done".to_owned(),
        (OperationState::Failed, _) => format!("has failed: {}", operation.detail),
    };
    Some(format!("{}{node}{group} {what}.", operation.kind))
}
