//! Assembles the OpenAPI document from its paths and their shared components.

use std::collections::BTreeMap;

use quorate_common::error::ErrorKind;
use quorate_node::VERSION;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::operation_builder::OperationSpec;
use super::{headers, parameters, paths, problems, schemas};

/// The introduction of the OpenAPI document.
const ABOUT: &str = "A strongly consistent, Raft-replicated, sharded cache.\n\nAny node accepts any request and forwards \
     it to the leader of the key's group. Every failed write reports an `outcome`: `not_applied` (it did \
     not take effect and never will) or `unknown` (it may have taken effect, or still may, at most once). \
     HEAD is supported wherever GET is. Unknown query parameters and fields are rejected. Keys are \
     percent-encoded, may contain `/` and are never normalised.";

/// An OpenAPI document under construction.
#[derive(Debug, Default)]
pub(super) struct Document {
    paths: BTreeMap<&'static str, Map<String, Value>>,
    schemas: BTreeMap<String, Value>,
    responses: BTreeMap<String, Value>,
    examples: BTreeMap<String, Value>,
}

impl Document {
    /// Adds the description of one method of one path. Path parameters are taken from the path.
    ///
    /// # Panics
    /// Panics if this method of the path is already described.
    pub(super) fn add(&mut self, method: &str, path: &'static str, operation: OperationSpec) {
        let described = operation.describe(self, path);
        let known = self.paths.entry(path).or_default().insert(method.to_owned(), described);
        assert!(known.is_none(), "{method} {path} is described twice");
    }

    /// Adds the schema of a type and all schemas it refers to. Returns a reference to it.
    pub(super) fn schema<T: ToSchema>(&mut self) -> Value {
        let mut all = vec![(T::name().into_owned(), T::schema())];
        T::schemas(&mut all);
        for (name, schema) in all {
            let schema = serde_json::to_value(schema).expect("a schema is JSON");
            self.schemas.entry(name).or_insert(schema);
        }
        schemas::reference(&T::name())
    }

    /// Adds the OpenAPI response for the errors of one HTTP status. Returns a reference to it.
    pub(super) fn problems(&mut self, status: u16, kinds: &[ErrorKind]) -> Value {
        let (name, response) = problems::response(status, kinds);
        let reference = json!({ "$ref": format!("#/components/responses/{name}") });
        self.responses.entry(name).or_insert(response);
        reference
    }

    /// Adds an example error response to the OpenAPI document for each of `kinds`.
    pub(super) fn add_examples(&mut self, kinds: &[ErrorKind]) {
        self.examples.extend(kinds.iter().map(|kind| problems::example(*kind)));
    }

    /// Returns the complete document.
    pub(super) fn finish(mut self) -> Value {
        self.schema::<crate::problem::Problem<'static>>();
        for (name, schema) in schemas::hand_written() {
            self.schemas.insert(name.to_owned(), schema);
        }
        json!({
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
            "tags": tags(),
            "paths": self.paths,
            "components": {
                "schemas": self.schemas,
                "responses": self.responses,
                "parameters": parameters::all(),
                "headers": headers::all(),
                "examples": self.examples,
                "securitySchemes": { "bearerAuth": { "type": "http", "scheme": "bearer" } },
            },
        })
    }
}

fn tags() -> Value {
    let tags = paths::TAGS.iter().map(|(name, text)| json!({ "name": name, "description": text }));
    tags.collect()
}
