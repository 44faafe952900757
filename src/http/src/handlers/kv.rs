//! `/v1/kv/{ns}/{key}`: reading and writing entries as JSON.

use axum::extract::State;
use quorate_api::error::ErrorKind::{Miss, NotANumber};
use quorate_primitives::blocking;

use crate::extract::RequestBody;
use crate::key_request::{KeyRead, KeyWrite, ReadOutcome, read_key};
use crate::problem::ApiResult;
use crate::response::{ResponseMeta, hit_headers};
use crate::route::HttpRoute;
use crate::route::RouteAccess::Keys;
use crate::route::headers::{GROUP_HEADERS, HIT_HEADERS, WRITTEN_HEADERS};
use crate::write_request::{OperationFields, WriteOperation};
use crate::{AppState, response};

pub(super) fn routes() -> Vec<HttpRoute> {
    const PATH: &str = "/v1/kv/{ns}/{*key}";

    // The parameters of the OpenAPI links from `PUT` to the other operations on the same key.
    const SAME_KEY: &str = r#"{"ns": "$request.path.ns", "key": "$request.path.key"}"#;

    vec![
        HttpRoute::get(PATH, Keys, get)
            .named("getEntry", "Read an entry")
            .head("headEntry", "Read an entry's headers")
            .json_response(200, "The entry", HIT_HEADERS, "Entry"),
        HttpRoute::put(PATH, Keys, put)
            .named("setEntry", "Set an entry")
            .details(
                "With `absent`, the key is deleted and recorded as missing at the origin (negative caching), \
                 which is reported to reads with `fill`.",
            )
            .json_body("SetBody", r#"{"value": {"name": "Ann"}, "ttl_ms": 30000, "tags": ["team:7"]}"#)
            .response(204, "The key was recorded as absent", GROUP_HEADERS, &[])
            .link("getEntry", SAME_KEY)
            .link("headEntry", SAME_KEY)
            .link("getBytes", SAME_KEY)
            .link("patchEntry", SAME_KEY)
            .link("deleteEntry", SAME_KEY),
        HttpRoute::patch(PATH, Keys, patch)
            .named("patchEntry", "Change an entry: incr, append, touch, persist")
            .json_body("PatchBody", r#"{"op": "incr", "by": 5, "init": 0}"#)
            .json_response(200, "The entry was modified", WRITTEN_HEADERS, "Written")
            .response(204, "The fill lease was renewed", GROUP_HEADERS, &[])
            .errors(&[Miss, NotANumber]),
        delete_route(PATH, "deleteEntry"),
    ]
}

pub(super) fn delete_route(path: &'static str, id: &'static str) -> HttpRoute {
    HttpRoute::delete(path, Keys, delete)
        .named(id, "Delete an entry; succeeds even if it does not exist")
        .json_response(200, "The entry no longer exists", GROUP_HEADERS, "Deleted")
        .response(204, "The fill lease was released", GROUP_HEADERS, &[])
}

async fn get(State(app): State<AppState>, read: KeyRead) -> ApiResult {
    let (target, found, lease) = match read_key(&app, read).await? {
        ReadOutcome::Entry(target, found, lease) => (target, found, lease),
        ReadOutcome::Response(response) => return Ok(response),
    };
    blocking::compute_if(response::is_heavy(&found.entry), move || -> ApiResult {
        let response = response::from_read(&target, &ResponseMeta::from_read(&found), found.entry.as_ref())?;
        let headers = found.entry.as_ref().map(|entry| hit_headers(&found, entry, lease));
        response.with_headers(headers.unwrap_or_default())
    })
    .await
}

async fn put(State(app): State<AppState>, write: KeyWrite, body: RequestBody) -> ApiResult {
    let text = body.json_text(app.value_body_bytes_max()).await?;
    let fields = OperationFields::parse_put(&text)?;
    if let Some((ttl_ms, tags)) = fields.absent()? {
        return write.write_absent(&app, ttl_ms, tags).await;
    }
    fields.allow_only(&["value", "value_b64", "content_type", "ttl_ms", "keep_ttl", "tags"])?;
    write.write(&app, fields.set(app.value_bytes_max())?).await
}

async fn patch(State(app): State<AppState>, write: KeyWrite, body: RequestBody) -> ApiResult {
    let text = body.json_text(app.value_body_bytes_max()).await?;
    let operation = OperationFields::parse(&text)?.patch(app.value_bytes_max())?;
    write.write(&app, operation).await
}

async fn delete(State(app): State<AppState>, write: KeyWrite) -> ApiResult {
    write.write(&app, WriteOperation::Delete).await
}
