//! `quorate group` and `quorate slots`: manage the cluster's Raft groups and the slots that they own. Once
//! an operator has changed a group's voters, the group is *placed manually*: the rebalancer replaces only
//! its dead or drained voters.

use hyper::Method;
use quorate_api::types::{GroupSummary, GroupView};
use quorate_cli_io::api_client::{CliRequest, CliResponse};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, Subject};
use quorate_cli_io::output::{confirm, confirm_unless, needs_confirmation};
use quorate_cli_io::text_format::{Table, format_bytes, format_optional, ids};
use quorate_cli_io::tolerant;
use quorate_cluster::limits::GROUPS_ADDED_MAX;
use quorate_primitives::{GroupId, NodeId};
use serde_json::{Value, json};

use crate::operation;
use crate::operation::OperationStart;
use crate::status::{or_unknown, summary};

const GROUPS: &str = "/v1/cluster/groups";
const SLOTS: &str = "/v1/cluster/slots";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum GroupCommand {
    /// List the groups
    List,
    /// Show one group: its log and its replicas
    Show {
        /// The group
        group: GroupId,
    },
    /// Add groups, and migrate a share of the slots to each; none is then added automatically until
    /// `group auto`
    Add {
        /// Number of groups to add
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(GROUPS_ADDED_MAX)))]
        count: u32,
    },
    /// Migrate a group's slots to the other groups, and remove it; none is then added automatically until
    /// `group auto`
    Remove {
        /// The group
        group: GroupId,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Merge all groups into one, which is faster once every node stores every group
    Merge {
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Let the cluster add groups automatically again when its nodes need more for equal shares
    Auto,
    /// Add a voter to a group: the node joins as a learner, catches up, and is promoted. The group is then
    /// placed manually
    AddVoter {
        /// The group
        group: GroupId,
        /// The node
        node: NodeId,
    },
    /// Remove a voter from a group. The group is then placed manually
    RemoveVoter {
        /// The group
        group: GroupId,
        /// The node
        node: NodeId,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Return a group to automatic placement, so that the rebalancer chooses its voters again
    AutoPlace {
        /// The group
        group: GroupId,
    },
    /// Transfer a group's leadership to one of its voters; unless paused, rebalancing may move it again
    Transfer {
        /// The group
        group: GroupId,
        /// The voter that becomes the leader
        node: NodeId,
    },
    /// Take a snapshot of a group now
    Snapshot {
        /// The group
        group: GroupId,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SlotsCommand {
    /// Migrate a range of slots, with their keys, to a group
    Move {
        /// The first slot to migrate
        first: u16,
        /// The last slot to migrate (inclusive)
        last: u16,
        /// The destination group
        #[arg(long)]
        to: GroupId,
    },
}

pub(crate) async fn slots(mut session: ApiSession, command: SlotsCommand) -> Result<(), Failure> {
    let SlotsCommand::Move { first, last, to } = command;
    let body = json!({ "first": first, "last": last, "to": to });
    operation::run_with_progress(&mut session, OperationStart::post(SLOTS, body, Subject::Group(to))).await
}

pub(crate) async fn run(mut session: ApiSession, command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List => list(session).await,
        GroupCommand::Show { group } => show(session, group).await,

        GroupCommand::Add { count } => {
            let start = OperationStart::post(GROUPS, json!({ "count": count }), Subject::Cluster);
            operation::run_with_progress(&mut session, start).await
        }
        GroupCommand::Remove { group, yes } => remove(session, group, yes).await,
        GroupCommand::Merge { yes } => {
            confirm_unless(
                yes,
                "All slots will be migrated to one group, and the other groups will be removed.",
            )?;
            let start = OperationStart::post("/v1/cluster/merge", json!({}), Subject::Cluster);
            operation::run_with_progress(&mut session, start).await
        }
        GroupCommand::Auto => {
            let request = CliRequest::new(Method::PUT, "/v1/cluster/rebalance", Subject::Cluster);
            change(session, request.json(&json!({ "adds_groups": true })), "groups are added automatically")
                .await
        }

        GroupCommand::AddVoter { group, node } => {
            let path = format!("{GROUPS}/{group}/voters");
            let body = json!({ "node": node });
            operation::run_with_progress(
                &mut session,
                OperationStart::post(path, body, Subject::Group(group)),
            )
            .await
        }
        GroupCommand::RemoveVoter { group, node, yes } => remove_voter(session, group, node, yes).await,
        GroupCommand::AutoPlace { group } => {
            let request =
                CliRequest::new(Method::DELETE, format!("{GROUPS}/{group}/placement"), Subject::Group(group));
            change(session, request, &format!("group {group} is placed automatically")).await
        }

        GroupCommand::Transfer { group, node } => transfer(session, group, node).await,
        GroupCommand::Snapshot { group } => snapshot(session, group).await,
    }
}

async fn list(mut session: ApiSession) -> Result<(), Failure> {
    let response = session.client.call(CliRequest::get(GROUPS)).await?;
    session.output.response(&response, || Ok(table(&read_views(&response)?)))
}

async fn show(mut session: ApiSession, group: GroupId) -> Result<(), Failure> {
    let response = session.client.call(view_request(group)).await?;
    session.output.response(&response, || Ok(details(&read_view(&response)?)))
}

/// Reads the response about one group.
pub(crate) fn read_view(response: &CliResponse) -> Result<GroupView, Failure> {
    view_of(&response.read()?).map_err(Failure::invalid_response)
}

/// Reads the response that lists all groups.
pub(crate) fn read_views(response: &CliResponse) -> Result<Vec<GroupView>, Failure> {
    let rows: Vec<Value> = response.rows("groups")?;
    rows.iter().map(view_of).collect::<Result<_, _>>().map_err(Failure::invalid_response)
}

/// Reads the parts of a view separately, because the [`tolerant`] reader does not see into a flattened
/// struct.
fn view_of(json: &Value) -> serde_json::Result<GroupView> {
    let summary = tolerant::from_value(json)?;
    let replicas = json.get("replicas").map(tolerant::from_value).transpose()?.unwrap_or_default();

    // The remaining fields are plain values, so it is enough to lay them over an empty view.
    let summary_fields = json!(GroupSummary { health: Some(Default::default()), ..GroupSummary::default() });
    let mut rest = json!(GroupView::default());
    for (field, value) in json.as_object().into_iter().flatten() {
        if field != "replicas" && summary_fields.get(field).is_none() {
            rest[field] = value.clone();
        }
    }
    Ok(GroupView { summary, replicas, ..serde_json::from_value(rest)? })
}

fn view_request(group: GroupId) -> CliRequest {
    CliRequest::new(Method::GET, format!("{GROUPS}/{group}"), Subject::Group(group))
}

async fn remove_voter(
    mut session: ApiSession,
    group: GroupId,
    node: NodeId,
    yes: bool,
) -> Result<(), Failure> {
    if needs_confirmation(yes)? {
        let view = read_view(&session.client.call(view_request(group)).await?)?;
        let voters = &view.summary.voters;
        let left: Vec<NodeId> = voters.iter().copied().filter(|&voter| voter != node).collect();

        // Group 0 stores the cluster's metadata, so every node keeps a replica of it.
        let effect = if group == 0 { "becomes a learner" } else { "drops its replica" };
        let plan = format!(
            "Group {group}: voters {} become {}; node {node} {effect}. The group is then placed manually.",
            ids(voters),
            ids(&left)
        );
        confirm(&plan)?;
    }
    let path = format!("{GROUPS}/{group}/voters/{node}");
    operation::run(&mut session, OperationStart::delete(path, Subject::Group(group))).await
}

async fn remove(mut session: ApiSession, group: GroupId, yes: bool) -> Result<(), Failure> {
    if needs_confirmation(yes)? {
        let view = read_view(&session.client.call(view_request(group)).await?)?;
        let slots = view.summary.slots;
        confirm(&format!(
            "The {slots} slots of group {group} will be migrated to the other groups, and its id will \
             never be reused."
        ))?;
    }
    let start = OperationStart::delete(format!("{GROUPS}/{group}"), Subject::Group(group));
    operation::run_with_progress(&mut session, start).await
}

async fn transfer(session: ApiSession, group: GroupId, node: NodeId) -> Result<(), Failure> {
    let request = CliRequest::new(Method::PUT, format!("{GROUPS}/{group}/leader"), Subject::Group(group))
        .json(&json!({ "node": node }));
    change(session, request, &format!("node {node} leads group {group}")).await
}

async fn snapshot(session: ApiSession, group: GroupId) -> Result<(), Failure> {
    let request = CliRequest::new(Method::POST, format!("{GROUPS}/{group}/snapshot"), Subject::Group(group));
    change(session, request, &format!("snapshot of group {group} taken")).await
}

async fn change(mut session: ApiSession, request: CliRequest, done: &str) -> Result<(), Failure> {
    let response = session.client.call(request.timeout(session.change_timeout)).await?;
    session.output.response(&response, || Ok(done.to_owned()))
}

fn table(groups: &[GroupView]) -> String {
    let headings = ["GROUP", "LEADER", "TERM", "VOTERS", "LEARNERS", "SLOTS", "KEYS", "BYTES", "LOG"];
    let mut table = Table::new(&headings);
    for group in groups {
        let mut cells = summary(&group.summary);
        cells.extend([
            or_unknown(group.keys, |keys| keys.to_string()),
            or_unknown(group.bytes, format_bytes),
            or_unknown(group.log_bytes, format_bytes),
        ]);
        table.row(cells);
    }
    table.render()
}

fn details(group: &GroupView) -> String {
    let mut log = Table::new(&["FIRST", "LAST", "COMMITTED", "APPLIED", "SNAPSHOT", "SEEN BY"]);
    let indexes = [group.log_first, group.log_last, group.committed, group.applied, group.snapshot];
    log.row(indexes.into_iter().map(format_optional).chain([format!("node {}", group.seen_by)]).collect());
    let mut replicas = Table::new(&["REPLICA", "MATCHED", "LAG"]);
    for replica in &group.replicas {
        replicas.row(vec![
            replica.node.to_string(),
            format_optional(replica.matched),
            replica.lag.to_string(),
        ]);
    }
    [table(std::slice::from_ref(group)), log.render(), replicas.render()].join("\n")
}

#[cfg(test)]
mod tests {
    use quorate_api::types::{GroupSummary, ReplicaView};
    use quorate_primitives::time::GroupTime;

    use super::*;

    #[test]
    fn details_of_a_group() {
        let summary = GroupSummary {
            id: 2,
            leader: Some(1),
            term: Some(7),
            voters: vec![1, 2],
            learners: vec![4],
            slots: 5461,
            ..GroupSummary::default()
        };
        let group = GroupView {
            summary,
            seen_by: 1,
            joint: Vec::new(),
            locks_wait_for: Vec::new(),
            log_first: Some(10),
            log_last: Some(99),
            committed: Some(98),
            applied: Some(98),
            snapshot: None,
            log_bytes: Some(2048),
            replicas: vec![ReplicaView {
                node: 2,
                matched: Some(97),
                lag: 2,
                healthy: true,
                ..ReplicaView::default()
            }],
            time_ms: Some(GroupTime::ZERO),
            keys: Some(5),
            bytes: Some(100),
            digest: None,
        };
        let expected = "\
GROUP  LEADER  TERM  VOTERS  LEARNERS  SLOTS  KEYS  BYTES  LOG
2      1       7     1,2     4         5461   5     100B   2.0K

FIRST  LAST  COMMITTED  APPLIED  SNAPSHOT  SEEN BY
10     99    98         98       -         node 1

REPLICA  MATCHED  LAG
2        97       2
";
        assert_eq!(details(&group), expected);
    }
}
