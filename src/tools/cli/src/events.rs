//! `quorate events`: lists the recent events of the cluster.

use quorate_api::types::Event;
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::text_format::Table;
use quorate_cli_io::tolerant::Received;
use quorate_runtime::clock::wall_ms;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Maximum number of events to show, newest first
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: usize,
}

pub(crate) async fn run(mut session: ApiSession, args: EventsArgs) -> Result<(), Failure> {
    let mut events: Vec<Received<Event>> =
        session.client.call(CliRequest::get("/v1/cluster/events")).await?.rows("events")?;
    events.truncate(args.limit);
    let mut table = Table::new(&["WHEN", "SEEN BY", "KIND", "EVENT"]);
    let now_ms = wall_ms();
    let mut shown = Vec::new();
    for Received { view: Event { at_ms, node, kind, text, .. }, json } in events {
        shown.push(json);
        table.row(vec![format!("{} s ago", now_ms.ms_since(at_ms) / 1000), node.to_string(), kind, text]);
    }
    Ok(session.output.result(&table.render(), &json!({ "events": shown }))?)
}
