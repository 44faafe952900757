//! `/v1/operations`, and what all calls about the cluster share: parsing the path and the query, and waiting.

use crate::problem::ApiResult;
use std::future::Future;

use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use quorate_base::{GroupId, NodeId};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::response::{ascii, json};
use crate::query::Query;
use crate::{App, path};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::Node;
use quorate_common::api_types::{Operation, OperationState};

/// The position of the group's number in `/v1/cluster/groups/{group}`.
const GROUP_SEGMENT: usize = 3;
/// The position of the id in `/v1/operations/{id}`.
const OPERATION_SEGMENT: usize = 2;

/// The query and deadline of a call about the cluster.
#[derive(Debug)]
pub(crate) struct Admin {
    /// The query.
    pub(crate) query: Query,
    /// When the call must be answered. Time spent waiting for an operation does not count.
    pub(crate) deadline: Instant,
}

/// The operations.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Operations {
    operations: Vec<Operation>,
}

impl Admin {
    /// Parses the query. `known` lists the parameters that are allowed in addition to `timeout`.
    pub(crate) fn parse(uri: &Uri, known: &[&str]) -> Result<Self> {
        let query = Query::parse(uri.query(), &[&["timeout"], known].concat())?;
        query.wait("wait")?;
        let deadline = query.deadline()?;
        Ok(Self { query, deadline })
    }

    /// Waits for a call until the deadline. After a timeout the outcome is unknown, because the work may go
    /// on.
    pub(crate) async fn within<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let late = |_| Error::unknown(ErrorKind::Timeout, "the cluster did not answer in time");
        timeout_at(self.deadline, call).await.map_err(late)?
    }

    /// Answers a call that has started an operation: with 202, or with `?wait=` with 200 if the operation is
    /// done in time.
    pub(crate) async fn follow(&self, node: &Node, operation: Operation) -> ApiResult {
        let operation = match self.query.wait("wait")? {
            // Even if the waiting fails, the operation has begun.
            Some(wait) => {
                node.await_operation(&operation.id, Instant::now() + wait).await.unwrap_or(operation)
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

/// Returns the error of a failed operation. If no error was kept, the outcome is unknown, because the
/// operation may have done part of its work.
fn failed(operation: &Operation) -> Error {
    if let Some(error) = &operation.error {
        return error.clone();
    }
    let detail = format!("operation {} failed: {}", operation.id, operation.detail);
    let mut error = Error::unknown(ErrorKind::Conflict, detail);
    error.group = operation.group;
    error
}

/// Returns the group that a path names. The error is `unknown-group` if the name is not a number.
pub(crate) fn group(uri: &Uri) -> Result<GroupId> {
    number(segment(uri, GROUP_SEGMENT))
        .ok_or_else(|| Error::not_applied(ErrorKind::UnknownGroup, "a group is named by its number"))
}

/// Returns the node that a path names at a position. The error is `unknown-member` if the name is not a
/// number.
pub(crate) fn member(uri: &Uri, place: usize) -> Result<NodeId> {
    number(segment(uri, place))
        .ok_or_else(|| Error::not_applied(ErrorKind::UnknownMember, "a node is named by its number"))
}

/// Returns the part of a path at a position, counted from 0.
pub(crate) fn segment(uri: &Uri, place: usize) -> &str {
    uri.path().split('/').skip(1).nth(place).unwrap_or_default()
}

/// Parses a number in plain digits. `parse` alone would accept a sign.
fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// `GET /v1/operations`.
pub(crate) async fn list(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    Ok(json(&Operations { operations: admin.within(app.node.operations()).await? })?.into_response())
}

/// `GET /v1/operations/{id}`.
pub(crate) async fn show(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    let id = operation_id(request.uri()).map_err(Error::without_outcome)?;
    Ok(json(&admin.within(app.node.operation(&id)).await?)?.into_response())
}

/// `DELETE /v1/operations/{id}`.
pub(crate) async fn cancel(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    let id = operation_id(request.uri())?;
    Ok(json(&admin.within(app.node.cancel_operation(&id)).await?)?.into_response())
}

fn operation_id(uri: &Uri) -> Result<String> {
    let id = path::decode(segment(uri, OPERATION_SEGMENT)).and_then(|id| String::from_utf8(id).ok());
    id.ok_or_else(|| Error::not_applied(ErrorKind::UnknownOperation, "no operation has such an id"))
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
        assert_eq!((group(&path), member(&path, 5)), (Ok(5), Ok(4)));
        assert_eq!(member(&uri("/v1/cluster/members/7"), 3), Ok(7));
    }

    #[test]
    fn what_is_no_number_is_unknown() {
        for bad in ["/v1/cluster/groups/x", "/v1/cluster/groups/+1", "/v1/cluster/groups/4294967296"] {
            assert_eq!(group(&uri(bad)).unwrap_err().kind, ErrorKind::UnknownGroup, "{bad}");
        }
        assert_eq!(member(&uri("/v1/cluster/members/-1"), 3).unwrap_err().kind, ErrorKind::UnknownMember);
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
            detail: "node 4 does not answer".into(),
            error: None,
            started_ms: 0,
            updated_ms: 0,
        };
        let error = failed(&operation);
        assert_eq!((error.kind, error.group), (ErrorKind::Conflict, Some(5)));
        assert!(error.detail.contains("node 4 does not answer"));
    }
}
