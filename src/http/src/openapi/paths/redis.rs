//! OpenAPI operations that execute Redis commands.

use serde_json::{Value, json};

use crate::openapi::document::Document;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::TIMEOUT;
use crate::openapi::problems::{BODY_ERRORS, COMMON_ERRORS};
use crate::openapi::schemas::base64;

const TAG: &str = "redis";

/// Adds the Redis command endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let argument = json!({
        "type": ["string", "number", "boolean", "object"],
        "description": "Binary data is an object with the bytes in base64",
        "properties": { "value_b64": base64("The bytes") },
        "required": ["value_b64"],
        "additionalProperties": false,
    });
    let command = json!({ "type": "array", "minItems": 1, "items": argument });
    let commands = json!({ "type": "array", "items": command });
    let replies = json!({ "type": "array", "items": reply_schema() });
    let one = base_operation("redis", "Execute a Redis command")
        .json_body(command, json!(["SET", "greeting", "hello", "EX", 60]))
        .json_response(200, "The reply", &[], reply_schema());
    document.add("post", "/v1/redis", one);
    let example = json!([["INCR", "visits"], ["GET", "greeting"]]);
    let pipeline = base_operation("redisPipeline", "Execute a pipeline of Redis commands")
        .json_body(commands.clone(), example.clone())
        .json_response(200, "One reply per command", &[], replies.clone());
    document.add("post", "/v1/redis/pipeline", pipeline);
    let transaction = base_operation("redisTransaction", "Execute Redis commands as one transaction")
        .json_body(commands, example)
        .json_response(200, "One reply per command", &[], replies);
    document.add("post", "/v1/redis/multi-exec", transaction);
}

fn base_operation(id: &'static str, summary: &'static str) -> OperationSpec {
    OperationSpec::new(TAG, id, summary)
        .description(
            "Uses the POST format of the Upstash REST API, so Upstash clients can use this address as their URL. \
             With the header `Upstash-Encoding: base64`, strings in replies are base64-encoded, except \
             `OK`. Without it, a string that is not valid UTF-8 is returned as `{\"value_b64\": …}`. \
             A failed command returns `{\"error\": …}` with status 400, 403 if the token lacks \
             permission, or 500 if it may have taken effect.",
        )
        .params(&[&TIMEOUT])
        .json_response(400, "The command failed", &[], reply_schema())
        .json_response(403, "The token lacks permission", &[], reply_schema())
        .json_response(500, "The command failed but may have taken effect", &[], reply_schema())
        .errors(COMMON_ERRORS)
        .errors(BODY_ERRORS)
}

fn reply_schema() -> Value {
    json!({
        "type": "object",
        "properties": { "result": { "description": "The command's reply" }, "error": { "type": "string" } },
    })
}
