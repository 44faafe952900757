//! `quorate watch`: prints changes to keys until it is interrupted.

use std::collections::BTreeMap;

use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{Format, warn};
use quorate_client::{RawEvent, WatchOptions};
use quorate_http::json_line;
use serde_json::value::{RawValue, to_raw_value};

use crate::kv::{BASE64_PREFIX, text};

/// The data of an event. The fields are kept verbatim, because parsing a stored value would round its
/// numbers, or fail.
type Fields = BTreeMap<String, Box<RawValue>>;

#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// Watch only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Namespace to watch
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// Do not print values
    #[arg(long)]
    keys_only: bool,
}

/// Prints a line for each change. After a lost connection, resumes from its cursor on any endpoint.
pub(crate) async fn run(mut session: ApiSession, args: WatchArgs) -> Result<(), Failure> {
    let mut options = WatchOptions::default();
    options.prefix = args.prefix;
    options.values = !args.keys_only;
    let mut changes = session.client.inner().namespace(&args.ns).changes(options);
    while !session.output.closed {
        let event = changes.receive().await.map_err(read_failed)?;
        match (event.name.as_str(), session.output.format) {
            // This event only confirms that no change is missing.
            ("progress", _) => {}
            (_, Format::Json) => session.output.line(&as_json(&event)?)?,
            ("reset", _) => warn("Some changes were missed; read the keys again."),
            _ => session.output.line(&as_text(&event)?)?,
        }
    }
    Ok(())
}

/// Returns the data of an event on one line, with the event's name as a further field.
fn as_json(event: &RawEvent) -> Result<String, Failure> {
    let mut fields: Fields = event.parse().map_err(Failure::invalid_response)?;
    fields.insert("event".into(), to_raw_value(&event.name).map_err(Failure::invalid_response)?);

    let json = serde_json::to_string(&fields).map_err(Failure::invalid_response)?;
    Ok(json_line(&json).into_owned())
}

/// Formats a change as one line. Key and value are JSON, so that they cannot break the line.
fn as_text(event: &RawEvent) -> Result<String, Failure> {
    let fields: Fields = event.parse().map_err(Failure::invalid_response)?;
    let name = &event.name;

    let key = json_or_base64(&fields, "key", "key_b64").unwrap_or_else(|| json_line(&event.data).into());
    Ok(match json_or_base64(&fields, "value", "value_b64") {
        Some(value) => format!("{name} {key} {value}"),
        None if event.lacks_large_value() => format!("{name} {key} (too large to read over HTTP)"),
        None => format!("{name} {key}"),
    })
}

/// Returns the field `json` or, for binary data, the field `binary` with a prefix and no quotes.
fn json_or_base64(fields: &Fields, json: &str, binary: &str) -> Option<String> {
    match fields.get(json) {
        Some(value) => Some(json_line(value.get()).into()),
        None => Some(format!("{BASE64_PREFIX}{}", text(fields.get(binary)?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(data: &str) -> RawEvent {
        let mut event = RawEvent::default();
        (event.name, event.data) = ("put".into(), data.into());
        event
    }

    #[test]
    fn each_change_has_a_line() {
        let line = |data| as_text(&put(data)).unwrap();
        assert_eq!(line("{\"key\":\"a\\nb\",\"value\":[\r\n  1\r\n]}"), r#"put "a\nb" [1]"#);
        assert_eq!(line(r#"{"key":"a","value":"one"}"#), r#"put "a" "one""#);
        assert_eq!(line(r#"{"key_b64":"/w==","value_b64":"/w=="}"#), "put base64:/w== base64:/w==");
    }

    #[test]
    fn json_is_printed_verbatim() {
        let deep = "[".repeat(5000) + &"]".repeat(5000);
        for value in ["25000000000000000001", r#"{"b": 1e400, "a": 1.10}"#, r#"["\ud83d"]"#, "null", &deep] {
            let event = put(&format!(r#"{{"key":"k","value":{value}}}"#));
            assert_eq!(as_text(&event).unwrap(), format!(r#"put "k" {value}"#));
            assert_eq!(as_json(&event).unwrap(), format!(r#"{{"event":"put","key":"k","value":{value}}}"#));
        }
    }

    #[test]
    fn malformed_event_is_an_error() {
        let event = put(r#"{"key":"k","value":{"#);
        assert!(as_text(&event).is_err() && as_json(&event).is_err());
    }
}
