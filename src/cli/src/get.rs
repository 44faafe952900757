//! `quorate get KEY`: reads a key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::error::{Exit, Failure};
use crate::kv::KeyArgs;
use crate::output::{Format, progress_message};
use crate::session::ApiSession;

#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    key: KeyArgs,
}

/// The fields of an entry that this command needs. The value is kept verbatim, because parsing it would lose
/// digits of large numbers and reject deeply nested values.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PrintedEntry {
    value: Box<RawValue>,
    value_b64: Option<String>,
}

/// Prints the value: text as it is, other JSON as JSON, and bytes in base64 unless `--output raw` is set.
pub(crate) async fn run(mut session: ApiSession, args: GetArgs) -> Result<(), Failure> {
    let request = args.key.request(Method::GET, session.consistency_query());
    let response = session.client.call(request).await?;
    match session.output.format {
        Format::Json => session.output.json(&response.body)?,
        Format::Raw => session.output.bytes(&raw(response.read()?)?)?,
        Format::Table => session.output.line(&render(response.read()?))?,
    }
    Ok(())
}

fn raw(entry: PrintedEntry) -> Result<Vec<u8>, Failure> {
    match entry.value_b64 {
        None => Ok(text(&entry.value).into_bytes()),
        Some(encoded) => STANDARD
            .decode(encoded)
            .map_err(|error| Failure::new(Exit::Error, "Invalid response", format!("value_b64: {error}"))),
    }
}

fn render(entry: PrintedEntry) -> String {
    if let Some(encoded) = entry.value_b64 {
        progress_message("The value is binary and shown in base64; --output raw prints its bytes.");
        return encoded;
    }
    text(&entry.value)
}

/// Returns the text of a string, or other JSON as it was written.
pub(crate) fn text(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(json: &str) -> PrintedEntry {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn text_json_and_bytes() {
        assert_eq!(render(entry(r#"{"key":"k","value":"hi"}"#)), "hi");
        assert_eq!(render(entry(r#"{"value":{"a":[1]}}"#)), r#"{"a":[1]}"#);
        assert_eq!(render(entry(r#"{"value_b64":"AP8="}"#)), "AP8=");
        assert_eq!(raw(entry(r#"{"value":"hi"}"#)).unwrap(), b"hi");
        assert_eq!(raw(entry(r#"{"value_b64":"AP8="}"#)).unwrap(), [0, 255]);
        assert!(raw(entry(r#"{"value_b64":"?"}"#)).is_err());
    }

    #[test]
    fn json_is_printed_verbatim() {
        let deep = "[".repeat(5000) + &"]".repeat(5000);
        let odd = r#"{"b":123456789012345678901234567890,"a":1.10,"a":1e400,"c":-0.0}"#;
        for written in [odd, &deep, "null", "12345678901234567890123"] {
            assert_eq!(render(entry(&format!(r#"{{"key":"k","value":{written}}}"#))), written);
        }
    }
}
