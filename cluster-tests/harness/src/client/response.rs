//! Classifies HTTP responses and transport errors as operation outcomes: `Ok` if the response is a definite
//! result, `Fail` if the operation certainly had no effect, and `Unknown` otherwise.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use quorate_checker::history::{Expires, Input, Outcome, Output, Seen};
use serde_json::Value;

use super::OperationResult;
use crate::http::{HttpResponse, SendError};

/// Classifies an operation by its response or transport error.
pub fn classify(input: &Input, response: Result<HttpResponse, SendError>) -> OperationResult {
    let is_read = matches!(input, Input::Get(_));
    // A read has no effect, so only a write can have an unknown outcome.
    let response = match response {
        Ok(response) => response,
        Err(lost @ SendError::NotSent(_)) => return without_response(Outcome::Fail, &lost),
        Err(lost) if is_read => return without_response(Outcome::Fail, &lost),
        Err(lost) => return without_response(Outcome::Unknown, &lost),
    };

    let body = response.json();
    let header_or_field = |header, field: &str| response.number(header).or(body[field].as_u64());
    let output = output(input, &response, &body);
    let outcome = match (&output, response.outcome().as_deref()) {
        (Some(_), _) => Outcome::Ok,
        (None, Some("not_applied")) => Outcome::Fail,
        (None, _) if is_read => Outcome::Fail,
        (None, _) => Outcome::Unknown,
    };

    let error = match output {
        Some(_) => String::new(),
        None => format!("{} {} {}", response.status.as_u16(), response.problem(), body["detail"]),
    };
    OperationResult {
        outcome,
        output,
        time_ms: header_or_field("x-quorate-time-ms", "time_ms"),
        age_ms: header_or_field("x-quorate-staleness-ms", "staleness_ms"),
        expires: expires(&body),
        group: header_or_field("x-quorate-group", "group"),
        error,
    }
}

/// Classifies each operation of a batch. An operation without its own result counts as having no response.
pub(super) fn classify_batch(
    operations: &[(String, Input)],
    sent: Result<HttpResponse, SendError>,
) -> Vec<OperationResult> {
    let results = match &sent {
        Ok(response) if response.status.is_success() => response.json()["results"].take(),
        _ => return operations.iter().map(|(_, input)| classify(input, sent.clone())).collect(),
    };
    let one = |(index, (_, input)): (usize, &(String, Input))| {
        let result = results.get(index).unwrap_or(&Value::Null);
        classify(input, from_item(result))
    };
    operations.iter().enumerate().map(one).collect()
}

/// Converts one batch result into a response of its own.
fn from_item(item: &Value) -> Result<HttpResponse, SendError> {
    let status = item["status"].as_u64().and_then(|s| u16::try_from(s).ok());
    let status = status.and_then(|s| StatusCode::from_u16(s).ok());
    let status = status
        .ok_or_else(|| SendError::NoResponse("the batch response has no result for this operation".into()))?;
    Ok(HttpResponse { status, headers: Default::default(), body: item.to_string().into() })
}

fn without_response(outcome: Outcome, lost: &SendError) -> OperationResult {
    OperationResult {
        outcome,
        output: None,
        time_ms: None,
        age_ms: None,
        expires: Expires::Unreported,
        group: None,
        error: lost.to_string(),
    }
}

fn expires(body: &Value) -> Expires {
    match body.get("expires_in_ms") {
        None => Expires::Unreported,
        Some(Value::Null) => Expires::Never,
        Some(left) => left.as_u64().map_or(Expires::Unreported, Expires::In),
    }
}

/// The operation's output, if the response is a definite result.
fn output(input: &Input, response: &HttpResponse, body: &Value) -> Option<Output> {
    let version = response.number("etag").or(body["version"].as_u64());
    let problem = response.problem();
    match (input, response.status) {
        (Input::Get(_), StatusCode::OK) => Some(Output::Read(Some(Seen { value: content(body), version }))),
        (Input::Get(_), StatusCode::NOT_FOUND) if problem == "miss" => Some(Output::Read(None)),
        (Input::Delete, StatusCode::OK) => {
            Some(Output::Deleted { deleted: body["deleted"].as_bool()?, version: body["version"].as_u64() })
        }
        (Input::Get(_) | Input::Delete, _) => None,
        (Input::Cas { .. }, StatusCode::PRECONDITION_FAILED) if problem == "version-mismatch" => {
            Some(Output::Mismatch { current: response.number("etag").or(body["current_version"].as_u64()) })
        }
        (Input::Touch { .. } | Input::Persist, StatusCode::NOT_FOUND) if problem == "miss" => {
            Some(Output::Missing)
        }
        (Input::Incr { .. }, StatusCode::UNPROCESSABLE_ENTITY) if problem == "not-a-number" => {
            Some(Output::NotANumber)
        }
        (_, status) if status.is_success() => written(input, version?, body),
        _ => None,
    }
}

/// The output of a successful write. `None` if an increment's response lacks the new value.
fn written(input: &Input, version: u64, body: &Value) -> Option<Output> {
    let value = match input {
        Input::Incr { .. } => Some(body["value"].as_i64()?.to_string()),
        _ => None,
    };
    Some(Output::Written { version: Some(version), created: body["created"].as_bool(), value })
}

/// The value of an entry, also of one that was written as bytes.
fn content(body: &Value) -> String {
    match body["value_b64"].as_str().map(|text| BASE64_STANDARD.decode(text)) {
        Some(Ok(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
        _ => text(&body["value"]),
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
