//! `quorate slowlog`: shows the slow operations of all nodes.

use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output;
use quorate_cli_io::text_format::Table;
use quorate_primitives::NodeId;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use quorate_telemetry::trace::SlowLogEntry;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(crate) struct SlowLogArgs {
    /// Maximum number of operations to show
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Show the slowest operations first, instead of the newest
    #[arg(long)]
    slowest: bool,
}

pub(crate) async fn run(mut session: ApiSession, args: SlowLogArgs) -> Result<(), Failure> {
    let response = session.client.call(CliRequest::get("/v1/cluster/slow")).await?;
    let mut entries: Vec<SlowLogEntry> = response.rows("slow")?;
    let unreachable: Vec<NodeId> = response.rows("unreachable").unwrap_or_default();
    for node in &unreachable {
        output::warn(&format!("node {node} did not respond, so its slow operations are missing"));
    }
    if args.slowest {
        entries.sort_by(|one, other| other.took_ms.total_cmp(&one.took_ms));
    }
    entries.truncate(args.limit);
    let text = render(&entries, wall_ms());
    Ok(session.output.result(&text, &json!({ "slow": entries, "unreachable": unreachable }))?)
}

fn render(entries: &[SlowLogEntry], now_ms: UnixTime) -> String {
    if entries.is_empty() {
        return "no slow operations".to_owned();
    }
    let mut table = Table::new(&["AGE", "NODE", "DURATION", "CLIENT", "COMMAND", "DB", "KEY"]);
    for entry in entries {
        // Redis names a subcommand as in `config|get`.
        let mut command = entry.operation.replace('|', " ");
        if let Some(script) = &entry.script {
            command = format!("{command} {script}");
        }
        if let Some(commands) = entry.commands {
            command = format!("{command} (batch of {commands})");
        }
        table.row(vec![
            format!("{}s", now_ms.ms_since(entry.at_ms) / 1000),
            entry.node.to_string(),
            format!("{:.1}ms", entry.took_ms),
            entry.client.clone().unwrap_or_default(),
            command,
            entry.database.map(|database| database.to_string()).unwrap_or_default(),
            entry.key.clone().unwrap_or_default(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_node_client_command_and_key() {
        let entry = json!({
            "id": 0, "node": 2, "at_ms": 1000, "took_ms": 872.0, "request_id": "resp-1-1", "protocol": "resp",
            "client": "10.0.0.7:4000", "operation": "fcall", "script": "top", "database": 3, "keys": 1,
            "key_bytes": 5, "key": "board",
        });
        let entry: SlowLogEntry = serde_json::from_value(entry).unwrap();
        let text = render(&[entry], UnixTime::from_ms(4500));
        let row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(row.join(" "), "3s 2 872.0ms 10.0.0.7:4000 fcall top 3 board");
    }
}
