//! The single-key commands: `get`, `set`, `del`, `incr`, `ttl` and `touch`.

use std::io::Read;
use std::time::Duration;

use hyper::Method;
use hyper::header::IF_NONE_MATCH;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, KeyName, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{Format, print_if_terminal};
use quorate_config::units;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// A key and its namespace.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct KeyArgs {
    /// The key
    key: String,
    /// Namespace of the key
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
}

impl KeyArgs {
    pub(crate) fn request(&self, method: hyper::Method, query: &str) -> CliRequest {
        let mark = if query.is_empty() { "" } else { "?" };
        CliRequest::for_key(method, self.name(), &format!("{mark}{query}"))
    }

    pub(crate) fn missing(&self) -> Failure {
        Failure::new(Exit::NotFound, "Key not found", format!("`{}` is absent or expired", self.key))
    }

    fn name(&self) -> KeyName {
        KeyName { ns: self.ns.clone(), key: self.key.clone() }
    }
}

/// Percent-encodes text for a URL.
pub(crate) fn encode(text: &str) -> String {
    quorate_client::encode(text.as_bytes())
}

pub(crate) fn ms(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The fields of an entry that this command needs. The value is kept verbatim, because parsing it would lose
/// digits of large numbers and reject deeply nested values.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PrintedEntry {
    value: Box<RawValue>,
    /// A string, or a collection whose strings are all in base64.
    value_b64: Option<Box<RawValue>>,
}

/// Marks binary data in table output, as in the console.
pub(crate) const BASE64_PREFIX: &str = "base64:";

/// Prints the value: text as it is, other JSON as JSON, and binary data in base64 unless `--output raw` is
/// set.
pub(crate) async fn get(mut session: ApiSession, key: KeyArgs) -> Result<(), Failure> {
    let request = key.request(Method::GET, session.consistency_query());
    let response = session.client.call(request).await?;
    match session.output.format {
        Format::Json => session.output.json(&response.body)?,
        Format::Raw => session.output.bytes(&raw_value(response.read()?)?)?,
        Format::Table => session.output.line(&render_entry(response.read()?))?,
    }
    Ok(())
}

fn raw_value(entry: PrintedEntry) -> Result<Vec<u8>, Failure> {
    match entry.value_b64 {
        None => Ok(text(&entry.value).into_bytes()),
        Some(collection) if !collection.get().starts_with('"') => Ok(collection.get().into()),
        Some(encoded) => BASE64
            .decode(text(&encoded))
            .map_err(|error| Failure::invalid_response(format!("value_b64: {error}"))),
    }
}

fn render_entry(entry: PrintedEntry) -> String {
    if let Some(encoded) = entry.value_b64 {
        print_if_terminal("The value is binary and shown in base64; --output raw prints its bytes.");
        return format!("{BASE64_PREFIX}{}", text(&encoded));
    }
    text(&entry.value)
}

/// Returns the content of a JSON string, or any other JSON value verbatim.
pub(crate) fn text(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

/// The length of the longest value read from stdin, in bytes. It is more than any node accepts.
const STDIN_BYTES_MAX: u64 = quorate_primitives::limits::VALUE_BYTES_CEILING as u64 + 1;

#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// The value, stored as text; - reads it from stdin
    value: String,
    /// TTL, such as 30s [default: the namespace's default TTL]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    ttl: Option<Duration>,
    /// Set the key only if it has this version
    #[arg(long, value_name = "N", value_parser = version, conflicts_with = "if_absent")]
    if_version: Option<u64>,
    /// Set the key only if it is absent
    #[arg(long)]
    if_absent: bool,
    /// The value is JSON, not text
    #[arg(long)]
    json: bool,
}

/// Parses `--if-version`. A node refuses version 0 too, but its error names a header instead of a flag.
fn version(text: &str) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(0) => {
            Err("versions start at 1; to require that the key is absent, use `set --if-absent`".to_owned())
        }
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

#[derive(Debug, Deserialize)]
struct PrintedWrite {
    version: u64,
}

pub(crate) async fn set(mut session: ApiSession, args: SetArgs) -> Result<(), Failure> {
    let value = if args.value == "-" { stdin()? } else { args.value.clone().into_bytes() };
    let body = set_body(value, args.json, args.ttl)?;
    let mut request = args.key.request(Method::PUT, "").json(&body);
    if args.if_absent {
        request = request.header(IF_NONE_MATCH, "*");
    }
    if let Some(version) = args.if_version {
        request = request.if_version(version);
    }
    let response = session.client.call(request).await?;
    let raw = session.output.format == Format::Raw;
    session.output.response(&response, || {
        let PrintedWrite { version } = response.read()?;
        Ok(if raw { version.to_string() } else { format!("OK  version {version}") })
    })
}

fn stdin() -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    std::io::stdin().lock().take(STDIN_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the body of the request: text as a JSON string, other bytes in base64, and JSON as it is.
fn set_body(value: Vec<u8>, is_json: bool, ttl: Option<Duration>) -> Result<String, Failure> {
    let (field, value) = if is_json {
        let value: &RawValue = serde_json::from_slice(&value)
            .map_err(|error| Failure::usage("The value is not JSON", error.to_string()))?;
        ("value", value.to_string())
    } else {
        match String::from_utf8(value) {
            Ok(text) => ("value", Value::from(text).to_string()),
            Err(error) => ("value_b64", Value::from(BASE64.encode(error.as_bytes())).to_string()),
        }
    };
    let ttl = ttl.map(|ttl| format!(r#","ttl_ms":{}"#, ms(ttl))).unwrap_or_default();
    Ok(format!(r#"{{"{field}":{value}{ttl}}}"#))
}

#[derive(Debug, clap::Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Delete the key only if it has this version
    #[arg(long, value_name = "N", value_parser = version)]
    if_version: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Deleted {
    deleted: bool,
}

/// Deletes the key. The exit code is 3 if the key was absent.
pub(crate) async fn del(mut session: ApiSession, args: DelArgs) -> Result<(), Failure> {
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

pub(crate) async fn incr(mut session: ApiSession, args: IncrArgs) -> Result<(), Failure> {
    let body = json!({ "op": "incr", "by": args.by, "init": args.init });
    let request = args.key.request(Method::PATCH, "").json(&body);
    let response = session.client.call(request).await?;
    session.output.response(&response, || Ok(text(&response.read::<Counted>()?.value)))
}

#[derive(Debug, Deserialize)]
struct TtlResponse {
    #[serde(default)]
    expires_in_ms: Option<u64>,
}

/// Prints a key's remaining TTL (in ms with `--output raw`), or `never` if the key does not expire.
pub(crate) async fn ttl(mut session: ApiSession, key: KeyArgs) -> Result<(), Failure> {
    let request = key.request(Method::GET, session.consistency_query());
    let response = session.client.call(request).await?;
    let raw = session.output.format == Format::Raw;
    session.output.response(&response, || Ok(render_ttl(response.read::<TtlResponse>()?.expires_in_ms, raw)))
}

fn render_ttl(left_ms: Option<u64>, raw: bool) -> String {
    match left_ms {
        None => "never".into(),
        Some(ms) if raw => ms.to_string(),
        Some(ms) => format!("{}.{:03}s", ms / 1000, ms % 1000),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct TouchArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// New TTL, such as 30s
    #[arg(long, value_name = "TIME", required = true, value_parser = units::duration)]
    ttl: Duration,
}

pub(crate) async fn touch(mut session: ApiSession, args: TouchArgs) -> Result<(), Failure> {
    let body = json!({ "op": "touch", "ttl_ms": ms(args.ttl) });
    let request = args.key.request(Method::PATCH, "").json(&body);
    let response = session.client.call(request).await?;
    session.output.response(&response, || Ok("OK".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_characters_are_percent_encoded() {
        assert_eq!(encode("user:42/a b?é~"), "user%3A42%2Fa%20b%3F%C3%A9~");
    }

    fn entry(json: &str) -> PrintedEntry {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn text_json_and_bytes() {
        assert_eq!(render_entry(entry(r#"{"key":"k","value":"hi"}"#)), "hi");
        assert_eq!(render_entry(entry(r#"{"value":{"a":[1]}}"#)), r#"{"a":[1]}"#);
        assert_eq!(render_entry(entry(r#"{"value_b64":"AP8="}"#)), "base64:AP8=");
        assert_eq!(render_entry(entry(r#"{"value_b64":["AP8="]}"#)), r#"base64:["AP8="]"#);
        assert_eq!(raw_value(entry(r#"{"value":"hi"}"#)).unwrap(), b"hi");
        assert_eq!(raw_value(entry(r#"{"value_b64":"AP8="}"#)).unwrap(), [0, 255]);
        assert!(raw_value(entry(r#"{"value_b64":"?"}"#)).is_err());
    }

    #[test]
    fn json_is_printed_verbatim() {
        let deep = "[".repeat(5000) + &"]".repeat(5000);
        let odd = r#"{"b":123456789012345678901234567890,"a":1.10,"a":1e400,"c":-0.0}"#;
        for written in [odd, &deep, "null", "12345678901234567890123"] {
            assert_eq!(render_entry(entry(&format!(r#"{{"key":"k","value":{written}}}"#))), written);
        }
    }

    #[test]
    fn text_json_bytes_and_ttl() {
        let of = |value: &[u8], json| set_body(value.to_vec(), json, None).unwrap();
        assert_eq!(of(b"12", false), r#"{"value":"12"}"#);
        assert_eq!(of(b"12", true), r#"{"value":12}"#);
        assert_eq!(of(&[0xff], false), r#"{"value_b64":"/w=="}"#);
        let with_ttl = set_body(b"x".to_vec(), false, Some(Duration::from_secs(30))).unwrap();
        assert_eq!(with_ttl, r#"{"value":"x","ttl_ms":30000}"#);
        assert!(set_body(b"{".to_vec(), true, None).is_err());
    }

    #[test]
    fn json_is_sent_verbatim() {
        let given = r#"{"b":123456789012345678901234567890,"a":1.10,"a":1e400}"#;
        assert_eq!(set_body(given.into(), true, None).unwrap(), format!(r#"{{"value":{given}}}"#));
    }

    #[test]
    fn prints_seconds_or_raw_milliseconds() {
        assert_eq!(render_ttl(Some(29_012), false), "29.012s");
        assert_eq!(render_ttl(Some(29_012), true), "29012");
        assert_eq!(render_ttl(None, true), "never");
    }
}
