//! `POST /v1/redis`, `/v1/redis/pipeline` and `/v1/redis/multi-exec`: commands of the Redis protocol as JSON, in the
//! form of Upstash's REST API. Each answer is `{"result": …}` or `{"error": …}`.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use serde_json::Value;

use crate::response::json_with;
use crate::query::Query;
use crate::{App, body, idempotency};
use crate::middleware::auth;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::RESP_QUEUED_COMMANDS_MAX;
use quorate_node::JsonCommands;

/// The header by which a client asks for strings as base64.
const ENCODING: &str = "upstash-encoding";

/// Carries out one command.
pub(crate) async fn one(State(app): State<App>, request: Request) -> ApiResult {
    let answers = answers(&app, request, false, |body| Ok(vec![words(body)?])).await?;
    respond(answers.first().unwrap_or(&Value::Null))
}

/// Carries out commands one after the other. Those of other clients may come between them.
pub(crate) async fn pipeline(State(app): State<App>, request: Request) -> ApiResult {
    respond(&Value::Array(answers(&app, request, false, commands).await?))
}

/// Carries out commands as one transaction.
pub(crate) async fn transaction(State(app): State<App>, request: Request) -> ApiResult {
    let mut answers = answers(&app, request, true, commands).await?;
    let is_refused = answers.len() == 1 && answers[0].get("error").is_some();
    respond(&if is_refused { answers.remove(0) } else { Value::Array(answers) })
}

async fn answers(
    app: &App,
    request: Request,
    is_transaction: bool,
    read: impl Fn(Value) -> Result<Vec<Vec<Bytes>>>,
) -> Result<Vec<Value>> {
    let (parts, body) = request.into_parts();
    let deadline = Query::parse(parts.uri.query(), &["timeout"])?.deadline()?;
    idempotency::refuse(&parts.headers)?;
    let caller = auth::caller(&app.node, &parts.extensions)?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let body = serde_json::from_slice(&text).map_err(|error| bad_request(format!("bad JSON: {error}")))?;
    let commands = read(body)?;
    let redis = app.node.redis();
    let redis = redis.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the node is stopping"))?;
    let base64 = parts.headers.get(ENCODING).is_some_and(|encoding| encoding == "base64");
    Ok(redis.run_json(JsonCommands { caller, commands, is_transaction, base64 }).await)
}

/// Returns the commands of a list.
fn commands(body: Value) -> Result<Vec<Vec<Bytes>>> {
    match body {
        Value::Array(commands) if commands.len() <= RESP_QUEUED_COMMANDS_MAX => {
            commands.into_iter().map(words).collect()
        }
        Value::Array(_) => Err(bad_request(format!("at most {RESP_QUEUED_COMMANDS_MAX} commands"))),
        _ => Err(bad_request("an array of commands is expected")),
    }
}

/// Returns the words of a command, whose numbers and booleans stand for their text.
fn words(command: Value) -> Result<Vec<Bytes>> {
    let word = |word| match word {
        Value::String(text) => Ok(Bytes::from(text)),
        Value::Number(number) => Ok(Bytes::from(number.to_string())),
        Value::Bool(is) => Ok(Bytes::from(is.to_string())),
        _ => Err(bad_request("the words of a command are strings, numbers or booleans")),
    };
    match command {
        Value::Array(words) if !words.is_empty() => words.into_iter().map(word).collect(),
        _ => Err(bad_request("a command is an array of its words, such as [\"GET\",\"key\"]")),
    }
}

fn bad_request(detail: impl Into<String>) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}

/// Returns the response. An error that stands for the whole request has a status of its own.
fn respond(answer: &Value) -> ApiResult {
    let status = match answer.get("error").and_then(Value::as_str) {
        None => StatusCode::OK,
        Some(error) if error.starts_with("UNKNOWN ") => StatusCode::INTERNAL_SERVER_ERROR,
        Some(error) if error.starts_with("NOPERM ") => StatusCode::FORBIDDEN,
        Some(_) => StatusCode::BAD_REQUEST,
    };
    json_with(status, HeaderMap::new(), answer)
}
