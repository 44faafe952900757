//! Redis commands over HTTP, compatible with the Upstash REST API: `POST /v1/redis`, `/v1/redis/pipeline` and
//! `/v1/redis/multi-exec`. Each reply is `{"result": …}` or `{"error": …}`.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_node::{JsonCommands, JsonReply};
use quorate_primitives::blocking;
use quorate_primitives::limits::{COMMAND_ARGUMENTS_MAX, HEAVY_STRING_BYTES};
use quorate_runtime::client_memory::{MemoryCharge, current_client_buffer, wait_for_evictions};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::extract::{DataRequest, RequestBody};
use crate::json_object::{field, write_object};
use crate::limits::{REDIS_ARGUMENT_BYTES, REDIS_CHARGED_BODY_BYTES_MIN, REDIS_COMMANDS_MAX};
use crate::problem::{ApiResult, add_headers, bad_request, describe, type_of};
use crate::response::json_response;
use crate::route::{HttpRoute, RouteAccess};
use crate::value_encoding::decode_base64;
use crate::{AppState, request_body};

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
    let _charge = if text.len() < REDIS_CHARGED_BODY_BYTES_MIN {
        None
    } else {
        Box::pin(charge_arguments(&app, mode, &text)).await?
    };
    let commands =
        if mode == Mode::Single { vec![parse_command(&text, &text)?] } else { parse_commands(&text)? };

    let redis = app.node.resp_bridge().redis();
    let redis = redis.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the node is stopping"))?;
    let is_transaction = mode == Mode::Transaction;
    let base64 = headers.get(ENCODING).is_some_and(|encoding| encoding == "base64");
    let DataRequest { caller, requesters, .. } = request;
    let commands = JsonCommands { caller, requesters, commands, is_transaction, base64 };

    // Commands that need a lasting connection are refused, because they would have no effect here.
    if let Some(refusal) = redis.refusal(&commands) {
        return respond(Mode::Single, vec![(Err(refusal), None)]).await;
    }

    let replies = redis.run_json(commands);
    // Without `?timeout=`, each command has the timeout that it has on the Redis port.
    let replies = match request.query.wait("timeout")? {
        None => replies.await,
        Some(timeout) => tokio::time::timeout(timeout, replies).await.map_err(|_| {
            let detail =
                format!("the commands did not finish within {timeout:?}; they may still take effect");
            Error::unknown(ErrorKind::Timeout, detail)
        })?,
    };

    let is_aborted = is_transaction && matches!(replies[..], [Err(_)]);
    let with_cause = |reply: JsonReply| {
        let cause = reply.as_ref().err().and_then(|text| redis.error_of(text));
        (reply, cause)
    };
    respond(if is_aborted { Mode::Single } else { mode }, replies.into_iter().map(with_cause).collect()).await
}

/// Charges the memory of the decoded arguments to the client, before they are decoded.
async fn charge_arguments(app: &AppState, mode: Mode, text: &[u8]) -> Result<Option<MemoryCharge>> {
    let mut arguments = request_body::count_elements(text);
    if mode == Mode::Single {
        arguments = arguments.min(COMMAND_ARGUMENTS_MAX);
    }

    let bytes = arguments * REDIS_ARGUMENT_BYTES;
    let limit = app.node.client_memory().limit();
    let too_large = || {
        let detail = format!(
            "decoding the arguments needs {bytes} bytes beside the body, and the buffers of all clients are limited \
             to {limit} (--client-memory-max); send fewer arguments at once"
        );
        Error::not_applied(ErrorKind::TooLarge, detail)
    };
    if text.len() + bytes > limit {
        return Err(too_large());
    }

    // An application that embeds the node has no account.
    let Some(mut charge) = current_client_buffer() else { return Ok(None) };
    charge.set(bytes);
    wait_for_evictions().await;
    if charge.is_evicted() { Err(too_large()) } else { Ok(Some(charge)) }
}

fn parse_commands(body: &Bytes) -> Result<Vec<Vec<Bytes>>> {
    let commands: Vec<&RawValue> = request_body::list(body, REDIS_COMMANDS_MAX, "commands")
        .map_err(|error| bad_request(error.detail))?;
    commands.iter().map(|command| parse_command(body, command.get().as_bytes())).collect()
}

/// Parses the command in `text`, which is a part of `body`.
fn parse_command(body: &Bytes, text: &[u8]) -> Result<Vec<Bytes>> {
    const EXPECTED: &str = r#"a command must be a non-empty JSON array, such as ["GET","key"]"#;
    let arguments: Vec<&RawValue> = match request_body::list(text, COMMAND_ARGUMENTS_MAX, "arguments") {
        Ok(arguments) if !arguments.is_empty() => arguments,
        Ok(_) => return Err(bad_request(EXPECTED)),
        Err(error) if error.kind == ErrorKind::TooLarge => return Err(error),
        Err(error) => return Err(bad_request(format!("{}; {EXPECTED}", error.detail))),
    };

    let mut command = Vec::with_capacity(arguments.len());
    for json in arguments {
        command.push(parse_argument(body, json.get())?);
    }
    Ok(command)
}

/// Binary data, in the same form as in replies.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    value_b64: String,
}

/// Returns the bytes of an argument. A number is passed on as it was written, because a float would round it.
/// An argument that needs no decoding shares the buffer of the `body`, as it does on the Redis port.
fn parse_argument(body: &Bytes, json: &str) -> Result<Bytes> {
    match json.as_bytes().first() {
        Some(b'-' | b'0'..=b'9' | b't' | b'f') => Ok(body.slice_ref(json.as_bytes())),
        Some(b'"') if !json.contains('\\') => Ok(body.slice_ref(&json.as_bytes()[1..json.len() - 1])),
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

/// A reply, and the failure of the cluster that it reports, if any.
type ReplyWithCause = (JsonReply, Option<Error>);

/// Builds the response. The error of a single command determines its status and headers.
async fn respond(mode: Mode, replies: Vec<ReplyWithCause>) -> ApiResult {
    let mut headers = HeaderMap::new();
    let status = match (mode, &replies[..]) {
        (Mode::Single, [(_, Some(cause))]) => {
            add_headers(&mut headers, cause);
            describe(cause.kind).0
        }
        (Mode::Single, [(Err(_), None)]) => StatusCode::BAD_REQUEST,
        _ => StatusCode::OK,
    };

    let bytes: usize = replies.iter().flat_map(|(reply, _)| reply).map(Vec::len).sum();
    let text =
        blocking::compute_if(bytes > HEAVY_STRING_BYTES, move || body_text(mode, replies, bytes)).await;
    Ok(json_response(status, headers, text.map_err(Error::internal)?))
}

fn body_text(mode: Mode, replies: Vec<ReplyWithCause>, result_bytes: usize) -> serde_json::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(result_bytes + (replies.len() + 1) * r#"{"result":},"#.len());
    if mode != Mode::Single {
        text.push(b'[');
    }

    for (index, (reply, cause)) in replies.into_iter().enumerate() {
        if index > 0 {
            text.push(b',');
        }
        write_object(&mut text, |object| {
            match &reply {
                Ok(json) => object.json(field!("result"), json),
                Err(error) => object.value(field!("error"), error),
            }
            if let Some(cause) = cause {
                object.value(field!("type"), &type_of(cause.kind));
            }
        })?;
    }

    if mode != Mode::Single {
        text.push(b']');
    }
    Ok(text)
}
