//! Self-consistency checks of the OpenAPI document. The server tests check it against a live node.

use std::collections::BTreeSet;
use std::fs;
use std::sync::LazyLock;

use serde_json::Value;

use super::document::Document;
use super::operation;
use crate::handlers::{openapi, routes};

pub(super) static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| {
    let mut document = Document::default();
    for route in routes() {
        operation::add(&mut document, route);
    }
    document.finish()
});

/// Recursively collects the values of all keys called `name`.
fn all<'a>(name: &str, value: &'a Value, found: &mut Vec<&'a Value>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get(name));
            for field in fields.values() {
                all(name, field, found);
            }
        }
        Value::Array(items) => {
            for item in items {
                all(name, item, found);
            }
        }
        _ => {}
    }
}

fn references() -> BTreeSet<&'static str> {
    let mut found = Vec::new();
    all("$ref", &DESCRIPTION, &mut found);
    found.into_iter().filter_map(Value::as_str).collect()
}

#[test]
fn every_reference_resolves() {
    for reference in references() {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(DESCRIPTION.pointer(pointer).is_some(), "{reference}");
    }
}

#[test]
fn content_is_keyed_by_media_type() {
    let mut contents = Vec::new();
    all("content", &DESCRIPTION, &mut contents);
    for (media_type, _) in contents.into_iter().filter_map(Value::as_object).flatten() {
        assert!(media_type.contains('/') && !media_type.contains(' '), "{media_type:?} is not a media type");
    }
}

#[test]
fn every_component_is_used() {
    let used = references();
    let parts = ["schemas", "responses", "parameters", "headers", "examples"];
    for (part, name) in parts.iter().flat_map(|part| {
        let names = DESCRIPTION["components"][part].as_object().unwrap().keys();
        names.map(move |name| (part, name))
    }) {
        let reference = format!("#/components/{part}/{name}");
        assert!(used.contains(reference.as_str()), "{reference} is not used");
    }
}

#[test]
fn operation_ids_are_unique_and_links_resolve() {
    let paths = DESCRIPTION["paths"].as_object().unwrap();
    let calls: Vec<_> = paths.values().filter_map(Value::as_object).flatten().collect();
    let ids: BTreeSet<_> = calls.iter().map(|(_, call)| call["operationId"].as_str().unwrap()).collect();
    assert_eq!(ids.len(), calls.len());
    let mut links = Vec::new();
    all("links", &DESCRIPTION, &mut links);
    for link in links.into_iter().filter_map(Value::as_object).flatten().map(|(_, link)| link) {
        assert!(ids.contains(link["operationId"].as_str().unwrap()), "{link}");
    }
}

/// Returns every object in the document that has this key.
fn objects_with(key: &str) -> Vec<&'static Value> {
    let mut found = Vec::new();
    let mut pending = vec![&*DESCRIPTION];
    while let Some(value) = pending.pop() {
        found.extend(value.get(key).map(|_| value));
        pending.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
        pending.extend(value.as_array().into_iter().flatten());
    }

    assert!(!found.is_empty(), "no object has the key {key}");
    found
}

#[test]
fn every_integer_and_its_bounds_fit_int64() {
    let integers = objects_with("type").into_iter().filter(|schema| {
        let types = schema["type"].as_array().map_or(std::slice::from_ref(&schema["type"]), Vec::as_slice);
        types.iter().any(|name| name == "integer")
    });

    for schema in integers {
        assert_eq!(schema["format"], "int64", "{schema}");
        for bound in ["minimum", "maximum"].iter().filter_map(|name| schema.get(name)) {
            assert!(bound.is_i64(), "{schema}");
        }
    }
}

/// openapi-generator makes a type without fields from such a schema.
#[test]
fn no_reference_has_properties_beside_it() {
    for schema in objects_with("$ref") {
        assert_eq!(schema.get("properties"), None, "{schema}");
    }
}

#[test]
fn every_constant_has_a_type() {
    for schema in objects_with("const") {
        assert!(schema["type"].is_string(), "{schema}");
    }
}

/// This test also finds the tagged unions that get no discriminator automatically, such as a derived enum,
/// whose variants are not references.
#[test]
fn every_tagged_union_has_a_discriminator() {
    let mut tagged = 0;
    for (keyword, union) in ["oneOf", "anyOf"]
        .into_iter()
        .flat_map(|keyword| objects_with(keyword).into_iter().map(move |union| (keyword, union)))
    {
        let variants = union[keyword].as_array().unwrap();
        let Some(tags) = variants.iter().map(tag_of).collect::<Option<Vec<_>>>() else { continue };
        tagged += 1;

        for (variant, (field, tag)) in variants.iter().zip(tags) {
            assert_eq!(union["discriminator"]["propertyName"], field, "{union}");
            assert_eq!(union["discriminator"]["mapping"].get(tag), Some(&variant["$ref"]), "{union}");
        }
    }

    assert!(tagged >= 2, "KeyOperation and PatchBody are tagged");
}

/// Returns the name and the value of a variant's field that allows only one string.
fn tag_of(variant: &'static Value) -> Option<(&'static str, &'static str)> {
    let schema = match variant["$ref"].as_str() {
        Some(reference) => DESCRIPTION.pointer(&reference[1..])?,
        None => variant,
    };

    schema["properties"].as_object()?.iter().find_map(|(name, field)| {
        let only = match field["enum"].as_array().map(Vec::as_slice) {
            Some([only]) => only,
            _ => &field["const"],
        };
        Some((name.as_str(), only.as_str()?))
    })
}

#[test]
fn only_the_console_is_undocumented() {
    for route in routes() {
        let is_console = route.path == "/" || route.path.starts_with("/console");
        assert_eq!(route.description.name.is_none(), is_console, "{route:?}");
    }
}

/// The file is compiled into the server, so this test rewrites it only on request.
#[test]
fn openapi_json_is_up_to_date() {
    let generated = format!("{:#}\n", *DESCRIPTION);
    if generated != openapi() {
        assert!(
            std::env::var_os("UPDATE_DOCS").is_some(),
            "docs/openapi.json is out of date: run UPDATE_DOCS=1 cargo test -p quorate-http openapi"
        );
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
        fs::write(path, generated).unwrap();
    }
}
