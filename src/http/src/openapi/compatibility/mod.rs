//! Finds the changes to the OpenAPI document that break a client of `/v1` (`docs/reference/stability.md`).
//!
//! `baseline.json` is an earlier document without its prose. `.ci/store-openapi-baseline` writes it, and
//! `UPDATE_DOCS` does not, so that regenerating the document cannot hide a breaking change.

mod schema;
mod tests;

use serde_json::{Map, Value};

use schema::Direction;

/// The two documents, against which references are resolved, and the breaking changes found so far.
struct Comparison<'a> {
    old: &'a Value,
    new: &'a Value,
    /// The pairs of references that are being compared, because a schema can contain itself.
    open_references: Vec<(Value, Value)>,
    breaks: Vec<String>,
}

/// Describes each change from `old` to `new` that can break a client which was written for `old`.
fn breaking_changes(old: &Value, new: &Value) -> Vec<String> {
    let mut comparison = Comparison { old, new, open_references: Vec::new(), breaks: Vec::new() };
    if items(&old["security"]).iter().any(|scheme| !items(&new["security"]).contains(scheme)) {
        comparison.report("security", "a way to authenticate was removed");
    }

    comparison.members("path", &old["paths"], &new["paths"], |comparison, at, old, new| {
        comparison.members(at, old, new, Comparison::operation);
    });
    comparison.breaks
}

impl Comparison<'_> {
    fn report(&mut self, at: &str, change: &str) {
        self.breaks.push(format!("{at}: {change}"));
    }

    /// Reports the members of `old` that `new` lacks, and compares the others.
    fn members(
        &mut self,
        at: &str,
        old: &Value,
        new: &Value,
        compare: impl Fn(&mut Self, &str, &Value, &Value),
    ) {
        for (name, old) in old.as_object().into_iter().flatten() {
            let at = format!("{at} {name}");
            match new.get(name) {
                Some(new) => compare(self, &at, old, new),
                None => self.report(&at, "was removed"),
            }
        }
    }

    fn operation(&mut self, at: &str, old: &Value, new: &Value) {
        // Generated clients name their methods after it.
        if old["operationId"] != new["operationId"] {
            self.report(at, "the operationId has changed");
        }

        let (old_inputs, new_inputs) = (inputs(self.old, old), inputs(self.new, new));
        self.members(at, &old_inputs, &new_inputs, |comparison, at, old, new| {
            comparison.payload(at, old, new, Direction::Request);
        });
        for (name, input) in new_inputs.as_object().into_iter().flatten() {
            if input["required"] == true && old_inputs[name]["required"] != true {
                self.report(&format!("{at} {name}"), "is now required");
            }
        }

        self.members(&format!("{at} response"), &old["responses"], &new["responses"], Self::response);
    }

    fn response(&mut self, at: &str, old: &Value, new: &Value) {
        let (old, new) = (resolve(self.old, old), resolve(self.new, new));
        self.payload(at, &old, &new, Direction::Response);

        self.members(
            &format!("{at} header"),
            &old["headers"],
            &new["headers"],
            |comparison, at, old, new| {
                let (old, new) = (resolve(comparison.old, old), resolve(comparison.new, new));
                if old["required"] == true && new["required"] != true {
                    comparison.report(at, "is no longer required");
                }
                comparison.payload(at, &old, &new, Direction::Response);
            },
        );
    }

    /// Compares the schema of a parameter or header, or those of a body's media types.
    fn payload(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        self.schema(at, &old["schema"], &new["schema"], direction);
        self.members(at, &old["content"], &new["content"], |comparison, at, old, new| {
            comparison.schema(at, &old["schema"], &new["schema"], direction);
        });
    }
}

/// Returns the parameters and the body of an operation, with names such as `query limit` and `body`.
fn inputs(document: &Value, operation: &Value) -> Value {
    let mut inputs = Map::new();
    for parameter in items(&operation["parameters"]) {
        let parameter = resolve(document, parameter);
        let name = ["in", "name"].map(|field| parameter[field].as_str().unwrap()).join(" ");
        inputs.insert(name, parameter);
    }

    if let Some(body) = operation.get("requestBody") {
        inputs.insert("body".to_owned(), resolve(document, body));
    }
    Value::Object(inputs)
}

/// Replaces a reference with its target, and keeps the fields beside the reference.
fn resolve(document: &Value, value: &Value) -> Value {
    let Some(reference) = value["$ref"].as_str() else { return value.clone() };
    let mut target = resolve(document, document.pointer(&reference[1..]).expect("every reference resolves"));
    for (name, field) in value.as_object().into_iter().flatten().filter(|(name, _)| *name != "$ref") {
        target[name] = field.clone();
    }
    target
}

/// Returns the items of an array. A missing array is empty, and any other value is a single item.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        single => std::slice::from_ref(single),
    }
}
