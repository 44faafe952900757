//! Compares two JSON schemas. A request must accept all that it did, and a response must contain all that it
//! did. A client has to ignore the properties and tolerate the values of an enum that it does not know.
//!
//! The comparison errs on the side of refusing: it cannot tell whether a changed `pattern`, or any other
//! keyword that it has no rule for, is more permissive.

use serde_json::Value;

use super::{Comparison, items, resolve};

const ANNOTATIONS: [&str; 6] = ["default", "deprecated", "description", "discriminator", "examples", "title"];
const LOWER_LIMITS: [&str; 3] = ["minimum", "minLength", "minItems"];
const UPPER_LIMITS: [&str; 3] = ["maximum", "maxLength", "maxItems"];

/// Whether the client sends the value or receives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Response,
}

impl Direction {
    /// Returns the version by which the value is written, and the one by which it is read. The client has the
    /// old version, and the server the new one.
    fn writer_and_reader<T>(self, old: T, new: T) -> (T, T) {
        match self {
            Self::Request => (old, new),
            Self::Response => (new, old),
        }
    }
}

impl Comparison<'_> {
    pub(super) fn schema(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        let references = (old["$ref"].clone(), new["$ref"].clone());
        if references.0.is_string() && self.open_references.contains(&references) {
            return;
        }
        self.open_references.push(references);

        let (old, new) = (flatten(self.old, old), flatten(self.new, new));
        let unions = [&old, &new].map(|schema| union(schema).is_some());
        if unions.contains(&true) {
            self.variants(at, &old, &new, direction);
        }
        // If only one is a union, the other has just been compared as a variant.
        if unions[0] == unions[1] {
            self.values(at, &old, &new, direction);
            self.properties(at, &old, &new, direction);
            self.keywords(at, &old, &new, direction);
        }
        self.open_references.pop();
    }

    /// Requires that the reader has a compatible variant for each variant of the writer.
    fn variants(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        let (writer, reader) = direction.writer_and_reader(old, new);
        for written in union(writer).unwrap_or(std::slice::from_ref(writer)) {
            let attempts = union(reader).unwrap_or(std::slice::from_ref(reader)).iter().map(|read| {
                let (old, new) = direction.writer_and_reader(written, read);
                let start = self.breaks.len();
                self.schema(at, old, new, direction);
                (self.breaks.split_off(start), old["$ref"] != new["$ref"])
            });

            // If no variant is compatible, the one with the same name explains best what has changed.
            let best =
                attempts.min_by_key(|(breaks, is_other)| (!breaks.is_empty(), *is_other, breaks.len()));
            self.breaks.extend(best.expect("a union has variants").0);
        }
    }

    fn values(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        // A schema without a type allows every type.
        let (written, read) = direction.writer_and_reader(items(&old["type"]), items(&new["type"]));
        if !read.is_empty() && (written.is_empty() || written.iter().any(|name| !read.contains(name))) {
            self.report(at, &format!("the type has changed from {} to {}", old["type"], new["type"]));
        }
        if !old["default"].is_null() && old["default"] != new["default"] {
            self.report(at, "the default has changed");
        }

        // A response must keep its values too, because that refuses the renaming of an error.
        let [before, after] = [old, new].map(|schema| items(schema.get("enum").unwrap_or(&schema["const"])));
        if before.is_empty() && !after.is_empty() && direction == Direction::Request {
            self.report(at, "now accepts only some values");
        }
        for value in before.iter().filter(|value| !after.is_empty() && !after.contains(value)) {
            self.report(at, &format!("the value {value} was removed"));
        }
    }

    fn properties(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        for keyword in ["properties", "dependentSchemas"] {
            self.members(at, &old[keyword], &new[keyword], |comparison, at, old, new| {
                comparison.schema(at, old, new, direction);
            });
        }

        let (written, read) = direction.writer_and_reader(items(&old["required"]), items(&new["required"]));
        for name in read.iter().filter(|name| !written.contains(name)).filter_map(Value::as_str) {
            let is_request = direction == Direction::Request;
            let change = if is_request { "is now required" } else { "is no longer required" };
            self.report(&format!("{at} {name}"), change);
        }
    }

    /// Compares each remaining keyword with which the reader restricts the value.
    fn keywords(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        let (_, reader) = direction.writer_and_reader(old, new);
        for keyword in reader.as_object().into_iter().flatten().map(|(keyword, _)| keyword.as_str()) {
            let (old, new) = (&old[keyword], &new[keyword]);
            let limits = old.as_f64().zip(new.as_f64());
            let is_response = direction == Direction::Response;

            let is_compatible = match keyword {
                "type" | "enum" | "const" | "oneOf" | "anyOf" => true,
                "properties" | "dependentSchemas" | "required" => true,
                "additionalProperties" if old == false || new == false => is_response || old == false,
                "items" | "additionalProperties" => {
                    self.schema(&format!("{at} {keyword}"), old, new, direction);
                    true
                }
                "allOf" => {
                    for nth in 0..items(&reader[keyword]).len() {
                        self.schema(at, &old[nth], &new[nth], direction);
                    }
                    true
                }
                // A limit may grow, so a client cannot rely on those of a response.
                _ if LOWER_LIMITS.contains(&keyword) => {
                    is_response || limits.is_some_and(|(old, new)| new <= old)
                }
                _ if UPPER_LIMITS.contains(&keyword) => {
                    is_response || limits.is_some_and(|(old, new)| new >= old)
                }
                _ => ANNOTATIONS.contains(&keyword) || old == new,
            };
            if !is_compatible {
                self.report(at, &format!("{keyword} has changed from {old} to {new}"));
            }
        }
    }
}

fn union(schema: &Value) -> Option<&[Value]> {
    schema.get("oneOf").or(schema.get("anyOf")).map(items)
}

/// Resolves a schema, and merges the objects of its `allOf` into it, so that a property may move between
/// them. The other parts of the `allOf` remain.
fn flatten(document: &Value, schema: &Value) -> Value {
    let mut schema = resolve(document, schema);
    let Some(parts) = schema.as_object_mut().and_then(|fields| fields.remove("allOf")) else { return schema };
    let parts = items(&parts).iter().map(|part| flatten(document, part));
    let (objects, mut others): (Vec<_>, Vec<_>) = parts.partition(|part| part["type"] == "object");

    for object in objects {
        schema["type"] = object["type"].clone();
        schema["required"] = [items(&schema["required"]), items(&object["required"])].concat().into();
        for (name, property) in object["properties"].as_object().into_iter().flatten() {
            schema["properties"][name] = property.clone();
        }
        others.extend_from_slice(items(&object["allOf"]));
    }
    schema["allOf"] = others.into();
    schema
}
