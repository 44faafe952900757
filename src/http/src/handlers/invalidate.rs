//! `POST /v1/invalidate`: everything under a prefix or with one of these tags disappears at once.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use bytes::Bytes;
use quorate_state::command::{Invalidation, Tags};
use quorate_base::limits::KEY_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::response::json;
use crate::fields::given;
use crate::query::Query;
use crate::{App, body};
use crate::middleware::auth;
use quorate_net::auth::Verb;
use quorate_common::error::{Error, ErrorKind};

/// The body of the request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct InvalidateBody {
    /// The namespace.
    #[serde(default = "default_namespace")]
    ns: String,
    /// The values with one of these tags disappear.
    #[serde(default)]
    tags: Vec<String>,
    /// The keys that begin so disappear. An empty prefix is that of the whole namespace.
    #[serde(default, deserialize_with = "given")]
    prefix: Option<String>,
}

fn default_namespace() -> String {
    "default".to_owned()
}

/// The answer.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct InvalidatedBody {
    /// Always true: nobody reads what was there any more.
    invalidated: bool,
}

/// Carries it out.
pub(crate) async fn post(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let deadline = Query::parse(parts.uri.query(), &["timeout"])?.deadline()?;
    let caller = auth::caller(&app.node, &parts.extensions)?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let InvalidateBody { ns, tags, prefix } = body::object(&text)?;
    let namespace = app.node.namespace(&ns)?;
    if tags.is_empty() && prefix.is_none() {
        let detail = "name tags, or a prefix; an empty prefix is that of the whole namespace";
        return Err(Error::not_applied(ErrorKind::BadRequest, detail).into());
    }
    if prefix.as_ref().is_some_and(|prefix| prefix.len() > KEY_BYTES_MAX) {
        return Err(invalid(format!("no key is longer than {KEY_BYTES_MAX} bytes")).into());
    }
    // Any key may have the tag.
    let covered = if tags.is_empty() { prefix.as_deref().unwrap_or_default() } else { "" };
    caller.keys(Verb::Write, namespace, covered.as_bytes())?;
    let tags = Tags::of(&tags).map_err(|error| invalid(error.to_string()))?;
    let tags = tags.iter().map(|tag| Invalidation::Tag(namespace, Bytes::copy_from_slice(tag)));
    let prefix = prefix.map(|prefix| Invalidation::Prefix(namespace, prefix.into()));
    app.node.invalidate(tags.chain(prefix).collect(), deadline).await?;
    Ok(json(&InvalidatedBody { invalidated: true })?.into_response())
}

fn invalid(detail: String) -> Error {
    Error::not_applied(ErrorKind::InvalidValue, detail)
}
