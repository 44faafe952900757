//! `/v1/log`: shows the filter of this node's log, and changes it while the node runs. Each node has its own
//! filter, and nothing is forwarded. A restart returns to the configured filter.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use serde::{Deserialize, Serialize};

use crate::response::json;
use super::operations::Admin;
use crate::{App, body};
use quorate_common::error::{Error, ErrorKind};
use quorate_common::limits::LOG_FILTER_BODY_BYTES_MAX;
use quorate_common::trace::log_filter;
use quorate_common::trace::log_filter::LevelError;

/// The filter in use; also the body of `PUT`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LogView {
    filter: String,
}

/// The answer to `PUT`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Changed {
    filter: String,
    before: String,
}

/// `GET /v1/log`.
pub(crate) async fn show(request: Request) -> ApiResult {
    Admin::parse(request.uri(), &[])?;
    let filter = log_filter::filter().map_err(refused)?;
    Ok(json(&LogView { filter })?.into_response())
}

/// `PUT /v1/log`.
pub(crate) async fn change(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let admin = Admin::parse(&parts.uri, &[])?;
    let text = body::read_json(&parts.headers, body, LOG_FILTER_BODY_BYTES_MAX, admin.deadline).await?;
    let LogView { filter } = body::object(&text)?;
    let before = log_filter::set(&filter).map_err(refused)?;
    tracing::warn!(node = app.node.id(), filter, before, "the log's filter was changed");
    Ok(json(&Changed { filter: log_filter::filter().map_err(refused)?, before })?.into_response())
}

fn refused(error: LevelError) -> Error {
    let kind = match error {
        LevelError::NoLog => ErrorKind::NotReady,
        LevelError::Invalid(_) => ErrorKind::InvalidValue,
    };
    Error::not_applied(kind, error.to_string())
}
