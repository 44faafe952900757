//! Redis commands over HTTP, compatible with the Upstash REST API: `POST /v1/redis`, `/v1/redis/pipeline` and
//! `/v1/redis/multi-exec`. Each reply is `{"result": …}` or `{"error": …}`.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use quorate_base::blocking;
use quorate_base::limits::HEAVY_STRING_BYTES;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::JsonCommands;
use serde_json::Value;

use crate::limits::REDIS_COMMANDS_MAX;
use crate::middleware::auth;
use crate::problem::{ApiResult, bad_request};
use crate::query_string::Query;
use crate::response::json_with;
use crate::value_encoding::decode_base64;
use crate::{AppState, request_body};

const ENCODING: &str = "upstash-encoding";

pub(crate) async fn single(State(app): State<AppState>, request: Request) -> ApiResult {
    let replies = execute(&app, request, false, |body| Ok(vec![parse_arguments(body)?])).await?;
    respond(replies.into_iter().next().unwrap_or(Value::Null)).await
}

/// Executes commands in order, but not atomically.
pub(crate) async fn pipeline(State(app): State<AppState>, request: Request) -> ApiResult {
    respond(Value::Array(execute(&app, request, false, commands).await?)).await
}

pub(crate) async fn transaction(State(app): State<AppState>, request: Request) -> ApiResult {
    let mut replies = execute(&app, request, true, commands).await?;
    let is_refused = replies.len() == 1 && replies[0].get("error").is_some();
    respond(if is_refused { replies.remove(0) } else { Value::Array(replies) }).await
}

async fn execute(
    app: &AppState,
    request: Request,
    is_transaction: bool,
    parse: impl Fn(Value) -> Result<Vec<Vec<Bytes>>>,
) -> Result<Vec<Value>> {
    let (parts, mut body) = request.into_parts();
    let query = Query::parse(parts.uri.query())?;
    let deadline = query.deadline(app.node.request_timeout())?;
    let caller = auth::caller(&parts.extensions)?;
    let text =
        request_body::read_json(&parts.headers, &mut body, app.value_body_bytes_max(), deadline).await?;
    let body = serde_json::from_slice(&text).map_err(|error| bad_request(format!("bad JSON: {error}")))?;
    let commands = parse(body)?;
    let redis = app.node.resp_bridge().redis();
    let redis = redis.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the node is stopping"))?;
    let base64 = parts.headers.get(ENCODING).is_some_and(|encoding| encoding == "base64");
    let replies = redis.run_json(JsonCommands { caller, commands, is_transaction, base64 });
    // By default, each command has the timeout that it has on the Redis port.
    let Some(timeout) = query.wait("timeout")? else { return Ok(replies.await) };
    tokio::time::timeout(timeout, replies).await.map_err(|_| {
        let detail = format!("the commands did not finish within {timeout:?}; they may still take effect");
        Error::unknown(ErrorKind::Timeout, detail)
    })
}

fn commands(body: Value) -> Result<Vec<Vec<Bytes>>> {
    match body {
        Value::Array(commands) if commands.len() <= REDIS_COMMANDS_MAX => {
            commands.into_iter().map(parse_arguments).collect()
        }
        Value::Array(_) => Err(bad_request(format!("too many commands: the limit is {REDIS_COMMANDS_MAX}"))),
        _ => Err(bad_request("expected an array of commands")),
    }
}

/// Parses a command's arguments. Numbers and booleans are converted to text. Binary data has the same form as
/// in replies.
fn parse_arguments(command: Value) -> Result<Vec<Bytes>> {
    let argument = |argument| match argument {
        Value::String(text) => Ok(Bytes::from(text)),
        Value::Number(number) => Ok(Bytes::from(number.to_string())),
        Value::Bool(is) => Ok(Bytes::from(is.to_string())),
        Value::Object(fields) if fields.len() == 1 => {
            let bytes = fields.get("value_b64").and_then(Value::as_str).and_then(decode_base64);
            bytes.map(Bytes::from).ok_or_else(|| bad_request("a binary argument needs base64 in value_b64"))
        }
        _ => Err(bad_request("command arguments must be strings, numbers, booleans or {\"value_b64\": …}")),
    };
    match command {
        Value::Array(arguments) if !arguments.is_empty() => arguments.into_iter().map(argument).collect(),
        _ => Err(bad_request("a command must be a non-empty array, such as [\"GET\",\"key\"]")),
    }
}

/// Returns what is left of `budget` bytes after `value`, or `None` as soon as they are exceeded.
fn charge(budget: usize, value: &Value) -> Option<usize> {
    let budget = budget.checked_sub(size_of::<Value>())?;
    match value {
        Value::String(text) => budget.checked_sub(text.len()),
        Value::Array(values) => values.iter().try_fold(budget, charge),
        Value::Object(fields) => fields.values().try_fold(budget, charge),
        Value::Null | Value::Bool(_) | Value::Number(_) => Some(budget),
    }
}

async fn respond(reply: Value) -> ApiResult {
    let status = match reply.get("error").and_then(Value::as_str) {
        None => StatusCode::OK,
        Some(error) if error.starts_with("UNKNOWN ") => StatusCode::INTERNAL_SERVER_ERROR,
        Some(error) if error.starts_with("NOPERM ") => StatusCode::FORBIDDEN,
        Some(_) => StatusCode::BAD_REQUEST,
    };
    let is_heavy = charge(HEAVY_STRING_BYTES, &reply).is_none();
    blocking::compute_if(is_heavy, move || json_with(status, HeaderMap::new(), &reply)).await
}
