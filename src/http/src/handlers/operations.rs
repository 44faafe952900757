//! `/v1/operations`, and the responses of all routes that start a long-running operation.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use quorate_api::error::ErrorKind::{Conflict, OperationRunning, WouldLoseQuorum};
use quorate_api::types::{Operation, OperationState};
use quorate_node::errors::{operation_error, partly_applied};
use serde::Serialize;
use tokio::time::Instant;

use crate::AppState;
use crate::extract::{AdminRequest, OperationPath};
use crate::header_map::ascii;
use crate::problem::ApiResult;
use crate::response::json;
use crate::route::RouteAccess::Admin;
use crate::route::headers::LOCATION;
use crate::route::parameters::WAIT;
use crate::route::{HttpRoute, JSON, Schema};

/// A response that lists the long-running admin operations.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Operations {
    /// The running operations, and the recent ones that have ended.
    operations: Vec<Operation>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/operations", Admin, list)
            .named("listOperations", "List long-running operations, newest first")
            .returns::<Operations>("Current and recent operations")
            .link("showOperation", r#"{"id": "$response.body#/operations/0/id"}"#),
        HttpRoute::get("/v1/operations/{id}", Admin, show)
            .named("showOperation", "Show the progress of a long-running operation")
            .returns::<Operation>("The operation"),
        HttpRoute::delete("/v1/operations/{id}", Admin, cancel)
            .named("cancelOperation", "Cancel a slot migration after its current step")
            .returns::<Operation>("The operation is being cancelled")
            .errors(&[Conflict, OperationRunning]),
    ]
}

impl HttpRoute {
    /// Declares that the handler ends with [`operation_response`].
    pub(super) fn long_running(self) -> Self {
        let content = [(JSON, Schema::of::<Operation>())];
        self.params(&[&WAIT])
            .response(202, "The operation has started", &[&LOCATION], &content)
            .response(200, "The operation finished within `wait`", &[&LOCATION], &content)
            .link("showOperation", r#"{"id": "$response.body#/id"}"#)
            .errors(&[Conflict, WouldLoseQuorum, OperationRunning])
    }
}

/// Responds to a request that started an operation: 202, or 200 if `?wait=` was given and the operation
/// finished in time.
pub(super) async fn operation_response(
    app: &AppState,
    admin: &AdminRequest,
    operation: Operation,
) -> ApiResult {
    let wait = admin.query.wait("wait")?;
    let operation = match wait {
        // The operation has started even if waiting for it fails.
        Some(wait) => {
            app.node.operations().wait(&operation.id, Instant::now() + wait).await.unwrap_or(operation)
        }
        None => operation,
    };
    let status = match operation.state {
        OperationState::Done if wait.is_some() => StatusCode::OK,
        OperationState::Running | OperationState::Done => StatusCode::ACCEPTED,
        OperationState::Failed => return Err(operation_error(&operation).into()),
    };
    let location = ascii(format!("/v1/operations/{}", operation.id).as_bytes());
    Ok((status, [(header::LOCATION, location)], json(&operation)?).into_response())
}

/// Prepares an operation for a response. The recorded error describes only the step that failed. The earlier
/// steps are not undone, so the outcome of the whole operation is unknown.
fn reported(operation: Operation) -> Operation {
    Operation { error: operation.error.map(partly_applied), ..operation }
}

async fn list(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let operations = admin.with_deadline(app.node.operations().list()).await?;
    json(&Operations { operations: operations.into_iter().map(reported).collect() })
}

async fn show(
    State(app): State<AppState>,
    admin: AdminRequest,
    OperationPath(id): OperationPath,
) -> ApiResult {
    json(&reported(admin.with_deadline(app.node.operations().get(&id)).await?))
}

async fn cancel(
    State(app): State<AppState>,
    admin: AdminRequest,
    OperationPath(id): OperationPath,
) -> ApiResult {
    json(&admin.with_deadline(app.node.operations().cancel(&id)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_api::error::Error;
    use quorate_primitives::time::UnixTime;

    #[test]
    fn a_failed_operation_is_a_conflict_of_unknown_outcome() {
        let operation = Operation {
            reason: None,
            id: "o1".into(),
            kind: quorate_api::types::OperationKind::AddVoter,
            group: Some(5),
            node: Some(4),
            by: Some(1),
            state: OperationState::Failed,
            detail: "node 4 is unreachable".into(),
            slots_moved: None,
            slots_total: None,
            transfer: None,
            error: None,
            started_ms: UnixTime::ZERO,
            updated_ms: UnixTime::ZERO,
        };
        let error = operation_error(&operation);
        assert_eq!((error.kind, error.group), (Conflict, Some(5)));
        assert!(error.detail.contains("node 4 is unreachable"));

        let last_step = Error::not_applied(Conflict, "cancelled; 100 slots moved");
        let overall = Error::unknown(last_step.kind, &last_step.detail);
        let operation = Operation { error: Some(last_step), ..operation };
        assert_eq!(operation_error(&operation), overall);
        assert_eq!(reported(operation).error, Some(overall));
    }
}
