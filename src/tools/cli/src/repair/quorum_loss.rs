//! Recovers the groups that have lost their quorum, offline and in two steps. First `report` describes the
//! replicas of each surviving node in a file. Then `recover` runs on each survivor: it computes a plan from
//! all the reports, shows what may be lost, and applies the plan to that node. The plan has a new cluster
//! id, so the survivors refuse the lost nodes. The procedure is in `docs/operations/runbook.md`.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use quorate_api::health::named;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Output, confirm_unless};
use quorate_cluster::recovery::OfflineNode;
use quorate_cluster::recovery::plan::{GroupPlan, RecoveryPlan, TxnInDoubt};
use quorate_cluster::recovery::report::SurvivorReport;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{NodeId, durable};
use quorate_runtime::clock::wall_ms;
use quorate_state::map::SlotSpan;
use serde_json::json;

use super::{RepairArgs, failed};

pub(super) async fn report(args: &RepairArgs, file: &Path, mut output: Output) -> Result<(), Failure> {
    let node = OfflineNode::open(&args.data_dir).await.map_err(failed)?;
    let report = node.report().await;
    let report = node.close().await.and(report).map_err(failed)?;
    write_report(&report, file).with_context(|| format!("writing {}", file.display())).map_err(failed)?;
    let text = format!(
        "The report of node {} is in {}. Keep the node stopped, and copy the reports of all survivors to each of them.",
        report.node,
        file.display()
    );
    Ok(output.result(&text, &json!({ "node": report.node, "message": text }))?)
}

pub(super) async fn recover(args: &RepairArgs, mut output: Output) -> Result<(), Failure> {
    let mut reports = Vec::new();
    for file in &args.recover {
        let context =
            || format!("reading {}, which `quorate repair --report` must have written", file.display());
        reports.push(read_report(file).with_context(context).map_err(failed)?);
    }
    let lost_nodes = args.lost_nodes.iter().flatten().copied().collect();
    let plan = RecoveryPlan::new(reports, &lost_nodes).map_err(failed)?;
    let node = OfflineNode::open(&args.data_dir).await.map_err(failed)?;
    node.check_plan(&plan).await.map_err(failed)?;
    output.result(&render(&plan, wall_ms()), &json!(plan))?;
    confirm_unless(args.yes, &warning(&plan, &Vec::from_iter(lost_nodes)))?;
    let applied = node.apply_plan(&plan).await;
    node.close().await.and(applied).map_err(failed)?;
    let text = format!(
        "This node belongs to cluster {} now. Once the same is true of {}, start the survivors as before.",
        plan.cluster_id,
        named("node", &plan.survivors())
    );
    Ok(output.result(&text, &json!({ "cluster_id": plan.cluster_id, "message": text }))?)
}

/// Returns what the operator must have ensured before the plan is applied.
fn warning(plan: &RecoveryPlan, lost_nodes: &[NodeId]) -> String {
    let mut excluded = Vec::new();
    if !lost_nodes.is_empty() {
        excluded.push(named("node", lost_nodes));
    }
    if !plan.duplicated_nodes.is_empty() {
        excluded.push(format!(
            "the other directory of {}",
            named("node", &Vec::from_iter(&plan.duplicated_nodes))
        ));
    }

    if excluded.is_empty() {
        return "Continue only if you have copied the data directories.".to_owned();
    }
    format!(
        "Continue only if you have copied the data directories, and if {} can never start again. The recovered cluster \
         refuses them, but they may still be a majority of their old groups, and could accept writes.",
        excluded.join(" and ")
    )
}

fn write_report(report: &SurvivorReport, file: &Path) -> anyhow::Result<()> {
    let json = serde_json::to_vec(report)?;

    // A durable write would replace a device or a link, such as `/dev/stdout`, instead of writing to it.
    if file.symlink_metadata().is_ok_and(|meta| !meta.is_file()) {
        return Ok(fs::write(file, json)?);
    }
    Ok(durable::write(file, &json, 0o666)?)
}

fn read_report(file: &Path) -> anyhow::Result<SurvivorReport> {
    Ok(serde_json::from_slice(&fs::read(file)?)?)
}

fn render(plan: &RecoveryPlan, now_ms: UnixTime) -> String {
    let mut lines = Vec::new();
    for node in &plan.duplicated_nodes {
        lines.push(format!(
            "Node {node} had two data directories, so it supplies its log, but counts towards no quorum."
        ));
    }
    if !plan.intact_groups.is_empty() {
        lines.push(format!("The survivors have a quorum in {}.", named("group", &plan.intact_groups)));
    }

    for (group, GroupPlan { source, last_index, written_ms, rolled_back_slots, deleted, .. }) in
        &plan.recovered_groups
    {
        let age = written_ms.map(|at_ms| format!(", written {} s ago", now_ms.ms_since(at_ms) / 1000));

        // Group 0 is the meta group, which stores no user keys.
        let contents = if *group == 0 { "changes to users, namespaces and settings" } else { "writes" };
        lines.push(match last_index {
            Some(index) => format!(
                "Group {group} is recovered from node {source}, up to entry {index}{}. Later {contents} are lost.",
                age.unwrap_or_default()
            ),
            None => format!("Group {group} restarts empty, because no survivor can read a replica. All its keys are lost."),
        });

        if !rolled_back_slots.is_empty() {
            lines.push(format!(
                "  Slots that may lose their latest writes: {}",
                render_slots(rolled_back_slots)
            ));
        }
        for (node, reason) in deleted {
            lines.push(format!("  The replica of node {node} does not load, and is deleted: {reason}"));
        }
    }

    if !plan.unowned_slots.is_empty() {
        lines.push(format!(
            "No surviving replica owns these slots, so all their keys may be lost: {}",
            render_slots(&plan.unowned_slots)
        ));
    }

    lines.push(format!("Transactions and slot migrations in doubt: {}", plan.in_doubt.len()));
    lines.extend(plan.in_doubt.iter().map(render_txn));
    lines.push(
        "Other cross-group writes may be partial, because a finished transaction leaves no record."
            .to_owned(),
    );
    lines.join("\n")
}

fn render_slots(spans: &[SlotSpan]) -> String {
    let ranges: Vec<String> = spans.iter().map(|(first, last)| format!("{first}-{last}")).collect();
    ranges.join(",")
}

/// Describes a transaction *in doubt*, which has a participating group that has lost the end of its log.
/// `missing_in` lists the recovered participants that have no trace of it.
fn render_txn(TxnInDoubt { id, commits, missing_in, keys }: &TxnInDoubt) -> String {
    let outcome = match (commits, missing_in.is_empty()) {
        (true, true) => "commits".to_owned(),
        (true, false) => format!("commits, but may be missing in {}", named("group", missing_in)),
        (false, _) => "aborts, but may have been acknowledged".to_owned(),
    };
    let keys = if keys.is_empty() { String::new() } else { format!("; locked keys: {}", keys.join(" ")) };
    format!("  {id} {outcome}{keys}")
}
