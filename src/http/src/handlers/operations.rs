//! `/v1/operations` (long-running operations), and the parsing and timeout handling shared by all admin
//! endpoints.

use std::future::Future;

use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use quorate_base::{GroupId, NodeId};
use quorate_cluster::ClusterNode;
use quorate_common::api_types::{Operation, OperationState};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::errors::partly_applied;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::problem::ApiResult;
use crate::query_string::Query;
use crate::response::{ascii, json};
use crate::{AppState, key_path};

const GROUP_SEGMENT: usize = 3;
const OPERATION_SEGMENT: usize = 2;

/// The query and deadline of an admin request.
#[derive(Debug)]
pub(crate) struct AdminRequest {
    pub(crate) query: Query,
    /// The request deadline. It does not apply to waiting for a long-running operation.
    pub(crate) deadline: Instant,
}

/// A response that lists the long-running admin operations.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Operations {
    operations: Vec<Operation>,
}

impl AdminRequest {
    /// Parses the query.
    pub(crate) fn parse(node: &ClusterNode, uri: &Uri) -> Result<Self> {
        let query = Query::parse(uri.query())?;
        query.wait("wait")?;
        let deadline = query.deadline(node.request_timeout())?;
        Ok(Self { query, deadline })
    }

    /// Runs an admin call until the deadline. On timeout its outcome is unknown: it may continue.
    pub(crate) async fn with_deadline<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let late =
            |_| Error::unknown(ErrorKind::Timeout, "the admin request timed out; it may still take effect");
        timeout_at(self.deadline, call).await.map_err(late)?
    }

    /// Responds to a request that started an operation: 202, or 200 if `?wait=` was given and the operation
    /// finished in time.
    pub(crate) async fn operation_response(&self, node: &ClusterNode, operation: Operation) -> ApiResult {
        let operation = match self.query.wait("wait")? {
            // The operation has started even if waiting for it fails.
            Some(wait) => {
                node.operations().wait(&operation.id, Instant::now() + wait).await.unwrap_or(operation)
            }
            None => operation,
        };
        let status = match operation.state {
            OperationState::Running => StatusCode::ACCEPTED,
            OperationState::Done if self.query.get("wait").is_some() => StatusCode::OK,
            OperationState::Done => StatusCode::ACCEPTED,
            OperationState::Failed => return Err(failed(&operation).into()),
        };
        let location = ascii(format!("/v1/operations/{}", operation.id));
        Ok((status, [(header::LOCATION, location)], json(&operation)?).into_response())
    }
}

/// Prepares an operation for a response. The recorded error describes only the step that failed. The earlier
/// steps are not undone, so the outcome of the whole operation is unknown.
fn reported(operation: Operation) -> Operation {
    Operation { error: operation.error.map(partly_applied), ..operation }
}

/// Returns the error of a failed operation. As in [`reported`], its outcome is unknown.
fn failed(operation: &Operation) -> Error {
    if let Some(error) = &operation.error {
        return partly_applied(error.clone());
    }
    let detail = format!("admin operation {} failed: {}", operation.id, operation.detail);
    let mut error = Error::unknown(ErrorKind::Conflict, detail);
    error.group = operation.group;
    error
}

pub(crate) fn group(uri: &Uri) -> Result<GroupId> {
    number(segment(uri, GROUP_SEGMENT))
        .ok_or_else(|| Error::not_applied(ErrorKind::UnknownGroup, "the group id must be a number"))
}

pub(crate) fn node_id(uri: &Uri, index: usize) -> Result<NodeId> {
    number(segment(uri, index))
        .ok_or_else(|| Error::not_applied(ErrorKind::UnknownNode, "the node id must be a number"))
}

fn segment(uri: &Uri, index: usize) -> &str {
    uri.path().split('/').skip(1).nth(index).unwrap_or_default()
}

/// Returns a path segment, or `None` if it is not percent-encoded UTF-8.
pub(crate) fn text_segment(uri: &Uri, index: usize) -> Option<String> {
    String::from_utf8(key_path::decode(segment(uri, index))?).ok()
}

/// Parses a number in plain digits. `parse` alone would accept a sign.
fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

pub(crate) async fn list(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let operations = admin.with_deadline(app.node.operations().list()).await?;
    json(&Operations { operations: operations.into_iter().map(reported).collect() })
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let id = operation_id(request.uri()).map_err(Error::without_outcome)?;
    json(&reported(admin.with_deadline(app.node.operations().get(&id)).await?))
}

pub(crate) async fn cancel(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let id = operation_id(request.uri())?;
    json(&admin.with_deadline(app.node.operations().cancel(&id)).await?)
}

fn operation_id(uri: &Uri) -> Result<String> {
    let id = text_segment(uri, OPERATION_SEGMENT);
    id.ok_or_else(|| {
        Error::not_applied(
            ErrorKind::UnknownOperation,
            "invalid admin operation id; see GET /v1/operations (`quorate operation list`)",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(text: &'static str) -> Uri {
        Uri::from_static(text)
    }

    #[test]
    fn paths_name_groups_and_nodes_by_number() {
        let path = uri("/v1/cluster/groups/5/voters/4");
        assert_eq!((group(&path), node_id(&path, 5)), (Ok(5), Ok(4)));
        assert_eq!(node_id(&uri("/v1/cluster/nodes/7"), 3), Ok(7));
    }

    #[test]
    fn non_numeric_ids_are_unknown() {
        for bad in ["/v1/cluster/groups/x", "/v1/cluster/groups/+1", "/v1/cluster/groups/4294967296"] {
            assert_eq!(group(&uri(bad)).unwrap_err().kind, ErrorKind::UnknownGroup, "{bad}");
        }
        assert_eq!(node_id(&uri("/v1/cluster/nodes/-1"), 3).unwrap_err().kind, ErrorKind::UnknownNode);
    }

    #[test]
    fn a_failed_operation_is_a_conflict_of_unknown_outcome() {
        let operation = Operation {
            reason: None,
            id: "o1".into(),
            kind: "add-voter".into(),
            group: Some(5),
            node: Some(4),
            by: Some(1),
            state: OperationState::Failed,
            detail: "node 4 is unreachable".into(),
            slots_moved: None,
            slots_total: None,
            transfer: None,
            error: None,
            started_ms: 0,
            updated_ms: 0,
        };
        let error = failed(&operation);
        assert_eq!((error.kind, error.group), (ErrorKind::Conflict, Some(5)));
        assert!(error.detail.contains("node 4 is unreachable"));

        let last_step = Error::not_applied(ErrorKind::Conflict, "cancelled; 100 slots moved");
        let overall = Error::unknown(last_step.kind, &last_step.detail);
        let operation = Operation { error: Some(last_step), ..operation };
        assert_eq!(failed(&operation), overall);
        assert_eq!(reported(operation).error, Some(overall));
    }
}
