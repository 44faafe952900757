//! What calls about entries take.

use serde_json::{Value, json};

use super::{
    Either, ONE_COMPARISON, ONE_KEY, ONE_VALUE, array, base64, closed, content, count, fields, integer, name,
    namespace, reference, ttl,
};

/// The schemas, by their names.
pub(super) fn all() -> [(&'static str, Value); 7] {
    [
        (
            "SetBody",
            json!({ "oneOf": [closed(&[], fields(&[content(), lifetime(), tags()]), &[ONE_VALUE]), absent()] }),
        ),
        ("PatchBody", json!({ "oneOf": edits().map(|edit| edit.alone()) })),
        ("KeyOperation", key_operation()),
        (
            "BatchBody",
            closed(&["operations"], json!({ "operations": array(reference("KeyOperation")) }), &[]),
        ),
        ("TxnBody", txn()),
        ("InvalidateBody", invalidation()),
        ("MirroredKeys", closed(&["keys"], json!({ "keys": array(mirrored_key()) }), &[])),
    ]
}

/// A key whose state is asked for, and what is known of its deletion.
fn mirrored_key() -> Value {
    let own = json!({
        "key_b64": fields(&[base64("The key"), json!({ "minLength": 4 })]),
        "deleted_ms": count("When it was deleted, as a watch said"),
        "deleted_version": count("The version with which it was deleted"),
    });
    closed(&["key_b64"], own, &[])
}

/// One `op` with the fields it takes.
struct Edit {
    op: &'static str,
    needs: &'static [&'static str],
    own: Value,
    pairs: &'static [Either],
}

impl Edit {
    const fn new(op: &'static str, own: Value) -> Self {
        Self { op, needs: &[], own, pairs: &[] }
    }

    /// As the body of a call about one key.
    fn alone(&self) -> Value {
        let op = json!({ "op": { "const": self.op } });
        closed(&[&["op"][..], self.needs].concat(), fields(&[op, self.own.clone()]), self.pairs)
    }

    /// As one operation of several, which names its key.
    fn of_key(&self) -> Value {
        let op = json!({ "op": { "const": self.op } });
        let all = fields(&[op, namespace(), name(), self.own.clone()]);
        closed(&[&["op"][..], self.needs].concat(), all, &[&[ONE_KEY], self.pairs].concat())
    }
}

fn lifetime() -> Value {
    json!({ "ttl_ms": ttl() })
}

fn tags() -> Value {
    let tag = json!({ "type": "string", "minLength": 1, "maxLength": 255 });
    let text = "The value is gone once one of these is invalidated";
    json!({ "tags": { "type": "array", "items": tag, "description": text } })
}

/// There is nothing where the key comes from.
fn absent() -> Value {
    let mut lasts = ttl();
    lasts["type"] = "integer".into();
    closed(&["absent", "ttl_ms"], json!({ "absent": { "const": true }, "ttl_ms": lasts }), &[])
}

/// The changes to an entry that stays.
fn edits() -> [Edit; 4] {
    let mut given = ttl();
    given["type"] = "integer".into();
    let suffix = json!({ "value": { "type": "string" }, "value_b64": base64("Bytes to append") });
    let sum = json!({ "by": integer("Default 1"), "init": integer("What an absent key counts as; without it: miss") });
    [
        Edit::new("incr", sum),
        Edit { pairs: &[ONE_VALUE], ..Edit::new("append", suffix) },
        Edit { needs: &["ttl_ms"], ..Edit::new("touch", json!({ "ttl_ms": given })) },
        Edit::new("persist", json!({})),
    ]
}

fn key_operation() -> Value {
    let version = json!({ "if_version": count("The version the key must have") });
    let absent =
        json!({ "if_absent": { "type": "boolean", "description": "Create only; excludes if_version" } });
    let set = fields(&[content(), lifetime(), tags(), version.clone(), absent]);
    let mut set = Edit { pairs: &[ONE_VALUE], ..Edit::new("set", set) }.of_key();
    set["not"] = json!({ "required": ["if_version", "if_absent"] });
    let mut all = vec![Edit::new("get", json!({})).of_key(), set];
    for edit in edits().into_iter().chain([Edit::new("delete", json!({}))]) {
        let own = fields(&[edit.own.clone(), version.clone()]);
        all.push(Edit { own, ..edit }.of_key());
    }
    json!({ "description": "One operation on one key.", "oneOf": all })
}

fn invalidation() -> Value {
    let prefix =
        json!({ "type": "string", "description": "What the keys begin with; empty: the whole namespace" });
    let mut body = closed(&[], fields(&[namespace(), tags(), json!({ "prefix": prefix })]), &[]);
    let tagged = json!({ "required": ["tags"], "properties": { "tags": { "minItems": 1 } } });
    body["anyOf"] = json!([tagged, { "required": ["prefix"] }]);
    body
}

fn txn() -> Value {
    let compared = json!({
        "version": count("The version the key must have"),
        "present": { "type": "boolean", "description": "Whether the key must be there" },
    });
    let comparison = closed(&[], fields(&[namespace(), name(), compared]), &[ONE_KEY, ONE_COMPARISON]);
    let operations = array(reference("KeyOperation"));
    let mut txn =
        closed(&[], json!({ "compare": array(comparison), "then": operations, "else": operations }), &[]);
    // At least one list must name a key, because the keys determine the group.
    let named = |list: &str| json!({ "required": [list], "properties": { list: { "minItems": 1 } } });
    txn["anyOf"] = ["compare", "then", "else"].map(named).into_iter().collect();
    txn
}
