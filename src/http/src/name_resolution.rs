//! Runs a handler again if it has resolved the name of a namespace in old metadata
//! (`docs/design/metadata.md`). The handler then also authorises the request again.

use std::pin::pin;

use axum::body::Body;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use quorate_node::NameResolution;

use crate::AppState;
use crate::problem::{ApiError, ApiResult};
use crate::query_string::Query;

/// An `async fn` that only borrows its request. [`request_body::read`](crate::request_body::read) leaves the
/// body readable.
pub(crate) trait Repeatable<'a>: Fn(&'a AppState, &'a Parts, &'a mut Body) -> Self::Attempt {
    type Attempt: Future<Output = ApiResult> + Send;
}

impl<'a, F, A> Repeatable<'a> for F
where
    F: Fn(&'a AppState, &'a Parts, &'a mut Body) -> A,
    A: Future<Output = ApiResult> + Send,
{
    type Attempt = A;
}

/// The handler of a request that names a namespace. It must have no effect outside a deleted namespace if it
/// fails with `unknown-namespace` or `forbidden`.
#[derive(Clone, Copy)]
pub(crate) struct Namespaced<F>(pub(crate) F);

impl<F> Handler<(), AppState> for Namespaced<F>
where
    F: for<'a> Repeatable<'a> + Copy + Send + Sync + 'static,
{
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, app: AppState) -> Self::Future {
        Box::pin(async move {
            let (parts, mut body) = request.into_parts();
            let mut resolution = app.node.namespaces().resolution();
            loop {
                let error = match resolution.attempt(pin!(self.0(&app, &parts, &mut body))).await {
                    Ok(response) => return response,
                    Err(error) => error,
                };
                if let Err(error) = retry_or_fail(&app, &parts, &mut resolution, error).await {
                    return error.into_response();
                }
            }
        })
    }
}

/// Returns the error for the client, unless another attempt may succeed.
async fn retry_or_fail(
    app: &AppState,
    parts: &Parts,
    resolution: &mut NameResolution<'_>,
    error: ApiError,
) -> Result<(), ApiError> {
    if !NameResolution::may_cause(&error.0) {
        return Err(error);
    }
    let deadline = Query::parse(parts.uri.query())?.deadline(app.node.request_timeout())?;
    if resolution.should_retry(&error.0, deadline).await? { Ok(()) } else { Err(error) }
}
