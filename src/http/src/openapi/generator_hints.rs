//! Adds what client generators need beyond a valid JSON schema.
//!
//! The hints are added to the finished document, so every schema gets them, whether it is derived, written by
//! hand, or made for a parameter or a header. `cluster-tests/python/compat/openapi-generator` tests the
//! clients that depend on them.

use serde_json::{Map, Value, json};

/// Adds the hints to every schema of the document.
pub(super) fn add(document: &mut Value) {
    let components = document["components"]["schemas"].clone();

    for_each_object(document, &mut |schema| {
        widen_integer(schema);
        type_constant(schema);
        discriminate_union(schema, &components);
    });
}

fn for_each_object(value: &mut Value, visit: &mut impl FnMut(&mut Map<String, Value>)) {
    match value {
        Value::Object(fields) => {
            visit(fields);
            for field in fields.values_mut() {
                for_each_object(field, visit);
            }
        }
        Value::Array(items) => {
            for item in items {
                for_each_object(item, visit);
            }
        }
        _ => {}
    }
}

/// Gives an integer the format `int64`. Generators use 32 bits for an integer without a format, which is too
/// few for a time in milliseconds. A derived `u32` has the format `int32`, which it does not fit either.
fn widen_integer(schema: &mut Map<String, Value>) {
    let is_integer = match schema.get("type") {
        Some(Value::Array(types)) => types.contains(&json!("integer")),
        Some(name) => name == "integer",
        None => false,
    };
    if !is_integer {
        return;
    }

    // The format `int32` also implied a maximum, which the schema must now state explicitly.
    if schema.insert("format".into(), "int64".into()).is_some_and(|format| format == "int32") {
        schema.entry("maximum").or_insert(u32::MAX.into());
    }

    // Generators copy a bound into the client's code, where it must fit the integer's type.
    if schema.get("maximum").is_some_and(|maximum| maximum.is_u64() && !maximum.is_i64()) {
        schema.remove("maximum");
    }
}

/// States the type of a constant, so that generators do not give its field a type that accepts any value.
fn type_constant(schema: &mut Map<String, Value>) {
    let name = match schema.get("const") {
        Some(Value::String(_)) => "string",
        Some(Value::Bool(_)) => "boolean",
        _ => return,
    };
    schema.insert("type".into(), name.into());
}

/// Names the field that tells the variants of a union apart, if there is one. Without it, a generated client
/// encodes a value as the first variant whose required fields it has, and drops its other fields.
fn discriminate_union(schema: &mut Map<String, Value>, components: &Value) {
    let variants = schema.get("oneOf").and_then(Value::as_array);
    if let Some(discriminator) = variants.and_then(|variants| discriminator(variants, components)) {
        schema.insert("discriminator".into(), discriminator);
    }
}

/// Returns the discriminator of variants that are all references, and all have a constant in the same field.
fn discriminator(variants: &[Value], components: &Value) -> Option<Value> {
    let fields_of = |variant: &Value| {
        let name = variant["$ref"].as_str()?.strip_prefix("#/components/schemas/")?;
        components[name]["properties"].as_object()
    };

    fields_of(variants.first()?)?.keys().find_map(|field| {
        let mut mapping = Map::new();
        for variant in variants {
            let tag = fields_of(variant)?.get(field)?["const"].as_str()?;
            mapping.insert(tag.to_owned(), variant["$ref"].clone());
        }
        Some(json!({ "propertyName": field, "mapping": mapping }))
    })
}
