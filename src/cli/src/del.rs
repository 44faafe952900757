//! `quorate del KEY`: deletes a key.

use hyper::Method;
use serde::Deserialize;

use crate::error::Failure;
use crate::kv::KeyArgs;
use crate::output::Format;
use crate::session::ApiSession;

#[derive(Debug, clap::Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Deleted {
    deleted: bool,
}

/// Deletes the key. The exit code is 3 if the key was absent.
pub(crate) async fn run(mut session: ApiSession, args: DelArgs) -> Result<(), Failure> {
    let mut request = args.key.request(Method::DELETE, "");
    if let Some(version) = args.if_version {
        request = request.if_version(version);
    }
    let response = session.client.call(request).await?;
    let deleted = response.read::<Deleted>()?.deleted;
    if session.output.format == Format::Json {
        session.output.json(&response.body)?;
    } else if deleted {
        session.output.line("deleted")?;
    }
    if deleted { Ok(()) } else { Err(args.key.missing()) }
}
