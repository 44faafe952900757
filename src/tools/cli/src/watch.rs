//! `quorate watch`: prints changes to keys until it is interrupted.

use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{Format, warn};
use quorate_client::WatchOptions;
use serde_json::Value;

use crate::kv::BASE64_PREFIX;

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
        let data = serde_json::from_str(&event.data).unwrap_or_default();
        print(&mut session, &event.name, data)?;
    }
    Ok(())
}

fn print(session: &mut ApiSession, name: &str, mut data: Value) -> Result<(), Failure> {
    match (name, session.output.format) {
        // This event only confirms that no change is missing.
        ("progress", _) => {}
        (name, Format::Json) => {
            data["event"] = name.into();
            session.output.line(&data.to_string())?;
        }
        ("reset", _) => warn("Some changes were missed; read the keys again."),
        (name, _) => session.output.line(&line(name, &data))?,
    }
    Ok(())
}

/// Formats a change as one line. Key and value are JSON, so that they cannot break the line.
fn line(name: &str, data: &Value) -> String {
    let key = text_or_base64(data, "key", "key_b64").unwrap_or_else(|| data.to_string());
    match text_or_base64(data, "value", "value_b64") {
        Some(value) => format!("{name} {key} {value}"),
        None if data["large"] == true => format!("{name} {key} (too large to read over HTTP)"),
        None => format!("{name} {key}"),
    }
}

/// Returns the field `text` as JSON or, for binary data, the field `binary` with a prefix and no quotes.
fn text_or_base64(data: &Value, text: &str, binary: &str) -> Option<String> {
    if let Some(value) = data.get(text) {
        return Some(value.to_string());
    }
    Some(match data.get(binary)? {
        Value::String(encoded) => format!("{BASE64_PREFIX}{encoded}"),
        collection => format!("{BASE64_PREFIX}{collection}"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_change_has_a_line() {
        assert_eq!(line("put", &json!({ "key": "a\nb", "value": [1] })), r#"put "a\nb" [1]"#);
        assert_eq!(line("put", &json!({ "key": "a", "value": "one" })), "put \"a\" \"one\"");
        assert_eq!(
            line("put", &json!({ "key_b64": "/w==", "value_b64": "/w==" })),
            "put base64:/w== base64:/w=="
        );
    }
}
