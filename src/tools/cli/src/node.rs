//! `quorate node`: lists, adds, drains and removes nodes, and reports whether one may stop. Group 0 is the
//! meta group. Every node has a replica of it, so a drain empties a node only of the other groups.

use std::time::Duration;

use hyper::Method;
use quorate_api::health::named;
use quorate_api::types::{ClusterView, GroupSummary, NodeSpec, NodeState, NodeView};
use quorate_cli_io::api_client::{CliRequest, CliResponse};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, Subject};
use quorate_cli_io::output::{confirm, needs_confirmation};
use quorate_cli_io::progress::{Progress, Unit};
use quorate_cli_io::text_format::plural;
use quorate_client::Outcome;
use quorate_cluster::limits::META_VOTERS_TARGET;
use quorate_primitives::NodeId;
use serde_json::json;
use tokio::time::sleep;

use crate::operation::OperationStart;
use crate::{group, operation, status};

const NODES: &str = "/v1/cluster/nodes";
const POLL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes
    List,
    /// Admit a node that will be started with this id and these addresses
    Add {
        /// Node id; must never have been used in this cluster
        id: NodeId,
        /// HTTP address of the node
        #[arg(long, value_name = "HOST:PORT")]
        http: String,
        /// Peer address of the node
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// Failure zone of the node
        #[arg(long, value_name = "NAME", default_value = "")]
        zone: String,
    },
    /// Check whether every group keeps its quorum if a node stops now; exits with code 4 if not
    OkToStop {
        /// Node id
        id: NodeId,
    },
    /// Move all replicas off nodes, so that they can be shut down safely
    Drain {
        /// Node ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
        /// Allow the nodes to host replicas again
        #[arg(long)]
        undo: bool,
    },
    /// Remove nodes from every group, then from the cluster
    Remove {
        /// Node ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
        /// Drain the nodes first, so that no group is under-replicated meanwhile
        #[arg(long)]
        drain: bool,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Drain and remove all nodes except those with the given peer addresses
    ScaleDown {
        /// Peer addresses of the nodes that stay, as `node list -o json` shows them
        #[arg(long, required = true, value_name = "HOST:PORT,…", value_delimiter = ',')]
        keep: Vec<String>,
        /// Do one step only. Clients see no error if you stop the nodes between the two
        #[arg(long, value_enum)]
        step: Option<ScaleDownStep>,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// The two steps of a scale-down, between which the operator can stop the leaving nodes. That avoids client
/// errors: a node that is removed while it runs can no longer forward its clients' requests, whereas a node
/// that is stopped as a member shuts down gracefully.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum ScaleDownStep {
    /// Move all replicas and votes off the nodes
    Drain,
    /// Wait until the nodes have stopped, and remove them
    Remove,
}

pub(crate) async fn run(mut session: ApiSession, command: NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::List => list(session).await,
        NodeCommand::Add { id, http, peer, zone } => {
            add(session, NodeSpec { id, http, peer, zone, resp: None, resp_cluster: None }).await
        }
        NodeCommand::OkToStop { id } => ok_to_stop(session, id).await,
        NodeCommand::Drain { ids, undo } => drain(&mut session, &ids, !undo).await,
        NodeCommand::Remove { ids, drain, yes } => remove(session, &ids, drain, yes).await,
        NodeCommand::ScaleDown { keep, step, yes } => scale_down(session, &keep, step, yes).await,
    }
}

/// Reads the cluster's status for a decision to stop or remove a node. An empty value for one of these fields
/// would make that look safe.
pub(crate) fn read_membership(response: &CliResponse) -> Result<ClusterView, Failure> {
    response.require(&[
        "replication_factor",
        "nodes.id",
        "nodes.peer",
        "groups.id",
        "groups.voters",
        "groups.health.essential",
    ])?;
    response.read()
}

async fn ok_to_stop(mut session: ApiSession, id: NodeId) -> Result<(), Failure> {
    let cluster = read_membership(&session.client.call(status::request()).await?)?;
    find(&cluster, id)?;
    let groups = cluster.groups_needing(id);
    if groups.is_empty() {
        return Ok(session
            .output
            .result(&format!("node {id} may stop"), &json!({ "node": id, "ok_to_stop": true }))?);
    }
    let detail =
        format!("without it, {} would have no quorum of voters that are caught up", named("group", &groups));
    Err(Failure::new(Exit::Conflict, format!("Node {id} must not stop now"), detail)
        .suggest_command("status"))
}

async fn scale_down(
    mut session: ApiSession,
    keep: &[String],
    step: Option<ScaleDownStep>,
    yes: bool,
) -> Result<(), Failure> {
    let response = session.client.call(status::request()).await?;
    let cluster = read_membership(&response)?;
    let leaving = leaving_nodes(&cluster.nodes, cluster.replication_factor, keep)?;
    if leaving.is_empty() {
        return session.output.response(&response, || Ok("no node needs to be removed".to_owned()));
    }

    match step {
        None => remove(session, &leaving, true, yes).await,
        Some(ScaleDownStep::Drain) => {
            if cluster.nodes.len() - leaving.len() < META_VOTERS_TARGET {
                let detail = format!(
                    "group 0 keeps {META_VOTERS_TARGET} voters until they are removed, so stopping the nodes would \
                     cost it its quorum; keep more nodes, or omit --step"
                );
                return Err(Failure::new(Exit::Conflict, "Too few nodes would stay", detail));
            }

            drain(&mut session, &leaving, true).await?;
            let votes =
                |cluster: &ClusterView, id| cluster.groups.iter().any(|group| group.voters.contains(&id));
            wait_while(&session, &leaving, "still voting in group 0", votes).await
        }
        Some(ScaleDownStep::Remove) => {
            let runs = |cluster: &ClusterView, id| find(cluster, id).is_ok_and(NodeView::is_up);
            wait_while(&session, &leaving, "still running", runs).await?;
            remove(session, &leaving, false, yes).await
        }
    }
}

/// Waits until `condition` holds for none of the nodes. `state` describes it.
async fn wait_while(
    session: &ApiSession,
    ids: &[NodeId],
    state: &str,
    condition: impl Fn(&ClusterView, NodeId) -> bool,
) -> Result<(), Failure> {
    let mut wait = session.change_wait();
    loop {
        let cluster = read_membership(&session.client.call(status::request()).await?)?;
        let remaining: Vec<NodeId> = ids.iter().copied().filter(|&id| condition(&cluster, id)).collect();
        if remaining.is_empty() {
            return Ok(());
        }
        let detail = format!("{state}: {}", named("node", &remaining));
        if !wait.keep_waiting(&detail) {
            return Err(Failure::new(Exit::Unknown, "Timed out waiting for the nodes", detail)
                .suggest_command("status"));
        }
        sleep(POLL).await;
    }
}

/// Returns the nodes whose peer address is not in `keep`. Fails if too few active nodes would remain for
/// the replication factor, which also catches misspelt addresses.
fn leaving_nodes(
    nodes: &[NodeView],
    replication_factor: usize,
    keep: &[String],
) -> Result<Vec<NodeId>, Failure> {
    let leaving: Vec<NodeId> =
        nodes.iter().filter(|node| !keep.contains(&node.peer)).map(|node| node.id).collect();
    let staying =
        nodes.iter().filter(|node| keep.contains(&node.peer) && node.state == NodeState::Active).count();
    if leaving.is_empty() || staying >= replication_factor {
        return Ok(leaving);
    }
    let detail = format!(
        "--keep names {}, but the replication factor is {replication_factor}; keep more nodes, start those that \
         are down, or lower it with `quorate rebalance --replication-factor`",
        plural(staying, "active node")
    );
    Err(Failure::new(Exit::Conflict, "Too few nodes would stay", detail).suggest_command("node list"))
}

/// Sets or clears the nodes' drained flag. When setting it, waits until they are voters of no group but
/// group 0.
async fn drain(session: &mut ApiSession, ids: &[NodeId], drained: bool) -> Result<(), Failure> {
    let mut responses = Vec::new();
    for id in ids {
        let request = CliRequest::new(Method::PUT, format!("{NODES}/{id}"), Subject::Cluster);
        let response = session.client.call(request.json(&json!({ "drained": drained }))).await;
        responses.push(response.map_err(|failure| with_changed_nodes(failure, &ids[..responses.len()]))?);
    }
    if drained {
        await_drained(session, ids).await?;
    }
    let done = if drained { "is empty" } else { "may have replicas again" };
    for (id, response) in ids.iter().zip(responses) {
        session.output.response(&response, || Ok(format!("node {id} {done}")))?;
    }
    Ok(())
}

async fn await_drained(session: &ApiSession, ids: &[NodeId]) -> Result<(), Failure> {
    let mut wait = session.change_wait();
    let progress = Progress::start(session.output.format, "draining", Unit::Replicas);
    loop {
        let cluster = read_membership(&session.client.call(status::request()).await?)?;
        let voters = cluster.groups.iter().filter(|group| group.id != 0).flat_map(|group| &group.voters);
        let remaining = voters.filter(|voter| ids.contains(voter)).count();
        if remaining == 0 {
            return Ok(());
        }
        progress.counter.set_remaining(remaining as u64);
        let (transfers, heartbeats) = operation::running_transfers(session).await;
        progress.counter.set_detail(&transfers);
        if !wait.keep_waiting(&format!("{remaining} {heartbeats}")) {
            let detail = format!(
                "{} left; the moves continue as other nodes have capacity",
                plural(remaining, "replica")
            );
            return Err(Failure::new(Exit::Unknown, "Timed out waiting for the drain", detail)
                .suggest_command("rebalance status"));
        }
        sleep(POLL).await;
    }
}

async fn list(mut session: ApiSession) -> Result<(), Failure> {
    let response = session.client.call(CliRequest::get(NODES)).await?;
    session.output.response(&response, || Ok(status::nodes(&response.rows("nodes")?)))
}

async fn add(mut session: ApiSession, spec: NodeSpec) -> Result<(), Failure> {
    let body = json!(spec);
    let request = CliRequest::new(Method::POST, NODES, Subject::Cluster).json(&body);
    let response = session.client.call(request.timeout(session.change_timeout)).await?;
    session.output.response(&response, || Ok(status::nodes(&[response.read::<NodeView>()?])))
}

async fn remove(mut session: ApiSession, ids: &[NodeId], drains: bool, yes: bool) -> Result<(), Failure> {
    if needs_confirmation(yes)? {
        let cluster = read_membership(&session.client.call(status::request()).await?)?;
        let mut plans: Vec<String> = ids.iter().map(|&id| plan(&cluster, id)).collect::<Result<_, _>>()?;
        if !drains {
            plans.push("Without --drain these groups have fewer replicas until other nodes get them.".into());
        }
        confirm(&plans.join("\n"))?;
    }
    if drains {
        drain(&mut session, ids, true).await?;
    }
    // The node that serves these requests stops once it is removed, so remove it last.
    let mut ids = ids.to_vec();
    if ids.len() > 1 {
        let own = CliRequest::get("/v1/cluster/groups/0?local=true");
        let serving_node = group::read_view(&session.client.call(own).await?)?.seen_by;
        ids.sort_by_key(|&id| id == serving_node);
    }
    for (done, id) in ids.iter().enumerate() {
        let start = OperationStart::delete(format!("{NODES}/{id}"), Subject::Cluster);
        let changed = if drains { &ids } else { &ids[..done] };
        operation::run(&mut session, start).await.map_err(|failure| with_changed_nodes(failure, changed))?;
    }
    Ok(())
}

/// Adds the list of already changed nodes to `failure`. If there are any, drops its `not_applied` outcome,
/// because the command as a whole has had an effect.
fn with_changed_nodes(failure: Failure, changed: &[NodeId]) -> Failure {
    if changed.is_empty() {
        return failure;
    }
    let detail =
        format!("{}; nodes {changed:?} were changed before, see `quorate node list`", failure.detail);
    Failure { detail, outcome: failure.outcome.filter(|outcome| *outcome != Outcome::NotApplied), ..failure }
}

fn find(cluster: &ClusterView, id: NodeId) -> Result<&NodeView, Failure> {
    cluster.nodes.iter().find(|node| node.id == id).ok_or_else(|| {
        Failure::new(Exit::NotFound, "No such node", format!("node {id} is not part of this cluster"))
            .suggest_command("node list")
    })
}

fn plan(cluster: &ClusterView, id: NodeId) -> Result<String, Failure> {
    let node = find(cluster, id)?;
    let of_node = |group: &&GroupSummary| group.voters.contains(&id) || group.learners.contains(&id);
    let groups: Vec<String> = cluster.groups.iter().filter(of_node).map(|g| g.id.to_string()).collect();
    Ok(format!(
        "Node {id} ({}) will lose its replicas of groups {} and leave the cluster permanently: its id can \
         never be reused.",
        node.http,
        groups.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_down_keeps_enough_active_nodes() {
        let node = |id: NodeId| NodeView {
            id,
            peer: format!("pod-{id}:7170"),
            state: if id == 5 { NodeState::Down } else { NodeState::Active },
            ..NodeView::default()
        };
        let nodes = [1, 2, 3, 4, 5].map(node);

        // Returns the nodes to remove, or `None` if fewer active nodes than the replication factor of 3
        // would remain.
        let leaving = |keep: &[NodeId]| {
            let keep: Vec<String> = keep.iter().map(|&id| node(id).peer).collect();
            leaving_nodes(&nodes, 3, &keep).ok()
        };
        assert_eq!(leaving(&[1, 2, 3]), Some(vec![4, 5]));
        assert_eq!(leaving(&[1, 2, 3, 4, 5, 6]), Some(Vec::new()));
        assert_eq!(leaving(&[1, 2, 5]), None);
        assert_eq!(leaving(&[7, 8, 9]), None);
    }

    #[test]
    fn partial_failure_lists_changed_nodes_and_drops_not_applied() {
        let refused = || Failure {
            outcome: Some(Outcome::NotApplied),
            ..Failure::new(Exit::NotFound, "Refused", "no node 9")
        };
        let first = with_changed_nodes(refused(), &[]);
        let later = with_changed_nodes(refused(), &[4, 5]);
        assert_eq!((first.outcome, first.detail.as_str()), (Some(Outcome::NotApplied), "no node 9"));
        assert_eq!(later.outcome, None);
        assert_eq!(later.detail, "no node 9; nodes [4, 5] were changed before, see `quorate node list`");
    }
}
