//! `quorate doctor`: finds problems and says what to do about them.
//!
//! It checks a cluster through its endpoints ([`cluster`]), or a folder of this machine ([`local`]). It
//! changes nothing, except that it writes a file into that folder and removes it again. The exit code is 0 if
//! all is well, or else 1.

mod cluster;
mod local;

use std::path::PathBuf;

use hyper::Method;
use serde::Serialize;

use crate::client::{CliRequest, UNREACHED};
use crate::error::{About, Exit, Failure};
use crate::output::Format;
use crate::session::ApiSession;
use crate::status;
use quorate_common::api_types::GroupView;

#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Look at this folder, its disk and this machine's limits in place of the cluster
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Finding {
    /// The name of the check.
    check: &'static str,
    ok: bool,
    /// What the check found.
    detail: String,
    /// What to do about it, or an empty text if all is well.
    todo: String,
}

impl Finding {
    fn well(check: &'static str, detail: impl Into<String>) -> Self {
        Self { check, ok: true, detail: detail.into(), todo: String::new() }
    }

    fn wrong(check: &'static str, detail: impl Into<String>, todo: impl Into<String>) -> Self {
        Self { check, ok: false, detail: detail.into(), todo: todo.into() }
    }
}

/// Returns the findings of one check: everything that is wrong or, if there is nothing, that all is well.
fn all_or(wrong: Vec<Finding>, check: &'static str, well: impl Into<String>) -> Vec<Finding> {
    if wrong.is_empty() { vec![Finding::well(check, well)] } else { wrong }
}

/// Runs the checks and prints a report.
pub(crate) async fn run(mut session: ApiSession, args: DoctorArgs) -> Result<(), Failure> {
    let findings = match &args.data_dir {
        Some(dir) => local::examine(dir),
        None => ask(&session).await.unwrap_or_else(|failure| vec![unanswered(&failure)]),
    };
    session.output.line(&report(session.output.format, &findings))?;
    let wrong = findings.iter().filter(|finding| !finding.ok).count();
    if wrong == 0 {
        return Ok(());
    }
    let end = if wrong == 1 { "" } else { "s" };
    Err(Failure::new(
        Exit::Error,
        format!("{wrong} problem{end} found"),
        "each is named above, with what to do",
    ))
}

async fn ask(session: &ApiSession) -> Result<Vec<Finding>, Failure> {
    let view = session.client.call(status::request()).await?.read()?;
    let groups = CliRequest::new(Method::GET, "/v1/cluster/groups", About::Cluster);
    let groups: Vec<GroupView> = session.client.call(groups).await?.rows("groups")?;
    Ok(cluster::examine(&view, &groups))
}

fn unanswered(failure: &Failure) -> Finding {
    let detail = format!("{}: {}", failure.title, failure.detail);
    let todo = if failure.title == UNREACHED {
        "start the nodes, or name one that runs: quorate --endpoint HOST:PORT doctor; \
         on its machine: quorate doctor --data-dir DIR, and its log"
    } else {
        "wait if the node starts; else most of the nodes must run and reach each other, and those that run under \
         other addresses than before need --seeds that name one of the others"
    };
    Finding::wrong("answer", detail, todo)
}

fn report(format: Format, findings: &[Finding]) -> String {
    let healthy = findings.iter().all(|finding| finding.ok);
    if format == Format::Json {
        return serde_json::json!({ "healthy": healthy, "findings": findings }).to_string();
    }
    findings.iter().map(line).collect()
}

fn line(finding: &Finding) -> String {
    let verdict = if finding.ok { "ok" } else { "PROBLEM" };
    let line = format!("{verdict:<8} {:<10} {}\n", finding.check, finding.detail);
    if finding.ok { line } else { format!("{line}{:<8} do: {}\n", "", finding.todo) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> [Finding; 2] {
        [Finding::well("members", "3 nodes answer"), Finding::wrong("disk", "node 2 is full", "free space")]
    }

    #[test]
    fn a_report_for_people() {
        let expected = "\
ok       members    3 nodes answer
PROBLEM  disk       node 2 is full
         do: free space
";
        assert_eq!(report(Format::Table, &some()), expected);
    }

    #[test]
    fn nodes_are_to_be_started_only_if_none_runs() {
        let todo = |title| unanswered(&Failure::new(Exit::Unavailable, title, "")).todo;
        assert!(todo(UNREACHED).contains("start the nodes"));
        let waits = todo("The node does not serve now");
        assert!(!waits.contains("start the nodes") && waits.contains("--seeds"), "{waits}");
    }

    #[test]
    fn a_report_for_scripts() {
        let expected = r#"{"findings":[{"check":"members","detail":"3 nodes answer","ok":true,"todo":""},{"check":"disk","detail":"node 2 is full","ok":false,"todo":"free space"}],"healthy":false}"#;
        assert_eq!(report(Format::Json, &some()), expected);
        assert!(report(Format::Json, &some()[..1]).ends_with(r#""healthy":true}"#));
    }
}
