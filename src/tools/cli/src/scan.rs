//! `quorate scan`: lists keys.

use quorate_api::base64::{BASE64, Engine as _};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::Format;
use quorate_http::limits::SCAN_LIMIT_MAX;
use quorate_http::{fits_a_line, json_line};
use serde::Deserialize;
use serde_json::Value;

use crate::kv::{BASE64_PREFIX, encode};

#[derive(Debug, clap::Args)]
pub(crate) struct ScanArgs {
    /// List only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Namespace to scan
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
}

#[derive(Debug, Deserialize)]
struct PrintedPage {
    entries: Vec<PrintedRow>,
    cursor: Option<String>,
}

#[derive(Debug, Deserialize)]
struct PrintedRow {
    key: Option<String>,
    /// The key in base64, in place of `key` if it is not UTF-8.
    key_b64: Option<String>,
}

/// Prints each key on its own line, in no particular order. `--output json` prints the API's pages. In table
/// format, a key that could break its line or control the terminal is printed as a JSON string.
pub(crate) async fn run(mut session: ApiSession, args: ScanArgs) -> Result<(), Failure> {
    let mut cursor = None;
    loop {
        let request = CliRequest::get(&path(&session, &args, cursor.as_deref()));
        let response = session.client.call(request).await?;
        let page: PrintedPage = response.read()?;
        match session.output.format {
            Format::Json => {
                session.output.line(&json_line(String::from_utf8_lossy(&response.body).trim_end()))?
            }
            format => session.output.bytes(&lines(page.entries, format)?)?,
        }
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

fn path(session: &ApiSession, args: &ScanArgs, cursor: Option<&str>) -> String {
    let ns = encode(&args.ns);
    let prefix = encode(&args.prefix);
    let consistency = session.consistency_query();
    let cursor = cursor.map(|cursor| format!("&cursor={}", encode(cursor))).unwrap_or_default();
    format!("/v1/kv/{ns}?values=false&limit={SCAN_LIMIT_MAX}&prefix={prefix}&{consistency}{cursor}")
}

fn lines(rows: Vec<PrintedRow>, format: Format) -> Result<Vec<u8>, Failure> {
    let mut lines = Vec::new();
    for row in rows {
        match (row.key, row.key_b64) {
            (Some(key), _) if format == Format::Table && needs_quotes(&key) => {
                lines.extend_from_slice(json_line(&Value::from(key).to_string()).as_bytes());
            }
            (Some(key), _) => lines.extend_from_slice(key.as_bytes()),
            (None, Some(encoded)) if format == Format::Raw => {
                lines.extend(BASE64.decode(&encoded).map_err(Failure::invalid_response)?)
            }
            (None, Some(encoded)) => {
                lines.extend_from_slice(BASE64_PREFIX.as_bytes());
                lines.extend_from_slice(encoded.as_bytes());
            }
            (None, None) => {
                return Err(Failure::invalid_response("the scan response has an entry without a key"));
            }
        }
        lines.push(b'\n');
    }
    Ok(lines)
}

/// Returns whether a key has control characters, or could be mistaken for a quoted or a base64 key.
fn needs_quotes(key: &str) -> bool {
    key.starts_with('"') || key.starts_with(BASE64_PREFIX) || !fits_a_line(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_control_characters_are_quoted() {
        let shown = |key: &str, format| {
            let row = PrintedRow { key: Some(key.into()), key_b64: None };
            String::from_utf8(lines(vec![row], format).unwrap()).unwrap()
        };
        assert_eq!(shown("a\nb", Format::Table), "\"a\\nb\"\n");
        assert_eq!(shown("\u{1b}[2J", Format::Table), "\"\\u001b[2J\"\n");
        assert_eq!(shown("\u{9b}2J\u{7f}\u{2028}", Format::Table), "\"\\u009b2J\\u007f\\u2028\"\n");
        assert_eq!(shown("\"a\"", Format::Table), "\"\\\"a\\\"\"\n");
        assert_eq!(shown("base64:YQ==", Format::Table), "\"base64:YQ==\"\n");
        assert_eq!(shown("a b\\é", Format::Table), "a b\\é\n");
        assert_eq!(shown("a\nb", Format::Raw), "a\nb\n");
    }

    #[test]
    fn prints_one_key_per_line() {
        let page = || -> PrintedPage {
            serde_json::from_str(
                r#"{"ns":"default","entries":[{"key":"a b"},{"key_b64":"/w=="}],"cursor":null}"#,
            )
            .unwrap()
        };
        assert_eq!(lines(page().entries, Format::Table).unwrap(), b"a b\nbase64:/w==\n");
        assert_eq!(lines(page().entries, Format::Raw).unwrap(), b"a b\n\xff\n");
        let bad = PrintedRow { key: None, key_b64: Some("?".into()) };
        assert!(lines(vec![bad], Format::Raw).is_err());
        assert!(page().cursor.is_none());
    }
}
