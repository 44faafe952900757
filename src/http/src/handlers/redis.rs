//! Redis commands over HTTP, compatible with the Upstash REST API: `POST /v1/redis`, `/v1/redis/pipeline` and
//! `/v1/redis/multi-exec`. Each reply is `{"result": …}` or `{"error": …}`.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_node::JsonCommands;
use quorate_primitives::blocking;
use quorate_primitives::limits::HEAVY_STRING_BYTES;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::AppState;
use crate::extract::{DataRequest, RequestBody};
use crate::limits::REDIS_COMMANDS_MAX;
use crate::problem::{ApiResult, add_headers, bad_request, describe, type_of};
use crate::response::json_with;
use crate::route::{HttpRoute, RouteAccess};
use crate::value_encoding::decode_base64;

/// The request header that selects base64 for the strings in replies.
const ENCODING: &str = "upstash-encoding";

/// How a request's commands are executed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Single,
    /// In order, but not atomically.
    Pipeline,
    Transaction,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    let example = r#"[["INCR", "visits"], ["GET", "greeting"]]"#;
    vec![
        route("/v1/redis", Mode::Single)
            .named("redis", "Execute a Redis command")
            .json_body("RedisCommand", r#"["SET", "greeting", "hello", "EX", 60]"#)
            .json_response(200, "The reply", &[], "RedisReply"),
        route("/v1/redis/pipeline", Mode::Pipeline)
            .named("redisPipeline", "Execute a pipeline of Redis commands")
            .json_body("RedisCommands", example)
            .json_response(200, "One reply per command", &[], "RedisReplies"),
        route("/v1/redis/multi-exec", Mode::Transaction)
            .named("redisTransaction", "Execute Redis commands as one transaction")
            .json_body("RedisCommands", example)
            .json_response(200, "One reply per command", &[], "RedisReplies"),
    ]
}

fn route(path: &'static str, mode: Mode) -> HttpRoute {
    let handler = move |State(app), request, headers, body| execute(app, mode, request, headers, body);
    let mut route = HttpRoute::post(path, RouteAccess::Commands, handler).details(
        "Uses the POST format of the Upstash REST API, so Upstash clients can use this address as their URL. \
         With the header `Upstash-Encoding: base64`, strings in replies are base64-encoded, except \
         `OK`. Without it, a string that is not valid UTF-8 is returned as `{\"value_b64\": …}`. \
         A failed command returns `{\"error\": …}`. Its status is 400 if the command itself is at fault. \
         Otherwise it has the status and `type` that `/v1/kv` would give.",
    );
    for status in [400, 403, 429, 500, 503, 504, 507] {
        route = route.json_response(status, "The command failed", &[], "RedisReply");
    }
    route
}

async fn execute(
    app: AppState,
    mode: Mode,
    request: DataRequest,
    headers: HeaderMap,
    body: RequestBody,
) -> ApiResult {
    let text = body.json_text(app.value_body_bytes_max()).await?;
    let commands = if mode == Mode::Single { vec![parse_command(&text)?] } else { parse_commands(&text)? };

    let redis = app.node.resp_bridge().redis();
    let redis = redis.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the node is stopping"))?;
    let is_transaction = mode == Mode::Transaction;
    let base64 = headers.get(ENCODING).is_some_and(|encoding| encoding == "base64");
    let commands = JsonCommands { caller: request.caller, commands, is_transaction, base64 };

    // Commands that need a lasting connection are refused, because they would have no effect here.
    if let Some(refusal) = redis.refusal(&commands) {
        return respond(json!({ "error": refusal }), None).await;
    }

    let replies = redis.run_json(commands);
    // Without `?timeout=`, each command has the timeout that it has on the Redis port.
    let mut replies = match request.query.wait("timeout")? {
        None => replies.await,
        Some(timeout) => tokio::time::timeout(timeout, replies).await.map_err(|_| {
            let detail =
                format!("the commands did not finish within {timeout:?}; they may still take effect");
            Error::unknown(ErrorKind::Timeout, detail)
        })?,
    };

    // `cause` is used below only if there is a single reply.
    let mut cause = None;
    for reply in &mut replies {
        cause = reply["error"].as_str().and_then(|text| redis.error_of(text));
        if let Some(cause) = &cause {
            reply["type"] = type_of(cause.kind).into();
        }
    }

    let is_aborted = is_transaction && replies.len() == 1 && replies[0].get("error").is_some();
    if mode == Mode::Single || is_aborted {
        return respond(replies.pop().unwrap_or_default(), cause).await;
    }
    respond(Value::Array(replies), None).await
}

fn parse_commands(text: &[u8]) -> Result<Vec<Vec<Bytes>>> {
    let commands: Vec<&RawValue> = serde_json::from_slice(text).map_err(|error| {
        bad_request(format!("expected a JSON array of commands: {:.200}", error.to_string()))
    })?;
    if commands.len() > REDIS_COMMANDS_MAX {
        return Err(bad_request(format!("too many commands: the limit is {REDIS_COMMANDS_MAX}")));
    }
    commands.iter().map(|command| parse_command(command.get().as_bytes())).collect()
}

fn parse_command(text: &[u8]) -> Result<Vec<Bytes>> {
    const EXPECTED: &str = r#"a command must be a non-empty JSON array, such as ["GET","key"]"#;
    match serde_json::from_slice::<Vec<&RawValue>>(text) {
        Ok(arguments) if !arguments.is_empty() => {
            arguments.iter().map(|json| parse_argument(json.get())).collect()
        }
        Err(error) if !error.is_data() => Err(bad_request(format!("bad JSON: {error}; {EXPECTED}"))),
        _ => Err(bad_request(EXPECTED)),
    }
}

/// Binary data, in the same form as in replies.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    value_b64: String,
}

/// Returns the bytes of an argument. A number is passed on as it was written, because a float would round it.
fn parse_argument(json: &str) -> Result<Bytes> {
    match json.as_bytes().first() {
        Some(b'-' | b'0'..=b'9' | b't' | b'f') => Ok(Bytes::copy_from_slice(json.as_bytes())),
        Some(b'"') => serde_json::from_str::<String>(json)
            .map(Bytes::from)
            .map_err(|error| bad_request(format!("an argument is not a valid Unicode string: {error}"))),
        Some(b'{') => {
            let bytes =
                serde_json::from_str(json).ok().and_then(|Binary { value_b64 }| decode_base64(&value_b64));
            bytes.map(Bytes::from).ok_or_else(|| bad_request("a binary argument needs base64 in value_b64"))
        }
        _ => Err(bad_request("command arguments must be strings, numbers, booleans or {\"value_b64\": …}")),
    }
}

/// Subtracts the approximate size of `value` from `budget` bytes. Returns the remainder, or `None` as soon
/// as the budget is exceeded, so that a large reply need not be traversed completely.
fn charge(budget: usize, value: &Value) -> Option<usize> {
    let budget = budget.checked_sub(size_of::<Value>())?;
    match value {
        Value::String(text) => budget.checked_sub(text.len()),
        Value::Array(values) => values.iter().try_fold(budget, charge),
        Value::Object(fields) => fields.values().try_fold(budget, charge),
        Value::Null | Value::Bool(_) | Value::Number(_) => Some(budget),
    }
}

/// Builds the response for a reply. If the reply reports a failure of the cluster, `cause` is that error,
/// and determines the status and headers.
async fn respond(reply: Value, cause: Option<Error>) -> ApiResult {
    let mut headers = HeaderMap::new();
    let status = match cause {
        Some(cause) => {
            add_headers(&mut headers, &cause);
            describe(cause.kind).0
        }
        None if reply.get("error").is_some() => StatusCode::BAD_REQUEST,
        None => StatusCode::OK,
    };
    let is_heavy = charge(HEAVY_STRING_BYTES, &reply).is_none();
    blocking::compute_if(is_heavy, move || json_with(status, headers, &reply)).await
}
