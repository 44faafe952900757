//! Self-consistency checks of the OpenAPI document. The server tests check it against a live node.

use std::collections::BTreeSet;
use std::fs;
use std::sync::LazyLock;

use serde_json::Value;

use super::document::Document;
use super::operation;
use crate::handlers::{openapi, routes};

static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| {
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

#[test]
fn only_the_console_is_undocumented() {
    for route in routes() {
        let is_console = route.path == "/" || route.path.starts_with("/console");
        assert_eq!(route.description.name.is_none(), is_console, "{route:?}");
    }
}

/// The file is compiled into the server, so it is rewritten only on request.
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
