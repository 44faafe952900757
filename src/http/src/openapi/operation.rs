//! Renders a route as an OpenAPI operation.

use std::collections::BTreeMap;

use quorate_api::error::ErrorKind;
use serde_json::{Map, Value, json};

use super::document::Document;
use crate::problem::describe;
use crate::route::headers::{CURRENT_ETAG, FILL, HeaderSpec, IDEMPOTENCY_HEADERS, RETRY_AFTER};
use crate::route::parameters::{IDEMPOTENCY_KEY, KEY, PATH_PARAMETERS, REQUEST_ID};
use crate::route::{HttpRoute, RouteAccess};

const PROBLEM_JSON: &str = "application/problem+json";
/// Errors that the authentication and CSRF checks can return before the handler runs.
const AUTH_ERRORS: &[ErrorKind] =
    &[ErrorKind::Unauthenticated, ErrorKind::Forbidden, ErrorKind::Misdirected, ErrorKind::RateLimited];

/// Adds the operations of a route to the document.
pub(super) fn add(document: &mut Document, route: &HttpRoute) {
    let method = route.method.as_str().to_lowercase();
    for (method, name) in [(method.as_str(), route.description.name), ("head", route.description.head)] {
        let Some((id, summary)) = name else { continue };
        let mut operation = json!({
            "tags": [route.description.tag], "operationId": id, "summary": summary,
            "parameters": parameters(document, route), "responses": responses(document, route, method != "head"),
        });
        if let Some(details) = route.description.details {
            operation["description"] = details.into();
        }
        if let Some((media_type, schema)) = route.description.body {
            let mut content = json!({ "schema": document.schema(schema) });
            if let Some(example) = route.description.example {
                content["example"] = serde_json::from_str(example).unwrap();
            }
            operation["requestBody"] =
                json!({ "required": route.description.requires_body, "content": { media_type: content } });
        }

        // axum writes a wildcard as `{*key}`, and OpenAPI as `{key}`.
        document.paths.entry(route.path.replace("{*", "{")).or_default().insert(method.to_owned(), operation);
    }
}

fn parameters(document: &mut Document, route: &HttpRoute) -> Value {
    let of_path = route.path.split('{').skip(1).map(|part| {
        let name = part.trim_start_matches('*').split('}').next().unwrap();
        let known = PATH_PARAMETERS.iter().find(|parameter| parameter.name == name);
        known.unwrap_or_else(|| panic!("{route:?}: {name} is not described"))
    });

    // OpenAPI cannot express that the header `X-Quorate-Key` replaces a path parameter, so it is left out.
    let others = route.parameters.iter().copied().filter(|parameter| parameter.name != KEY.name);
    of_path.chain(others).chain([&REQUEST_ID]).map(|parameter| document.parameter(parameter)).collect()
}

fn responses(document: &mut Document, route: &HttpRoute, has_content: bool) -> Map<String, Value> {
    // Routes share the definitions of their error responses by name. With an idempotency key, those
    // responses have additional headers, so they need another name.
    let takes_key = route.accepts_header(IDEMPOTENCY_KEY.name);
    let (common_headers, variant) =
        if takes_key { (IDEMPOTENCY_HEADERS, "-idempotent") } else { (&[][..], "") };

    let mut responses = Map::new();
    for spec in &route.description.responses {
        let headers = document.headers(&[spec.headers, common_headers].concat());
        let mut response = json!({ "description": spec.text, "headers": headers });
        for &(media_type, schema) in spec.content.iter().filter(|_| has_content) {
            response["content"][media_type] = json!({ "schema": document.schema(schema) });
        }
        for &(to, parameters) in route.description.links.iter().filter(|_| matches!(spec.status, 200..=202)) {
            let parameters: Value = serde_json::from_str(parameters).unwrap();
            response["links"][to] = json!({ "operationId": to, "parameters": parameters });
        }
        responses.insert(spec.status.to_string(), response);
    }
    for (status, kinds) in errors_by_status(route) {
        if let Some(response) = responses.get_mut(&status.to_string()) {
            response["content"][PROBLEM_JSON] = document.problem(status, &kinds);
            continue;
        }
        let titles: Vec<_> = kinds.iter().map(|kind| describe(*kind).2).collect();
        let headers = document.headers(&[error_headers(status), common_headers].concat());
        let mut response = json!({ "description": titles.join("; "), "headers": headers });
        if has_content {
            response["content"][PROBLEM_JSON] = document.problem(status, &kinds);
            let names: Vec<_> = kinds.iter().map(|kind| describe(*kind).1).collect();
            response =
                document.component("responses", &format!("{status}-{}{variant}", names.join(".")), response);
        }
        responses.insert(status.to_string(), response);
    }
    // The HTTP parser sends these before routing, so they have neither a body nor a request id.
    responses.insert("414".into(), json!({ "description": "The URL is too long" }));
    responses.insert("431".into(), json!({ "description": "The URL and the headers are too large" }));
    responses
}

fn errors_by_status(route: &HttpRoute) -> BTreeMap<u16, Vec<ErrorKind>> {
    let mut kinds = route.description.errors.clone();
    if route.access != RouteAccess::Open {
        kinds.extend(AUTH_ERRORS);
    }
    kinds.sort_by_key(|kind| describe(*kind).1);
    kinds.dedup();
    let mut by_status = BTreeMap::<u16, Vec<ErrorKind>>::new();
    for kind in kinds {
        by_status.entry(describe(kind).0.as_u16()).or_default().push(kind);
    }
    by_status
}

/// Returns the headers of an error response. A 404 for a missing key may grant a fill lease, the right to
/// fetch it.
fn error_headers(status: u16) -> &'static [&'static HeaderSpec] {
    match status {
        404 => &[&FILL],
        412 => &[&CURRENT_ETAG],
        429 | 503 => &[&RETRY_AFTER],
        _ => &[],
    }
}
