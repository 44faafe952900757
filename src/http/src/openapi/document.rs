//! Assembles the OpenAPI document from its paths and their shared components.

use std::collections::BTreeMap;

use quorate_api::error::{Error, ErrorKind};
use quorate_node::VERSION;
use serde_json::{Map, Value, json};

use super::{generator_hints, schemas};
use crate::handlers::TAGS;
use crate::problem::{Problem, describe, type_of};
use crate::route::Schema;
use crate::route::headers::{HeaderSpec, REQUEST_ID};
use crate::route::parameters::{IF_ABSENT, Location, Parameter, Values};

/// The introduction of the OpenAPI document.
const ABOUT: &str = "A strongly consistent, Raft-replicated, sharded cache.\n\nAny node accepts any request and forwards \
     it to the leader of the key's group. Every failed write reports an `outcome`: `not_applied` (it did \
     not take effect and never will) or `unknown` (it may have taken effect, or still may, at most once). \
     HEAD is supported wherever GET is. Unknown query parameters and fields are rejected. Keys are \
     percent-encoded, may contain `/` and are never normalised.";

/// An OpenAPI document under construction.
#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) paths: BTreeMap<String, Map<String, Value>>,
    /// The shared definitions, by their section and name.
    components: BTreeMap<&'static str, Map<String, Value>>,
}

impl Document {
    /// Adds a shared definition, and returns a reference to it.
    pub(super) fn component(&mut self, section: &'static str, name: &str, definition: Value) -> Value {
        self.components.entry(section).or_default().insert(name.to_owned(), definition);
        json!({ "$ref": format!("#/components/{section}/{name}") })
    }

    pub(super) fn schema(&mut self, schema: Schema) -> Value {
        match schema {
            Schema::Named(name) => schemas::reference(name),
            Schema::Derived(derive) => {
                let all = derive();
                for (name, schema) in &all {
                    self.component("schemas", name, json!(schema));
                }
                schemas::reference(&all[0].0)
            }
            Schema::Text => json!({ "type": "string" }),
            Schema::Bytes => json!({ "type": "string", "format": "binary" }),
        }
    }

    pub(super) fn parameter(&mut self, parameter: &Parameter) -> Value {
        let Parameter { name, location, text, values, is_required } = *parameter;
        let location = match location {
            Location::Path => "path",
            Location::Query => "query",
            Location::Header => "header",
        };
        let schema = match values {
            Values::Text(min, None) => json!({ "type": "string", "minLength": min }),
            Values::Text(min, Some(max)) => json!({ "type": "string", "minLength": min, "maxLength": max }),
            Values::Number(min, max) => json!({ "type": "integer", "minimum": min, "maximum": max }),
            Values::Choice(names) => json!({ "type": "string", "enum": names }),
            Values::Pattern(pattern, example) => {
                json!({ "type": "string", "pattern": pattern, "examples": [example] })
            }
        };
        // `If-None-Match` has other values for a write than for a read.
        let variant = if text == IF_ABSENT.text { "-any" } else { "" };
        let definition = json!({ "name": name, "in": location, "description": text, "required": is_required, "schema": schema });
        self.component("parameters", &format!("{location}-{name}{variant}"), definition)
    }

    /// Returns references to these response headers and to `X-Request-Id`, which every response has.
    pub(super) fn headers(&mut self, headers: &[&HeaderSpec]) -> Value {
        let mut references = Map::new();
        for HeaderSpec { name, text, always, kind } in headers.iter().copied().chain([&REQUEST_ID]) {
            let variant = if *always { "" } else { "-optional" };
            let definition = json!({ "description": text, "required": always, "schema": { "type": kind } });
            references.insert(
                (*name).to_owned(),
                self.component("headers", &format!("{name}{variant}"), definition),
            );
        }
        references.into()
    }

    /// Returns the content of an error response (RFC 9457) with one of these kinds, which have this status.
    pub(super) fn problem(&mut self, status: u16, kinds: &[ErrorKind]) -> Value {
        let mut examples = Map::new();
        for &kind in kinds {
            let (_, name, title) = describe(kind);
            let error = Error::of_read(kind, title);
            let example = json!({ "value": Problem::from_error(&error, Some("4f1d2c3b5a697887")) });
            examples.insert(name.to_owned(), self.component("examples", name, example));
        }

        // Generators ignore `dependentSchemas`, so their clients have one type for all errors. With
        // `properties` beside the reference, openapi-generator makes an empty type instead. Every problem has
        // the field `type`, so the constraints always apply.
        let mut schema = self.schema(Schema::of::<Problem<'static>>());
        let types: Vec<_> = kinds.iter().map(|kind| type_of(*kind)).collect();
        let properties = json!({ "type": { "enum": types }, "status": { "enum": [status] } });
        schema["dependentSchemas"] = json!({ "type": { "properties": properties } });
        json!({ "schema": schema, "examples": examples })
    }

    /// Returns the complete document.
    pub(super) fn finish(mut self) -> Value {
        for (name, schema) in schemas::hand_written() {
            self.component("schemas", name, schema);
        }
        self.component("securitySchemes", "bearerAuth", json!({ "type": "http", "scheme": "bearer" }));
        let tags: Vec<_> =
            TAGS.iter().map(|(name, text, _)| json!({ "name": name, "description": text })).collect();

        let mut document = json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Quorate",
                "version": VERSION,
                "description": ABOUT,
                "license": { "name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0" },
            },
            "servers": [{ "url": "/" }],
            // No token is needed unless authentication is on.
            "security": [{}, { "bearerAuth": [] }],
            "tags": tags,
            "paths": self.paths,
            "components": self.components,
        });
        generator_hints::add(&mut document);
        document
    }
}
