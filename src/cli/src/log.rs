//! `quorate log`: shows and changes the filter of a node's log.

use hyper::Method;
use quorate_base::NodeId;
use serde_json::{Value, json};

use crate::client::{ApiClient, CliRequest};
use crate::error::{About, Exit, Failure};
use crate::output::Format;
use crate::session::ApiSession;
use quorate_client::parse_endpoint;
use quorate_common::api_types::NodeView;

const LOG: &str = "/v1/log";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LogCommand {
    /// Show the filter of a node's log, or change it until the node restarts
    Level {
        /// The new filter, such as debug or info,quorate::request=debug; left out: show the one in use
        filter: Option<String>,
        /// The node, by its id; left out: the one that answers at --endpoint
        #[arg(long, value_name = "ID")]
        node: Option<NodeId>,
    },
}

/// Runs a `quorate log` command.
pub(crate) async fn run(mut session: ApiSession, command: LogCommand) -> Result<(), Failure> {
    let LogCommand::Level { filter, node } = command;
    let client = match node {
        Some(node) => Some(client_of(&session, node).await?),
        None => None,
    };
    let answer = client.as_ref().unwrap_or(&session.client).call(request(filter)).await?;
    match session.output.format {
        Format::Json => session.output.json(&answer.body)?,
        Format::Table | Format::Raw => session.output.line(&render(&answer.read()?))?,
    }
    Ok(())
}

fn request(filter: Option<String>) -> CliRequest {
    match filter {
        None => CliRequest::new(Method::GET, LOG, About::Cluster),
        Some(filter) => CliRequest::new(Method::PUT, LOG, About::Cluster).json(&json!({ "filter": filter })),
    }
}

/// Returns a client for one node, at the address that the cluster has for it.
async fn client_of(session: &ApiSession, node: NodeId) -> Result<ApiClient, Failure> {
    let members = CliRequest::new(Method::GET, "/v1/cluster/members", About::Cluster);
    let members: Vec<NodeView> = session.client.call(members).await?.rows("members")?;
    let member = members.into_iter().find(|member| member.id == node).ok_or_else(|| {
        Failure::new(Exit::NotFound, "No such node", format!("the cluster has no node {node}"))
    })?;
    let endpoint = parse_endpoint(&member.http)
        .map_err(|error| Failure::new(Exit::Error, "The node's address makes no sense", error))?;
    Ok(session.client.elsewhere(endpoint))
}

fn render(answer: &Value) -> String {
    let text = |name: &str| answer[name].as_str().unwrap_or("-").to_owned();
    match answer.get("before") {
        Some(_) => format!("{}   (before: {})", text("filter"), text("before")),
        None => text("filter"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_shown_with_what_was_before() {
        assert_eq!(render(&json!({ "filter": "info" })), "info");
        assert_eq!(render(&json!({ "filter": "debug", "before": "info" })), "debug   (before: info)");
    }
}
