//! `quorate hotkeys` and `quorate bigkeys`: reports on the keys of the whole cluster.

use quorate_api::types::{KeyReport, ReportedKey};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output;
use quorate_cli_io::text_format::{Table, format_bytes, format_optional};
use quorate_http::limits::REPORTED_KEYS_DEFAULT;

#[derive(Debug, clap::Args)]
pub(crate) struct ReportArgs {
    /// Number of keys to list, at most 100
    #[arg(long, value_name = "N", default_value_t = REPORTED_KEYS_DEFAULT)]
    top: usize,
}

pub(crate) async fn hot_keys(session: ApiSession, args: ReportArgs) -> Result<(), Failure> {
    let request = CliRequest::get(&format!("/v1/cluster/hot-keys?top={}", args.top));
    let cells = |key: &ReportedKey| [format_optional(key.reads), format_optional(key.writes)];
    print(session, request, ["READS", "WRITES"], cells).await
}

pub(crate) async fn big_keys(session: ApiSession, args: ReportArgs) -> Result<(), Failure> {
    let request = CliRequest::get(&format!("/v1/cluster/big-keys?top={}", args.top));
    // The search takes longer than a request for data.
    let request = request.timeout(session.change_timeout);
    let cells = |key: &ReportedKey| [format_bytes(key.bytes), format_optional(key.elements)];
    print(session, request, ["MEMORY", "ELEMENTS"], cells).await
}

async fn print(
    mut session: ApiSession,
    request: CliRequest,
    [first, second]: [&str; 2],
    cells: fn(&ReportedKey) -> [String; 2],
) -> Result<(), Failure> {
    let response = session.client.call(request).await?;
    let report: KeyReport = response.read()?;
    if !report.complete {
        output::warn("the report is incomplete: a node did not respond, or the search timed out");
    }
    let mut table = Table::new(&[first, second, "TYPE", "GROUP", "NAMESPACE", "KEY"]);
    for key in report.keys {
        let [first, second] = cells(&key);
        table.row(vec![first, second, key.kind, key.group.to_string(), key.ns, key.key]);
    }
    session.output.response(&response, || Ok(table.render()))
}
