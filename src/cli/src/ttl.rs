//! `quorate ttl KEY`: prints the remaining TTL of a key.

use hyper::Method;
use serde::Deserialize;

use crate::error::Failure;
use crate::kv::KeyArgs;
use crate::output::Format;
use crate::session::ApiSession;

#[derive(Debug, clap::Args)]
pub(crate) struct TtlArgs {
    #[command(flatten)]
    key: KeyArgs,
}

#[derive(Debug, Deserialize)]
struct TtlResponse {
    #[serde(default)]
    expires_in_ms: Option<u64>,
}

/// Prints the time left, with `--output raw` in milliseconds. Prints `never` for a key without a deadline.
pub(crate) async fn run(mut session: ApiSession, args: TtlArgs) -> Result<(), Failure> {
    let request = args.key.request(Method::GET, session.consistency_query());
    let response = session.client.call(request).await?;
    if session.output.format == Format::Json {
        return Ok(session.output.json(&response.body)?);
    }
    let left = response.read::<TtlResponse>()?.expires_in_ms;
    let raw = session.output.format == Format::Raw;
    Ok(session.output.line(&render(left, raw))?)
}

fn render(left_ms: Option<u64>, raw: bool) -> String {
    match left_ms {
        None => "never".into(),
        Some(ms) if raw => ms.to_string(),
        Some(ms) => format!("{}.{:03}s", ms / 1000, ms % 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_seconds_or_raw_milliseconds() {
        assert_eq!(render(Some(29_012), false), "29.012s");
        assert_eq!(render(Some(29_012), true), "29012");
        assert_eq!(render(None, true), "never");
    }
}
