//! `quorate rebalance`: shows and controls the automatic rebalancing of replicas, slots and leaders.

use std::time::Duration;

use hyper::Method;
use quorate_base::NodeId;
use quorate_common::api_types::RebalanceView;
use serde_json::json;
use tokio::time::sleep;

use crate::api_client::CliRequest;
use crate::command_context::ApiSession;
use crate::error::{Exit, Failure, Subject};
use crate::output::Format;
use crate::text_format::{Table, format_optional, ids};

const REBALANCE: &str = "/v1/cluster/rebalance";
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Only show the plan, as `status` does
    #[arg(long)]
    dry_run: bool,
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
    let command = match args.command {
        _ if args.dry_run => RebalanceCommand::Status,
        Some(command) => command,
        None => {
            await_balance(&session).await?;
            RebalanceCommand::Status
        }
    };
    let request = match command {
        RebalanceCommand::Status => CliRequest::get(REBALANCE),
        RebalanceCommand::Pause => pause(true),
        RebalanceCommand::Resume => pause(false),
    };
    let response = session.client.call(request).await?;
    let text = match command {
        _ if session.output.format == Format::Json => return Ok(session.output.json(&response.body)?),
        RebalanceCommand::Status => render(&response.read()?),
        RebalanceCommand::Pause => "automatic rebalancing is paused".to_owned(),
        RebalanceCommand::Resume => "automatic rebalancing is resumed".to_owned(),
    };
    Ok(session.output.line(&text)?)
}

/// Resumes rebalancing, and waits until the plan is empty.
async fn await_balance(session: &ApiSession) -> Result<(), Failure> {
    session.client.call(pause(false)).await?;
    let mut wait = session.change_wait();
    loop {
        let RebalanceView { next, settling, .. } =
            session.client.call(CliRequest::get(REBALANCE)).await?.read()?;
        let progress = match next.first() {
            Some(first) => format!("{} moves left; group {}: {}", next.len(), first.group, first.reason),
            None if settling.is_empty() => return Ok(()),
            None => not_planned(&settling),
        };
        if !wait.keep_waiting(&progress) {
            let failure =
                Failure::new(Exit::Unknown, "Timed out waiting for the cluster to balance", progress);
            return Err(failure.suggest_command("operation list"));
        }
        sleep(POLL).await;
    }
}

fn pause(paused: bool) -> CliRequest {
    CliRequest::new(Method::PUT, REBALANCE, Subject::Cluster).json(&json!({ "paused": paused }))
}

fn not_planned(settling: &[NodeId]) -> String {
    format!("not up for long enough to be in the plan: node {}", ids(settling))
}

fn render(view: &RebalanceView) -> String {
    let mut state = if view.paused { "paused" } else { "on" }.to_owned();
    if !view.settling.is_empty() {
        state = format!("{state}; {}", not_planned(&view.settling));
    }
    if !view.leaderless.is_empty() {
        state = format!("{state}; without a leader, and so not in the plan: group {}", ids(&view.leaderless));
    }
    if view.next.is_empty() {
        let is_complete = view.settling.is_empty() && view.leaderless.is_empty();
        return if is_complete { format!("{state}: nothing has to move") } else { state };
    }
    let mut table = Table::new(&["MOVE", "GROUP", "NODE", "REASON"]);
    for next in &view.next {
        table.row(vec![
            next.kind.clone(),
            next.group.to_string(),
            format_optional(next.node),
            next.reason.clone(),
        ]);
    }
    format!("{state}\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use quorate_common::api_types::MoveView;

    use super::*;

    #[test]
    fn moves_are_shown_with_their_reasons() {
        let mut view = RebalanceView {
            paused: true,
            replication: 3,
            next: Vec::new(),
            settling: vec![4],
            leaderless: Vec::new(),
        };
        assert_eq!(render(&view), "paused; not up for long enough to be in the plan: node 4");
        view.settling.clear();
        let stuck = RebalanceView { leaderless: vec![2], ..view.clone() };
        assert_eq!(render(&stuck), "paused; without a leader, and so not in the plan: group 2");
        assert_eq!(render(&view), "paused: nothing has to move");
        let reason = "node 1 leads 3.0 shares, node 2 0.0 shares".to_owned();
        view.next.push(MoveView { kind: "lead".into(), group: 7, node: Some(2), reason });
        view.paused = false;
        let expected =
            "on\nMOVE  GROUP  NODE  REASON\nlead  7      2     node 1 leads 3.0 shares, node 2 0.0 shares\n";
        assert_eq!(render(&view), expected);
    }
}
