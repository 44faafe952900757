//! Liveness (`/livez`) and readiness (`/readyz`) probes for load balancers and supervisors. Neither needs a
//! quorum to respond.

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use quorate_cluster::Starting;
use quorate_common::api_types::{ReadyCheck, ReadyView};
use quorate_common::error::{Error, ErrorKind};
use quorate_node::errors::nothing_written;

use crate::AppState;
use crate::middleware::auth;
use crate::problem::{ApiError, ApiResult};
use crate::query_string::Query;
use crate::response::json;

/// `GET /livez`: succeeds as long as the runtime is responsive.
pub(crate) async fn livez() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], "ok\n")
}

/// `GET /readyz`: returns 200 or 503, and with `?verbose` the result of every check.
pub(crate) async fn readyz(State(app): State<AppState>, request: Request) -> ApiResult {
    let verbose = Query::parse(request.uri().query())?.flag("verbose")?;
    let may_see = auth::authorize_health_details(request.extensions());
    match (verbose, may_see) {
        (true, Err(error)) => Err(error.into()),
        (false, Err(_)) => readiness(false, &without_details(app.node.status().ready())),
        (_, Ok(())) => readiness(verbose, &app.node.status().ready()),
    }
}

/// Hides the individual checks from unauthorised callers, which learn only whether the node is ready.
fn without_details(view: ReadyView) -> ReadyView {
    let detail = || "the individual readiness checks are only shown to authorized callers".to_owned();
    let check = |ready| ReadyCheck { name: "ready".to_owned(), ok: ready, detail: detail() };
    ReadyView { ready: view.ready, checks: vec![check(view.ready)] }
}

/// `GET /readyz` during startup: returns 503 and the startup progress.
pub(crate) async fn readyz_starting(State(starting): State<Starting>, request: Request) -> ApiResult {
    let verbose = Query::parse(request.uri().query())?.flag("verbose")?;
    readiness(verbose, &starting.ready())
}

/// Rejects a request to any endpoint that is unavailable while the node is starting.
pub(crate) async fn starting(State(starting): State<Starting>) -> ApiError {
    nothing_written(not_ready(&starting.ready())).into()
}

fn readiness(verbose: bool, view: &ReadyView) -> ApiResult {
    match (verbose, view.ready) {
        (true, true) => Ok((StatusCode::OK, json(view)?).into_response()),
        (true, false) => Ok((StatusCode::SERVICE_UNAVAILABLE, json(view)?).into_response()),
        (false, true) => {
            Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], "ready\n").into_response())
        }
        (false, false) => Err(not_ready(view).into()),
    }
}

fn not_ready(view: &ReadyView) -> Error {
    let failed = view.checks.iter().filter(|check| !check.ok);
    let failed: Vec<_> = failed.map(|check| format!("{}: {}", check.name, check.detail)).collect();
    Error::of_read(ErrorKind::NotReady, failed.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_ready_error_lists_failed_checks() {
        let check = |name: &str, ok| ReadyCheck { name: name.into(), ok, detail: format!("{name} detail") };
        let checks = vec![check("joined", true), check("leaders", false), check("disk", false)];
        let error = not_ready(&ReadyView { ready: false, checks });
        assert_eq!(error.detail, "leaders: leaders detail; disk: disk detail");
    }
}
