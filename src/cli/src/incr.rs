//! `quorate incr KEY`: increments an integer value.

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::error::Failure;
use crate::get::text;
use crate::kv::KeyArgs;
use crate::output::Format;
use crate::session::ApiSession;

#[derive(Debug, clap::Args)]
pub(crate) struct IncrArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// The increment; may be negative
    #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
    /// The initial value if the key is absent
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    init: i64,
}

#[derive(Debug, Deserialize)]
struct Counted {
    value: Box<RawValue>,
}

/// Increments the key and prints the new value.
pub(crate) async fn run(mut session: ApiSession, args: IncrArgs) -> Result<(), Failure> {
    let body = json!({ "op": "incr", "by": args.by, "init": args.init });
    let request = args.key.request(Method::PATCH, "").json(&body);
    let response = session.client.call(request).await?;
    match session.output.format {
        Format::Json => session.output.json(&response.body)?,
        Format::Raw | Format::Table => session.output.line(&text(&response.read::<Counted>()?.value))?,
    }
    Ok(())
}
