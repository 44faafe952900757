//! A builder for one OpenAPI operation: its parameters, request body, responses and errors.

use std::collections::BTreeMap;

use quorate_common::error::ErrorKind;
use serde_json::{Map, Value, json};

use super::document::Document;
use super::headers::{self, HeaderSpec};
use super::parameters::{self, Parameter};
use super::problems;
use crate::problem;

/// The description of one method of one path.
#[derive(Debug, Clone)]
pub(super) struct OperationSpec {
    tag: &'static str,
    id: &'static str,
    summary: &'static str,
    description: &'static str,
    parameters: Vec<&'static Parameter>,
    body: Option<Value>,
    responses: BTreeMap<u16, Value>,
    kinds: Vec<ErrorKind>,
    /// Whether the operation requires a token when authentication is enabled.
    requires_auth: bool,
}

impl OperationSpec {
    /// Creates an operation from its tag, its unique id and a short summary.
    pub(super) fn new(tag: &'static str, id: &'static str, summary: &'static str) -> Self {
        let parameters = Vec::new();
        let kinds = Vec::new();
        let responses = BTreeMap::new();
        Self {
            tag,
            id,
            summary,
            description: "",
            parameters,
            body: None,
            responses,
            kinds,
            requires_auth: true,
        }
    }

    /// Adds a longer description.
    pub(super) fn description(self, description: &'static str) -> Self {
        Self { description, ..self }
    }

    /// Marks the operation as never requiring a token.
    pub(super) fn public(self) -> Self {
        Self { requires_auth: false, ..self }
    }

    /// Adds query and header parameters.
    pub(super) fn params(mut self, parameters: &[&'static Parameter]) -> Self {
        self.parameters.extend(parameters);
        self
    }

    /// Sets a required JSON request body.
    pub(super) fn json_body(self, schema: Value, example: Value) -> Self {
        let content = json!({ "application/json": { "schema": schema, "example": example } });
        self.required_body(content)
    }

    /// Sets a required request body, given as a map of media types.
    fn required_body(self, content: Value) -> Self {
        Self { body: Some(json!({ "required": true, "content": content })), ..self }
    }

    /// Sets an optional request body, given as a map of media types.
    pub(super) fn optional_body(self, content: Value) -> Self {
        Self { body: Some(json!({ "content": content })), ..self }
    }

    /// Adds a response with a JSON body.
    pub(super) fn json_response(
        self,
        status: u16,
        text: &str,
        headers: &[&'static HeaderSpec],
        schema: Value,
    ) -> Self {
        self.response(status, text, headers, json!({ "application/json": { "schema": schema } }))
    }

    /// Adds a response, given as a map of media types, or `null` if it has no body.
    pub(super) fn response(
        mut self,
        status: u16,
        text: &str,
        headers: &[&'static HeaderSpec],
        content: Value,
    ) -> Self {
        let mut response = json!({ "description": text, "headers": headers::references(headers) });
        if !content.is_null() {
            response["content"] = content;
        }
        self.responses.insert(status, response);
        self
    }

    /// Adds an OpenAPI link from a response to the follow-up operation `to`, with the sources of its
    /// parameters.
    pub(super) fn link(mut self, status: u16, to: &str, parameters: Value) -> Self {
        if let Some(response) = self.responses.get_mut(&status) {
            response["links"][to] = json!({ "operationId": to, "parameters": parameters });
        }
        self
    }

    /// Adds errors that the operation can return.
    pub(super) fn errors(mut self, kinds: &[ErrorKind]) -> Self {
        self.kinds.extend(kinds);
        self
    }

    /// Derives the `HEAD` operation from a `GET` by removing the response bodies.
    pub(super) fn head(mut self, id: &'static str, summary: &'static str) -> Self {
        for response in self.responses.values_mut() {
            response.as_object_mut().map(|fields| fields.remove("content"));
        }
        for (status, kinds) in by_status(&self.all_kinds()) {
            let headers = headers::references(headers::for_error_status(status));
            let text = format!("As for GET: {}", kinds.iter().map(name).collect::<Vec<_>>().join(", "));
            self.responses.insert(status, json!({ "description": text, "headers": headers }));
        }
        Self { id, summary, kinds: Vec::new(), requires_auth: false, ..self }
    }

    /// Returns all error kinds, including those of the authentication middleware.
    fn all_kinds(&self) -> Vec<ErrorKind> {
        let guard = if self.requires_auth { problems::AUTH_ERRORS } else { &[] };
        self.kinds.iter().chain(guard).copied().collect()
    }

    /// Renders the operation as an OpenAPI Operation Object.
    pub(super) fn describe(&self, document: &mut Document, path: &str) -> Value {
        let mut responses: Map<String, Value> =
            self.responses.iter().map(|(status, response)| (status.to_string(), response.clone())).collect();
        let kinds = self.all_kinds();
        document.add_examples(&kinds);
        for (status, kinds) in by_status(&kinds) {
            match responses.get_mut(&status.to_string()) {
                Some(known) => known["content"][problems::MEDIA_TYPE] = problems::content(status, &kinds),
                None => drop(responses.insert(status.to_string(), document.problems(status, &kinds))),
            }
        }
        // The HTTP parser sends these before routing, so they have neither a body nor a request id.
        responses.insert("414".into(), json!({ "description": "The URL is too long" }));
        responses.insert("431".into(), json!({ "description": "The URL and the headers are too large" }));
        let parameters = parameters::references(path, &self.parameters);
        let mut described = json!({
            "tags": [self.tag], "operationId": self.id, "summary": self.summary,
            "parameters": parameters, "responses": responses,
        });
        if !self.description.is_empty() {
            described["description"] = self.description.into();
        }
        if let Some(body) = &self.body {
            described["requestBody"] = body.clone();
        }
        described
    }
}

fn by_status(kinds: &[ErrorKind]) -> BTreeMap<u16, Vec<ErrorKind>> {
    let mut found = BTreeMap::<u16, Vec<ErrorKind>>::new();
    for &kind in kinds {
        let same = found.entry(problem::describe(kind).0.as_u16()).or_default();
        if !same.contains(&kind) {
            same.push(kind);
        }
    }
    found
}

fn name(kind: &ErrorKind) -> &'static str {
    problem::describe(*kind).1
}
