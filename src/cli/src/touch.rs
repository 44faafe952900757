//! `quorate touch KEY --ttl TIME`: sets the TTL of a key.

use std::time::Duration;

use hyper::Method;
use quorate_common::config::units;
use serde_json::json;

use crate::error::Failure;
use crate::kv::{KeyArgs, ms};
use crate::output::Format;
use crate::session::ApiSession;

#[derive(Debug, clap::Args)]
pub(crate) struct TouchArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// New TTL, such as 30s
    #[arg(long, value_name = "TIME", required = true, value_parser = units::duration)]
    ttl: Duration,
}

/// Gives the key a new time to live.
pub(crate) async fn run(mut session: ApiSession, args: TouchArgs) -> Result<(), Failure> {
    let body = json!({ "op": "touch", "ttl_ms": ms(args.ttl) });
    let request = args.key.request(Method::PATCH, "").json(&body);
    let response = session.client.call(request).await?;
    match session.output.format {
        Format::Json => session.output.json(&response.body)?,
        Format::Raw | Format::Table => session.output.line("OK")?,
    }
    Ok(())
}
