//! `quorate member`: the nodes of the cluster.

use std::time::Duration;

use hyper::Method;
use quorate_base::NodeId;
use serde_json::json;
use tokio::time::sleep;

use crate::client::{CliAnswer, CliRequest};
use crate::confirm::{ask, must_ask};
use crate::error::{About, Exit, Failure};
use crate::operation;
use crate::operation::OperationStart;
use crate::output::Format;
use crate::session::ApiSession;
use crate::status;
use quorate_util::outcome::Outcome;
use quorate_common::api_types::{ClusterView, GroupView, MemberSpec, NodeView};

const MEMBERS: &str = "/v1/cluster/members";
/// The pause between two looks at a node that is being emptied.
const POLL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum MemberCommand {
    /// List the nodes
    List,
    /// Admit a node that is started with this id and these addresses
    Add {
        /// Its id, never used before in this cluster
        id: NodeId,
        /// Its HTTP address
        #[arg(long, value_name = "HOST:PORT")]
        http: String,
        /// Its peer address
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// Its failure zone
        #[arg(long, value_name = "NAME", default_value = "")]
        zone: String,
    },
    /// Move all replicas away from nodes, so that they can be missed
    Drain {
        /// Their ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
        /// Let the nodes have replicas again
        #[arg(long)]
        undo: bool,
    },
    /// Take nodes out of every group, then out of the cluster
    Remove {
        /// Their ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
        /// Empty them first, so that no group is a replica short meanwhile
        #[arg(long)]
        drain: bool,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a `quorate member` command.
pub(crate) async fn run(mut session: ApiSession, command: MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List => list(session).await,
        MemberCommand::Add { id, http, peer, zone } => {
            add(session, MemberSpec { id, http, peer, zone, resp: None, resp_cluster: None }).await
        }
        MemberCommand::Drain { ids, undo } => drain(&mut session, &ids, !undo).await,
        MemberCommand::Remove { ids, drain, yes } => remove(session, &ids, drain, yes).await,
    }
}

/// Marks nodes, and waits until they are empty.
async fn drain(session: &mut ApiSession, ids: &[NodeId], drained: bool) -> Result<(), Failure> {
    let mut answers = Vec::new();
    for id in ids {
        let request = CliRequest::new(Method::PUT, format!("{MEMBERS}/{id}"), About::Cluster);
        let answer = session.client.call(request.json(&json!({ "drained": drained }))).await;
        answers.push(answer.map_err(|failure| after_others(failure, &ids[..answers.len()]))?);
    }
    if drained {
        await_empty(session, ids).await?;
    }
    let done = if drained { "is empty" } else { "may have replicas again" };
    for (id, answer) in ids.iter().zip(answers) {
        match session.output.format {
            Format::Json => session.output.json(&answer.body)?,
            Format::Table | Format::Raw => session.output.line(&format!("node {id} {done}"))?,
        }
    }
    Ok(())
}

/// Waits until no group of data has one of these nodes as a voter.
async fn await_empty(session: &ApiSession, ids: &[NodeId]) -> Result<(), Failure> {
    let mut wait = session.change_wait();
    loop {
        let cluster: ClusterView = session.client.call(status::request()).await?.read()?;
        let voters = cluster.groups.iter().filter(|group| group.id != 0).flat_map(|group| &group.voters);
        let held = voters.filter(|voter| ids.contains(voter)).count();
        if held == 0 {
            return Ok(());
        }
        if !wait.goes_on(&format!("{held} replicas left")) {
            let detail = format!("{held} replicas are left, which go on moving where there is room");
            return Err(Failure::new(Exit::Unknown, "Not empty in time", detail).ask("rebalance status"));
        }
        sleep(POLL).await;
    }
}

async fn list(session: ApiSession) -> Result<(), Failure> {
    let answer = session.client.call(CliRequest::new(Method::GET, MEMBERS, About::Cluster)).await?;
    print(session, &answer, |answer| answer.rows("members"))
}

async fn add(session: ApiSession, member: MemberSpec) -> Result<(), Failure> {
    let body = json!(member);
    let request = CliRequest::new(Method::POST, MEMBERS, About::Cluster).json(&body);
    let answer = session.client.call(request.timeout(session.change_timeout)).await?;
    print(session, &answer, |answer| Ok(vec![answer.read()?]))
}

fn print(
    mut session: ApiSession,
    answer: &CliAnswer,
    rows: impl FnOnce(&CliAnswer) -> Result<Vec<NodeView>, Failure>,
) -> Result<(), Failure> {
    match session.output.format {
        Format::Json => session.output.json(&answer.body)?,
        Format::Table | Format::Raw => session.output.line(&status::nodes(&rows(answer)?))?,
    }
    Ok(())
}

async fn remove(mut session: ApiSession, ids: &[NodeId], drains: bool, yes: bool) -> Result<(), Failure> {
    if must_ask(yes)? {
        let cluster: ClusterView = session.client.call(status::request()).await?.read()?;
        let mut plans: Vec<String> = ids.iter().map(|&id| plan(&cluster, id)).collect::<Result<_, _>>()?;
        plans.extend(
            (!drains).then(|| {
                "Without --drain these groups have fewer replicas until other nodes get them.".into()
            }),
        );
        ask(&plans.join("\n"))?;
    }
    if drains {
        drain(&mut session, ids, true).await?;
    }
    // The node that answers stops once it is removed, so it comes last.
    let mut ids = ids.to_vec();
    if ids.len() > 1 {
        let own = CliRequest::new(Method::GET, "/v1/cluster/groups/0?local=true", About::Cluster);
        let answering = session.client.call(own).await?.read::<GroupView>()?.seen_by;
        ids.sort_by_key(|&id| id == answering);
    }
    for (done, id) in ids.iter().enumerate() {
        let start = OperationStart::delete(format!("{MEMBERS}/{id}"), About::Cluster);
        let changed = if drains { &ids } else { &ids[..done] };
        operation::run(&mut session, start).await.map_err(|failure| after_others(failure, changed))?;
    }
    Ok(())
}

/// Returns a failure that does not say that nothing was changed, if these nodes were changed before it.
fn after_others(failure: Failure, changed: &[NodeId]) -> Failure {
    if changed.is_empty() {
        return failure;
    }
    let detail =
        format!("{}; nodes {changed:?} were changed before, see `quorate member list`", failure.detail);
    Failure { detail, outcome: failure.outcome.filter(|outcome| *outcome != Outcome::NotApplied), ..failure }
}

/// Describes what happens when a node is removed.
fn plan(cluster: &ClusterView, id: NodeId) -> Result<String, Failure> {
    let node = cluster.nodes.iter().find(|node| node.id == id).ok_or_else(|| {
        Failure::new(Exit::NotFound, "No such node", format!("node {id} is not part of this cluster"))
            .ask("member list")
    })?;
    let of_node =
        |group: &&quorate_common::api_types::GroupSummary| group.voters.contains(&id) || group.learners.contains(&id);
    let groups: Vec<String> = cluster.groups.iter().filter(of_node).map(|g| g.id.to_string()).collect();
    Ok(format!(
        "Node {id} ({}) gives up its replicas of groups {} and leaves the cluster for ever: its id is never used again.",
        node.http,
        groups.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_after_other_nodes_names_them_and_is_not_called_unapplied() {
        let refused = || Failure {
            outcome: Some(Outcome::NotApplied),
            ..Failure::new(Exit::NotFound, "Refused", "no node 9")
        };
        let (first, later) = (after_others(refused(), &[]), after_others(refused(), &[4, 5]));
        assert_eq!((first.outcome, first.detail.as_str()), (Some(Outcome::NotApplied), "no node 9"));
        assert_eq!(later.outcome, None);
        assert_eq!(later.detail, "no node 9; nodes [4, 5] were changed before, see `quorate member list`");
    }
}
