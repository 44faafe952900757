//! `POST /v1/batch`: executes independent operations on any keys. Results are in request order, each with
//! its own status.
//!
//! An operation sees the effect of earlier operations of the batch on its key. To achieve this, the
//! operations of each group are split into *runs* of consecutive reads or consecutive writes, which execute
//! one after the other. (With `consistency=local`, a replica may not have applied the previous run yet.) An
//! invalid operation gets its own 400 and does not affect the others. A malformed body is rejected before
//! anything executes.
//!
//! With an `Idempotency-Key`, the result of each write is *stored* in an idempotency record of its own. If
//! the client repeats the batch, the writes that have a record return their stored results. The reads and
//! the other writes execute again.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::pin::pin;

use axum::extract::State;
use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::IdempotencyKey;
use quorate_auth::{Caller, KeyAccess};
use quorate_node::{BatchWrite, IdempotentOk, NameResolution, Read, WriteOk};
use quorate_primitives::key::Key;
use quorate_runtime::task_supervision::YieldBudget;
use quorate_state::command::{Command, Condition};
use quorate_state::map::{Entry, ValuePart};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use crate::extract::{DataRequest, RequestBody};
use crate::idempotency::Idempotency;
use crate::key_request::resolve_key;
use crate::limits::BATCH_OPERATIONS_MAX;
use crate::problem::{ApiResult, Problem, bad_request};
use crate::query_string::Query;
use crate::response::{Body, KeyResponse, NamespacedKey, ResponseMeta, json};
use crate::route::parameters::{CONSISTENCY, MAX_STALENESS, PREVIEW, VALUES};
use crate::route::{HttpRoute, RouteAccess};
use crate::value_encoding::{decode_base64, encode_base64};
use crate::write_request::OperationFields;
use crate::{AppState, idempotency, request_body, response};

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

/// The result of a successful write of a batch that has an idempotency key.
#[derive(Serialize)]
struct MarkedItem<'a> {
    #[serde(flatten)]
    item: Item<'a>,
    /// Whether every repetition of the batch gets this result.
    stored: bool,
}

/// What the operations of one batch have in common.
#[derive(Clone, Copy)]
struct Batch<'a> {
    app: &'a AppState,
    caller: &'a Caller,
    query: &'a Query,
    idempotency_key: Option<&'a IdempotencyKey>,
    deadline: Instant,
}

/// An operation, and its position in the batch.
struct Placed {
    operation: Result<BatchOperation>,
    position: usize,
    /// With an idempotency key, the position of the previous write to the same key. This write executes
    /// only if the result of that one is stored. Otherwise a repetition of the batch could execute the
    /// earlier write after this one.
    follows: Option<usize>,
}

/// The result of an operation that a group has executed.
struct Executed {
    json: Box<RawValue>,
    /// Whether the result is stored, if the operation is a write with an idempotency key.
    is_stored: Option<bool>,
}

/// The result of an operation, or the reason why no group has executed it.
type ItemResult = Result<Executed>;

/// What a read with `?preview` returns instead of the value: its size and its first bytes.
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

pub(super) fn routes() -> Vec<HttpRoute> {
    let example = r#"{"operations": [
        {"op": "set", "key": "user:42", "value": "Ann", "ttl_ms": 30000},
        {"op": "incr", "key": "visits", "by": 1, "init": 0},
        {"op": "get", "key": "user:42"}]}"#;
    vec![
        HttpRoute::post("/v1/batch", RouteAccess::Keys, batch)
            // The router must not repeat the whole batch if a namespace name was resolved with outdated
            // metadata. The handler repeats only the affected operations.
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

async fn batch(
    State(app): State<AppState>,
    request: DataRequest,
    Idempotency(idempotency_key): Idempotency,
    body: RequestBody,
) -> ApiResult {
    let DataRequest { caller, query, deadline } = request;

    // An invalid query fails the whole request, instead of each read.
    query.freshness()?;
    query.flag("values")?;
    query.flag("preview")?;

    let text = body.json_text(app.value_body_bytes_max()).await?;
    let BatchBody { operations } = request_body::object(&text)?;
    if operations.len() > BATCH_OPERATIONS_MAX {
        let detail = format!("too many operations: the limit is {BATCH_OPERATIONS_MAX} per batch");
        return Err(Error::not_applied(ErrorKind::TooLarge, detail).into());
    }

    let batch = Batch {
        app: &app,
        caller: &caller,
        query: &query,
        idempotency_key: idempotency_key.as_ref(),
        deadline,
    };
    let mut resolution = app.node.namespaces().resolution();
    let mut results = BTreeMap::new();
    let mut pending: Vec<usize> = (0..operations.len()).collect();
    // An operation can fail because this node resolved its namespace with outdated metadata. Only those
    // operations are repeated, because the others have taken effect.
    while !pending.is_empty() {
        let attempted = resolution.attempt(pin!(parse_and_run(batch, &operations, &pending))).await;
        results.extend(pending.iter().copied().zip(attempted));
        pending.retain(|index| results[index].as_ref().is_err_and(NameResolution::may_cause));
        let errors = pending.iter().filter_map(|index| results[index].as_ref().err());

        // Prefer an `unknown-namespace` error, because `should_retry` waits only briefly for newer metadata
        // after `forbidden`.
        let Some(error) = errors.min_by_key(|error| error.kind == ErrorKind::Forbidden) else { break };
        match resolution.should_retry(error, deadline).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(unconfirmed) => {
                results.extend(pending.drain(..).map(|index| (index, Err(unconfirmed.clone()))))
            }
        }
    }

    respond(results.into_values().collect(), batch.idempotency_key)
}

/// Builds the response. It is marked as stored (`X-Quorate-Stored`) if the batch has writes, and the
/// results of all of them are stored.
fn respond(results: Vec<ItemResult>, idempotency_key: Option<&IdempotencyKey>) -> ApiResult {
    let is_stored = |result: &ItemResult| result.as_ref().map_or(Some(false), |executed| executed.is_stored);
    let has_stored = results.iter().any(|result| is_stored(result) == Some(true));
    let has_unstored = results.iter().any(|result| is_stored(result) == Some(false));

    // A batch whose user is over the rate limit gets this far only so that it can return stored results. If
    // it has none, it is refused like a batch without an idempotency key.
    if let Some(refusal) = idempotency_key.and_then(|key| key.refusal.as_ref()).filter(|_| !has_stored) {
        return Err(refusal.clone().into());
    }

    let mut items = Vec::with_capacity(results.len());
    for result in results {
        items.push(match result {
            Ok(executed) => executed.json,
            Err(error) if idempotency_key.is_some() => to_raw_json(&Problem::marked(&error, false))?,
            Err(error) => problem(&error)?,
        });
    }
    idempotency::marked(json(&Results { results: items }), has_stored && !has_unstored)
}

/// Executes the operations at the `pending` positions.
async fn parse_and_run(batch: Batch<'_>, texts: &[&RawValue], pending: &[usize]) -> Vec<ItemResult> {
    let mut operations = Vec::with_capacity(pending.len());
    let mut last_writes = BTreeMap::new();
    let mut budget = YieldBudget::start();

    for (position, text) in texts.iter().enumerate() {
        let is_pending = pending.binary_search(&position).is_ok();

        // With an idempotency key, finished operations are parsed too, because a pending write may follow
        // one.
        if !is_pending && batch.idempotency_key.is_none() {
            continue;
        }

        let operation = parse(batch.app, batch.caller, batch.query, text);
        let mut follows = None;
        if batch.idempotency_key.is_some()
            && let Some(key) = written_key(batch.app, text, &operation)
        {
            follows = last_writes.insert(key, position);
        }

        if is_pending {
            operations.push(Placed { operation, position, follows });
        }
        budget.yield_if_exhausted().await;
    }
    run_all(batch, &operations).await
}

/// Returns the key that an operation writes, now or in a repetition of the batch.
fn written_key(app: &AppState, text: &RawValue, operation: &Result<BatchOperation>) -> Option<Key> {
    match operation {
        Ok(BatchOperation::Write(target, _)) => Some(target.key.clone()),
        // A repetition may execute this write, because permissions and limits can change, and can differ
        // between nodes. A malformed operation fails every time.
        Err(error) if matches!(error.kind, ErrorKind::Forbidden | ErrorKind::TooLarge) => {
            let fields = OperationFields::parse(text.get().as_bytes()).ok()?;
            let target = resolve_key_fields(
                app,
                fields.ns.as_deref(),
                fields.key.as_deref(),
                fields.key_b64.as_deref(),
            );
            target.ok().filter(|_| fields.op.as_deref() != Some("get")).map(|target| target.key)
        }
        _ => None,
    }
}

/// Parses one operation of a batch or transaction, and checks the caller's permission for it.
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

/// Executes a batch, and returns the results in its order. The operations of different groups execute
/// concurrently. Otherwise a run that waits for an unavailable group would use up the time of later runs.
async fn run_all(batch: Batch<'_>, operations: &[Placed]) -> Vec<ItemResult> {
    // A batch of only reads or only writes is passed on whole. The node divides it among the groups anyway,
    // and applies one size limit to all its values.
    let is_one_run = operations.windows(2).all(|pair| kind_of(&pair[0]) == kind_of(&pair[1]));
    // The slot table is read only once. If it changed in between, two operations on one key could be
    // assigned to different groups, and lose their order.
    let metadata = batch.app.node.requests().router.metadata().filter(|_| !is_one_run);

    let mut by_group: BTreeMap<_, Vec<&Placed>> = BTreeMap::new();
    for placed in operations {
        let group = match (&placed.operation, &metadata) {
            (Ok(BatchOperation::Read(target, _) | BatchOperation::Write(target, _)), Some(metadata)) => {
                metadata.group_of(target.key.slot())
            }
            _ => None,
        };
        by_group.entry(group).or_default().push(placed);
    }

    let results = join_all(by_group.values().map(|own| run_in_order(batch, own))).await;
    let mut results: Vec<_> = by_group.values().flatten().zip(results.into_iter().flatten()).collect();
    results.sort_by_key(|(placed, _)| placed.position);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Returns whether an operation is a read or a write, or `None` if it is invalid.
fn kind_of(placed: &Placed) -> Option<Discriminant<BatchOperation>> {
    placed.operation.as_ref().ok().map(discriminant)
}

/// Executes the operations one run at a time. Returns their results in order.
async fn run_in_order(batch: Batch<'_>, operations: &[&Placed]) -> Vec<ItemResult> {
    // `refusal` is set if the user is over its rate limit. Reads then fail, and writes can only get stored
    // results.
    let refusal = batch.idempotency_key.and_then(|key| key.refusal.as_ref());
    let mut results = Vec::with_capacity(operations.len());

    for run in operations.chunk_by(|a, b| kind_of(a) == kind_of(b)) {
        let mut reads = Vec::new();
        let mut writes = Vec::new();
        for &Placed { operation, position, follows } in run {
            match (operation, refusal) {
                (Ok(BatchOperation::Read(..)), Some(refusal)) => {
                    results.push(Err(refusal.clone().without_outcome()))
                }
                (Ok(BatchOperation::Read(target, read)), None) => reads.push((target, read.clone())),
                (Ok(BatchOperation::Write(target, command)), _) => {
                    writes.push((
                        target,
                        BatchWrite { command: command.clone(), position: *position, follows: *follows },
                    ));
                }
                (Err(error), _) => results.push(Err(error.clone())),
            }
        }

        if !reads.is_empty() {
            execute_reads(batch.app, reads, batch.deadline, &mut results).await;
        }
        match batch.idempotency_key {
            _ if writes.is_empty() => {}
            Some(key) => execute_idempotent_writes(batch, writes, key, &mut results).await,
            None => execute_writes(batch.app, writes, batch.deadline, &mut results).await,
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
        let item = match found {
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
        };

        results.push(item.map(|json| Executed { json, is_stored: None }));
        budget.yield_if_exhausted().await;
    }
}

async fn execute_writes(
    app: &AppState,
    run: Vec<(&NamespacedKey, BatchWrite)>,
    deadline: Instant,
    results: &mut Vec<ItemResult>,
) {
    let (targets, commands): (Vec<_>, Vec<_>) =
        run.into_iter().map(|(target, write)| (target, write.command)).unzip();
    let result = app.node.write_many(&commands, deadline).await;

    let mut budget = YieldBudget::start();
    for ((target, command), result) in targets.into_iter().zip(&commands).zip(result) {
        let item = result.and_then(|written| write_item(target, command, &written));
        results.push(item.map(|json| Executed { json, is_stored: None }));
        budget.yield_if_exhausted().await;
    }
}

async fn execute_idempotent_writes(
    batch: Batch<'_>,
    run: Vec<(&NamespacedKey, BatchWrite)>,
    key: &IdempotencyKey,
    results: &mut Vec<ItemResult>,
) {
    let writes = run.iter().map(|(_, write)| write.clone()).collect();
    let written = batch.app.node.write_many_idempotent(writes, key, batch.deadline).await;

    let mut budget = YieldBudget::start();
    for ((target, write), result) in run.iter().zip(written) {
        results.push(result.and_then(|result| marked_item(target, &write.command, &result)));
        budget.yield_if_exhausted().await;
    }
}

/// Like [`write_item`], and says whether the result is stored.
fn marked_item(target: &NamespacedKey, command: &Command, result: &IdempotentOk) -> ItemResult {
    let stored = result.is_stored;
    let json = match response::from_write(target, command, &result.written) {
        Ok(KeyResponse { status, body }) => {
            let meta = ResponseMeta::from_write(&result.written);
            to_raw_json(&MarkedItem {
                item: Item { status: status.as_u16(), meta, body, preview: None },
                stored,
            })
        }
        Err(error) => to_raw_json(&Problem::marked(&error, stored)),
    };
    Ok(Executed { json: json?, is_stored: Some(stored) })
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
