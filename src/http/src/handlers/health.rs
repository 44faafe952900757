//! Liveness (`/livez`) and readiness (`/readyz`) probes for load balancers and supervisors. Neither needs a
//! quorum to respond.

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use axum::routing::get;
use quorate_api::error::{Error, ErrorKind};
use quorate_api::types::{ReadyCheck, ReadyView};
use quorate_auth::{Denied, Right};
use quorate_cluster::Starting;
use quorate_node::errors::nothing_written;

use crate::AppState;
use crate::extract::Admitted;
use crate::middleware::cluster_id;
use crate::problem::{ApiError, ApiResult};
use crate::query_string::Query;
use crate::response::json;
use crate::route::headers::{CLUSTER_ID, CLUSTER_TIME};
use crate::route::parameters::VERBOSE;
use crate::route::{HttpRoute, JSON, RouteAccess, Schema};

pub(super) fn routes() -> Vec<HttpRoute> {
    let text = ("text/plain", Schema::Text);
    let checks = (JSON, Schema::of::<ReadyView>());
    vec![
        HttpRoute::get("/livez", RouteAccess::Open, livez)
            .while_starting(get(livez))
            .named("live", "Liveness probe; needs no quorum")
            .response(200, "The process is alive", &[], &[text]),
        HttpRoute::get("/readyz", RouteAccess::Health, readyz)
            .while_starting(get(readyz_starting))
            .named("ready", "Readiness probe")
            .details(
                "The node is ready if each of its groups has a leader, its replicas have caught up, and its \
                      disk is writable.",
            )
            .params(&[&VERBOSE])
            .response(200, "The node is ready", &[&CLUSTER_ID, &CLUSTER_TIME], &[text, checks])
            .response(503, "The node is not ready", &[&CLUSTER_ID, &CLUSTER_TIME], &[checks])
            .errors(&[ErrorKind::BadRequest, ErrorKind::NotReady]),
    ]
}

/// Succeeds as long as the runtime is responsive.
async fn livez() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], "ok\n")
}

async fn readyz(State(app): State<AppState>, Admitted { caller, query, .. }: Admitted) -> ApiResult {
    let verbose = query.flag("verbose")?;
    let may_see = match caller {
        Some(caller) => caller.check_right(Right::Admin).or_else(|_| caller.check_right(Right::Metrics)),
        None => Err(Denied::Missing),
    };

    let readiness = match (verbose, may_see) {
        (true, Err(error)) => return Err(error.into()),
        (false, Err(_)) => readiness(false, &without_details(app.node.status().ready())),
        (_, Ok(())) => readiness(verbose, &app.node.status().ready()),
    };

    // These headers give the cluster id, and the cluster time. A node that is not ready may still serve some
    // keys, so its response has them too.
    let mut response = readiness.into_response();
    cluster_id::add(&app.node, &mut response);
    crate::idempotency::add_cluster_time(&app.node, &mut response);
    Ok(response)
}

/// Hides the individual checks from unauthorised callers, which learn only whether the node is ready.
fn without_details(view: ReadyView) -> ReadyView {
    let detail = || "the individual readiness checks are only shown to authorized callers".to_owned();
    let check = |ready| ReadyCheck { name: "ready".to_owned(), ok: ready, detail: detail() };
    ReadyView { ready: view.ready, checks: vec![check(view.ready)] }
}

/// `GET /readyz` during startup: returns 503 and the startup progress.
async fn readyz_starting(State(starting): State<Starting>, uri: Uri) -> ApiResult {
    let verbose = Query::parse(uri.query())?.flag("verbose")?;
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
