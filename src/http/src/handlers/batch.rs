//! `POST /v1/batch`: executes independent operations on any keys. Results are in request order, each with its
//! own status.
//!
//! An operation sees the effect of earlier operations of the batch on its key. To achieve this, the
//! operations of each group are split into runs of only reads or only writes, which execute sequentially.
//! (With `consistency=local`, a replica may not have applied the previous run yet.) An invalid operation gets
//! its own 400 and does not affect the others. A malformed body is rejected before anything executes.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::pin::pin;

use axum::extract::State;
use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{Caller, KeyAccess};
use quorate_node::{NameResolution, Read, WriteOk};
use quorate_runtime::task_supervision::YieldBudget;
use quorate_state::command::{Command, Condition};
use quorate_state::map::{Entry, ValuePart};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use crate::extract::{DataRequest, RequestBody};
use crate::key_request::resolve_key;
use crate::limits::BATCH_OPERATIONS_MAX;
use crate::problem::{ApiResult, Problem, bad_request};
use crate::query_string::Query;
use crate::response::{Body, KeyResponse, NamespacedKey, ResponseMeta, json};
use crate::route::parameters::{CONSISTENCY, MAX_STALENESS, PREVIEW, VALUES};
use crate::route::{Route, RouteAccess};
use crate::value_encoding::{decode_base64, encode_base64};
use crate::write_request::OperationFields;
use crate::{AppState, request_body, response};

const NAMESPACE_DEFAULT: &str = "default";

/// The request body of `POST /v1/batch`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody<'a> {
    #[serde(borrow)]
    operations: Vec<&'a RawValue>,
}

/// One validated operation of a batch request.
pub(crate) enum BatchOperation {
    Read(NamespacedKey, Read),
    Write(NamespacedKey, Command),
}

/// The result of one successful operation of a batch request.
#[derive(Serialize)]
struct Item<'a> {
    status: u16,
    #[serde(flatten)]
    meta: ResponseMeta,
    #[serde(flatten)]
    body: Body<'a>,
    #[serde(flatten)]
    preview: Option<Preview>,
}

/// The JSON of an operation that a group has executed, or the reason why none has.
type ItemResult = Result<Box<RawValue>>;

/// What a preview shows instead of the value.
#[derive(Serialize)]
struct Preview {
    size: u64,
    preview_b64: String,
}

/// The response body of `POST /v1/batch`.
#[derive(Serialize)]
struct Results {
    results: Vec<Box<RawValue>>,
}

pub(super) fn routes() -> Vec<Route> {
    let example = r#"{"operations": [
        {"op": "set", "key": "user:42", "value": "Ann", "ttl_ms": 30000},
        {"op": "incr", "key": "visits", "by": 1, "init": 0},
        {"op": "get", "key": "user:42"}]}"#;
    vec![
        Route::post("/v1/batch", RouteAccess::Keys, batch)
            // The handler repeats single operations instead.
            .resolves_names(false)
            .named("batch", "Execute independent operations on any keys, in order")
            .details(
                "At most 1,000 operations. Each has its own status, and a failure does not affect the others. \
                 With `values=false`, reads return empty values.",
            )
            .params(&[&CONSISTENCY, &MAX_STALENESS, &VALUES, &PREVIEW])
            .json_body("BatchBody", example)
            .json_response(200, "One result for each operation", &[], "BatchResults"),
    ]
}

async fn batch(State(app): State<AppState>, request: DataRequest, body: RequestBody) -> ApiResult {
    let DataRequest { caller, query, deadline } = request;
    query.freshness()?;
    query.flag("values")?;
    query.flag("preview")?;
    let text = body.json_text(app.value_body_bytes_max()).await?;
    let batch: BatchBody<'_> = request_body::object(&text)?;
    if batch.operations.len() > BATCH_OPERATIONS_MAX {
        let detail = format!("too many operations: the limit is {BATCH_OPERATIONS_MAX} per batch");
        return Err(Error::not_applied(ErrorKind::TooLarge, detail).into());
    }
    let mut resolution = app.node.namespaces().resolution();
    let mut results = BTreeMap::new();
    let mut pending: Vec<usize> = (0..batch.operations.len()).collect();
    // Only the operations that old metadata has made fail are repeated, because the others have taken effect.
    while !pending.is_empty() {
        let texts = pending.iter().map(|&index| batch.operations[index]).collect();
        let attempted = resolution.attempt(pin!(parse_and_run(&app, &caller, &query, texts, deadline))).await;
        results.extend(pending.iter().copied().zip(attempted));
        pending.retain(|index| results[index].as_ref().is_err_and(NameResolution::may_cause));
        let errors = pending.iter().filter_map(|index| results[index].as_ref().err());
        let Some(error) = errors.min_by_key(|error| error.kind == ErrorKind::Forbidden) else { break };
        match resolution.should_retry(error, deadline).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(unconfirmed) => {
                results.extend(pending.drain(..).map(|index| (index, Err(unconfirmed.clone()))))
            }
        }
    }
    let results = results.into_values().map(|result| result.or_else(|error| problem(&error)));
    json(&Results { results: results.collect::<Result<_>>()? })
}

async fn parse_and_run(
    app: &AppState,
    caller: &Caller,
    query: &Query,
    texts: Vec<&RawValue>,
    deadline: Instant,
) -> Vec<ItemResult> {
    let mut operations = Vec::with_capacity(texts.len());
    let mut budget = YieldBudget::start();
    for text in texts {
        operations.push(parse(app, caller, query, text));
        budget.yield_if_exhausted().await;
    }
    run_all(app, operations, deadline).await
}

pub(crate) fn parse(
    app: &AppState,
    caller: &Caller,
    query: &Query,
    text: &RawValue,
) -> Result<BatchOperation> {
    let fields = OperationFields::parse(text.get().as_bytes())?;
    let target =
        resolve_key_fields(app, fields.ns.as_deref(), fields.key.as_deref(), fields.key_b64.as_deref())?;
    if fields.op.as_deref() == Some("get") {
        fields.allow_only(&["op", "ns", "key", "key_b64"])?;
        let (consistency, max_staleness) = query.freshness()?;
        let key = target.key.clone();
        caller.check_key("get", KeyAccess::READ, &key)?;
        let part = match query.get("values") {
            _ if query.flag("preview")? => ValuePart::Preview,
            Some("false") => ValuePart::Metadata,
            _ => ValuePart::Full,
        };
        return Ok(BatchOperation::Read(target, Read { key, consistency, max_staleness, part }));
    }
    let edit = fields.write_operation(&["ns", "key", "key_b64", "if_version"], app.value_bytes_max())?;
    let command = edit.command(target.key.clone(), condition(&fields)?);
    caller.check_command(&command)?;
    Ok(BatchOperation::Write(target, command))
}

pub(crate) fn resolve_key_fields(
    app: &AppState,
    namespace: Option<&str>,
    key: Option<&str>,
    key_b64: Option<&str>,
) -> Result<NamespacedKey> {
    let bad = |kind, detail: &str| Err(Error::not_applied(kind, detail));
    let key = match (key, key_b64) {
        (Some(text), None) => text.as_bytes().to_vec(),
        (None, Some(base64)) => match decode_base64(base64) {
            Some(bytes) => bytes,
            None => return bad(ErrorKind::BadKey, "key_b64 is not base64"),
        },
        (None, None) => return bad(ErrorKind::BadRequest, "key or key_b64 is required"),
        (Some(_), Some(_)) => return bad(ErrorKind::BadRequest, "key and key_b64 are mutually exclusive"),
    };
    resolve_key(&app.node, namespace.unwrap_or(NAMESPACE_DEFAULT).to_owned(), &key)
}

fn condition(fields: &OperationFields<'_>) -> Result<Condition> {
    match (fields.if_version, fields.if_absent) {
        (None, None | Some(false)) => Ok(Condition::None),
        (Some(version), None | Some(false)) => Ok(Condition::Version(version)),
        (None, Some(true)) => Ok(Condition::Absent),
        (Some(_), Some(true)) => Err(bad_request("if_version and if_absent are mutually exclusive")),
    }
}

/// Executes a batch, and returns the results in its order. The groups run concurrently, because a run that
/// waits for an unavailable group would use up the time of the following ones.
async fn run_all(
    app: &AppState,
    operations: Vec<Result<BatchOperation>>,
    deadline: Instant,
) -> Vec<ItemResult> {
    // A single run is divided among the groups anyway, and has one budget for its values.
    let is_one_run = operations.windows(2).all(|pair| kind_of(&pair[0]) == kind_of(&pair[1]));
    // With two versions of the slot table, the operations on one key could get different groups.
    let metadata = app.node.requests().router.metadata().filter(|_| !is_one_run);
    let mut by_group: BTreeMap<_, (Vec<usize>, Vec<_>)> = BTreeMap::new();
    for (index, operation) in operations.iter().enumerate() {
        let group = match (operation, &metadata) {
            (Ok(BatchOperation::Read(target, _) | BatchOperation::Write(target, _)), Some(metadata)) => {
                metadata.group_of(target.key.slot())
            }
            _ => None,
        };
        let (indexes, own) = by_group.entry(group).or_default();
        indexes.push(index);
        own.push(operation);
    }
    let results = join_all(by_group.values().map(|(_, own)| run_in_order(app, own, deadline))).await;
    let indexes = by_group.values().flat_map(|(indexes, _)| indexes);
    let mut results: Vec<_> = indexes.zip(results.into_iter().flatten()).collect();
    results.sort_by_key(|(index, _)| **index);
    results.into_iter().map(|(_, result)| result).collect()
}

fn kind_of(operation: &Result<BatchOperation>) -> Option<Discriminant<BatchOperation>> {
    operation.as_ref().ok().map(discriminant)
}

/// Executes consecutive operations of one kind together. Returns their results in order.
async fn run_in_order(
    app: &AppState,
    operations: &[&Result<BatchOperation>],
    deadline: Instant,
) -> Vec<ItemResult> {
    let mut results = Vec::with_capacity(operations.len());
    for run in operations.chunk_by(|a, b| kind_of(a) == kind_of(b)) {
        let mut reads = Vec::new();
        let mut writes = Vec::new();
        for &operation in run {
            match operation {
                Ok(BatchOperation::Read(target, read)) => reads.push((target, read.clone())),
                Ok(BatchOperation::Write(target, command)) => writes.push((target, command.clone())),
                Err(error) => results.push(Err(error.clone())),
            }
        }
        if !reads.is_empty() {
            execute_reads(app, reads, deadline, &mut results).await;
        }
        if !writes.is_empty() {
            execute_writes(app, writes, deadline, &mut results).await;
        }
    }
    results
}

async fn execute_reads(
    app: &AppState,
    run: Vec<(&NamespacedKey, Read)>,
    deadline: Instant,
    results: &mut Vec<ItemResult>,
) {
    let (targets, reads): (Vec<_>, Vec<_>) = run.into_iter().unzip();
    let is_preview = reads.iter().any(|read| read.part == ValuePart::Preview);
    let found = app.node.read_many(reads, deadline).await;
    let mut budget = YieldBudget::start();
    for (target, found) in targets.into_iter().zip(found) {
        results.push(match found {
            Ok(mut found) if is_preview => {
                let preview = found.entry.as_mut().map(|entry| Preview {
                    size: entry.len,
                    preview_b64: encode_base64(&std::mem::take(&mut entry.value)),
                });
                let meta = ResponseMeta::from_read(&found);
                item(meta, response::from_read(target, &meta, found.entry.as_ref()), preview)
            }
            Ok(found) if response::is_heavy(&found.entry) => {
                let target = target.clone();
                let item = move || read_item(&target, ResponseMeta::from_read(&found), found.entry.as_ref());
                quorate_primitives::blocking::compute(item).await
            }
            Ok(found) => read_item(target, ResponseMeta::from_read(&found), found.entry.as_ref()),
            Err(error) => Err(error.without_outcome()),
        });
        budget.yield_if_exhausted().await;
    }
}

async fn execute_writes(
    app: &AppState,
    run: Vec<(&NamespacedKey, Command)>,
    deadline: Instant,
    results: &mut Vec<ItemResult>,
) {
    let (targets, commands): (Vec<_>, Vec<_>) = run.into_iter().unzip();
    let result = app.node.write_many(&commands, deadline).await;
    let mut budget = YieldBudget::start();
    for ((target, command), result) in targets.into_iter().zip(&commands).zip(result) {
        results.push(result.and_then(|written| write_item(target, command, &written)));
        budget.yield_if_exhausted().await;
    }
}

/// Returns the result of a successful read. `entry` is `None` if the key does not exist.
pub(crate) fn read_item(
    target: &NamespacedKey,
    meta: ResponseMeta,
    entry: Option<&Entry>,
) -> Result<Box<RawValue>> {
    item(meta, response::from_read(target, &meta, entry), None)
}

pub(crate) fn write_item(
    target: &NamespacedKey,
    command: &Command,
    written: &WriteOk,
) -> Result<Box<RawValue>> {
    item(ResponseMeta::from_write(written), response::from_write(target, command, written), None)
}

fn item(
    meta: ResponseMeta,
    response: Result<KeyResponse<'_>>,
    preview: Option<Preview>,
) -> Result<Box<RawValue>> {
    match response {
        Ok(KeyResponse { status, body }) => {
            to_raw_json(&Item { status: status.as_u16(), meta, body, preview })
        }
        Err(error) => problem(&error),
    }
}

fn problem(error: &Error) -> Result<Box<RawValue>> {
    to_raw_json(&Problem::from_error(error, None))
}

fn to_raw_json<T: Serialize>(result: &T) -> Result<Box<RawValue>> {
    to_raw_value(result).map_err(|error| {
        Error::unknown(ErrorKind::Internal, format!("failed to serialise a result: {error}"))
    })
}
