//! `POST /v1/txn`: an if-then-else transaction. It compares keys and executes one of two lists of operations,
//! atomically even across groups.
//!
//! An invalid request is rejected as a whole, and so is a list with several writes if one of its operations
//! fails. Otherwise each executed operation has its own status. `X-Quorate-Fence` names a lock and its
//! fencing token. If the lock no longer has that token, neither list executes.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::KeyAccess;
use quorate_node::errors::rejection_error;
use quorate_node::{Fence, WriteOk};
use quorate_primitives::GroupId;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Branch, Command, Condition, FailedOperation, Get, Rejection, Reply};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::batch::{self, BatchOperation};
use crate::etag::version_condition;
use crate::extract::{DataRequest, RequestBody};
use crate::idempotency::Idempotency;
use crate::json_object::field;
use crate::problem::{ApiError, ApiResult, bad_request, in_namespace};
use crate::response::{NamespacedKey, ResponseMeta};
use crate::route::headers::GROUP_HEADERS;
use crate::route::parameters::{FENCE, FENCE_NAMESPACE};
use crate::route::{HttpRoute, RouteAccess};
use crate::write_request::non_null;
use crate::{AppState, fence, idempotency, request_body, response};

/// The request body of an HTTP transaction.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnRequest<'a> {
    #[serde(default, deserialize_with = "request_body::operations")]
    compare: Vec<Comparison>,
    #[serde(default, borrow, deserialize_with = "request_body::operations")]
    then: Vec<&'a RawValue>,
    #[serde(default, borrow, rename = "else", deserialize_with = "request_body::operations")]
    otherwise: Vec<&'a RawValue>,
}

/// A condition on one key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Comparison {
    #[serde(default, deserialize_with = "non_null")]
    ns: Option<String>,
    #[serde(default, deserialize_with = "non_null")]
    key: Option<String>,
    #[serde(default, deserialize_with = "non_null")]
    key_b64: Option<String>,
    #[serde(default, deserialize_with = "non_null")]
    version: Option<u64>,
    #[serde(default, deserialize_with = "non_null")]
    present: Option<bool>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    use ErrorKind::{
        BadKey, DiskFull, InvalidValue, Miss, NotANumber, QuotaExceeded, StaleFence, UnknownNamespace,
        VersionMismatch,
    };
    let example = r#"{
        "compare": [{"key": "{user:42}:lock", "present": false}],
        "then": [{"op": "set", "key": "{user:42}:lock", "value": "me", "ttl_ms": 10000}],
        "else": [{"op": "get", "key": "{user:42}:lock"}]}"#;
    vec![
        HttpRoute::post("/v1/txn", RouteAccess::Keys, txn)
            .named("txn", "Compare keys, then execute either the `then` or the `else` operations")
            .details(
                "The transaction is atomic, even across groups. If an operation of a branch with several writes \
                 fails, none is applied, and the response is that operation's error. A stale token in \
                 X-Quorate-Fence prevents both branches.",
            )
            .params(&[&FENCE, &FENCE_NAMESPACE])
            .json_body("TxnBody", example)
            .json_response(200, "The branch that was executed, and its results", GROUP_HEADERS, "TxnResults")
            .errors(&[BadKey, UnknownNamespace, InvalidValue, QuotaExceeded, DiskFull, StaleFence])
            .errors(&[Miss, NotANumber, VersionMismatch]),
    ]
}

async fn txn(
    State(app): State<AppState>,
    request: DataRequest,
    idempotency: Idempotency,
    headers: HeaderMap,
    body: RequestBody,
) -> ApiResult {
    let text = body.json_text(app.value_body_bytes_max()).await?;
    let txn: TxnRequest<'_> = request_body::object(&text)?;
    let compared: Vec<_> =
        txn.compare.iter().map(|one| one.condition(&app, &request)).collect::<Result<_>>()?;
    let then = operations(&app, &request, &txn.then)?;
    let otherwise = operations(&app, &request, &txn.otherwise)?;

    let commands =
        |operations: &[(NamespacedKey, Command)]| operations.iter().map(|(_, c)| c.clone()).collect();
    let command = Command::Branch(Branch {
        compared: compared.iter().map(|(target, condition)| (target.key.clone(), *condition)).collect(),
        then: commands(&then),
        otherwise: commands(&otherwise),
    });

    // The operations were checked when they were parsed.
    for (target, _) in &compared {
        request
            .caller
            .check_key("get", KeyAccess::READ, &target.key)
            .map_err(in_namespace(&target.namespace))?;
    }

    let written_targets = then.iter().chain(&otherwise).map(|(target, _)| target);
    let no_key = || bad_request("a transaction requires at least one comparison or operation");
    let first = compared.iter().map(|(target, _)| target).chain(written_targets).next().ok_or_else(no_key)?;
    let fence = fence_of(&app, &headers, &request, &command, first)?;

    let write = idempotency.write(command, fence, first, |sent| {
        sent.add(&("txn", compared.len(), then.len()));
        for (target, condition) in &compared {
            sent.add_key(target);
            sent.add(condition);
        }
        for (target, command) in then.iter().chain(&otherwise) {
            sent.add_command(target, command);
        }
    });

    let written = app.node.write(write, request.context()).await?;
    let is_stored = written.is_stored;
    idempotency::marked(respond(written, then, otherwise), is_stored)
}

/// Parses the headers that make the transaction conditional on a lock's fencing token.
fn fence_of(
    app: &AppState,
    headers: &HeaderMap,
    request: &DataRequest,
    command: &Command,
    first: &NamespacedKey,
) -> Result<Option<Fence>> {
    let fence = fence::parse(&app.node, headers, &request.caller, first, &request.requesters)?;
    if fence.is_some()
        && !headers.contains_key(fence::FENCE_NAMESPACE)
        && command.keys().any(|key| key.namespace() != first.key.namespace())
    {
        return Err(bad_request(
            "the keys are in several namespaces; name that of the lock in X-Quorate-Fence-Namespace",
        ));
    }
    Ok(fence)
}

/// Parses the operations of one branch.
fn operations(
    app: &AppState,
    request: &DataRequest,
    texts: &[&RawValue],
) -> Result<Vec<(NamespacedKey, Command)>> {
    let parse = |text: &&RawValue| match batch::parse(app, request, text)? {
        BatchOperation::Read(target, read) => Ok((target, Command::Get(Get::full(read.key)))),
        BatchOperation::Write(target, command) => Ok((target, command)),
    };
    texts.iter().map(parse).collect()
}

impl Comparison {
    fn condition(&self, app: &AppState, request: &DataRequest) -> Result<(NamespacedKey, Condition)> {
        let condition = match (self.version, self.present) {
            (Some(version), None) => version_condition(version, "a comparison", r#""present":false"#)?,
            (None, Some(true)) => Condition::Present,
            (None, Some(false)) => Condition::Absent,
            _ => {
                let detail =
                    "a transaction comparison requires exactly one of the fields `version` and `present`";
                return Err(bad_request(detail));
            }
        };
        let target = batch::resolve_key_fields(app, request, [&self.ns, &self.key, &self.key_b64])?;
        Ok((target, condition))
    }
}

fn respond(
    result: WriteOk,
    then: Vec<(NamespacedKey, Command)>,
    otherwise: Vec<(NamespacedKey, Command)>,
) -> ApiResult {
    let (meta, WriteOk { group, time_ms, reply, .. }) = (ResponseMeta::from_write(&result), result);
    let (succeeded, replies) = match reply {
        Reply::Branched { succeeded, replies } => (succeeded, replies),
        Reply::Rejected(Rejection::OperationFailed(failed)) => {
            let error = failure_error(failed, if failed.is_in_else { &otherwise } else { &then }, group);
            return Ok((meta.headers(), ApiError(error)).into_response());
        }
        Reply::Rejected(rejection) => {
            return Ok((meta.headers(), ApiError(rejection_error(&rejection, group))).into_response());
        }
        _ => {
            return Err(Error::internal("the store returned an unexpected reply for the transaction").into());
        }
    };
    let taken = if succeeded { then } else { otherwise };
    let results = taken.iter().zip(replies).map(|((target, command), reply)| match reply {
        Reply::Found(entry) => batch::read_item(target, meta, entry.as_deref()),
        reply => batch::write_item(target, command, &WriteOk::new(group, time_ms, reply)),
    });
    let results: Vec<_> = results.collect::<Result<_>>()?;
    response::object(meta.headers(), |object| {
        object.flag(field!("succeeded"), succeeded);
        object.number(field!("group"), group.into());
        object.number(field!("time_ms"), time_ms.as_ms());
        object.json_array(field!("results"), &results);
    })
}

/// Returns the error that the failed operation of `branch` would get on its own, and names the operation.
fn failure_error(failed: FailedOperation, branch: &[(NamespacedKey, Command)], group: GroupId) -> Error {
    let FailedOperation { is_in_else, position, cause } = failed;
    let rejected = WriteOk::new(group, GroupTime::ZERO, Reply::Rejected(cause.into()));
    if let Some((target, command)) = branch.get(position)
        && let Err(error) = response::from_write(target, command, &rejected)
    {
        let list = if is_in_else { "else" } else { "then" };
        let op = Command::NAMES[command.kind_index()];
        let key = String::from_utf8_lossy(target.key.user_key());
        let detail = format!(
            "{list}[{position}] ({op} of {key:?}) failed, so no operation was applied: {}",
            error.detail
        );
        return Error { detail, ..error };
    }
    rejection_error(&Rejection::OperationFailed(failed), group)
}
