//! Tests of response bodies and headers.

use bytes::Bytes;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Append, Condition, Content, Delete, Incr, Rejection};
use quorate_state::map::Revision;
use serde_json::{Value, json};

use super::*;

fn namespaced_key(key: &[u8]) -> NamespacedKey {
    NamespacedKey { namespace: "default".into(), key: Key::new(0, key).unwrap() }
}

fn entry() -> Entry {
    Entry {
        value: Bytes::from_static(br#"{"name":"Ann"}"#),
        len: 14,
        content: Content::Json,
        version: 734,
        expiry_time: Some(GroupTime::from_ms(40_120)),
        created_ms: GroupTime::from_ms(10_000),
        modified_ms: GroupTime::from_ms(10_500),
    }
}

fn read(entry: Option<Entry>) -> ReadOk {
    let consistency = Consistency::Local;
    let staleness_ms = Some(12);
    ReadOk {
        group: 5,
        entry,
        revision: Revision(800),
        last_cross_group_commit: Revision(0),
        time_ms: GroupTime::from_ms(11_000),
        consistency,
        staleness_ms,
    }
}

fn write(reply: Reply) -> WriteOk {
    WriteOk::new(5, GroupTime::from_ms(10_000), reply)
}

fn written(created: bool, value: Option<&'static str>) -> Reply {
    Reply::Written(Written {
        version: 7,
        created,
        expiry_time: Some(GroupTime::from_ms(10_500)),
        value: value.map(Bytes::from),
        len: 3,
    })
}

fn incr() -> Command {
    Command::Incr(Incr {
        key: namespaced_key(b"k").key,
        by: 1,
        init: None,
        ttl_ms: None,
        condition: Condition::None,
    })
}

fn delete() -> Command {
    Command::Delete(Delete { key: namespaced_key(b"k").key, condition: Condition::None })
}

fn parsed(fill: impl FnOnce(&mut JsonObject<'_>)) -> Value {
    serde_json::from_slice(&object_text(0, fill).unwrap()).unwrap()
}

fn body(response: &KeyResponse<'_>) -> Value {
    parsed(|object| response.body.add_to(object))
}

#[test]
fn entry_is_serialised_as_documented() {
    let target = namespaced_key(b"user:42");
    let read = read(Some(entry()));

    // `expires_in_ms` is the entry's expiry time less the time of the read: 40,120 - 11,000.
    let expected = json!({
        "ns": "default", "key": "user:42", "value": {"name": "Ann"}, "version": 734,
        "created_ms": 10_000, "modified_ms": 10_500, "expires_in_ms": 29_120,
    });
    assert_eq!(
        body(&from_read(&target, &ResponseMeta::from_read(&read), read.entry.as_ref()).unwrap()),
        expected
    );
}

#[test]
fn missing_expiry_time_is_null_and_binary_key_is_base64() {
    let target = namespaced_key(b"\xff");
    let read = read(Some(Entry {
        expiry_time: None,
        value: Bytes::from_static(b"\xff"),
        content: Content::Octets,
        ..entry()
    }));
    let body = body(&from_read(&target, &ResponseMeta::from_read(&read), read.entry.as_ref()).unwrap());
    assert_eq!((&body["expires_in_ms"], &body["key_b64"]), (&Value::Null, &json!("/w==")));
    assert!(body.get("key").is_none() && body.get("value").is_none() && body["value_b64"].is_string());
}

#[test]
fn hit_has_metadata_headers() {
    let read = read(Some(entry()));
    let headers = hit_headers(&read, read.entry.as_ref().unwrap(), FillLease::NotNeeded);
    let expected = [
        ("etag", "\"734\""),
        ("x-quorate-group", "5"),
        ("x-quorate-consistency", "local"),
        ("x-quorate-staleness-ms", "12"),
        ("x-quorate-time-ms", "11000"),
        ("cache-status", "quorate; hit; ttl=29"),
    ];
    for (name, value) in expected {
        assert_eq!(headers[name], value, "{name}");
    }
}

#[test]
fn batch_result_has_metadata_fields() {
    let of_read = parsed(|object| ResponseMeta::from_read(&read(None)).add_to(object));
    let expected = json!({"group": 5, "time_ms": 11_000, "consistency": "local", "staleness_ms": 12});
    assert_eq!(of_read, expected);
    let of_write = parsed(|object| ResponseMeta::from_write(&write(written(true, None))).add_to(object));
    assert_eq!(of_write, json!({"group": 5, "time_ms": 10_000, "consistency": "linearizable"}));
}

#[test]
fn miss_is_a_problem_with_metadata_headers() {
    let response = miss_response(&read(None), FillLease::Busy);
    assert_eq!(response.status(), StatusCode::NOT_FOUND);
    assert_eq!(response.headers()["cache-status"], "quorate; fwd=miss");
    assert_eq!(response.headers()["x-quorate-group"], "5");
    assert_eq!(response.extensions().get::<Error>().unwrap().kind, ErrorKind::Miss);
}

#[test]
fn write_responses_describe_the_new_state() {
    let target = namespaced_key(b"k");
    let result = write(written(false, Some("12")));
    let command = incr();
    let response = from_write(&target, &command, &result).unwrap();
    let expected = json!({
        "ns": "default", "key": "k", "version": 7, "expires_in_ms": 500, "created": false, "value": 12,
    });
    assert_eq!((response.status, body(&response)), (StatusCode::OK, expected));

    let suffix = Bytes::new();
    let content = Content::Text;
    let append = Command::Append(Append {
        key: target.key.clone(),
        suffix,
        content,
        len_max: 9,
        condition: Condition::None,
    });
    assert_eq!(body(&from_write(&target, &append, &result).unwrap())["len"], 3);

    let deleted = write(Reply::Deleted { deleted: true, version: 9 });
    let response = from_write(&target, &incr(), &deleted).map(|response| body(&response)).unwrap();
    assert_eq!(response, json!({"deleted": true, "version": 9}));
}

#[test]
fn rejection_is_not_applied_and_reports_the_current_version() {
    let target = namespaced_key(b"k");
    let cases = [
        (Rejection::Missing, ErrorKind::Miss),
        (Rejection::VersionMismatch { current: Some(7) }, ErrorKind::VersionMismatch),
        (Rejection::NotANumber, ErrorKind::NotANumber),
        (Rejection::Overflow, ErrorKind::InvalidValue),
        (Rejection::WrongContent, ErrorKind::InvalidValue),
        (Rejection::TooLarge, ErrorKind::TooLarge),
        (Rejection::NotOwner, ErrorKind::Moving),
        (Rejection::ConditionNotMet, ErrorKind::VersionMismatch),
        (Rejection::NotAFloat, ErrorKind::NotANumber),
    ];
    for (rejection, kind) in cases {
        let current = matches!(rejection, Rejection::VersionMismatch { .. }).then_some(7);
        let error = from_write(&target, &delete(), &write(Reply::Rejected(rejection))).unwrap_err();
        assert_eq!((error.kind, error.group), (kind, Some(5)));
        assert_eq!(error.outcome, Some(quorate_primitives::outcome::Outcome::NotApplied));
        assert_eq!(error.current_version, current);
    }
}
