//! `quorate watch`: prints what changes in keys, until it is ended.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::client::failure;
use crate::error::{About, Failure, NAMESPACE_DEFAULT};
use crate::output::{Format, note};
use crate::session::ApiSession;
use quorate_client::ChangesOf;

#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// Only keys that begin with this
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Their namespace
    #[arg(long, value_name = "NAME", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// Do not print values
    #[arg(long)]
    keys_only: bool,
}

/// Prints a line for each change. When a connection is lost, goes on where it was, through any endpoint.
pub(crate) async fn run(mut session: ApiSession, args: WatchArgs) -> Result<(), Failure> {
    let of = ChangesOf { prefix: args.prefix, values: !args.keys_only, ..ChangesOf::default() };
    let mut changes = session.client.changes(&args.ns, of);
    while !session.output.closed {
        let event = changes.receive().await.map_err(|error| failure(error, false, &About::Cluster))?;
        let data = serde_json::from_str(&event.data).unwrap_or_default();
        print(&mut session, &event.name, data)?;
    }
    Ok(())
}

fn print(session: &mut ApiSession, name: &str, mut data: Value) -> Result<(), Failure> {
    match (name, session.output.format) {
        ("progress", _) => {}
        (name, Format::Json) => {
            data["event"] = name.into();
            session.output.line(&data.to_string())?;
        }
        ("reset", _) => note("Some changes were missed; read the keys again."),
        (name, _) => session.output.line(&line(name, &data))?,
    }
    Ok(())
}

/// Returns a line for people: the event, the key and its value. Both are JSON, so that no key can break its line.
fn line(name: &str, data: &Value) -> String {
    let key = plain_or_bytes(data, "key", "key_b64").unwrap_or_else(|| data.clone());
    match plain_or_bytes(data, "value", "value_b64") {
        Some(value) => format!("{name} {key} {value}"),
        None => format!("{name} {key}"),
    }
}

/// Returns a field, or the text of its bytes. Bytes that are no text stay in base64.
fn plain_or_bytes(data: &Value, plain: &str, bytes: &str) -> Option<Value> {
    if let Some(value) = data.get(plain) {
        return Some(value.clone());
    }
    let encoded = data.get(bytes)?;
    let text = encoded.as_str().and_then(|encoded| String::from_utf8(STANDARD.decode(encoded).ok()?).ok());
    Some(text.map_or_else(|| encoded.clone(), Value::from))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_change_has_a_line() {
        assert_eq!(line("put", &json!({ "key": "a\nb", "value": [1] })), r#"put "a\nb" [1]"#);
        assert_eq!(line("put", &json!({ "key": "a", "value_b64": "b25l" })), "put \"a\" \"one\"");
        assert_eq!(line("put", &json!({ "key_b64": "/w==", "value_b64": "/w==" })), "put \"/w==\" \"/w==\"");
    }
}
