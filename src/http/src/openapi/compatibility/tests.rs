//! Compares the document with its baseline, and shows on a small document that each kind of break is found.

use serde_json::{Value, json};

use super::breaking_changes;
use crate::openapi::tests::DESCRIPTION;

#[test]
fn openapi_json_has_no_breaking_change() {
    let baseline = serde_json::from_str(include_str!("baseline.json")).unwrap();
    let breaks = breaking_changes(&baseline, &DESCRIPTION);
    assert!(
        breaks.is_empty(),
        "these changes break clients of /v1; make them additions instead, or see docs/reference/stability.md:\n{}",
        breaks.join("\n")
    );
}

const OPERATION: &str = "/paths/~1keys/put";
const LIMIT: &str = "/components/parameters/limit";
const INPUT: &str = "/components/schemas/Input";
const OUTPUT: &str = "/components/schemas/Output";
const RESPONSE: &str = "/components/responses/ok";

fn reference(pointer: &str) -> Value {
    json!({"$ref": format!("#{pointer}")})
}

fn example() -> Value {
    json!({
        "security": [{}, {"bearer": []}],
        "paths": {"/keys": {"put": {
            "operationId": "setKey",
            "parameters": [reference(LIMIT)],
            "requestBody": {"content": {"application/json": {"schema": reference(INPUT)}}},
            "responses": {"200": reference(RESPONSE), "404": {}},
        }}},
        "components": {
            "parameters": {"limit": {
                "in": "query",
                "name": "limit",
                "schema": {"type": "integer", "minimum": 1, "maximum": 9, "default": 5},
            }},
            "responses": {"ok": {
                "headers": {"ETag": {"required": true, "schema": {"type": "string"}}},
                "content": {"application/json": {"schema": reference(OUTPUT)}},
            }},
            "schemas": {
                "Input": {
                    "type": "object",
                    "required": ["key"],
                    "properties": {
                        "key": {"type": "string"},
                        "mode": {"type": "string", "enum": ["a", "b"]},
                        "ttl": {"oneOf": [{"type": "integer"}, {"type": "null"}]},
                    },
                },
                "Output": {
                    "type": "object",
                    "required": ["state"],
                    "properties": {
                        "state": {"type": "string", "enum": ["up", "down"]},
                        "sizes": {"type": "array", "items": {"type": "integer", "format": "int64"}},
                        "next": {"oneOf": [reference(OUTPUT), {"type": "null"}]},
                    },
                },
            },
        },
    })
}

/// Returns the breaks after the value at `parent` followed by `rest` has been set, or removed if it is null.
fn breaks_after(parent: &str, rest: &str, value: Value) -> Vec<String> {
    let mut new = example();
    let pointer = format!("{parent}{rest}");
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let fields = new.pointer_mut(parent).unwrap().as_object_mut().unwrap();
    let name = name.replace("~1", "/");

    match value {
        Value::Null => drop(fields.remove(&name).unwrap()),
        value => drop(fields.insert(name, value)),
    }
    breaking_changes(&example(), &new)
}

fn assert_refused<const N: usize>(cases: [(&str, &str, Value, &str); N]) {
    for (parent, rest, value, expected) in cases {
        let breaks = breaks_after(parent, rest, value);
        assert!(breaks.iter().any(|found| found.contains(expected)), "{expected:?} is not in {breaks:?}");
    }
}

#[test]
fn removals_are_refused() {
    assert_refused([
        ("", "/paths/~1keys", Value::Null, "path /keys: was removed"),
        (OPERATION, "", Value::Null, "/keys put: was removed"),
        (OPERATION, "/operationId", json!("putKey"), "the operationId has changed"),
        (OPERATION, "/parameters", json!([]), "query limit: was removed"),
        (LIMIT, "/in", json!("header"), "query limit: was removed"),
        (OPERATION, "/requestBody", Value::Null, "body: was removed"),
        (OPERATION, "/requestBody/content/application~1json", Value::Null, "application/json: was removed"),
        (OPERATION, "/responses/404", Value::Null, "response 404: was removed"),
        (RESPONSE, "/content", Value::Null, "200 application/json: was removed"),
        (RESPONSE, "/headers/ETag", Value::Null, "header ETag: was removed"),
        (INPUT, "/properties/mode", Value::Null, "mode: was removed"),
        (OUTPUT, "/properties/sizes", Value::Null, "sizes: was removed"),
        ("", "/security", json!([{"bearer": []}]), "a way to authenticate was removed"),
    ]);
}

#[test]
fn stricter_requests_are_refused() {
    let required = json!({"in": "header", "name": "X-New", "required": true});
    assert_refused([
        (OPERATION, "/parameters", json!([reference(LIMIT), required]), "header X-New: is now required"),
        (OPERATION, "/requestBody/required", json!(true), "body: is now required"),
        (LIMIT, "/required", json!(true), "query limit: is now required"),
        (LIMIT, "/schema/type", json!("string"), "the type has changed"),
        (LIMIT, "/schema/minimum", json!(2), "minimum has changed from 1 to 2"),
        (LIMIT, "/schema/maximum", json!(8), "maximum has changed from 9 to 8"),
        (LIMIT, "/schema/default", json!(6), "the default has changed"),
        (INPUT, "/required", json!(["key", "mode"]), "mode: is now required"),
        (INPUT, "/additionalProperties", json!(false), "additionalProperties has changed"),
        (INPUT, "/allOf", json!([{"oneOf": [{"required": ["ttl"]}]}]), "ttl: is now required"),
        (INPUT, "/not", json!({"required": ["ttl"]}), "not has changed"),
        (INPUT, "/properties/mode/enum", json!(["a"]), r#"mode: the value "b" was removed"#),
        (INPUT, "/properties/key/enum", json!(["a"]), "key: now accepts only some values"),
        (INPUT, "/properties/key/maxLength", json!(9), "key: maxLength has changed"),
        (INPUT, "/properties/key/pattern", json!("^a"), "key: pattern has changed"),
        (INPUT, "/properties/ttl", json!({"type": "integer"}), "ttl: the type has changed"),
    ]);
}

#[test]
fn weaker_responses_are_refused() {
    let nullable = json!({"oneOf": [{"type": "string"}, {"type": "null"}]});
    assert_refused([
        (RESPONSE, "/headers/ETag/required", json!(false), "ETag: is no longer required"),
        (RESPONSE, "/headers/ETag/schema/type", json!("integer"), "ETag: the type has changed"),
        (OUTPUT, "/required", json!([]), "state: is no longer required"),
        (OUTPUT, "/properties/state", nullable, "state: the type has changed"),
        (OUTPUT, "/properties/state/type", json!(["string", "null"]), "state: the type has changed"),
        (OUTPUT, "/properties/state/type", Value::Null, "state: the type has changed"),
        (OUTPUT, "/properties/state/enum", json!(["up", "off"]), r#"the value "down" was removed"#),
        (OUTPUT, "/properties/sizes/items/type", json!("number"), "sizes items: the type has changed"),
        (OUTPUT, "/properties/sizes/items/format", json!("int32"), "sizes items: format has changed"),
        (OUTPUT, "/properties/next/oneOf", json!([reference(INPUT)]), "next"),
    ]);
}

#[test]
fn additions_are_allowed() {
    let optional = json!({"in": "header", "name": "X-New"});
    let output = example().pointer(OUTPUT).unwrap().clone();
    let extended = json!({"allOf": [reference(OUTPUT), {"type": "object", "properties": {"new": {}}}]});

    for (parent, rest, value) in [
        ("", "/paths/~1new", json!({"get": {}})),
        ("", "/paths/~1keys/get", json!({})),
        (OPERATION, "/parameters", json!([optional, reference(LIMIT)])),
        (OPERATION, "/responses/429", json!({})),
        (LIMIT, "/schema/minimum", Value::Null),
        (LIMIT, "/schema/maximum", json!(10)),
        (INPUT, "/description", json!("Prose")),
        (INPUT, "/required", json!([])),
        (INPUT, "/properties/new", json!({"type": "string"})),
        (INPUT, "/properties/key", json!({"oneOf": [{"type": "string"}, {"type": "null"}]})),
        (INPUT, "/properties/mode/enum", json!(["a", "b", "c"])),
        (RESPONSE, "/headers/X-New", json!({"required": true})),
        (RESPONSE, "/content/application~1json/schema", output),
        (RESPONSE, "/content/application~1json/schema", extended),
        (OUTPUT, "/required", json!(["state", "sizes"])),
        (OUTPUT, "/properties/new", json!({"type": "string"})),
        (OUTPUT, "/properties/state/enum", json!(["up", "down", "new"])),
        (OUTPUT, "/properties/next", reference(OUTPUT)),
    ] {
        assert_eq!(breaks_after(parent, rest, value), [""; 0], "{parent}{rest}");
    }
}
