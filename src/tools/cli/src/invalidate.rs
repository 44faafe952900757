//! `quorate invalidate`: invalidates keys by tag or by prefix.

use hyper::Method;
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT, Subject};
use quorate_cli_io::output::confirm_unless;
use serde_json::json;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("keys").required(true).multiple(true))]
pub(crate) struct InvalidateArgs {
    /// Invalidate the values that have any of these tags; may be repeated
    #[arg(long = "tag", value_name = "TAG", num_args = 1.., group = "keys")]
    tags: Vec<String>,
    /// Invalidate the keys with this prefix; an empty one matches the whole namespace
    #[arg(long, value_name = "PREFIX", group = "keys")]
    prefix: Option<String>,
    /// Namespace of the keys
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// Do not prompt for confirmation of an empty prefix
    #[arg(long)]
    yes: bool,
}

/// Invalidates the keys that match a tag or the prefix. It also succeeds if none matches.
pub(crate) async fn run(mut session: ApiSession, args: InvalidateArgs) -> Result<(), Failure> {
    let InvalidateArgs { tags, prefix, ns, yes } = args;

    // An empty prefix often comes from an unset shell variable.
    if prefix.as_deref() == Some("") {
        confirm_unless(yes, &format!("All keys of the namespace {ns} will be invalidated."))?;
    }

    let mut body = json!({ "ns": ns, "tags": tags });
    if let Some(prefix) = prefix {
        body["prefix"] = prefix.into();
    }

    let request = CliRequest::new(Method::POST, "/v1/invalidate", Subject::Cluster).json(&body);
    let response = session.client.call(request).await?;
    response.require(&["invalidated"])?;
    session.output.response(&response, || Ok("OK".to_owned()))
}
