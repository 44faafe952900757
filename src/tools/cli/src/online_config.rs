//! `quorate config show`, `set` and `unset`: the settings of a running cluster.

use hyper::Method;
use quorate_api::health::named;
use quorate_api::types::{SettingView, SettingsView};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, Subject};
use quorate_cli_io::output::warn;
use quorate_cli_io::text_format::{Table, ids};
use serde_json::json;

const CONFIG: &str = "/v1/cluster/config";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum OnlineCommand {
    /// Show the settings in effect in the cluster, and the source of each
    Show {
        /// Show only this setting
        name: Option<String>,
    },
    /// Change a setting on all nodes without a restart; it persists, and overrides their own configuration
    Set {
        /// Name of the setting, such as memory-max
        name: String,
        /// New value, as for the flag
        value: String,
    },
    /// Return a setting to the value that each node was started with
    Unset {
        /// Name of the setting
        name: String,
    },
}

pub(crate) async fn run(mut session: ApiSession, command: OnlineCommand) -> Result<(), Failure> {
    let (name, value) = match command {
        OnlineCommand::Show { name } => return show(session, name.as_deref()).await,
        OnlineCommand::Set { name, value } => (name, Some(value)),
        OnlineCommand::Unset { name } => (name, None),
    };
    let request = CliRequest::new(Method::PATCH, CONFIG, Subject::Cluster).json(&json!({ &name: value }));
    let response = session.client.call(request).await?;
    let value = value.unwrap_or_else(|| "the value that each node was started with".to_owned());
    session.output.response(&response, || Ok(format!("{name} is {value} now")))
}

async fn show(mut session: ApiSession, name: Option<&str>) -> Result<(), Failure> {
    let mut view: SettingsView = session.client.call(CliRequest::get(CONFIG)).await?.read()?;
    if !view.unreachable.is_empty() {
        warn(&format!("{} did not respond", named("node", &view.unreachable)));
    }
    if let Some(name) = name {
        view.settings.retain(|setting| setting.name == name);
        if view.settings.is_empty() {
            return Err(Failure::new(Exit::NotFound, "No such setting", name).suggest_command("config show"));
        }
    }
    let mut table = Table::new(&["SETTING", "VALUE", "FROM", "CHANGE", "NODES"]);
    for SettingView { name, value, source, online, nodes } in view.settings.clone() {
        let change = if online { "online" } else { "restart" };
        table.row(vec![name, value.unwrap_or_default(), source, change.to_owned(), ids(&nodes)]);
    }
    Ok(session.output.result(&table.render(), &json!(view))?)
}
