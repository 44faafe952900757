//! `quorate status --watch`: shows the cluster as it changes. On a terminal it redraws the tables. Otherwise
//! it writes a line for each change, so that the output can be kept as a log.

use std::io::IsTerminal as _;
use std::time::Duration;

use quorate_api::types::{ClusterView, GroupSummary, NodeView, PlacementMode};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::Format;

use super::{render, request, verdict};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The terminal codes that move the cursor to the top left corner and clear the screen.
const REDRAW: &str = "\x1b[H\x1b[2J";

pub(super) async fn run(mut session: ApiSession) -> Result<(), Failure> {
    let redraw = std::io::stdout().is_terminal() && session.output.format == Format::Table;
    let mut before: Option<Observation> = None;
    while !session.output.closed {
        let now = poll_cluster(&session).await;
        if redraw {
            session.output.bytes(REDRAW.as_bytes())?;
            session.output.line(&now.render())?;
        } else {
            for line in now.diff_lines(before.as_ref(), session.output.format) {
                session.output.line(&line)?;
            }
        }
        before = Some(now);
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
    Ok(())
}

async fn poll_cluster(session: &ApiSession) -> Observation {
    let response = session.client.call(request()).await;
    match response.and_then(|response| Ok((response.read()?, response.body))) {
        Ok((seen, body)) => Observation::Cluster(seen, String::from_utf8_lossy(&body).into_owned()),
        Err(failure) => Observation::Unavailable(failure.message()),
    }
}

/// The result of one poll of the cluster's status.
enum Observation {
    /// The view, and the JSON from which it was read.
    Cluster(Box<ClusterView>, String),
    Unavailable(String),
}

impl Observation {
    fn render(&self) -> String {
        match self {
            Self::Cluster(cluster, _) => render(cluster),
            Self::Unavailable(reason) => format!("UNAVAILABLE  {reason}\n"),
        }
    }

    /// Returns the lines to print: a summary at first, and then the differences from `before`. In JSON
    /// format, returns the entire view if anything differs.
    fn diff_lines(&self, before: Option<&Self>, format: Format) -> Vec<String> {
        let lines = match (before, self) {
            (Some(Self::Unavailable(_)), Self::Unavailable(_)) => Vec::new(),
            (_, Self::Unavailable(reason)) => vec![format!("unavailable: {reason}")],
            (Some(Self::Cluster(before, _)), Self::Cluster(now, _)) => changes(before, now),
            (_, Self::Cluster(now, _)) => vec![summary(now)],
        };
        match (format, self) {
            (Format::Json, _) if lines.is_empty() => lines,
            (Format::Json, Self::Cluster(_, json)) => vec![json.clone()],
            (Format::Json, Self::Unavailable(reason)) => {
                vec![serde_json::json!({ "unavailable": reason }).to_string()]
            }
            (Format::Table | Format::Raw, _) => lines,
        }
    }
}

fn summary(cluster: &ClusterView) -> String {
    format!("{}   {}", render(cluster).lines().next().unwrap_or_default(), verdict(&cluster.health))
}

/// Lists the changes between two cluster views, except sizes and counts, which always change.
fn changes(before: &ClusterView, now: &ClusterView) -> Vec<String> {
    let mut lines = Vec::new();
    if before.epoch != now.epoch {
        lines.push(format!("slot table: epoch {} -> {}", before.epoch, now.epoch));
    }
    if let (Some(before), Some(now)) = (before.cluster_version, now.cluster_version)
        && before != now
    {
        lines.push(format!("cluster version: {before} -> {now}"));
    }
    let new_holds = now.version_held_by.iter().filter(|hold| !before.version_held_by.contains(hold));
    lines.extend(new_holds.map(ToString::to_string));
    diff_items(&mut lines, "node", &before.nodes, &now.nodes, |node| node.id, node);
    diff_items(&mut lines, "group", &before.groups, &now.groups, |group| u64::from(group.id), group);
    let backups =
        |cluster: &ClusterView| cluster.backups.as_ref().map_or("off", |status| status.state.name());
    if backups(before) != backups(now) {
        lines.push(format!("backups: {} -> {}", backups(before), backups(now)));
    }
    if before.health != now.health {
        lines.push(summary(now));
    }
    lines
}

fn diff_items<T>(
    lines: &mut Vec<String>,
    what: &str,
    before: &[T],
    now: &[T],
    id: impl Fn(&T) -> u64,
    state: impl Fn(&T) -> String,
) {
    for item in now {
        let new = state(item);
        match before.iter().find(|old| id(old) == id(item)).map(&state) {
            Some(old) if old == new => {}
            Some(old) => lines.push(format!("{what} {}: {old} -> {new}", id(item))),
            None => lines.push(format!("{what} {}: new, {new}", id(item))),
        }
    }
    let gone = before.iter().filter(|old| !now.iter().any(|item| id(item) == id(old)));
    lines.extend(gone.map(|old| format!("{what} {}: gone", id(old))));
}

fn node(node: &NodeView) -> String {
    let version = if node.version.is_empty() { String::new() } else { format!(" {}", node.build()) };
    format!("{}{version}", super::state(node))
}

fn group(group: &GroupSummary) -> String {
    let leader = group.leader.map_or("no leader".to_owned(), |leader| format!("leader {leader}"));
    let term = group.term.map_or_else(String::new, |term| format!(" term {term}"));
    let mut state = format!("{leader}{term} voters {}", super::ids(&group.voters));
    if !group.learners.is_empty() {
        state += &format!(" learners {}", super::ids(&group.learners));
    }
    if group.placement == PlacementMode::Manual {
        state += " (manual)";
    }
    // The meta group stores no user keys.
    if group.id != 0 {
        state += &format!(" slots {}", group.slots);
    }
    state
}

#[cfg(test)]
mod tests {
    use quorate_api::types::NodeState;

    use super::super::tests::cluster;
    use super::*;

    fn observed(change: impl FnOnce(&mut ClusterView)) -> Observation {
        let mut view = cluster();
        change(&mut view);
        let json = serde_json::to_string(&view).unwrap();
        Observation::Cluster(Box::new(view), json)
    }

    fn lines(before: &Observation, now: &Observation) -> Vec<String> {
        now.diff_lines(Some(before), Format::Table)
    }

    #[test]
    fn first_line_is_cluster_summary() {
        let first = observed(|_| {}).diff_lines(None, Format::Table);
        assert_eq!(
            first,
            [
                "CLUSTER  demo  epoch 4   1/2 nodes up   1/2 groups have a leader   16384/16384 slots served   replication factor 3   degraded: node 2 is down"
            ]
        );
    }

    #[test]
    fn prints_line_per_change_and_ignores_sizes() {
        let before = observed(|_| {});
        assert_eq!(lines(&before, &observed(|c| c.nodes[0].memory_bytes = Some(1))), Vec::<String>::new());
        let now = observed(|c| {
            c.epoch = 5;
            c.nodes[1].state = NodeState::Active;
            c.groups[1].leader = Some(2);
            c.groups[1].term = Some(3);
            c.groups.remove(0);
        });
        assert_eq!(
            lines(&before, &now),
            [
                "slot table: epoch 4 -> 5",
                "node 2: down -> active",
                "group 1: no leader term 2 voters 1,2,3 slots 16384 -> leader 2 term 3 voters 1,2,3 slots 16384",
                "group 0: gone",
            ]
        );
    }

    #[test]
    fn health_change_repeats_the_summary() {
        let now = observed(|c| c.health.nodes_up = 2);
        assert!(lines(&observed(|_| {}), &now)[0].contains("2/2 nodes up"));
    }

    #[test]
    fn outage_and_recovery_are_reported_once() {
        let silent = Observation::Unavailable("No node could be reached".into());
        let seen = observed(|_| {});
        assert_eq!(lines(&seen, &silent), ["unavailable: No node could be reached"]);
        assert_eq!(lines(&silent, &Observation::Unavailable("other".into())), Vec::<String>::new());
        assert!(lines(&silent, &seen)[0].starts_with("CLUSTER  demo"));
        let json = seen.diff_lines(Some(&silent), Format::Json);
        assert!(json.len() == 1 && json[0].starts_with(r#"{"cluster_id":"demo""#), "{json:?}");
    }
}
