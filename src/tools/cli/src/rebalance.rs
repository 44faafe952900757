//! `quorate rebalance`: shows and controls the automatic rebalancing of replicas, slots and leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use quorate_api::health::{HealthState, named};
use quorate_api::types::{ClusterView, GroupSummary, MoveKind, MoveView, RebalanceView};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, Subject};
use quorate_cli_io::output::{confirm_unless, warn};
use quorate_cli_io::progress::{Progress, Unit};
use quorate_cli_io::text_format::{Table, format_optional, plural};
use quorate_cli_io::tolerant::Received;
use serde_json::json;
use tokio::time::sleep;

use crate::{operation, status};

const REBALANCE: &str = "/v1/cluster/rebalance";
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Only show the plan, as `status` does
    #[arg(long)]
    dry_run: bool,
    /// Change the number of voters of every data group, and wait for the new placement
    #[arg(long, value_name = "N")]
    replication_factor: Option<usize>,
    /// Do not prompt for confirmation before lowering the replication factor
    #[arg(long, requires = "replication_factor")]
    yes: bool,
    #[command(subcommand)]
    command: Option<RebalanceCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum RebalanceCommand {
    /// Show the plan: which replicas, slots and leaderships move, and why
    Status,
    /// Pause automatic rebalancing until `resume`
    Pause,
    /// Resume automatic rebalancing
    Resume,
}

pub(crate) async fn run(mut session: ApiSession, args: RebalanceArgs) -> Result<(), Failure> {
    if let Some(factor) = args.replication_factor {
        if args.command.is_some() {
            let detail = "--replication-factor takes no subcommand; add --dry-run to see its plan";
            return Err(Failure::usage("Conflicting arguments", detail));
        }
        if let Some(warning) = even_factor_warning(factor) {
            warn(&warning);
        }
        if !args.dry_run {
            set_replication_factor(&session, factor, args.yes).await?;
        }
    }

    let waits = args.command.is_none() && !args.dry_run;
    let command = match args.command {
        _ if args.dry_run => RebalanceCommand::Status,
        Some(command) => command,
        None => {
            await_balance(&session).await?;
            RebalanceCommand::Status
        }
    };

    let request = match command {
        RebalanceCommand::Status => match args.replication_factor.filter(|_| args.dry_run) {
            Some(factor) => CliRequest::get(&format!("{REBALANCE}?replication_factor={factor}")),
            None => CliRequest::get(REBALANCE),
        },
        RebalanceCommand::Pause => pause(true),
        RebalanceCommand::Resume => pause(false),
    };

    let response = session.client.call(request).await?;
    let mut incomplete = None;
    if matches!(command, RebalanceCommand::Status) && !waits {
        incomplete = incomplete_groups(&session.client.call(status::request()).await?.read()?);
    }

    session.output.response(&response, || match command {
        RebalanceCommand::Status => {
            let plan: Received<RebalanceView> = response.read()?;
            Ok(format!(
                "Replication factor: {}\n{}",
                plan.view.replication_factor,
                render(&plan, incomplete.as_deref())
            ))
        }
        RebalanceCommand::Pause => Ok(state(true).to_owned()),
        RebalanceCommand::Resume => Ok(state(false).to_owned()),
    })
}

async fn set_replication_factor(session: &ApiSession, factor: usize, yes: bool) -> Result<(), Failure> {
    let view: RebalanceView = session.client.call(CliRequest::get(REBALANCE)).await?.read()?;
    let current = view.replication_factor;
    // The server refuses 0, so there is nothing to confirm.
    if (1..current).contains(&factor) {
        let plan = format!(
            "The replication factor will drop from {current} to {factor}, and the surplus replicas will be deleted. \
             A group will tolerate {} instead of {}.",
            plural(tolerated_failures(factor), "failed node"),
            tolerated_failures(current)
        );
        confirm_unless(yes, &plan)?;
    }
    let request = CliRequest::new(Method::PUT, REBALANCE, Subject::Cluster);
    session.client.call(request.json(&json!({ "replication_factor": factor }))).await.map(drop)
}

fn tolerated_failures(factor: usize) -> usize {
    factor.saturating_sub(1) / 2
}

fn even_factor_warning(factor: usize) -> Option<String> {
    (factor > 0 && factor.is_multiple_of(2)).then(|| {
        format!(
            "a replication factor of {factor} tolerates no more failed nodes than {}, because a write needs a \
             majority; prefer an odd factor",
            factor - 1
        )
    })
}

/// Describes the groups that lack a voter, or have one that is not caught up. The plan is also empty while
/// they wait for a node that is down, full or has not joined, and that must not look like success.
fn incomplete_groups(cluster: &ClusterView) -> Option<String> {
    let mut by_reason: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for group in &cluster.groups {
        if let Some(health) = group.health.as_ref().filter(|health| health.state != HealthState::Available) {
            by_reason.entry(&health.reason).or_default().push(group.id);
        }
    }

    let lines: Vec<String> =
        by_reason.iter().map(|(reason, groups)| format!("{}: {reason}", named("group", groups))).collect();
    (!lines.is_empty()).then(|| lines.join("; "))
}

/// Resumes rebalancing, and waits until the plan is empty and every group has all its voters, caught up.
async fn await_balance(session: &ApiSession) -> Result<(), Failure> {
    session.client.call(pause(false)).await?;

    let mut wait = session.change_wait();
    let progress = Progress::start(session.output.format, "rebalancing", Unit::Moves);
    let mut moves = MoveTracker::default();
    loop {
        let RebalanceView { next, settling, .. } =
            session.client.call(CliRequest::get(REBALANCE)).await?.read()?;
        let cluster: ClusterView = session.client.call(status::request()).await?.read()?;
        let step = match (next.first(), incomplete_groups(&cluster)) {
            (Some(first), _) => format!("group {}: {}", first.group, first.reason),
            _ if !settling.is_empty() => {
                format!("waiting for {} to be up long enough to receive replicas", named("node", &settling))
            }
            (None, Some(incomplete)) => {
                format!("waiting for nodes to join, return or catch up; {incomplete}")
            }
            (None, None) => return Ok(()),
        };

        moves.observe(&next, &cluster.groups);
        progress.counter.set_done(moves.completed);
        // The plan omits nodes that started recently, so the total is unknown while there are such nodes.
        progress.counter.set_total(if settling.is_empty() { moves.completed + next.len() as u64 } else { 0 });
        let (transfers, heartbeats) = operation::running_transfers(session).await;
        progress.counter.set_detail(if transfers.is_empty() { &step } else { &transfers });

        let status =
            if next.is_empty() { step } else { format!("remaining moves: {}; next is {step}", next.len()) };
        if !wait.keep_waiting(&format!("{status} {heartbeats}")) {
            let failure = Failure::new(Exit::Unknown, "Timed out waiting for the cluster to balance", status);
            return Err(failure.suggest_command("operation list"));
        }

        sleep(POLL).await;
    }
}

/// Counts the planned moves that took effect. The plan is recomputed at every poll, so a move can also leave
/// it without having happened.
#[derive(Debug, Default)]
struct MoveTracker {
    /// Each move that was planned, with its group's number of slots at that time.
    pending: BTreeMap<PlannedMove, u32>,
    completed: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PlannedMove {
    kind: MoveKind,
    group: u32,
    node: Option<u64>,
}

impl MoveTracker {
    fn observe(&mut self, plan: &[MoveView], groups: &[GroupSummary]) {
        let group_of = |id| groups.iter().find(|group| group.id == id);
        let before = self.pending.len();
        self.pending.retain(|PlannedMove { kind, group: id, node }, slots| {
            let is_planned =
                plan.iter().any(|next| (next.kind, next.group, next.node) == (*kind, *id, *node));
            is_planned || !group_of(*id).is_some_and(|group| is_in_effect(*kind, *node, *slots, group))
        });
        self.completed += (before - self.pending.len()) as u64;
        for next in plan {
            if let Some(group) = group_of(next.group)
                && !is_in_effect(next.kind, next.node, group.slots, group)
            {
                let planned = PlannedMove { kind: next.kind, group: next.group, node: next.node };
                self.pending.entry(planned).or_insert(group.slots);
            }
        }
    }
}

/// Returns whether `group` shows the result of a move. A move of slots counts once the group has more slots
/// than `slots_before`.
fn is_in_effect(kind: MoveKind, node: Option<u64>, slots_before: u32, group: &GroupSummary) -> bool {
    match (kind, node) {
        (MoveKind::AddReplica, Some(node)) => group.voters.contains(&node),
        (MoveKind::RemoveReplica, Some(node)) => !group.voters.contains(&node),
        (MoveKind::Lead, Some(node)) => group.leader == Some(node),
        _ => group.slots > slots_before,
    }
}

fn pause(paused: bool) -> CliRequest {
    CliRequest::new(Method::PUT, REBALANCE, Subject::Cluster).json(&json!({ "paused": paused }))
}

fn state(paused: bool) -> &'static str {
    if paused {
        "Automatic rebalancing is paused. Resume it with `quorate rebalance resume`."
    } else {
        "Automatic rebalancing is on."
    }
}

fn render(plan: &Received<RebalanceView>, incomplete: Option<&str>) -> String {
    let view = &plan.view;
    let mut text = format!("{}\n", state(view.paused));
    if !view.settling.is_empty() {
        text += &format!(
            "The plan does not include {} yet, which started recently.\n",
            named("node", &view.settling)
        );
    }
    if !view.leaderless.is_empty() {
        text += &format!(
            "The plan does not include {} until a leader is elected.\n",
            named("group", &view.leaderless)
        );
    }

    if let Some(seconds) = view.add_groups_in_seconds {
        text += &format!(
            "The new node does not have its share of the data yet. Groups will be added for it in {} at the \
             earliest,\nbecause a single new node may be replacing one that is about to leave (--replace-after).\n\
             Wait until then, or add groups now with `quorate group add`.\n",
            plural(seconds, "second")
        );
    }

    if view.next.is_empty() {
        if let Some(incomplete) = incomplete {
            return text
                + &format!("No moves are planned, but not every group has all its voters ({incomplete}).\n");
        }
        let is_complete =
            view.settling.is_empty() && view.leaderless.is_empty() && view.add_groups_in_seconds.is_none();
        return text + if is_complete { "The cluster is balanced.\n" } else { "No moves are planned.\n" };
    }

    let mut table = Table::new(&["MOVE", "GROUP", "NODE", "REASON"]);
    for (at, next) in view.next.iter().enumerate() {
        table.row(vec![
            plan.name_at(&format!("/next/{at}/kind")).to_owned(),
            next.group.to_string(),
            format_optional(next.node),
            next.reason.clone(),
        ]);
    }
    format!("{text}Planned moves:\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_even_factors_get_a_warning() {
        assert_eq!([0, 1, 3].map(even_factor_warning), [None, None, None]);
        assert!(even_factor_warning(4).unwrap().contains("of 4 tolerates no more failed nodes than 3"));
    }

    #[test]
    fn moves_are_shown_with_their_reasons() {
        let render = |view: &RebalanceView| render(&Received { view: view.clone(), json: json!(view) }, None);
        let mut view = RebalanceView {
            paused: true,
            replication_factor: 3,
            next: Vec::new(),
            settling: vec![4],
            leaderless: Vec::new(),
            add_groups_in_seconds: None,
        };
        let paused = "Automatic rebalancing is paused. Resume it with `quorate rebalance resume`.";
        let settling = "The plan does not include node 4 yet, which started recently.";
        assert_eq!(render(&view), format!("{paused}\n{settling}\nNo moves are planned.\n"));
        view.settling.clear();
        let stuck = RebalanceView { leaderless: vec![2, 3], ..view.clone() };
        let leaderless = "The plan does not include groups 2,3 until a leader is elected.";
        assert_eq!(render(&stuck), format!("{paused}\n{leaderless}\nNo moves are planned.\n"));
        assert_eq!(render(&view), format!("{paused}\nThe cluster is balanced.\n"));
        let reason = "leader load is 3.0 on node 1 and 0.0 on node 2".to_owned();
        view.next.push(MoveView { kind: MoveKind::Lead, group: 7, node: Some(2), reason });
        view.paused = false;
        let expected = "Automatic rebalancing is on.\nPlanned moves:\nMOVE  GROUP  NODE  REASON\n\
                        lead  7      2     leader load is 3.0 on node 1 and 0.0 on node 2\n";
        assert_eq!(render(&view), expected);
    }

    #[test]
    fn only_moves_that_took_effect_are_counted() {
        let planned =
            |kind: MoveKind, node| MoveView { kind, group: 1, node: Some(node), reason: String::new() };
        let groups = |voters: &[u64]| {
            [GroupSummary {
                id: 1,
                leader: Some(1),
                term: Some(1),
                voters: voters.to_vec(),
                learners: Vec::new(),
                slots: 9,
                ..GroupSummary::default()
            }]
        };
        let mut moves = MoveTracker::default();
        moves.observe(&[planned(MoveKind::AddReplica, 4), planned(MoveKind::Lead, 2)], &groups(&[1, 2, 3]));
        moves.observe(&[], &groups(&[1, 2, 3]));
        assert_eq!(moves.completed, 0, "the plan only changed");
        for _ in 0..2 {
            moves.observe(&[], &groups(&[1, 2, 3, 4]));
            assert_eq!(moves.completed, 1);
        }
    }
}
