//! Finds and removes a command or a key that stops every replica, because each replica crashes or hangs on
//! the same data. These actions of `quorate repair` work on the data directory of one stopped node, so the
//! operator repeats a removal on every node with a replica. The procedure is in
//! `docs/operations/runbook.md`.

use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Output, confirm_unless};
use quorate_cluster::recovery::OfflineNode;
use quorate_primitives::GroupId;
use quorate_state::command::Command;
use raft_store::repair::{CommandAddress, KeyAddress};
use serde_json::json;

use super::{RepairArgs, failed};

const NEXT_STEP: &str =
    "Run the same command on every other node with a replica of the group, then start the nodes.";

/// Replays a group's log, printing each command before it is applied. If the process runs out of memory or
/// hangs, the last line names the cause.
pub(super) async fn replay(args: &RepairArgs, group: GroupId, mut output: Output) -> Result<(), Failure> {
    let node = OfflineNode::open(&args.data_dir).await.map_err(failed)?;
    let last_index = node.last_index(group).await.map_err(failed)?;
    let mut printed = Ok(());
    let print = |address: CommandAddress, command: &Command| {
        if printed.is_ok() {
            let address = address.to_string();
            let command = describe(command);
            printed = output
                .result(&format!("{address} {command}"), &json!({ "address": address, "command": command }));
        }
    };
    let replayed = node.replay(group, print).await;
    node.close().await.and(replayed).map_err(failed)?;
    printed?;
    let text = format!("Group {group} applies its entire log, which ends at entry {last_index}.");
    Ok(output.result(&text, &json!({ "group": group, "last_index": last_index }))?)
}

/// Records durably that this node never applies the command at `address`, which names a log entry and a
/// position among the commands in that entry.
pub(super) async fn skip_command(
    args: &RepairArgs,
    address: CommandAddress,
    mut output: Output,
) -> Result<(), Failure> {
    let node = OfflineNode::open(&args.data_dir).await.map_err(failed)?;
    let command = node.command_to_skip(address).await.map_err(failed)?;
    let skipped = command.is_some();
    let result = match command {
        Some(command) => {
            let command = describe(&command);
            let plan = format!(
                "Command {address} ({command}) will never be applied. Skip it only if no replica can apply it."
            );
            confirm_unless(args.yes, &plan)?;
            node.skip_command(address).map_err(failed)?;
            format!("Command {address} ({command}) will be skipped.")
        }
        None => format!(
            "Nothing was changed: this node's log has no entry {} of term {}. The leader will replicate the repaired entry.",
            address.index, address.term
        ),
    };
    node.close().await.map_err(failed)?;
    let text = format!("{result} {NEXT_STEP}");
    Ok(output
        .result(&text, &json!({ "address": address.to_string(), "skipped": skipped, "message": text }))?)
}

pub(super) async fn remove_key(
    args: &RepairArgs,
    address: &KeyAddress,
    mut output: Output,
) -> Result<(), Failure> {
    let node = OfflineNode::open(&args.data_dir).await.map_err(failed)?;
    let plan =
        format!("Key {address} will be deleted when its group has a leader, if its value is still invalid.");
    confirm_unless(args.yes, &plan)?;
    node.remove_key(address).await.map_err(failed)?;
    node.close().await.map_err(failed)?;
    let text = format!("{plan} {NEXT_STEP}");
    Ok(output.result(&text, &json!({ "address": address.to_string(), "message": text }))?)
}

fn describe(command: &Command) -> String {
    let name = match command {
        Command::OnCollection(on) => on.call.command.name,
        _ => Command::NAMES[command.kind_index()],
    };
    command.key().map_or_else(|| name.to_owned(), |key| format!("{name} {key:?}"))
}
