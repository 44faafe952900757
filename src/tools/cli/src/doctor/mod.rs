//! `quorate doctor`: diagnoses problems and suggests remedies.
//!
//! It checks a cluster through its endpoints ([`cluster`], [`settings`], [`tokens`]), or a local data
//! directory ([`host_checks`]). It changes no data or setting, and writes only a temporary file in that
//! directory. The exit code is 0 if all checks pass, and 1 otherwise.

mod cluster;
mod host_checks;
mod settings;
mod tokens;

use std::path::PathBuf;

use quorate_cli_io::api_client::{CliRequest, UNREACHABLE};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, Subject};
use quorate_cli_io::output::Format;
use serde::Serialize;

use crate::operation::OperationStart;
use crate::{group, operation, status};

#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Check this directory, its disk and this machine's limits instead of the cluster
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also compare the replicas of every group now; each reads all its data once
    #[arg(long, conflicts_with = "data_dir")]
    verify: bool,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Finding {
    check: &'static str,
    ok: bool,
    detail: String,
    /// The suggested remedy; empty if the check passed.
    hint: String,
}

impl Finding {
    fn passed(check: &'static str, detail: impl Into<String>) -> Self {
        Self { check, ok: true, detail: detail.into(), hint: String::new() }
    }

    fn problem(check: &'static str, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { check, ok: false, detail: detail.into(), hint: hint.into() }
    }
}

pub(crate) async fn run(mut session: ApiSession, args: DoctorArgs) -> Result<(), Failure> {
    let mut verified = Ok(());
    if args.verify {
        let start = OperationStart::post("/v1/cluster/verify", serde_json::json!({}), Subject::Cluster);
        verified = operation::run_quietly(&mut session, start, "verifying").await;
    }

    let mut findings = match &args.data_dir {
        Some(dir) => host_checks::examine(dir),
        None => check_cluster(&session, args.verify)
            .await
            .unwrap_or_else(|failure| vec![cluster_unavailable(&failure)]),
    };
    if let Err(failure) = verified {
        findings.push(Finding::problem(
            "verify",
            failure.message(),
            "solve the other problems, and run it again",
        ));
    }

    session.output.line(&report(session.output.format, &findings))?;
    let problems = findings.iter().filter(|finding| !finding.ok).count();
    if problems == 0 {
        return Ok(());
    }
    let end = if problems == 1 { "" } else { "s" };
    Err(Failure::error(format!("{problems} problem{end} found"), ""))
}

async fn check_cluster(session: &ApiSession, has_verified: bool) -> Result<Vec<Finding>, Failure> {
    let view = session.client.call(status::request()).await?.read()?;
    let groups = CliRequest::get("/v1/cluster/groups");
    let groups = group::read_views(&session.client.call(groups).await?)?;
    let configured = session.client.call(CliRequest::get("/v1/cluster/config")).await?.read()?;

    let mut findings = cluster::examine(&view, &groups, has_verified);
    findings.extend(settings::examine(&configured));
    findings.extend(tokens::examine(session, &view).await);
    Ok(findings)
}

fn cluster_unavailable(failure: &Failure) -> Finding {
    let detail = failure.message();
    let hint = if failure.title == UNREACHABLE {
        "start the nodes, or pass the address of a running node with --endpoint; if a node does not \
         start, read its log and run `quorate doctor --data-dir DIR` on its machine"
    } else {
        "wait if the node is starting; otherwise a majority of the nodes must be running and reach each \
         other, and a node whose address has changed needs another node's address in --seeds"
    };
    Finding::problem("cluster", detail, hint)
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
    if finding.ok { line } else { format!("{line}{:<8} hint: {}\n", "", finding.hint) }
}

#[cfg(test)]
mod tests {
    use quorate_cli_io::error::Exit;

    use super::*;

    fn sample() -> [Finding; 2] {
        [Finding::passed("nodes", "3 nodes are up"), Finding::problem("disk", "node 2 is full", "free space")]
    }

    #[test]
    fn renders_table_report() {
        let expected = "\
ok       nodes      3 nodes are up
PROBLEM  disk       node 2 is full
         hint: free space
";
        assert_eq!(report(Format::Table, &sample()), expected);
    }

    #[test]
    fn suggests_starting_nodes_only_if_unreachable() {
        let hint = |title| cluster_unavailable(&Failure::new(Exit::Unavailable, title, "")).hint;
        assert!(hint(UNREACHABLE).contains("start the nodes"));
        let waits = hint("The node does not serve now");
        assert!(!waits.contains("start the nodes") && waits.contains("--seeds"), "{waits}");
    }

    #[test]
    fn renders_json_report() {
        let expected = r#"{"findings":[{"check":"nodes","detail":"3 nodes are up","hint":"","ok":true},{"check":"disk","detail":"node 2 is full","hint":"free space","ok":false}],"healthy":false}"#;
        assert_eq!(report(Format::Json, &sample()), expected);
        assert!(report(Format::Json, &sample()[..1]).ends_with(r#""healthy":true}"#));
    }
}
