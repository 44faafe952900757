use hyper::StatusCode;
use hyper::header::HeaderValue;
use quorate_checker::history::{Consistency, Expect, Seen};
use serde_json::{Value, json};

use super::*;

/// Returns a response whose headers report version 7 and group time 1500.
fn response(status: u16, body: Value) -> Result<HttpResponse, SendError> {
    let status = StatusCode::from_u16(status).unwrap();
    let mut headers = hyper::HeaderMap::new();
    headers.insert("etag", HeaderValue::from_static("\"7\""));
    headers.insert("x-quorate-time-ms", HeaderValue::from_static("1500"));
    Ok(HttpResponse { status, headers, body: body.to_string().into() })
}

fn problem(status: u16, kind: &str, outcome: Option<&str>) -> Result<HttpResponse, SendError> {
    response(status, json!({"type": format!("/problems/{kind}"), "outcome": outcome}))
}

/// The statuses and bodies are those of the real API.
#[test]
fn miss_and_not_a_number_are_results_only_where_they_apply() {
    let miss = || problem(404, "miss", Some("not_applied"));
    assert_eq!(classify(&Input::Touch { ttl_ms: 5 }, miss()).output, Some(Output::Missing));
    assert_eq!(classify(&Input::Persist, miss()).output, Some(Output::Missing));
    assert_eq!(outcome(&set(), miss()), Outcome::Fail, "a set does not require the key to exist");
    let not_a_number = || problem(422, "not-a-number", Some("not_applied"));
    assert_eq!(classify(&Input::Incr { by: 1 }, not_a_number()).output, Some(Output::NotANumber));
    assert_eq!(outcome(&Input::Append { value: "x".into() }, not_a_number()), Outcome::Fail);
}

#[test]
fn incr_success_without_a_value_is_unknown() {
    let incr = Input::Incr { by: 5 };
    let sum = Output::Written { version: Some(7), created: Some(false), value: Some("-3".into()) };
    let body = json!({"version": 7, "created": false, "value": -3});
    assert_eq!(classify(&incr, response(200, body)).output, Some(sum));
    assert_eq!(outcome(&incr, response(200, json!({"version": 7}))), Outcome::Unknown);
}

#[test]
fn text_and_base64_values_read_the_same() {
    let read = |body: Value| classify(&get(), response(200, body)).output;
    let seen = |value: &str| Some(Output::Read(Some(Seen { value: value.into(), version: Some(7) })));
    assert_eq!(read(json!({"value": "v1"})), seen("v1"));
    assert_eq!(read(json!({"value_b64": "djE="})), seen("v1"));
    assert_ne!(read(json!({"value_b64": "!"})), seen("v1"));
}

#[test]
fn expiry_and_staleness_are_parsed() {
    let expires = |left: Value| classify(&set(), response(200, json!({"expires_in_ms": left}))).expires;
    assert_eq!(expires(json!(40)), Expires::In(40));
    assert_eq!(expires(Value::Null), Expires::Never);
    assert_eq!(classify(&set(), response(200, json!({}))).expires, Expires::Unreported);
    let mut old = response(200, json!({"value": "v", "version": 7})).unwrap();
    old.headers.insert("x-quorate-staleness-ms", HeaderValue::from_static("120"));
    let local = Input::Get(Consistency::Local);
    let result = classify(&local, Ok(old));
    assert_eq!(result.age_ms, Some(120));
}

#[test]
fn batch_operations_are_classified_separately() {
    let op = |input: Input| ("k".to_owned(), input);
    let operations = [op(set()), op(get()), op(Input::Delete), op(set())];

    // The response has no result for the fourth operation.
    let results = json!({"results": [
        {"status": 201, "version": 9, "created": true, "time_ms": 30},
        {"status": 404, "type": "/problems/miss"},
        {"status": 503, "type": "/problems/no-leader", "outcome": "not_applied"},
    ]});
    let outcomes = |sent| -> Vec<Outcome> {
        response::classify_batch(&operations, sent).into_iter().map(|result| result.outcome).collect()
    };
    use Outcome::{Fail, Ok as Sure, Unknown};
    assert_eq!(outcomes(response(200, results)), [Sure, Sure, Fail, Unknown]);
    assert_eq!(outcomes(problem(504, "timeout", Some("unknown"))), [Unknown, Fail, Unknown, Unknown]);
    assert_eq!(outcomes(problem(413, "too-large", Some("not_applied"))), [Fail; 4]);
    assert_eq!(outcomes(response(200, json!({}))), [Unknown, Fail, Unknown, Unknown]);
}

#[test]
fn requests_carry_the_consistency_level() {
    let query = |level, limit_staleness| {
        request::one("k", &Input::Get(level), limit_staleness).uri().query().map(str::to_owned)
    };
    assert_eq!(query(Consistency::Lease, true).as_deref(), Some("consistency=lease"));
    assert_eq!(query(Consistency::Local, false).as_deref(), Some("consistency=local"));
    assert_eq!(query(Consistency::Local, true).as_deref(), Some("consistency=local&max_staleness=24h"));
    let lease = [("a".to_owned(), set()), ("b".to_owned(), Input::Get(Consistency::Lease))];
    assert_eq!(request::batch(&lease, true).uri(), "/v1/batch?consistency=lease");
    assert_eq!(request::batch(&lease[..1], true).uri(), "/v1/batch?consistency=linearizable");
}

fn set() -> Input {
    Input::Set { value: "v".into(), ttl_ms: None }
}

fn get() -> Input {
    Input::Get(Consistency::Linearizable)
}

fn outcome(input: &Input, response: Result<HttpResponse, SendError>) -> Outcome {
    classify(input, response).outcome
}

#[test]
fn success_is_ok_with_version_and_time() {
    let result = classify(&set(), response(201, json!({"version": 7, "created": true})));
    let written = Output::Written { version: Some(7), created: Some(true), value: None };
    assert_eq!((result.output, result.time_ms), (Some(written), Some(1500)));
    let result = classify(&get(), response(200, json!({"value": "v", "version": 7})));
    let seen = Seen { value: "v".into(), version: Some(7) };
    assert_eq!(result.output, Some(Output::Read(Some(seen))));
}

#[test]
fn miss_and_mismatch_are_definite_results() {
    assert_eq!(classify(&get(), problem(404, "miss", None)).output, Some(Output::Read(None)));
    let cas = Input::Cas { expect: Expect::Version(3), value: "v".into(), ttl_ms: None };
    let result = classify(&cas, problem(412, "version-mismatch", Some("not_applied")));
    assert_eq!(result.output, Some(Output::Mismatch { current: Some(7) }));
}

#[test]
fn other_404_errors_are_not_misses() {
    assert_eq!(outcome(&get(), problem(404, "unknown-namespace", None)), Outcome::Fail);
}

#[test]
fn only_not_applied_is_a_failed_write() {
    assert_eq!(outcome(&set(), problem(503, "no-leader", Some("not_applied"))), Outcome::Fail);
    assert_eq!(outcome(&set(), problem(503, "no-leader", Some("unknown"))), Outcome::Unknown);
    assert_eq!(outcome(&set(), problem(500, "internal", None)), Outcome::Unknown);
    assert_eq!(outcome(&set(), response(502, Value::Null)), Outcome::Unknown);
}

#[test]
fn lost_response_is_unknown_unless_nothing_was_sent() {
    let lost = || Err(SendError::NoResponse("closed".into()));
    assert_eq!(outcome(&set(), lost()), Outcome::Unknown);
    assert_eq!(outcome(&get(), lost()), Outcome::Fail);
    assert_eq!(outcome(&set(), Err(SendError::NotSent("refused".into()))), Outcome::Fail);
}

#[tokio::test]
async fn refused_connection_is_a_fail_and_a_silent_server_unknown() {
    let unused_addr = crate::ports::free().unwrap();
    assert_eq!(Client::default().execute(unused_addr, "k", &set()).await.outcome, Outcome::Fail);
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let hang_up = async { drop(silent.accept().await.unwrap()) };
    let (result, ()) = tokio::join!(async { Client::default().execute(address, "k", &set()).await }, hang_up);
    assert_eq!(result.outcome, Outcome::Unknown);
}
