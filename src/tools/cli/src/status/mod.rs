//! `quorate status`: an overview of the cluster.

mod watch;

use quorate_api::health::{HealthState, HealthView, named};
use quorate_api::types::{ClusterView, GroupSummary, Liveness, NodeState, NodeView, ReplicaTransfer};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::warn;
use quorate_cli_io::text_format::{Table, format_bytes, format_optional, format_usage, ids};
use quorate_primitives::slot::SLOTS;

/// The width of the column for addresses. It fits the IPv4 address and port of most clusters.
const ADDRESS_WIDTH: usize = 15;
/// The width of the column for memory. It fits `3.1/8.0G` and one more digit.
const MEMORY_WIDTH: usize = 9;

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Keep watching: redraws on a terminal, otherwise prints a line for each change
    #[arg(long)]
    watch: bool,
}

pub(crate) async fn run(mut session: ApiSession, args: StatusArgs) -> Result<(), Failure> {
    if args.watch {
        return watch::run(session).await;
    }
    let response = session.client.call(request()).await?;
    let cluster: ClusterView = response.read()?;
    session.output.response(&response, || Ok(render(&cluster)))?;
    if let Some(warning) = check_health(&cluster)? {
        warn(&warning);
    }
    Ok(())
}

/// Returns a warning if the cluster is degraded but serves all slots. That is not a failure, so that a
/// health check passes during a rolling restart.
///
/// # Errors
/// Fails with exit code 5 if any slot is not served, or if replicas have *diverged*: a replica has
/// committed entries that its group has lost, or a consistency check has found replicas that differ.
fn check_health(cluster: &ClusterView) -> Result<Option<String>, Failure> {
    let reasons = cluster.health.reasons.join("; ");
    let has_diverged = cluster.nodes.iter().any(|node| !node.diverged.is_empty())
        || !cluster.consistency.mismatches.is_empty();
    let title = match cluster.health.state {
        HealthState::Unavailable => "The cluster is unavailable",
        _ if has_diverged => "Replicas have diverged",
        HealthState::Degraded => {
            return Ok(Some(format!("the cluster is degraded, but serves all slots: {reasons}")));
        }
        HealthState::Unknown => {
            return Ok(Some(
                "this command line does not know the cluster's health state; see --output json".into(),
            ));
        }
        HealthState::Available => return Ok(None),
    };
    Err(Failure::unavailable(title, reasons).suggest_command("doctor"))
}

pub(crate) fn request() -> CliRequest {
    CliRequest::get("/v1/cluster")
}

fn render(cluster: &ClusterView) -> String {
    let health = &cluster.health;
    let mut head = format!(
        "CLUSTER  {}  epoch {}   {}/{} nodes up   {}/{} groups have a leader   {}/{SLOTS} slots served   replication factor {}\n",
        cluster.cluster_id,
        cluster.epoch,
        health.nodes_up,
        cluster.nodes.len(),
        health.groups_ok,
        cluster.groups.len(),
        health.slots_served,
        cluster.replication_factor,
    );
    head += &format!("HEALTH   {}\n", verdict(health));
    head += &format!("FAILURES tolerates {}\n", health.failure_tolerance);

    if cluster.rebalancing_paused {
        head += "PAUSED   rebalancing is paused, so dead nodes are not replaced (quorate rebalance resume)\n";
    }
    let manual = cluster.manually_placed_groups();
    if !manual.is_empty() {
        let groups = named("group", &manual);
        head += &format!(
            "MANUAL   the voters of {groups} are placed manually (quorate group auto-place GROUP)\n"
        );
    }
    for ReplicaTransfer { group, node, transfer } in &cluster.transfers {
        head += &format!("REPAIR   group {group} on node {node}: {transfer}\n");
    }

    let backups = cluster
        .backups
        .as_ref()
        .map(|status| format!("BACKUPS  {}: {}\n", status.state.name(), status.detail));
    let tables = nodes(&cluster.nodes) + &version(cluster) + "\n" + &groups(&cluster.groups);
    head + &backups.unwrap_or_default() + &tables
}

/// Renders the cluster version and the members that hold it back, or nothing if the node reports no version.
fn version(cluster: &ClusterView) -> String {
    let Some(version) = cluster.cluster_version else { return String::new() };
    let mut lines = format!("\nVERSION  cluster version {version}\n");
    for hold in &cluster.version_held_by {
        lines += &format!("UPGRADE  {hold}\n");
    }
    lines
}

fn verdict(health: &HealthView) -> String {
    let separator = if health.reasons.is_empty() { "" } else { ": " };
    format!("{}{separator}{}", health.state.name(), health.reasons.join("; "))
}

pub(crate) fn nodes(nodes: &[NodeView]) -> String {
    let headings = ["NODE", "ADDR", "ZONE", "STATE", "VERSION", "LEADS", "REPLICAS", "MEM", "DISK"];
    let mut table = Table::new(&headings).min_width(1, ADDRESS_WIDTH).min_width(7, MEMORY_WIDTH);
    for node in nodes {
        table.row(vec![
            node.id.to_string(),
            node.http.clone(),
            node.zone.clone(),
            state(node),
            node.build(),
            or_unknown(node.leads, |groups| groups.to_string()),
            or_unknown(node.replicas, |groups| groups.to_string()),
            or_unknown(node.memory_bytes.zip(node.memory_max_bytes), |(used, most)| format_usage(used, most)),
            or_unknown(node.disk_bytes, format_bytes),
        ]);
    }
    table.render()
}

/// Renders a value, or returns an empty cell, which the table shows as `-`, if it is unknown.
pub(crate) fn or_unknown<T>(value: Option<T>, render: impl FnOnce(T) -> String) -> String {
    value.map(render).unwrap_or_default()
}

/// Returns the STATE cell of a node. A divergence, a full disk or a repair takes precedence.
fn state(node: &NodeView) -> String {
    match (&node.disk_full, node.repairing.as_slice()) {
        _ if !node.diverged.is_empty() => "diverged".into(),
        (Some(_), _) => "disk full".into(),
        // `Drained` says that the node must host no replicas. They may not all have moved away yet.
        (None, []) if node.state == NodeState::Drained && node.replicas > Some(0) => "draining".into(),
        (None, []) => suspect_state(node).unwrap_or(node.state.name()).into(),
        (None, _) => "repairing".into(),
    }
}

/// Returns `suspect` if the node that served the status request has received nothing from `node` for a
/// moment, but does not consider it down yet.
fn suspect_state(node: &NodeView) -> Option<&str> {
    let is_suspect = node.seen.as_ref().is_some_and(|seen| seen.state == Liveness::Suspect);
    (is_suspect && node.state == NodeState::Active).then_some("suspect")
}

fn groups(groups: &[GroupSummary]) -> String {
    let mut table = Table::new(&["GROUP", "LEADER", "TERM", "VOTERS", "LEARNERS", "SLOTS"]);
    for group in groups {
        table.row(summary(group));
    }
    table.render()
}

pub(crate) fn summary(group: &GroupSummary) -> Vec<String> {
    vec![
        group.id.to_string(),
        format_optional(group.leader),
        or_unknown(group.term, |term| term.to_string()),
        ids(&group.voters),
        ids(&group.learners),
        // Group 0 is the meta group, which owns no slots.
        if group.id == 0 { "meta".into() } else { group.slots.to_string() },
    ]
}

#[cfg(test)]
mod tests {
    use quorate_api::types::{NodeSpec, VersionHold};

    use quorate_cli_io::error::Exit;

    use super::*;

    fn down(id: u64, http: &str, zone: &str) -> NodeView {
        let http = http.into();
        let peer = "127.0.0.1:7170".into();
        let zone = zone.into();
        NodeView::from_spec(
            NodeSpec { id, http, peer, zone, resp: None, resp_cluster: None },
            NodeState::Down,
        )
    }

    fn active(id: u64, http: &str, zone: &str) -> NodeView {
        NodeView {
            state: NodeState::Active,
            version: "0.1.0".into(),
            leads: Some(1),
            replicas: Some(3),
            memory_bytes: Some(3_328_599_654),
            memory_max_bytes: Some(8 << 30),
            disk_bytes: Some(1_288_490_188),
            ..down(id, http, zone)
        }
    }

    fn group(id: u32, leader: Option<u64>, slots: u32) -> GroupSummary {
        GroupSummary { id, leader, term: Some(2), voters: vec![1, 2, 3], slots, ..GroupSummary::default() }
    }

    /// A cluster whose second node is down.
    pub(super) fn cluster() -> ClusterView {
        ClusterView {
            cluster_id: "demo".into(),
            epoch: 4,
            replication_factor: 3,
            nodes: vec![active(1, "127.0.0.1:7070", "a"), down(2, "127.0.0.1:7071", "")],
            groups: vec![group(0, Some(1), 0), group(1, None, 16_384)],
            health: HealthView {
                state: HealthState::Degraded,
                reasons: vec!["node 2 is down".into()],
                nodes_up: 1,
                groups_ok: 1,
                slots_served: 16_384,
                ..HealthView::default()
            },
            ..ClusterView::default()
        }
    }

    #[test]
    fn renders_documented_layout() {
        let expected = "\
CLUSTER  demo  epoch 4   1/2 nodes up   1/2 groups have a leader   16384/16384 slots served   replication factor 3
HEALTH   degraded: node 2 is down
FAILURES tolerates 0 node failures, 0 zone failures
NODE  ADDR             ZONE  STATE   VERSION  LEADS  REPLICAS  MEM        DISK
1     127.0.0.1:7070   a     active  0.1.0    1      3         3.1/8.0G   1.2G
2     127.0.0.1:7071   -     down    -        -      -         -          -

GROUP  LEADER  TERM  VOTERS  LEARNERS  SLOTS
0      1       2     1,2,3   -         meta
1      -       2     1,2,3   -         16384
";
        assert_eq!(render(&cluster()), expected);
    }

    #[test]
    fn shows_each_nodes_commit() {
        let built = NodeView { commit: Some("51aa4a1f4c2e".into()), ..active(1, "a:1", "a") };
        assert!(nodes(&[built]).contains("  active  0.1.0 (51aa4a1f4c2e)  1 "));
    }

    #[test]
    fn shows_the_cluster_version_and_the_members_that_hold_it_back() {
        let version_held_by = vec![VersionHold { node: 2, reason: "it is not connected".into() }];
        let held = ClusterView { cluster_version: Some(3), version_held_by, ..cluster() };
        let expected = "
VERSION  cluster version 3
UPGRADE  node 2 holds back the cluster version: it is not connected

GROUP ";
        assert!(render(&held).contains(expected), "{}", render(&held));
    }

    #[test]
    fn only_an_unavailable_cluster_fails_with_exit_code_5() {
        let mut cluster = cluster();
        assert!(check_health(&cluster).unwrap().unwrap().ends_with("serves all slots: node 2 is down"));
        cluster.health.state = HealthState::Unavailable;
        assert_eq!(check_health(&cluster).unwrap_err().exit, Exit::Unavailable);
        cluster.health = HealthView::default();
        assert_eq!(check_health(&cluster).unwrap(), None);
    }

    /// `--output json` prints the API's response, and scripts rely on these names.
    #[test]
    fn json_field_names_are_stable() {
        let down = serde_json::to_value(&cluster().nodes[1]).unwrap();
        let expected = serde_json::json!({
            "id": 2, "http": "127.0.0.1:7071", "peer": "127.0.0.1:7170", "zone": "", "state": "down", "version": "",
            "leads": null, "replicas": null, "memory_bytes": null, "memory_max_bytes": null, "evicts": false,
            "disk_bytes": null, "disk_free_bytes": null, "repairing": [], "disk_full": null, "clock_ms": null,
            "certificate_expires_ms": null, "seen": null, "diverged": [], "duplicate_addresses": [],
            "protocol_version": null,
            "idempotency_used_percent": null, "leaderless": [], "impaired_links": [],
            "certificate_problems": [], "full_quotas": [],
        });
        assert_eq!(down, expected);
        let all = serde_json::to_value(cluster()).unwrap();
        assert_eq!((&all["cluster_id"], &all["epoch"]), (&"demo".into(), &4.into()));
        let health = serde_json::json!({
            "state": "degraded", "reasons": ["node 2 is down"], "nodes_up": 1, "groups_ok": 1, "slots_served": 16_384,
            "failure_tolerance": { "nodes": 0, "zones": 0 },
        });
        assert_eq!(all["health"], health);
        let group = serde_json::json!({
            "id": 1, "leader": null, "term": 2, "voters": [1, 2, 3], "learners": [], "placement": "automatic", "slots": 16_384,
        });
        assert_eq!(all["groups"][1], group);
    }
}
