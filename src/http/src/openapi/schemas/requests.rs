//! JSON schemas of the request bodies of key operations.

use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use serde_json::{Value, json};

use super::{
    Either, ONE_COMPARISON, ONE_KEY, ONE_VALUE, array, base64, closed, content, count, fields, integer, name,
    namespace, reference, string, ttl,
};

/// Returns the JSON schemas of request bodies, with their names.
pub(super) fn all() -> Vec<(&'static str, Value)> {
    let keep_ttl = json!({ "keep_ttl": { "type": "boolean", "description": "Keep the key's current TTL. Cannot be combined with ttl_ms" } });
    let mut set = closed(&[], fields(&[content(), ttl_field(), keep_ttl, tags()]), &[ONE_VALUE]);
    set["not"] = json!({ "required": ["ttl_ms", "keep_ttl"] });
    set["dependentSchemas"] = typed_value();

    let operations = array(reference("KeyOperation"), "Independent operations, each of which may fail alone");
    let fills = array(reference("FillOperation"), "Independent operations on the fill leases of keys");
    let keys = array(mirrored_key(), "The keys whose states (entry or deletion) are requested");
    let mut all = vec![
        ("BatchBody", closed(&["operations"], json!({ "operations": operations }), &[])),
        ("FillsBody", closed(&["operations"], json!({ "operations": fills }), &[])),
        ("Comparison", comparison()),
        ("TxnBody", txn()),
        ("InvalidateBody", invalidation()),
        ("MirroredKeys", closed(&["keys"], json!({ "keys": keys }), &[])),
    ];

    let patches = ["IncrBody", "AppendBody", "TouchBody", "PersistBody"].into_iter();
    for (name, variants) in [
        ("SetBody", vec![("ValueBody", set), ("AbsentBody", absent())]),
        ("PatchBody", patches.zip(edits().map(|edit| edit.as_body())).collect()),
        ("KeyOperation", key_operations()),
        ("FillOperation", fill_operations()),
    ] {
        // Generated clients take the names of their types from those of the variants.
        let references: Vec<_> = variants.iter().map(|(name, _)| reference(name)).collect();
        all.push((name, json!({ "oneOf": references })));
        all.extend(variants);
    }
    all
}

/// A key whose state is requested, and its deletion if the mirror has seen one.
fn mirrored_key() -> Value {
    let own = json!({
        "key_b64": base64("The key"),
        "deleted_ms": count("The deletion time reported by a watch"),
        "deleted_version": count("The version with which it was deleted"),
    });
    closed(&["key_b64"], own, &[])
}

/// The schema of one write operation: its `op` name and the fields it accepts.
struct Edit {
    op: &'static str,
    required: &'static [&'static str],
    /// The schemas of the operation's own fields, by name.
    own: Value,
    /// Pairs of fields, of each of which exactly one must be present.
    pairs: &'static [Either],
}

impl Edit {
    const fn new(op: &'static str, own: Value) -> Self {
        Self { op, required: &[], own, pairs: &[] }
    }

    /// Returns this operation's schema as the body of a single-key request.
    fn as_body(&self) -> Value {
        let op = json!({ "op": { "const": self.op, "description": "The kind of operation" } });
        closed(&[&["op"][..], self.required].concat(), fields(&[op, self.own.clone()]), self.pairs)
    }

    /// Returns this operation's schema for a batch or transaction, where it includes its key.
    fn as_batch_operation(&self) -> Value {
        let op = json!({ "op": { "const": self.op, "description": "The kind of operation" } });
        let all = fields(&[op, namespace(), name(), self.own.clone()]);
        closed(&[&["op"][..], self.required].concat(), all, &[&[ONE_KEY], self.pairs].concat())
    }
}

/// With `content_type`, `value` must be a string.
fn typed_value() -> Value {
    json!({ "content_type": { "properties": { "value": { "type": "string" } } } })
}

fn ttl_field() -> Value {
    json!({ "ttl_ms": ttl() })
}

fn tags() -> Value {
    let tag = json!({ "type": "string", "minLength": 1, "maxLength": 255 });
    let text = "Invalidating any of these tags removes the value";
    json!({ "tags": { "type": "array", "items": tag, "description": text } })
}

/// The body that marks a key as absent at the origin.
fn absent() -> Value {
    let mut lasts = ttl();
    lasts["type"] = "integer".into();
    let text = "Records for `ttl_ms` that the origin (the source of the cached data) does not have the key";
    let marker = json!({ "const": true, "description": text });
    closed(&["absent", "ttl_ms"], fields(&[json!({ "absent": marker, "ttl_ms": lasts }), tags()]), &[])
}

/// The `PATCH` operations.
fn edits() -> [Edit; 4] {
    let mut given = ttl();
    given["type"] = "integer".into();
    let suffix = json!({ "value": string("Text to append"), "value_b64": base64("Bytes to append") });
    let mut sum = json!({ "by": integer("The amount to add. Default 1"), "init": integer("Initial value if the key is absent. Without it, an absent key is a miss") });
    sum["ttl_ms"] = given.clone();
    sum["ttl_ms"]["description"] =
        "The TTL of a key that is created. An existing key keeps its TTL. Requires init".into();
    [
        Edit::new("incr", sum),
        Edit { pairs: &[ONE_VALUE], ..Edit::new("append", suffix) },
        Edit { required: &["ttl_ms"], ..Edit::new("touch", json!({ "ttl_ms": given })) },
        Edit::new("persist", json!({})),
    ]
}

fn fill_operations() -> Vec<(&'static str, Value)> {
    let token = || json!({ "fill": count("The fill token") });
    let lease_ttl = json!({ "ttl_ms": { "type": "integer", "minimum": 1, "maximum": REQUEST_TIMEOUT_MAX.as_millis(), "description": "The duration of the lease, in milliseconds" } });
    let refresh = json!({ "refresh_ms": count("Also grant the lease if the key expires within this time") });
    let absent_ttl = json!({ "ttl_ms": absent()["properties"]["ttl_ms"] });
    let operation = |op, required, own: &[Value], pairs| {
        Edit { op, required, own: fields(own), pairs }.as_batch_operation()
    };

    let mut set = operation("set", &["fill"], &[token(), content(), ttl_field(), tags()], &[ONE_VALUE]);
    set["dependentSchemas"] = typed_value();
    vec![
        ("AcquireFill", operation("acquire", &["ttl_ms"], &[lease_ttl.clone(), refresh], &[])),
        ("SetFill", set),
        ("AbsentFill", operation("absent", &["fill", "ttl_ms"], &[token(), absent_ttl, tags()], &[])),
        ("RenewFill", operation("renew", &["fill", "ttl_ms"], &[token(), lease_ttl], &[])),
        ("ReleaseFill", operation("release", &["fill"], &[token()], &[])),
    ]
}

fn key_operations() -> Vec<(&'static str, Value)> {
    let version = json!({ "if_version": required_version() });
    let absent = json!({ "if_absent": { "type": "boolean", "description": "Create only. Cannot be combined with if_version" } });
    let set = fields(&[content(), ttl_field(), tags(), version.clone(), absent]);
    let mut set = Edit { pairs: &[ONE_VALUE], ..Edit::new("set", set) }.as_batch_operation();
    set["dependentSchemas"] = typed_value();
    set["not"] = json!({ "required": ["if_version", "if_absent"] });
    let mut all = vec![Edit::new("get", json!({})).as_batch_operation(), set];
    for edit in edits().into_iter().chain([Edit::new("delete", json!({}))]) {
        let own = fields(&[edit.own.clone(), version.clone()]);
        all.push(Edit { own, ..edit }.as_batch_operation());
    }
    let names = [
        "GetOperation",
        "SetOperation",
        "IncrOperation",
        "AppendOperation",
        "TouchOperation",
        "PersistOperation",
        "DeleteOperation",
    ];
    names.into_iter().zip(all).collect()
}

fn invalidation() -> Value {
    let prefix = json!({ "type": "string", "description": "The key prefix. An empty prefix matches the whole namespace" });
    let mut body = closed(&[], fields(&[namespace(), tags(), json!({ "prefix": prefix })]), &[]);

    // The body needs at least one tag, or a prefix.
    body["not"] = json!({ "properties": { "tags": { "maxItems": 0 } }, "not": { "required": ["prefix"] } });
    body
}

fn comparison() -> Value {
    let compared = json!({
        "version": required_version(),
        "present": { "type": "boolean", "description": "Whether the key must exist" },
    });
    closed(&[], fields(&[namespace(), name(), compared]), &[ONE_KEY, ONE_COMPARISON])
}

fn txn() -> Value {
    let compare = array(reference("Comparison"), "The conditions that decide between `then` and `else`");
    let then = array(reference("KeyOperation"), "The operations to execute if every comparison is true");
    let otherwise = array(reference("KeyOperation"), "The operations to execute if any comparison is false");
    let mut txn = closed(&[], json!({ "compare": compare, "then": then, "else": otherwise }), &[]);
    // At least one list must name a key, because the keys determine the group.
    let empty = json!({ "maxItems": 0 });
    txn["not"] = json!({ "properties": { "compare": empty, "then": empty, "else": empty } });
    txn
}

fn required_version() -> Value {
    json!({ "type": "integer", "minimum": 1, "description": "The version the key must have" })
}
