//! `quorate status --watch`: shows the cluster as it changes. On a terminal it redraws the tables. Otherwise
//! it writes a line for each change, so that the output can be kept as a log.

use std::io::IsTerminal as _;
use std::time::Duration;

use super::{render, request};
use crate::error::Failure;
use crate::output::Format;
use crate::session::ApiSession;
use quorate_common::api_types::{ClusterView, GroupSummary, NodeView};

/// The pause between two queries of the cluster.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The terminal codes that move the cursor to the top left corner and clear the screen.
const REDRAW: &str = "\x1b[H\x1b[2J";

/// Shows the cluster until the process ends or the reader of its output has gone away.
pub(super) async fn run(mut session: ApiSession) -> Result<(), Failure> {
    let redraw = std::io::stdout().is_terminal() && session.output.format == Format::Table;
    let mut before: Option<Sight> = None;
    while !session.output.closed {
        let now = look(&session).await;
        if redraw {
            session.output.line(&format!("{REDRAW}{}", now.drawn()))?;
        } else {
            for line in now.since(before.as_ref(), session.output.format) {
                session.output.line(&line)?;
            }
        }
        before = Some(now);
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
    Ok(())
}

async fn look(session: &ApiSession) -> Sight {
    let answer = match session.client.call(request()).await {
        Ok(answer) => answer.read(),
        Err(failure) => Err(failure),
    };
    answer.map_or_else(|failure| Sight::Nothing(why(&failure)), |seen| Sight::Cluster(Box::new(seen)))
}

fn why(failure: &Failure) -> String {
    format!("{}: {}", failure.title, failure.detail)
}

/// The result of one query.
enum Sight {
    Cluster(Box<ClusterView>),
    /// No node answered, for this reason.
    Nothing(String),
}

impl Sight {
    fn drawn(&self) -> String {
        match self {
            Self::Cluster(cluster) => render(cluster),
            Self::Nothing(why) => format!("NO ANSWER  {why}\n"),
        }
    }

    /// Returns the lines to print: a summary at first, and then what differs from `before`. As JSON, returns
    /// the whole view if anything differs.
    fn since(&self, before: Option<&Self>, format: Format) -> Vec<String> {
        let lines = match (before, self) {
            (Some(Self::Nothing(_)), Self::Nothing(_)) => Vec::new(),
            (_, Self::Nothing(why)) => vec![format!("no answer: {why}")],
            (Some(Self::Cluster(before)), Self::Cluster(now)) => changes(before, now),
            (_, Self::Cluster(now)) => vec![summary(now)],
        };
        match (format, self) {
            (Format::Json, _) if lines.is_empty() => lines,
            (Format::Json, Self::Cluster(now)) => {
                vec![serde_json::to_string(now).expect("a view is plain data")]
            }
            (Format::Json, Self::Nothing(why)) => vec![serde_json::json!({ "no_answer": why }).to_string()],
            (Format::Table | Format::Raw, _) => lines,
        }
    }
}

fn summary(cluster: &ClusterView) -> String {
    render(cluster).lines().next().unwrap_or_default().to_owned()
}

/// Returns the differences between two views, one on each line. Sizes and counts are left out, because they
/// always change.
fn changes(before: &ClusterView, now: &ClusterView) -> Vec<String> {
    let mut lines = Vec::new();
    if before.epoch != now.epoch {
        lines.push(format!("slot table: epoch {} -> {}", before.epoch, now.epoch));
    }
    each(&mut lines, "node", &before.nodes, &now.nodes, |node| node.id, node);
    each(&mut lines, "group", &before.groups, &now.groups, |group| u64::from(group.id), group);
    lines
}

/// Compares things by their id. Adds a line for each one that is new, gone or described differently.
fn each<T>(
    lines: &mut Vec<String>,
    what: &str,
    before: &[T],
    now: &[T],
    id: impl Fn(&T) -> u64,
    state: impl Fn(&T) -> String,
) {
    for thing in now {
        let new = state(thing);
        match before.iter().find(|old| id(old) == id(thing)).map(&state) {
            Some(old) if old == new => {}
            Some(old) => lines.push(format!("{what} {}: {old} -> {new}", id(thing))),
            None => lines.push(format!("{what} {}: new, {new}", id(thing))),
        }
    }
    let gone = before.iter().filter(|old| !now.iter().any(|thing| id(thing) == id(old)));
    lines.extend(gone.map(|old| format!("{what} {}: gone", id(old))));
}

fn node(node: &NodeView) -> String {
    let version = if node.version.is_empty() { String::new() } else { format!(" {}", node.version) };
    format!("{}{version}", super::state(node))
}

fn group(group: &GroupSummary) -> String {
    let leader = group.leader.map_or("no leader".to_owned(), |leader| format!("leader {leader}"));
    let term = group.term.map_or_else(String::new, |term| format!(" term {term}"));
    let mut state = format!("{leader}{term} voters {}", super::ids(&group.voters));
    if !group.learners.is_empty() {
        state += &format!(" learners {}", super::ids(&group.learners));
    }
    // The meta group holds no client's keys.
    if group.id != 0 {
        state += &format!(" slots {}", group.slots);
    }
    state
}

#[cfg(test)]
mod tests {
    use super::super::tests::cluster;
    use super::*;

    fn seen(change: impl FnOnce(&mut ClusterView)) -> Sight {
        let mut view = cluster();
        change(&mut view);
        Sight::Cluster(Box::new(view))
    }

    fn lines(before: &Sight, now: &Sight) -> Vec<String> {
        now.since(Some(before), Format::Table)
    }

    #[test]
    fn the_first_line_is_the_health_of_all() {
        let first = seen(|_| {}).since(None, Format::Table);
        assert_eq!(first, ["CLUSTER  demo  epoch 4   3 nodes up   3 groups ok   16384/16384 slots served"]);
    }

    #[test]
    fn each_change_is_a_line_and_sizes_are_none() {
        let before = seen(|_| {});
        assert_eq!(lines(&before, &seen(|c| c.nodes[0].memory_bytes = Some(1))), Vec::<String>::new());
        let now = seen(|c| {
            c.epoch = 5;
            c.nodes[1].state = "active".into();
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
    fn silence_is_told_once_and_its_end_as_well() {
        let (silent, seen) = (Sight::Nothing("No node could be reached".into()), seen(|_| {}));
        assert_eq!(lines(&seen, &silent), ["no answer: No node could be reached"]);
        assert_eq!(lines(&silent, &Sight::Nothing("other".into())), Vec::<String>::new());
        assert!(lines(&silent, &seen)[0].starts_with("CLUSTER  demo"));
        let json = seen.since(Some(&silent), Format::Json);
        assert!(json.len() == 1 && json[0].starts_with(r#"{"cluster_id":"demo""#), "{json:?}");
    }
}
