//! `POST /v1/invalidate`: invalidates all keys with a prefix or with one of a set of tags. A tag is a label
//! that a client has stored with a value.

use axum::extract::State;
use quorate_api::error::ErrorKind::{DiskFull, InvalidValue, UnknownNamespace};
use quorate_auth::KeyAccess;
use quorate_node::errors::invalid_value;
use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_state::command::Invalidation;
use serde::{Deserialize, Serialize};

use crate::AppState;
use crate::audit::RequestAudit;
use crate::extract::{DataRequest, RequestBody};
use crate::problem::{ApiResult, bad_request, in_namespace};
use crate::response::json;
use crate::route::{HttpRoute, RouteAccess};
use crate::write_request::non_null;

/// The request body of `POST /v1/invalidate`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct InvalidateBody {
    /// The namespace in which to invalidate keys.
    #[serde(default = "default_namespace")]
    ns: String,
    /// Invalidate the values that have any of these tags.
    #[serde(default)]
    tags: Vec<String>,
    /// Invalidate the keys with this prefix. An empty prefix matches the whole namespace.
    #[serde(default, deserialize_with = "non_null")]
    prefix: Option<String>,
}

fn default_namespace() -> String {
    "default".to_owned()
}

/// The result of an invalidation.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct InvalidatedBody {
    /// Always true: the invalidated values can no longer be read.
    invalidated: bool,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::post("/v1/invalidate", RouteAccess::Keys, invalidate)
            .named("invalidate", "Invalidate all keys with a tag or a prefix")
            .details(
                "The time taken does not depend on the number of keys. Once the response is sent, no read \
                 returns an invalidated value.",
            )
            .json_body("InvalidateBody", r#"{"tags": ["team:7"]}"#)
            .returns::<InvalidatedBody>("The keys were invalidated")
            .errors(&[UnknownNamespace, InvalidValue, DiskFull]),
    ]
}

async fn invalidate(
    State(app): State<AppState>,
    DataRequest { caller, deadline, requesters, .. }: DataRequest,
    audit: RequestAudit,
    body: RequestBody,
) -> ApiResult {
    let InvalidateBody { ns, tags, prefix } = body.object(&app).await?;
    if prefix.as_deref() == Some("") {
        audit.select();
        audit.name("ns", &ns);
    }

    let namespace = app.node.namespace(&ns, &requesters)?;
    if tags.is_empty() && prefix.is_none() {
        let detail =
            "invalidation requires the field `tags` or `prefix`; an empty prefix matches the whole namespace";
        return Err(bad_request(detail).into());
    }
    if prefix.as_ref().is_some_and(|prefix| prefix.len() > KEY_BYTES_MAX) {
        return Err(invalid_value(format!("prefix too long: the limit is {KEY_BYTES_MAX} bytes")).into());
    }
    // A tag can match any key, so it requires write permission on the whole namespace.
    let covered = if tags.is_empty() { prefix.as_deref().unwrap_or_default() } else { "" };
    caller
        .check_prefix("cache.invalidate", KeyAccess::WRITE, namespace, covered.as_bytes())
        .map_err(in_namespace(&ns))?;

    // An empty prefix empties the namespace, so it also requires the permission for `FLUSHDB`.
    if prefix.as_deref() == Some("") {
        caller.check_prefix("flushdb", KeyAccess::WRITE, namespace, b"").map_err(in_namespace(&ns))?;
    }

    let mut all =
        Invalidation::of_tags(namespace, &tags).map_err(|error| invalid_value(error.to_string()))?;
    all.extend(prefix.map(|prefix| Invalidation::Prefix(namespace, prefix.into())));
    app.node.invalidate(all, requesters.until(deadline)).await?;
    json(&InvalidatedBody { invalidated: true })
}
