//! `quorate set KEY VALUE`: writes a key.

use std::io::Read;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use hyper::header::IF_NONE_MATCH;
use quorate_common::config::units;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::error::Failure;
use crate::kv::{KeyArgs, ms};
use crate::output::Format;
use crate::session::ApiSession;

/// The length of the longest value read from stdin, in bytes. It is more than any node accepts.
const STDIN_BYTES_MAX: u64 = quorate_base::limits::VALUE_BYTES_CEILING as u64 + 1;

#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// The value, stored as text; - reads it from stdin
    value: String,
    /// TTL, such as 30s [default: the namespace's default TTL]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    ttl: Option<Duration>,
    /// Only if the key has this version
    #[arg(long, value_name = "N", conflicts_with = "if_absent")]
    if_version: Option<u64>,
    /// Only if the key is absent
    #[arg(long)]
    if_absent: bool,
    /// The value is JSON, not text
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Deserialize)]
struct PrintedWrite {
    version: u64,
}

/// Sets the key and prints its new version.
pub(crate) async fn run(mut session: ApiSession, args: SetArgs) -> Result<(), Failure> {
    let value = if args.value == "-" { stdin()? } else { args.value.clone().into_bytes() };
    let body = body(value, args.json, args.ttl)?;
    let mut request = args.key.request(Method::PUT, "").json(&body);
    if args.if_absent {
        request = request.header(IF_NONE_MATCH, "*");
    }
    if let Some(version) = args.if_version {
        request = request.if_version(version);
    }
    let response = session.client.call(request).await?;
    match session.output.format {
        Format::Json => session.output.json(&response.body)?,
        Format::Raw => session.output.line(&response.read::<PrintedWrite>()?.version.to_string())?,
        Format::Table => {
            session.output.line(&format!("OK  version {}", response.read::<PrintedWrite>()?.version))?;
        }
    }
    Ok(())
}

fn stdin() -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    std::io::stdin().lock().take(STDIN_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the body of the request: text as a JSON string, other bytes in base64, and JSON as it is.
fn body(value: Vec<u8>, is_json: bool, ttl: Option<Duration>) -> Result<String, Failure> {
    let (field, value) = if is_json {
        let value: &RawValue = serde_json::from_slice(&value)
            .map_err(|error| Failure::usage("The value is not JSON", error.to_string()))?;
        ("value", value.to_string())
    } else {
        match String::from_utf8(value) {
            Ok(text) => ("value", Value::from(text).to_string()),
            Err(error) => ("value_b64", Value::from(STANDARD.encode(error.as_bytes())).to_string()),
        }
    };
    let ttl = ttl.map(|ttl| format!(r#","ttl_ms":{}"#, ms(ttl))).unwrap_or_default();
    Ok(format!(r#"{{"{field}":{value}{ttl}}}"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_json_bytes_and_ttl() {
        let of = |value: &[u8], json| body(value.to_vec(), json, None).unwrap();
        assert_eq!(of(b"12", false), r#"{"value":"12"}"#);
        assert_eq!(of(b"12", true), r#"{"value":12}"#);
        assert_eq!(of(&[0xff], false), r#"{"value_b64":"/w=="}"#);
        let with_ttl = body(b"x".to_vec(), false, Some(Duration::from_secs(30))).unwrap();
        assert_eq!(with_ttl, r#"{"value":"x","ttl_ms":30000}"#);
        assert!(body(b"{".to_vec(), true, None).is_err());
    }

    #[test]
    fn json_is_sent_verbatim() {
        let given = r#"{"b":123456789012345678901234567890,"a":1.10,"a":1e400}"#;
        assert_eq!(body(given.into(), true, None).unwrap(), format!(r#"{{"value":{given}}}"#));
    }
}
