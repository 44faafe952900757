//! `quorate log`: shows and changes the filter of a node's log.

use hyper::Method;
use quorate_api::types::NodeView;
use quorate_cli_io::api_client::{ApiClient, CliRequest};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, Subject};
use quorate_client::parse_endpoint;
use quorate_primitives::NodeId;
use serde_json::{Value, json};

const LOG: &str = "/v1/log";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LogCommand {
    /// Show a node's log filter, or change it until the node restarts
    Level {
        /// New filter, such as info,quorate::request=debug; omit it to show the current one
        filter: Option<String>,
        /// Id of the node [default: the node at --endpoint]
        #[arg(long, value_name = "ID")]
        node: Option<NodeId>,
    },
}

pub(crate) async fn run(mut session: ApiSession, command: LogCommand) -> Result<(), Failure> {
    let LogCommand::Level { filter, node } = command;
    let client = match node {
        Some(node) => Some(client_of(&session, node).await?),
        None => None,
    };
    let response = client.as_ref().unwrap_or(&session.client).call(request(filter)).await?;
    session.output.response(&response, || Ok(render(&response.read()?)))
}

fn request(filter: Option<String>) -> CliRequest {
    match filter {
        None => CliRequest::get(LOG),
        Some(filter) => {
            CliRequest::new(Method::PUT, LOG, Subject::Cluster).json(&json!({ "filter": filter }))
        }
    }
}

async fn client_of(session: &ApiSession, node: NodeId) -> Result<ApiClient, Failure> {
    let response = session.client.call(CliRequest::get("/v1/cluster/nodes")).await?;
    let nodes: Vec<NodeView> = response.rows("nodes")?;
    let target = nodes.into_iter().find(|view| view.id == node).ok_or_else(|| {
        Failure::new(Exit::NotFound, "No such node", format!("the cluster has no node {node}"))
    })?;

    // A node's address has no scheme. Use the scheme of the endpoint that the user gave, so that a token
    // meant for TLS is never sent unencrypted.
    let scheme = if response.endpoint.starts_with("https://") { "https" } else { "http" };
    let endpoint = parse_endpoint(&format!("{scheme}://{}", target.http))
        .map_err(|error| Failure::error("Invalid node address", error.to_string()))?;
    Ok(session.client.for_endpoint(endpoint))
}

fn render(response: &Value) -> String {
    let text = |name: &str| response[name].as_str().unwrap_or("-").to_owned();
    match response.get("before") {
        Some(_) => format!("{}   (before: {})", text("filter"), text("before")),
        None => text("filter"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_shows_previous_filter() {
        assert_eq!(render(&json!({ "filter": "info" })), "info");
        assert_eq!(render(&json!({ "filter": "debug", "before": "info" })), "debug   (before: info)");
    }
}
