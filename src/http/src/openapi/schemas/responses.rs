//! JSON schemas of the responses to key operations.

use serde_json::{Value, json};

use super::{
    ONE_KEY, ONE_VALUE, array, content, count, fields, name, namespace, object, reference, remaining_ttl,
};

/// Returns the JSON schemas of response bodies, with their names.
pub(super) fn all() -> [(&'static str, Value); 11] {
    let results = array(reference("Result"), "One result for each operation, in the order of the request");
    let fill = json!({ "anyOf": [reference("FillDone"), reference("Problem")] });
    let fills = array(fill, "One result for each operation, in the order of the request");
    [
        ("Entry", entry()),
        ("Row", row()),
        ("Page", page()),
        ("Written", written()),
        ("Deleted", deleted()),
        ("Success", success()),
        ("Result", json!({ "anyOf": [reference("Success"), reference("Problem")] })),
        ("BatchResults", object(&["results"], json!({ "results": results }), &[])),
        ("TxnResults", txn_results()),
        ("FillDone", fill_done()),
        ("FillsResults", object(&["results"], json!({ "results": fills }), &[])),
    ]
}

/// The fields that every entry has in addition to its namespace, key and value.
const DETAILS: [&str; 4] = ["version", "created_ms", "modified_ms", "expires_in_ms"];

fn details() -> Value {
    json!({
        "version": count("Increases with every change of the key, even across deletions"),
        "created_ms": count("Creation time, in Unix milliseconds"),
        "modified_ms": count("Last modification time, in Unix milliseconds"),
        "expires_in_ms": remaining_ttl(),
        "tags": { "type": "array", "items": { "type": "string" }, "description": "The value's tags, if it has any" },
    })
}

fn entry() -> Value {
    let all = fields(&[namespace(), name(), content(), details()]);
    object(&[&["ns"][..], &DETAILS].concat(), all, &[ONE_KEY, ONE_VALUE])
}

fn row() -> Value {
    let mut row = object(&[], fields(&[name(), content(), details()]), &[ONE_KEY]);
    row["description"] = "A key, with its entry unless `values=false`".into();
    row["dependentRequired"] = json!({ "version": DETAILS });
    row
}

fn page() -> Value {
    let cursor = json!({ "type": ["string", "null"], "description": "The cursor of the next page, or null on the last page" });
    let rows = json!({ "type": "array", "items": reference("Row"), "description": "The keys of this page" });
    let entries = json!({ "entries": rows, "cursor": cursor });
    object(&["ns", "entries", "cursor"], fields(&[namespace(), entries]), &[])
}

fn written() -> Value {
    let own = json!({
        "version": count("The key's new version"),
        "expires_in_ms": remaining_ttl(),
        "created": { "type": "boolean", "description": "Whether the key was absent" },
        "value": { "type": "integer", "description": "The new value, for incr" },
        "len": count("The new length of the value in bytes, for append"),
    });
    let all = fields(&[namespace(), name(), own]);
    object(&["ns", "version", "expires_in_ms", "created"], all, &[ONE_KEY])
}

fn deleted() -> Value {
    let found = json!({ "type": "boolean", "description": "Whether there was anything to delete" });
    object(&["deleted", "version"], json!({ "deleted": found, "version": count("The group's version") }), &[])
}

/// The result of a successful operation of a batch or transaction: its usual response body, and a status.
fn success() -> Value {
    let status = "The HTTP status of this operation: 201 if a `set` created the key, otherwise 200";
    let consistency = "The consistency of a read: `linearizable` (confirmed by a quorum), `lease` (relies on \
                       the leader's lease) or `local` (possibly stale). A write is always `linearizable`";
    let meta = json!({
            "status": { "type": "integer", "enum": [200, 201], "description": status },
            "group": count("The group that owns the key"),
            "time_ms": count("Group time of the result, in milliseconds"),
            "consistency": {
                "type": "string",
                "enum": ["linearizable", "lease", "local"],
                "description": consistency,
            },
            "staleness_ms": count("Maximum staleness of a local read, in milliseconds"),
            "stored": { "type": "boolean", "description": "In a batch with an idempotency key, for a write or for a read whose key is written later: whether every repetition gets this result" },
            "size": count("In a preview: the bytes of a string, or the elements of a collection"),
            "preview_b64": super::base64("In a preview: the first bytes of a string"),
    });
    let [entry, written, deleted] = [entry(), written(), deleted()].map(|body| body["properties"].clone());
    object(
        &["status", "group", "time_ms", "consistency", "version"],
        fields(&[deleted, written, entry, meta]),
        &[],
    )
}

fn fill_done() -> Value {
    let lease = "For `acquire`: the lease was `granted`, or is `busy` with another client, or is needless because \
                 the key is `fresh` or is cached as `absent`";
    let own = json!({
        "status": { "type": "integer", "enum": [200], "description": "The HTTP status of this operation" },
        "lease": { "type": "string", "enum": ["granted", "busy", "fresh", "absent"], "description": lease },
        "fill": count("The fill token, if the lease was granted"),
    });
    object(&["status"], own, &[])
}

fn txn_results() -> Value {
    let own = json!({
        "succeeded": { "type": "boolean", "description": "Whether all comparisons were true, so that `then` was executed" },
        "group": count("The group whose clock gives `time_ms`; the keys may be in several groups"),
        "time_ms": count("Group time of the transaction, in milliseconds"),
        "results": array(reference("Result"), "One result for each operation of the executed branch"),
    });
    object(&["succeeded", "group", "time_ms", "results"], own, &[])
}
