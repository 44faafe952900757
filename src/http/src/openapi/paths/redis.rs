//! Calls that carry out commands of the Redis protocol.

use serde_json::{Value, json};

use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::parameters::TIMEOUT;
use crate::openapi::problems::{BODY, FAULTS};

const TAG: &str = "redis";

/// Describes these calls.
pub(super) fn add(document: &mut Document) {
    let command =
        json!({ "type": "array", "minItems": 1, "items": { "type": ["string", "number", "boolean"] } });
    let commands = json!({ "type": "array", "items": command });
    let answers = json!({ "type": "array", "items": answer() });
    let one = call("redis", "Carry out one command")
        .takes(command, json!(["SET", "greeting", "hello", "EX", 60]))
        .gives(200, "The answer", &[], answer());
    document.add("post", "/v1/redis", one);
    let example = json!([["INCR", "visits"], ["GET", "greeting"]]);
    let pipeline = call("redisPipeline", "Carry out commands one after the other")
        .takes(commands.clone(), example.clone())
        .gives(200, "One answer for each command", &[], answers.clone());
    document.add("post", "/v1/redis/pipeline", pipeline);
    let transaction = call("redisTransaction", "Carry out commands as one transaction")
        .takes(commands, example)
        .gives(200, "One answer for each command", &[], answers);
    document.add("post", "/v1/redis/multi-exec", transaction);
}

fn call(id: &'static str, summary: &'static str) -> DescribedCall {
    DescribedCall::new(TAG, id, summary)
        .text(
            "The form is that of Upstash's REST API, so its clients take this address as their URL. With the header \
             `Upstash-Encoding: base64`, strings in answers are base64, except `OK`. A command that fails answers \
             `{\"error\": …}` with status 400, 403 if the token does not allow it, or 500 if it may have taken effect.",
        )
        .with(&[&TIMEOUT])
        .gives(400, "The command failed", &[], answer())
        .gives(403, "The token does not allow it", &[], answer())
        .gives(500, "It may have taken effect", &[], answer())
        .fails(FAULTS)
        .fails(BODY)
}

fn answer() -> Value {
    json!({
        "type": "object",
        "properties": { "result": { "description": "What the command answers" }, "error": { "type": "string" } },
    })
}
