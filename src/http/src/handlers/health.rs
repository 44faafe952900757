//! `/livez` and `/readyz`, for load balancers and supervisors. The node answers both without a quorum.

use crate::problem::{ApiError, ApiResult};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;

use crate::response::json;
use crate::query::Query;
use crate::{App, Before};
use crate::middleware::auth;
use quorate_common::error::{Error, ErrorKind};
use quorate_util::outcome::Outcome;
use quorate_common::api_types::{ReadyCheck, ReadyView};

/// `GET /livez`: answers as long as the runtime works.
pub(crate) async fn livez() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], "ok\n")
}

/// `GET /readyz`: answers 200 or 503, and with `?verbose` every check.
pub(crate) async fn readyz(State(app): State<App>, request: Request) -> ApiResult {
    let verbose = Query::parse(request.uri().query(), &["verbose"])?.flag("verbose")?;
    let may_see = auth::may_see_health(&app.node, request.extensions());
    match (verbose, may_see) {
        (true, Err(error)) => Err(error.into()),
        (false, Err(_)) => readiness(false, &without_details(app.node.ready())),
        (_, Ok(())) => readiness(verbose, &app.node.ready()),
    }
}

/// Removes the details for callers without a token. They learn whether the node is ready, but not why.
fn without_details(view: ReadyView) -> ReadyView {
    let detail = || "details need a token".to_owned();
    let check = |ready| ReadyCheck { name: "ready".to_owned(), ok: ready, detail: detail() };
    ReadyView { ready: view.ready, checks: vec![check(view.ready)] }
}

/// `GET /readyz` while the node starts: answers 503 and the progress of the start.
pub(crate) async fn readyz_before(State(before): State<Before>, request: Request) -> ApiResult {
    let verbose = Query::parse(request.uri().query(), &["verbose"])?.flag("verbose")?;
    readiness(verbose, &before.starting.ready())
}

/// Refuses all other requests while the node starts.
pub(crate) async fn starting(State(before): State<Before>) -> ApiError {
    let view = before.starting.ready();
    Error { outcome: Some(Outcome::NotApplied), ..not_ready(&view) }.into()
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
    fn the_problem_names_what_failed() {
        let check = |name: &str, ok| ReadyCheck { name: name.into(), ok, detail: format!("{name} detail") };
        let checks = vec![check("member", true), check("leaders", false), check("disk", false)];
        let error = not_ready(&ReadyView { ready: false, checks });
        assert_eq!(error.detail, "leaders: leaders detail; disk: disk detail");
    }
}
