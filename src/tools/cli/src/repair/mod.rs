//! `quorate repair`: offline recovery from a corrupt log, from a command or key that crashes every replica,
//! or from the loss of a quorum. It works on the data directory of a stopped node.
//!
//! A node that has lost its log is replaced, never repaired, because it may have forgotten votes and
//! acknowledged entries. This command moves its data directory aside, then prints the commands that remove
//! the node from the cluster and add a new one.

mod poison_removal;
mod quorum_loss;

use std::collections::BTreeSet;
use std::num::ParseIntError;
use std::path::PathBuf;

use quorate_cli_io::error::{Failure, quote};
use quorate_cli_io::output::{Output, confirm_unless};
use quorate_cluster::recovery::OfflineNode;
use quorate_cluster::recovery::lost_wal::{LostNode, examine, set_aside, set_aside_path};
use quorate_primitives::{GroupId, NodeId};
use raft_store::repair::{CommandAddress, KeyAddress};
use serde_json::json;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct RepairArgs {
    /// Data directory of a stopped node
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// After the permanent loss of a quorum, describe this node's replicas in a file. Run this on every
    /// surviving node
    #[arg(long, group = "action", value_name = "FILE")]
    report: Option<PathBuf>,
    /// Recover the groups that have lost their quorum, given the reports of all surviving nodes. Run this on
    /// each of them
    #[arg(long, group = "action", value_name = "REPORT", num_args = 1..)]
    recover: Vec<PathBuf>,
    /// The nodes that can never start again, separated by commas. Omit it if every node has a report
    #[arg(long, value_name = "IDS", num_args = 0.., value_parser = parse_ids, requires = "recover")]
    lost_nodes: Vec<BTreeSet<NodeId>>,
    /// Apply a group's log in memory and print each command first, to find the one that stops the node.
    /// Changes nothing
    #[arg(long, group = "action", value_name = "GROUP")]
    replay: Option<GroupId>,
    /// Skip a command that stops every replica. Run this on every node that has a replica of the group
    #[arg(long, group = "action", value_name = "GROUP:TERM:INDEX:POSITION")]
    skip_command: Option<CommandAddress>,
    /// Remove a key whose invalid value stops every replica. Run this on every node that has a replica of the
    /// group
    #[arg(long, group = "action", value_name = "GROUP:NAMESPACE:KEY")]
    remove_key: Option<KeyAddress>,
    /// Let a data directory that was refused as a copy take the place of its original, which must never run
    /// again
    #[arg(long, group = "action")]
    replace_original: bool,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
}

/// Parses ids that are separated by commas. The list may be empty, as when a script passes a variable.
fn parse_ids(text: &str) -> Result<BTreeSet<NodeId>, ParseIntError> {
    text.split_terminator(',').map(str::parse).collect()
}

/// Runs the repair action that the flags select. Without one, examines the data directory and, if the
/// node's log is lost, moves the directory aside.
pub(crate) fn run(args: &RepairArgs, mut output: Output) -> Result<(), Failure> {
    if let Some(file) = &args.report {
        return crate::block_on(quorum_loss::report(args, file, output));
    }
    if !args.recover.is_empty() {
        return crate::block_on(quorum_loss::recover(args, output));
    }
    if let Some(group) = args.replay {
        return crate::block_on(poison_removal::replay(args, group, output));
    }
    if let Some(address) = args.skip_command {
        return crate::block_on(poison_removal::skip_command(args, address, output));
    }
    if let Some(address) = &args.remove_key {
        return crate::block_on(poison_removal::remove_key(args, address, output));
    }
    if args.replace_original {
        return crate::block_on(replace_original(args, output));
    }

    let Some(lost) = examine(&args.data_dir).map_err(failed)? else {
        return crate::block_on(report_intact_log(args, output));
    };

    let aside = set_aside_path(&args.data_dir).map_err(failed)?;
    let plan = format!("{}\n{} is moved to {}.", verdict(&lost), args.data_dir.display(), aside.display());
    confirm_unless(args.yes, &plan)?;

    let aside = set_aside(&args.data_dir).map_err(failed)?;
    let aside = aside.display().to_string();
    let text = next_steps(&lost, args, &aside);
    output.result(
        &text,
        &json!({ "log_intact": false, "node": lost.node, "moved_to": aside, "message": text }),
    )?;
    Ok(())
}

/// Lets a copied data directory start. A directory is marked as a copy when its node finds the *original*,
/// another process with the same id, running. A node whose two processes have both taken part in the
/// cluster (a *duplication*) may never start again, so this refuses it.
async fn replace_original(args: &RepairArgs, mut output: Output) -> Result<(), Failure> {
    let node = OfflineNode::open(&args.data_dir).await.map_err(failed)?;
    if let Some(duplication) = node.duplication() {
        node.close().await.map_err(failed)?;
        return Err(failed(anyhow::Error::msg(duplication)));
    }

    let was_copy = node.original().is_some();
    let replaced = node.original().map_or(Ok(()), |original| {
        let plan = format!(
            "This directory takes the place of the node that was running {original}, which must never run \
             again. It lacks the writes that only the other directory has acknowledged, so the cluster can \
             lose them."
        );
        confirm_unless(args.yes, &plan)?;
        node.replace_original().map_err(failed)
    });
    node.close().await.map_err(failed)?;
    replaced?;
    let text = if was_copy {
        "Start the node. It stops again if it finds its original running."
    } else {
        "Nothing was changed: this data directory is not marked as a copy."
    };
    Ok(output.result(text, &json!({ "was_copy": was_copy, "message": text }))?)
}

async fn report_intact_log(args: &RepairArgs, mut output: Output) -> Result<(), Failure> {
    let mut text =
        "The log is intact: start the node. A corrupt snapshot is replaced automatically from the \
                    other nodes."
            .to_owned();
    let mut corrupt = Vec::new();
    // A node that never joined a cluster has no snapshots.
    if let Ok(node) = OfflineNode::open(&args.data_dir).await {
        if let Some(duplication) = node.duplication() {
            text = format!("The log is intact, but the node must be replaced: {duplication}.");
        } else if let Some(original) = node.original() {
            text = format!(
                "The log is intact, but this is a copy of the node that was running {original}. It starts \
                 only after --replace-original."
            );
        }
        for (group, reason) in node.unloadable_groups().map_err(failed)? {
            text += &format!("\nGroup {group} needs a peer's snapshot: {reason}");
            corrupt.push(json!({ "group": group, "reason": reason.to_string() }));
        }
        node.close().await.map_err(failed)?;
    }
    Ok(output.result(&text, &json!({ "log_intact": true, "corrupt_snapshots": corrupt }))?)
}

fn failed(error: anyhow::Error) -> Failure {
    Failure::error("The data directory was not repaired", format!("{error:#}"))
}

fn verdict(lost: &LostNode) -> String {
    format!("Node {} cannot rejoin under its id: {}.", lost.node, lost.lost)
}

fn next_steps(lost: &LostNode, args: &RepairArgs, aside: &str) -> String {
    let node = lost.node;
    let new = lost.peers.keys().copied().chain([lost.node]).max().unwrap_or(0) + 1;
    let seeds: Vec<&str> = lost.peers.values().map(String::as_str).collect();
    let dir = quote(&args.data_dir.display().to_string());
    let seeds = if seeds.is_empty() { "HOST:PORT".to_owned() } else { quote(&seeds.join(",")) };
    format!(
        "{verdict}\nIts data directory was moved to {aside}.\n\n\
         1. Remove it through any running node:\n\
         \x20  quorate --endpoint HOST:PORT node remove {node}\n\
         2. Start its replacement, here or on another machine:\n\
         \x20  quorate serve --id {new} --data-dir {dir} --seeds {seeds}\n\
         \x20  It receives its replicas automatically.\n\
         3. Only if `quorate rebalance status` says paused, for each group that node {node} was in:\n\
         \x20  quorate --endpoint HOST:PORT group add-voter GROUP {new}\n\n\
         {new} stands for an id that this cluster never used; {node} is never used again.",
        verdict = verdict(lost),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_cluster::recovery::lost_wal::LostLog;

    use super::*;

    #[test]
    fn list_of_lost_nodes_may_be_empty() {
        assert_eq!(parse_ids(""), Ok([].into()));
        assert_eq!(parse_ids("3,1"), Ok([1, 3].into()));
        assert!(parse_ids("1,,3").is_err());
    }

    #[test]
    fn next_steps_name_lost_node_new_id_and_seeds() {
        let peers = BTreeMap::from([(1, "a:7170".to_owned()), (7, "c:7170".to_owned())]);
        let lost = LostLog { dir: "data/log".into(), why: "3.wal is corrupt at byte 512".into() };
        let lost = LostNode { node: 2, peers, lost };
        let args = RepairArgs { data_dir: "data".into(), ..RepairArgs::default() };
        let steps = next_steps(&lost, &args, "data.corrupt-1");

        // The new id is 8, one above the highest known id.
        for expected in [
            "3.wal is corrupt at byte 512",
            "node remove 2\n",
            "serve --id 8 --data-dir data --seeds a:7170,c:7170\n",
            "group add-voter GROUP 8\n",
        ] {
            assert!(steps.contains(expected), "{expected} is not in\n{steps}");
        }
    }
}
