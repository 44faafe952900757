//! The cluster checks of `quorate doctor`, based on the status that the cluster reports.
//!
//! A hint never advises a step that needs a missing quorum, or a restart that would cost a group its quorum.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::health::{GroupHealth, HealthState, named};
use quorate_api::types::{
    BackupState, ClusterView, GroupSummary, GroupView, NodeState, NodeView, PlacementMode,
};
use quorate_cli_io::text_format::format_bytes;
use quorate_config::namespace::eviction_advice;
use quorate_config::resource_plan::VOLUME_BYTES_MIN;
use quorate_primitives::NodeId;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::UnixTime;

use super::Finding;
use crate::capacity::node_memory;

/// The percentage of the memory limit above which a node counts as nearly full.
const MEMORY_USED_MAX: u64 = 80;
/// The nearly-full threshold, in percent of the memory limit, for a node with an eviction policy. Above it,
/// eviction is not freeing enough memory.
const EVICTING_MEMORY_USED_MAX: u64 = 98;
/// Idempotency records store the results of requests, so that a retry is not applied twice. A user's part
/// of their memory budget counts as nearly full from this percentage on.
const IDEMPOTENCY_NEARLY_FULL: u64 = 80;
/// A table of invalidations counts as filling from this percentage on. Normal purging keeps it below about
/// 30, and a slot migration may briefly take it to 50.
const INVALIDATIONS_FILLING: u64 = 70;
/// The largest clock skew between nodes that is not reported, in ms. It is generous, because it includes the
/// responses' network latency.
const CLOCKS_APART_MAX_MS: u64 = 1_000;

/// A node's memory may reach this multiple of the `quorate plan` estimate without being reported.
const PLANNED_FACTOR_MAX: u64 = 2;
/// A certificate with fewer days left is reported.
const CERTIFICATE_DAYS_MIN: i64 = 14;
const DAY_MS: i64 = 86_400_000;

/// Runs all checks. `has_verified` says that `--verify` has just requested a comparison of all replicas.
pub(super) fn examine(cluster: &ClusterView, groups: &[GroupView], has_verified: bool) -> Vec<Finding> {
    let nodes = &cluster.nodes;
    let checks = [
        nodes_up(cluster),
        links(cluster),
        leaders(cluster),
        quorum(cluster),
        zones(cluster),
        locks(cluster, groups),
        consistency(cluster, has_verified),
        placement(cluster),
        surplus_groups(cluster),
        disk(cluster),
        memory(cluster),
        eviction(cluster),
        idempotency(cluster),
        invalidations(cluster),
        planned(cluster, groups),
        repair(nodes),
        versions(cluster),
        clocks(nodes),
        certificates(nodes),
        peer_ports(nodes),
        vec![backups(cluster)],
    ];
    checks.into_iter().flatten().collect()
}

/// Adapts a hint that changes the cluster, which is possible only while every group has a quorum. If a
/// group has none, the result advises to restore its quorum first.
fn needing_quorum(cluster: &ClusterView, hint: &str) -> String {
    match cluster.groups_in(HealthState::Unavailable).as_slice() {
        [] => hint.to_owned(),
        lost => format!("first restore the quorum of {}; then {hint}", named("group", lost)),
    }
}

/// Adapts a hint that stops one of `nodes`. If a group needs that node for its quorum, the result advises
/// to wait until the node may be stopped.
fn needing_stop(cluster: &ClusterView, nodes: &[NodeId], hint: &str) -> String {
    match nodes.iter().find(|&&node| !cluster.groups_needing(node).is_empty()) {
        Some(node) => format!(
            "a group would stop without node {node}, so wait until `quorate node ok-to-stop {node}` succeeds; then {hint}"
        ),
        None => hint.to_owned(),
    }
}

/// A check that reports every problem it finds, or else that it has passed.
struct Check {
    name: &'static str,
    problems: Vec<Finding>,
}

impl Check {
    fn new(name: &'static str) -> Self {
        Self { name, problems: Vec::new() }
    }

    fn problem(&mut self, detail: String, hint: impl Into<String>) {
        self.problems.push(Finding::problem(self.name, detail, hint));
    }

    fn or_passed(self, detail: impl Into<String>) -> Vec<Finding> {
        if self.problems.is_empty() { vec![Finding::passed(self.name, detail)] } else { self.problems }
    }
}

fn is_reachable(node: &&NodeView) -> bool {
    node.state != NodeState::Down
}

fn nodes_up(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("nodes");
    let nodes = &cluster.nodes;
    let up = format!("{}/{} nodes up", nodes.iter().filter(is_reachable).count(), nodes.len());
    for NodeView { id, http, peer, duplicate_addresses, protocol_version, certificate_problems, .. } in
        nodes.iter().filter(|node| !is_reachable(node))
    {
        if !duplicate_addresses.is_empty() {
            let addresses = duplicate_addresses.join(" and ");
            let detail = format!(
                "two processes have run as node {id}, at {addresses}, so the cluster refuses both; {up}"
            );
            let replace = format!("run: quorate node remove {id}, then add an empty node with a new id");
            let hint = format!(
                "{}; see \"A copy of a data directory\" in docs/operations/runbook.md",
                needing_quorum(cluster, &replace)
            );
            check.problem(detail, hint);
            continue;
        }

        // The node runs, so the usual advice to start it would mislead.
        if protocol_version.is_some() || !certificate_problems.is_empty() {
            let other_check = if protocol_version.is_some() { "versions" } else { "tls" };
            let detail = format!("node {id} ({http}) runs, but cannot communicate with the others; {up}");
            check.problem(detail, format!("follow the hint of the check `{other_check}`"));
            continue;
        }

        if let Some(new) = nodes.iter().filter(is_reachable).find(|other| other.peer == *peer) {
            let hint = "wait: the cluster removes it after the repair, unless rebalancing is paused";
            check.problem(format!("node {id} ({http}) has been replaced by node {}; {up}", new.id), hint);
            continue;
        }

        let if_lost = match cluster.groups_in(HealthState::Unavailable).as_slice() {
            [] => format!(
                "if its machine is lost, run: quorate node remove {id}, then add a node with a new id"
            ),
            lost => format!(
                "it cannot be removed without a quorum in {}; if a majority is lost for good, see docs/operations/runbook.md",
                named("group", lost)
            ),
        };
        let hint = format!(
            "start the node; if its address has changed, pass another node's address in --seeds; {if_lost}"
        );
        check.problem(format!("node {id} ({http}) does not respond; {up}"), hint);
    }
    check.or_passed(up)
}

/// Reports broken, slow and narrow links between nodes. A narrow link carries small probes but not data.
fn links(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("links");
    for (node, link) in cluster.impaired_links() {
        let fault = match link.round_trip_ms {
            Some(ms) => format!("has a round trip of {ms} ms"),
            None if link.is_narrow => "carries probes but not data".to_owned(),
            None => "is broken".to_owned(),
        };
        let route = match link.relay {
            Some(relay) => format!("; node {relay} relays its messages"),
            None if !link.is_reachable => "; no other route works".to_owned(),
            None if link.round_trip_ms.is_none() && !link.is_narrow => {
                format!("; node {} opens the connections instead", link.to)
            }
            None => String::new(),
        };
        let detail = format!("the link from node {} to node {} {fault}{route}", node.id, link.to);
        let hint = if link.is_narrow {
            "check the MTU and the bandwidth between the peer ports of these two nodes"
        } else {
            "check the network and the firewalls between the peer ports of these two nodes"
        };
        check.problem(detail, hint);
    }
    check.or_passed("no link between two running nodes is broken or slow")
}

fn leaders(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("leaders");
    let groups = &cluster.groups;
    for GroupSummary { id, voters, .. } in groups.iter().filter(|group| group.leader.is_none()) {
        let majority = voters.len() / 2 + 1;
        let hint = format!("{majority} of the nodes {voters:?} must be running and able to reach each other");
        check.problem(format!("group {id} has no leader"), hint);
    }
    for node in &cluster.nodes {
        let missed = cluster.leaders_missed_by(node);
        if !missed.is_empty() {
            let detail = format!("node {} does not reach the leaders of groups {missed:?}", node.id);
            check.problem(detail, "send clients to other nodes, and repair this node's links");
        }
    }
    let served = cluster.health.slots_served;
    if cluster.groups_in(HealthState::Unavailable).is_empty() && served != u32::from(SLOTS) {
        let detail = format!("{served} of {SLOTS} slots are served");
        check.problem(detail, "check again shortly; if it persists: quorate group list");
    }
    check.or_passed(format!("{0}/{0} groups have a leader", groups.len()))
}

/// Reports the health of the groups that have a leader. Groups without a leader have already been
/// reported.
fn quorum(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("quorum");
    for group in cluster.groups.iter().filter(|group| group.leader.is_some()) {
        let Some(health) = &group.health else { continue };
        if health.state != HealthState::Available {
            let keep = if health.essential.is_empty() {
                String::new()
            } else {
                format!("do not stop {}; ", named("node", &health.essential))
            };
            check.problem(
                format!("group {}: {}", group.id, health.reason),
                keep + &remedy(cluster, group, health),
            );
        }
    }

    let tolerance = cluster.health.failure_tolerance;
    let mut detail = format!("the cluster tolerates {tolerance}");
    let is_complete = check.problems.is_empty() && cluster.groups.iter().all(|group| group.leader.is_some());
    if !is_complete {
        // The problems of the groups already explain the reduced tolerance, so it is not counted as
        // another problem.
        check.problems.push(Finding::passed("tolerance", format!("{detail} now")));
    } else if tolerance.nodes == 0 {
        detail += ": a group has fewer than three voters by design";
    } else if tolerance.nodes == 1 && cluster.nodes.len() >= 5 && cluster.replication_factor < 5 {
        detail += "; to tolerate 2 nodes with less capacity, run: quorate rebalance --replication-factor 5";
    }

    check.or_passed(detail)
}

/// Reports each zone whose loss would cost a group its quorum. A cluster in a single zone is not reported,
/// because it does not expect to survive that loss.
fn zones(cluster: &ClusterView) -> Vec<Finding> {
    let zones: BTreeSet<&str> = cluster.nodes.iter().map(|node| node.zone.as_str()).collect();
    let mut check = Check::new("zones");
    for &zone in zones.iter().filter(|_| zones.len() > 1) {
        let is_in_zone = |id: &&NodeId| cluster.nodes.iter().any(|node| node.id == **id && node.zone == zone);
        let needs_zone =
            |group: &&GroupSummary| 2 * group.voters.iter().filter(is_in_zone).count() >= group.voters.len();
        let groups: Vec<_> = cluster.groups.iter().filter(needs_zone).map(|group| group.id).collect();
        if !groups.is_empty() {
            let detail =
                format!("zone {zone:?} has at least half of the voters of {}", named("group", &groups));
            let hint = "add or replace nodes until there are three zones of about equal size";
            check.problem(detail, needing_quorum(cluster, hint));
        }
    }
    check.problems
}

/// Reports healthy groups in which a cross-group transaction keeps keys locked, because it waits for an
/// unavailable group.
fn locks(cluster: &ClusterView, groups: &[GroupView]) -> Vec<Finding> {
    let lost = cluster.groups_in(HealthState::Unavailable);
    let mut check = Check::new("locks");
    for view in groups.iter().filter(|view| !lost.contains(&view.summary.id)) {
        let awaited: Vec<_> = view.locks_wait_for.iter().filter(|group| lost.contains(group)).collect();
        if !awaited.is_empty() {
            let awaited = named("group", &awaited);
            check.problem(
                format!("keys of group {} are locked by undecided transactions that wait for {awaited}", view.summary.id),
                format!("restore the quorum of {awaited}; if its nodes are lost for good, see docs/operations/runbook.md"),
            );
        }
    }
    check.problems
}

/// Returns the advice for a group that has a leader but is not fully healthy.
fn remedy(cluster: &ClusterView, group: &GroupSummary, health: &GroupHealth) -> String {
    if let Some(own) = cluster.transfers.iter().find(|own| own.group == group.id) {
        return format!("wait for node {} ({})", own.node, own.transfer);
    }

    let missing: Vec<NodeId> =
        group.voters.iter().copied().filter(|node| !health.caught_up.contains(node)).collect();
    let is_up = |id: &NodeId| cluster.nodes.iter().any(|node| node.id == *id && node.is_up());
    let hosts = cluster.nodes.iter().filter(|node| node.state == NodeState::Active).count();

    if missing.iter().any(is_up) {
        format!(
            "wait if {} has just started; otherwise check its network and its disk",
            named("node", &missing)
        )
    } else if !missing.is_empty() {
        format!("start or replace {}", named("node", &missing))
    } else if group.placement == PlacementMode::Manual {
        let hint = format!(
            "the group has fewer voters than were chosen for it; add a node, or run: quorate group auto-place {}",
            group.id
        );
        needing_quorum(cluster, &hint)
    } else if hosts < cluster.replication_factor {
        needing_quorum(
            cluster,
            &format!(
                "add a node; if {hosts} are intended, run: quorate rebalance --replication-factor {hosts}"
            ),
        )
    } else {
        needing_quorum(cluster, "run `quorate rebalance`, which adds the missing replicas and waits for them")
    }
}

/// Reports the limits that an operator has put on the rebalancer. Paused rebalancing counts as a problem
/// only if a node is down, because that node's replicas are then not replaced.
fn placement(cluster: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    if cluster.rebalancing_paused {
        let detail = "rebalancing is paused, so dead nodes are not replaced";
        let hint = needing_quorum(cluster, "run: quorate rebalance resume");
        findings.push(if cluster.nodes.iter().all(NodeView::is_up) {
            Finding::passed("placement", format!("{detail}; to end the pause, {hint}"))
        } else {
            Finding::problem("placement", detail, hint)
        });
    }
    let manual = cluster.manually_placed_groups();
    if !manual.is_empty() {
        let hint = needing_quorum(cluster, "run: quorate group auto-place GROUP");
        let detail =
            format!("the voters of {} are placed manually; to end that, {hint}", named("group", &manual));
        findings.push(Finding::passed("placement", detail));
    }
    findings
}

/// Advises to remove groups if there are more than the nodes need. Surplus groups only cost throughput, so
/// they do not count as a problem.
fn surplus_groups(cluster: &ClusterView) -> Vec<Finding> {
    // Group 0 stores the cluster's metadata, and is always needed.
    let groups: Vec<_> = cluster.groups.iter().map(|group| group.id).filter(|&id| id != 0).collect();
    let count = groups.len();
    let nodes = cluster.nodes.len();
    let target = quorate_cluster::groups_for(nodes, cluster.replication_factor);
    if !cluster.adds_groups || count <= target {
        return Vec::new();
    }
    let detail = if target == 1 {
        let advice = needing_quorum(cluster, "run: quorate group merge");
        format!("every node stores all {count} groups; for faster multi-key writes, {advice}")
    } else {
        let removals: Vec<_> =
            groups[target..].iter().map(|id| format!("quorate group remove {id}")).collect();
        let advice =
            needing_quorum(cluster, &format!("run: {} && quorate group auto", removals.join(" && ")));
        format!(
            "{nodes} nodes need only {target} of the {count} groups; for more throughput, except with Redis \
             Cluster clients, {advice}"
        )
    };
    Check::new("groups").or_passed(detail)
}

fn consistency(cluster: &ClusterView, has_verified: bool) -> Vec<Finding> {
    let mut check = Check::new("verify");
    let view = &cluster.consistency;
    for mismatch in &view.mismatches {
        let hint = "take a backup and replace the replicas that differ: see QuorateGroupInconsistent in docs/operations/runbook.md";
        check.problem(
            mismatch.to_string(),
            needing_quorum(cluster, &needing_stop(cluster, &mismatch.nodes, hint)),
        );
    }
    let incomplete = format!("not every replica of {} was compared", named("group", &view.incomplete));
    if has_verified && !view.incomplete.is_empty() {
        check.problem(incomplete.clone(), "run it again once all replicas are up and caught up");
    }
    let now_ms = cluster.nodes.iter().find_map(|node| node.clock_ms).unwrap_or(UnixTime::ZERO);
    check.or_passed(match view.checked_ms.map(|at_ms| now_ms.ms_since(at_ms) / 1000) {
        None => "the replicas have not been compared yet; `quorate doctor --verify` does so".to_owned(),
        Some(ago_s) if view.incomplete.is_empty() => format!("all replicas were equal {ago_s} s ago"),
        Some(ago_s) => format!("no difference was found {ago_s} s ago, but {incomplete}"),
    })
}

fn disk(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("disk");
    let nodes = &cluster.nodes;
    for node in nodes.iter().filter(is_reachable) {
        let used = node.disk_bytes.unwrap_or(0);
        if let Some(reason) = &node.disk_full {
            let hint = "free space or enlarge the disk; writes resume automatically";
            check.problem(format!("node {} refuses writes: {reason}", node.id), hint);
        } else if let Some(free) = node.disk_free_bytes.filter(|&free| free < VOLUME_BYTES_MIN.max(used)) {
            // A new snapshot is written next to the old one, so the disk needs as much free space as the data
            // already uses.
            let detail =
                format!("node {} has {} free and uses {}", node.id, format_bytes(free), format_bytes(used));
            check.problem(
                detail,
                needing_quorum(cluster, "enlarge the disk, or move groups to other nodes, before it is full"),
            );
        }
    }
    check.or_passed("every node has enough free space")
}

fn memory(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("memory");
    let nodes = &cluster.nodes;
    for node in nodes.iter().filter(is_reachable) {
        let Some((used, limit)) = node.memory_bytes.zip(node.memory_max_bytes) else { continue };
        let share_max = if node.evicts { EVICTING_MEMORY_USED_MAX } else { MEMORY_USED_MAX };
        if u128::from(used) * 100 > u128::from(limit) * u128::from(share_max) {
            let detail = format!("node {} uses {} of {}", node.id, format_bytes(used), format_bytes(limit));
            let hint = format!(
                "raise the limit (quorate config set memory-max), add a node, or delete keys, because writes are \
                 refused above the limit; {}",
                eviction_advice("NAME")
            );
            check.problem(detail, needing_quorum(cluster, &hint));
        }
    }
    check.or_passed("every node has enough free memory, or evicts keys")
}

/// Reports the full quotas of which little can be evicted, with one finding for all groups of a quota.
fn eviction(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("eviction");

    let mut groups_by_namespace: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for quota in cluster.nodes.iter().flat_map(|node| &node.full_quotas) {
        groups_by_namespace.entry(quota.namespace.as_deref()).or_default().insert(quota.group);
    }

    for (namespace, groups) in groups_by_namespace {
        let (quota, raise) = match namespace {
            Some(name) => (format!("the quota of namespace {name}"), "quorate namespace set"),
            None => ("the share of memory".to_owned(), "quorate config set memory-max"),
        };
        let detail = format!(
            "{quota} is full in groups {:?}, and less than a tenth of it can be evicted, so new keys are soon \
             evicted or refused",
            Vec::from_iter(groups)
        );
        let hint = format!(
            "raise the limit ({raise}), or delete keys; {}",
            eviction_advice(namespace.unwrap_or("NAME"))
        );
        check.problem(detail, needing_quorum(cluster, &hint));
    }
    check.problems
}

/// Reports a nearly full budget for idempotency records. All replicas have the same records, so one finding
/// names the fullest node.
fn idempotency(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("idempotency");
    let usages = cluster.nodes.iter().filter_map(|node| Some((node.idempotency_used_percent?, node.id)));

    if let Some((percent, node)) = usages.max().filter(|(percent, _)| *percent >= IDEMPOTENCY_NEARLY_FULL) {
        let detail = format!(
            "a user's idempotency records take {percent}% of its share on node {node}; from 100% on, its new \
             requests with an idempotency key are refused"
        );
        let hint = "raise the budget (quorate config set idempotency-memory), or let clients state a shorter \
             validity in X-Quorate-Valid-Until-Ms";
        check.problem(detail, needing_quorum(cluster, hint));
    }
    check.problems
}

/// Reports a table of invalidations that is filling. Every group gets every invalidation, so one finding
/// names the fullest node.
fn invalidations(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("purging");
    let usages = cluster.nodes.iter().filter_map(|node| Some((node.invalidations_used_percent?, node.id)));

    if let Some((percent, node)) = usages.max().filter(|(percent, _)| *percent >= INVALIDATIONS_FILLING) {
        let detail = format!(
            "a group's table of invalidations on node {node} is {percent}% full; at 100%, new invalidations \
             are refused and the old values stay"
        );
        let hint = "let clients invalidate fewer distinct tags and prefixes, and retry those that were refused; \
             look for a leader that is short of CPU time, and for a stalled migration (quorate operation list)";
        check.problem(detail, hint);
    }
    check.problems
}

/// Compares each node's memory usage with the estimate of `quorate plan` for its keys.
fn planned(cluster: &ClusterView, groups: &[GroupView]) -> Vec<Finding> {
    let mut check = Check::new("plan");
    let nodes = &cluster.nodes;
    for &NodeView { id, memory_bytes, .. } in nodes.iter().filter(is_reachable) {
        let Some(used) = memory_bytes else { continue };
        let hosted = groups
            .iter()
            .filter(|group| group.summary.voters.contains(&id) || group.summary.learners.contains(&id));
        let planned = node_memory(hosted.filter_map(|group| group.bytes).sum());
        if used > planned * PLANNED_FACTOR_MAX {
            let [used, planned] = [used, planned].map(format_bytes);
            let restart = needing_stop(cluster, &[id], "restart the node and report a bug");
            let hint =
                format!("a backup or snapshot in progress retains old pages; if this persists, {restart}");
            check.problem(format!("node {id} uses {used}, but the estimate for its keys is {planned}"), hint);
        }
    }
    check.or_passed("memory usage is consistent with the estimate of `quorate plan`")
}

fn repair(nodes: &[NodeView]) -> Vec<Finding> {
    let mut check = Check::new("repair");
    for NodeView { id, repairing, .. } in nodes.iter().filter(|node| !node.repairing.is_empty()) {
        let detail = format!(
            "node {id} has corrupt snapshots of groups {repairing:?}, and is waiting for replacements"
        );
        let hint =
            "the repair is automatic once a healthy replica is running; check the node's disk for faults";
        check.problem(detail, hint);
    }
    for NodeView { id, diverged, .. } in nodes.iter().filter(|node| !node.diverged.is_empty()) {
        let hint = "keep this node's data directory, which may be their last copy, and choose one of the two histories: \
                    see QuorateReplicaDiverged in docs/operations/runbook.md";
        check.problem(format!("node {id} has acknowledged writes that groups {diverged:?} have lost"), hint);
    }
    check.or_passed("no replica needs repair")
}

fn versions(cluster: &ClusterView) -> Vec<Finding> {
    let mut check = Check::new("versions");
    let nodes = &cluster.nodes;
    let all: BTreeSet<&str> = nodes.iter().filter(is_reachable).map(|node| node.version.as_str()).collect();
    let releases = all.into_iter().collect::<Vec<_>>();

    let mut protocols: BTreeMap<u16, Vec<NodeId>> = BTreeMap::new();
    for node in nodes {
        if let Some(version) = node.protocol_version {
            protocols.entry(version).or_default().push(node.id);
        }
    }
    let describe = |(version, nodes): (&u16, &Vec<NodeId>)| format!("{version} on {}", named("node", nodes));
    let by_protocol = protocols.iter().map(describe).collect::<Vec<_>>().join(" and ");
    let at =
        cluster.cluster_version.map(|version| format!(", at cluster version {version}")).unwrap_or_default();

    if nodes.iter().any(|node| node.state == NodeState::Down && node.protocol_version.is_some()) {
        let hint = "upgrade the nodes with the older build, which cannot run at the cluster's version \
            (docs/operations/availability.md#rolling-upgrades)";
        check.problem(format!("the nodes have incompatible protocol versions: {by_protocol}"), hint);
    } else if releases.len() > 1 || protocols.len() > 1 {
        let running: Vec<NodeId> = nodes.iter().filter(is_reachable).map(|node| node.id).collect();
        let hint = needing_stop(
            cluster,
            &running,
            "finish the rolling upgrade: restart one node at a time, and wait until it is ready",
        );
        let versions =
            if releases.len() > 1 { releases.join(" and ") } else { format!("protocol {by_protocol}") };
        check.problem(format!("the nodes run different versions: {versions}{at}"), hint);
    }

    let mut findings = check.or_passed(format!("all nodes run {}{at}", releases.join(", ")));

    // A hold is not a problem, because an operator may want to keep a rollback possible.
    let holds = cluster.version_held_by.iter();
    findings.extend(holds.map(|hold| Finding::passed("versions", hold.to_string())));
    findings
}

fn clocks(nodes: &[NodeView]) -> Vec<Finding> {
    let mut check = Check::new("clocks");
    let clocks = nodes.iter().filter(is_reachable).filter_map(|node| Some((node.clock_ms?, node.id)));
    let clocks: Vec<(UnixTime, u64)> = clocks.collect();
    let (Some(first), Some(last)) = (clocks.iter().min(), clocks.iter().max()) else {
        return check.or_passed("no node reports its clock");
    };
    let apart = last.0.ms_since(first.0);
    if apart > CLOCKS_APART_MAX_MS {
        let detail = format!("the clock of node {} is {apart} ms ahead of node {}'s", last.1, first.1);
        check.problem(detail, "synchronize the clocks with NTP, and verify with `chronyc tracking`");
    }
    check.or_passed(format!("clock skew is at most {apart} ms"))
}

/// Reports the nodes' problems with their TLS files, and checks certificate expiry against each node's own
/// clock, which is in the same response.
fn certificates(nodes: &[NodeView]) -> Vec<Finding> {
    let mut check = Check::new("tls");
    for node in nodes {
        for problem in &node.certificate_problems {
            let hint = if is_reachable(&node) {
                "correct the certificate, key or CA file before the node restarts; it reloads them automatically"
            } else {
                "put both the old and the new CA into the CA file of every node, and remove the old one only once \
                 no certificate needs it; see \"Certificate rotation\" in docs/operations/security.md"
            };
            check.problem(format!("node {}: {problem}", node.id), hint);
        }
    }

    let days_left = |node: &NodeView| {
        let at_ms = node.certificate_expires_ms?;
        let now_ms = node.clock_ms?;
        Some((node.id, at_ms.ms_ahead_of(now_ms) / DAY_MS))
    };
    let all: Vec<(u64, i64)> = nodes.iter().filter(is_reachable).filter_map(days_left).collect();
    for (node, days) in all.iter().filter(|(_, days)| *days < CERTIFICATE_DAYS_MIN) {
        let detail = match days {
            ..=0 => format!("the certificate of node {node} has expired, or expires within a day"),
            days => format!("the certificate of node {node} expires in {days} days"),
        };
        let hint = "replace it or the CA that expires first (see quorate tls show FILE), and the node reloads it \
             automatically; for certificates from quorate tls init: quorate tls renew DIR NAME";
        check.problem(detail, hint);
    }
    check.or_passed(match all.iter().map(|(_, days)| days).min() {
        Some(days) => format!("no certificate expires within {days} days"),
        None => "TLS is not enabled".to_owned(),
    })
}

/// Reports the peer ports that offer a way around the cluster's credentials. A single node closes its port.
fn peer_ports(nodes: &[NodeView]) -> Vec<Finding> {
    let lacking: Vec<NodeId> = nodes.iter().filter(|node| node.lacks_peer_tls).map(|node| node.id).collect();
    if lacking.is_empty() {
        return Vec::new();
    }
    if nodes.len() == 1 {
        let detail =
            "the peer port is closed, because clients need credentials; a second node needs peer TLS";
        return vec![Finding::passed("peers", detail)];
    }

    let detail = format!(
        "clients need credentials, but the peer port has no TLS on {}; the cluster admits no new node, but a \
         local process that poses as a member has access to every key",
        named("node", &lacking)
    );
    let hint = "create certificates with `quorate tls init`, and restart all nodes at the same time with \
        --peer-tls-cert, --peer-tls-key and --peer-tls-ca; if you trust every user of the machine, set --allow-insecure";
    vec![Finding::problem("peers", detail, hint)]
}

fn backups(cluster: &ClusterView) -> Finding {
    match &cluster.backups {
        None => Finding::passed("backups", "no backups are scheduled"),
        Some(status) if status.state == BackupState::Misdated => Finding::problem(
            "backups",
            status.detail.as_str(),
            "synchronize the clocks with NTP; the leader of group 0 then takes a new backup",
        ),
        Some(status) if status.state.is_problem() => Finding::problem(
            "backups",
            format!("scheduled backups are {}: {}", status.state.name(), status.detail),
            needing_quorum(
                cluster,
                "repair the location, or lengthen the interval if a backup takes longer; then test and retry \
             with: quorate backup schedule LOCATION --every TIME --keep TIME",
            ),
        ),
        Some(status) => Finding::passed("backups", status.detail.as_str()),
    }
}

#[cfg(test)]
mod tests;
