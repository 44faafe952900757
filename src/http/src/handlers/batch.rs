//! `POST /v1/batch`: executes independent operations on any keys. Results are in request order, each with
//! its own status.
//!
//! An operation sees the effect of earlier operations of the batch on its key. To achieve this, the
//! operations of each group are split into [*runs*](super::batch_runs) of reads or of writes, which execute
//! one after the other. (With `consistency=local`, a replica may not have applied the previous run yet.) An
//! invalid operation gets its own 400 and does not affect the others. A malformed body is rejected before
//! anything executes.
//!
//! With an `Idempotency-Key`, the result of each write is *stored* in an idempotency record of its own. So is
//! that of each read whose key is written later in the batch, and such a read counts as a write here. If the
//! client repeats the batch, the operations that have a record return their stored results, and the others
//! execute again.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::http::HeaderMap;
use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::IdempotencyKey;
use quorate_auth::KeyAccess;
use quorate_node::{Consistency, IdempotentBatch, NameResolution, Read, WriteOk};
use quorate_primitives::key::Key;
use quorate_runtime::task_supervision::YieldBudget;
use quorate_state::command::{Command, Condition, Get, IdempotentRequest, Reply};
use quorate_state::map::{Entry, ValuePart};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::batch_loads;
use super::batch_runs::{self, KeyUse, Run};
use super::shared_reads::{self, SharedResult};
use crate::etag::version_condition;
use crate::extract::{DataRequest, RequestBody};
use crate::idempotency::{Idempotency, Sent};
use crate::json_object::field;
use crate::key_request::resolve_key;
use crate::middleware::auth::{self, explain_refusal};
use crate::problem::{ApiResult, Problem, bad_request, in_namespace};
use crate::response::{KeyResponse, NamespacedKey, ResponseMeta, json_text, object_text};
use crate::route::parameters::{CONSISTENCY, LOAD, MAX_STALENESS, PREVIEW, SHARED, VALUES};
use crate::route::{HttpRoute, RouteAccess};
use crate::value_encoding::{decode_base64, encode_base64};
use crate::write_request::OperationFields;
use crate::{AppState, idempotency, request_body, response};

const NAMESPACE_DEFAULT: &str = "default";

/// The request body of `POST /v1/batch`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody<'a> {
    #[serde(borrow, deserialize_with = "request_body::operations")]
    operations: Vec<&'a RawValue>,
}

/// One validated operation of a batch request.
pub(crate) enum BatchOperation {
    Read(NamespacedKey, Read),
    Write(NamespacedKey, Command),
}

/// What the operations of one batch have in common.
#[derive(Clone, Copy)]
struct Batch<'a> {
    app: &'a AppState,
    request: &'a DataRequest,
    idempotency: &'a Idempotency,
    /// Whether the operations are [shared reads](super::shared_reads).
    is_shared: bool,
    /// Whether the reads [load](super::batch_loads) missing keys, where their namespace has a loader.
    may_load: bool,
}

impl Batch<'_> {
    /// Returns whether a loader may have to fetch the key of one of these operations.
    fn loads_any(&self, run: &[&BatchOperation]) -> bool {
        let has_loader = |read: &Read| self.app.node.read_through().has_loader(read.key.namespace());
        self.may_load
            && run
                .iter()
                .any(|operation| matches!(operation, BatchOperation::Read(_, read) if has_loader(read)))
    }
}

/// An operation, and its position in the batch.
struct Placed {
    operation: Result<BatchOperation>,
    position: usize,
    /// The operation's key and its identity, if its result is to be stored. It has them even if this copy
    /// refuses it for a reason that another copy may not have.
    request: Option<(Key, Box<IdempotentRequest>)>,
}

/// How an operation is executed. Operations that are all of one kind form one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunKind {
    Invalid,
    Read,
    Write,
    /// A write with an idempotency key, or a read whose result is stored.
    Stored,
}

impl Placed {
    fn kind(&self) -> RunKind {
        match (&self.operation, &self.request) {
            (Err(_), _) => RunKind::Invalid,
            (Ok(_), Some(_)) => RunKind::Stored,
            (Ok(BatchOperation::Read(..)), None) => RunKind::Read,
            (Ok(BatchOperation::Write(..)), None) => RunKind::Write,
        }
    }
}

impl BatchOperation {
    fn target(&self) -> &NamespacedKey {
        let (Self::Read(target, _) | Self::Write(target, _)) = self;
        target
    }

    /// Returns the command that executes the operation in the log.
    fn command(&self) -> Command {
        match self {
            Self::Read(_, read) => Command::Get(Get { key: read.key.clone(), part: read.part.clone() }),
            Self::Write(_, command) => command.clone(),
        }
    }
}

/// The result of an operation that a group has executed.
struct Executed {
    json: Vec<u8>,
    /// Whether the result is stored, if the operation is of the kind `RunKind::Stored`.
    is_stored: Option<bool>,
}

/// The result of an operation, or the reason why no group has executed it.
type ItemResult = Result<Executed>;

/// What a read with `?preview` returns instead of the value: its size and its first bytes.
struct Preview {
    size: u64,
    preview_b64: String,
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
            .params(&[&CONSISTENCY, &MAX_STALENESS, &VALUES, &PREVIEW, &LOAD, &SHARED])
            .json_body("BatchBody", example)
            .json_response(200, "One result for each operation", &[], "BatchResults"),
    ]
}

async fn batch(
    State(app): State<AppState>,
    mut request: DataRequest,
    idempotency: Idempotency,
    body: RequestBody,
) -> ApiResult {
    let DataRequest { caller, query, .. } = &request;

    // An invalid query fails the whole request, instead of each read.
    query.freshness()?;
    let is_on_by_default = |name| query.flag(name).map(|is_on| is_on || query.get(name).is_none());
    let (has_values, loads) = (is_on_by_default("values")?, is_on_by_default("load")?);
    let is_preview = query.flag("preview")?;
    let is_shared = query.flag("shared")?;
    let has_read_options = ["values", "preview", "load"].iter().any(|name| query.get(name).is_some());
    if is_shared && (idempotency.key.is_some() || has_read_options) {
        let detail = "shared reads take no Idempotency-Key, and none of `values`, `preview` and `load`";
        return Err(bad_request(detail).into());
    }

    // A read without the whole value inspects the cache, like `EXISTS`. A batch that is refused only gets
    // stored results.
    let may_load = loads && has_values && !is_preview && !is_shared && idempotency.refusal.is_none();

    let text = body.json_text(app.value_body_bytes_max()).await?;
    let operations = operations_of(&text)?;
    if is_shared {
        auth::charge_keys(&app.node, caller, operations.len());
    }

    let mut resolution = app.node.namespaces().resolution();
    let mut results = BTreeMap::new();
    let mut pending: Vec<usize> = (0..operations.len()).collect();
    // An operation can fail because this node resolved its namespace with outdated metadata. Only those
    // operations are repeated, because the others have taken effect.
    while !pending.is_empty() {
        resolution.attempt(&mut request.requesters);
        let batch = Batch { app: &app, request: &request, idempotency: &idempotency, is_shared, may_load };
        let attempted = parse_and_run(batch, &operations, &pending).await;
        results.extend(pending.iter().copied().zip(attempted));
        pending.retain(|index| results[index].as_ref().is_err_and(NameResolution::may_cause));
        let errors = pending.iter().filter_map(|index| results[index].as_ref().err());

        // Prefer an `unknown-namespace` error, because `should_retry` waits only briefly for newer metadata
        // after `forbidden`.
        let Some(error) = errors.min_by_key(|error| error.kind == ErrorKind::Forbidden) else { break };
        match resolution.should_retry(error, request.deadline).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(unconfirmed) => {
                results.extend(pending.drain(..).map(|index| (index, Err(unconfirmed.clone()))))
            }
        }
    }

    // A node that can serve none of the shared reads must not look healthy, or the client keeps using it.
    let lacks_leader =
        |result: &ItemResult| result.as_ref().is_err_and(|error| error.kind == ErrorKind::NoLeader);
    if is_shared
        && results.values().all(lacks_leader)
        && let Some((_, Err(error))) = results.pop_first()
    {
        return Err(error.into());
    }
    respond(results.into_values().collect(), &idempotency)
}

/// Returns the unparsed operations of a request body.
pub(super) fn operations_of(text: &[u8]) -> Result<Vec<&RawValue>> {
    request_body::object(text).map(|BatchBody { operations }| operations)
}

/// Builds the response. It is marked as stored (`X-Quorate-Stored`) if the batch has writes, and the
/// results of all of them are stored.
fn respond(results: Vec<ItemResult>, idempotency: &Idempotency) -> ApiResult {
    let is_stored = |result: &ItemResult| result.as_ref().map_or(Some(false), |executed| executed.is_stored);
    let has_stored = results.iter().any(|result| is_stored(result) == Some(true));
    let has_unstored = results.iter().any(|result| is_stored(result) == Some(false));

    // A batch whose user is over the rate limit gets this far only so that it can return stored results. If
    // it has none, it is refused like a batch without an idempotency key.
    if let Some(refusal) = idempotency.refusal.as_deref().filter(|_| !has_stored) {
        return Err(refusal.clone().into());
    }

    let mut items = Vec::with_capacity(results.len());
    for result in results {
        items.push(match result {
            Ok(executed) => executed.json,
            Err(error) if idempotency.key.is_some() => json_text(&Problem::marked(&error, false))?,
            Err(error) => problem(&error)?,
        });
    }
    let response = response::object(HeaderMap::new(), |object| object.json_array(field!("results"), &items));
    idempotency::marked(response, has_stored && !has_unstored)
}

/// Executes the operations at the `pending` positions.
async fn parse_and_run(batch: Batch<'_>, texts: &[&RawValue], pending: &[usize]) -> Vec<ItemResult> {
    let is_pending = |position: usize| pending.binary_search(&position).is_ok();
    let mut operations = Vec::with_capacity(pending.len());
    let mut budget = YieldBudget::start();

    // With an idempotency key, finished operations are parsed too, because a pending one may follow them.
    for (position, text) in texts.iter().enumerate() {
        if is_pending(position) || batch.idempotency.key.is_some() {
            let mut operation = parse(batch.app, batch.request, text);
            if batch.is_shared && matches!(operation, Ok(BatchOperation::Write(..))) {
                operation = Err(bad_request("with shared=true, every operation must be a get"));
            }
            if let Err(error) = &mut operation {
                explain_refusal(&batch.app.node, &batch.request.caller, error);
            }
            operations.push(Placed { operation, position, request: None });
            budget.yield_if_exhausted().await;
        }
    }
    let Some(key) = &batch.idempotency.key else { return run_all(batch, None, &operations).await };

    identify(batch, key, texts, &mut operations).await;
    operations.retain(|placed| is_pending(placed.position));

    let valid = operations.iter().filter_map(|placed| placed.operation.as_ref().ok());
    let namespaces = valid.map(|operation| operation.target().key.namespace());
    let refusal = batch.idempotency.refusal.as_deref();
    let keyed = IdempotentBatch::admit(&batch.app.node, namespaces, refusal, batch.request.context());
    run_all(batch, Some(&keyed), &operations).await
}

/// Sets the request of each operation whose result is to be stored: every write, and every read whose key is
/// written later. A repetition of the batch would otherwise show that later write to the read.
async fn identify(batch: Batch<'_>, key: &IdempotencyKey, texts: &[&RawValue], operations: &mut [Placed]) {
    let mut stored = Vec::new();
    let mut written_later = BTreeSet::new();
    for (position, placed) in operations.iter().enumerate().rev() {
        let Some((target, is_write)) =
            access_of(batch.app, batch.request, texts[position], &placed.operation)
        else {
            continue;
        };
        if is_write {
            written_later.insert(target.key.clone());
        }
        if written_later.contains(&target.key) {
            stored.push((position, target));
        }
    }

    // Each of these operations follows the record of the previous one on its key.
    let mut last_records = BTreeMap::new();
    let mut budget = YieldBudget::start();
    for (position, target) in stored.into_iter().rev() {
        let mut sent = Sent::default();
        if let Ok(operation) = &operations[position].operation {
            sent.add_command(&target, &operation.command());
        }

        let mut request = key.request(target.scope(Some(position)), sent.as_bytes());
        request.follows = last_records.insert(target.key.clone(), request.record_key.clone());
        operations[position].request = Some((target.key, request));
        budget.yield_if_exhausted().await;
    }
}

/// Returns the key of an operation that this or another copy of the batch may execute, and whether the
/// operation writes it.
fn access_of(
    app: &AppState,
    request: &DataRequest,
    text: &RawValue,
    operation: &Result<BatchOperation>,
) -> Option<(NamespacedKey, bool)> {
    match operation {
        Ok(operation) => Some((operation.target().clone(), matches!(operation, BatchOperation::Write(..)))),
        // Permissions and limits can change, and can differ between nodes. A malformed operation fails every
        // time.
        Err(error) if matches!(error.kind, ErrorKind::Forbidden | ErrorKind::TooLarge) => {
            let fields = OperationFields::parse(text.get().as_bytes()).ok()?;
            let target = resolve_key_fields(app, request, [&fields.ns, &fields.key, &fields.key_b64]);
            Some((target.ok()?, fields.op.as_deref() != Some("get")))
        }
        Err(_) => None,
    }
}

/// Parses one operation of a batch or transaction, and checks the caller's permission for it.
pub(crate) fn parse(app: &AppState, request: &DataRequest, text: &RawValue) -> Result<BatchOperation> {
    let DataRequest { caller, query, .. } = request;
    let fields = OperationFields::parse(text.get().as_bytes())?;
    let target = resolve_key_fields(app, request, [&fields.ns, &fields.key, &fields.key_b64])?;
    if fields.op.as_deref() == Some("get") {
        fields.allow_only(&["op", "ns", "key", "key_b64"])?;
        let (consistency, max_staleness) = query.freshness()?;
        let key = target.key.clone();
        caller.check_key("get", KeyAccess::READ, &key).map_err(in_namespace(&target.namespace))?;
        let part = match query.get("values") {
            _ if query.flag("preview")? => ValuePart::Preview,
            Some("false") => ValuePart::Metadata,
            _ => ValuePart::Full,
        };
        return Ok(BatchOperation::Read(target, Read { key, consistency, max_staleness, part }));
    }
    let edit = fields.write_operation(&["ns", "key", "key_b64", "if_version"], app.value_bytes_max())?;
    let command = edit.command(target.key.clone(), condition(&fields)?);
    caller.check_command(&command).map_err(in_namespace(&target.namespace))?;
    Ok(BatchOperation::Write(target, command))
}

pub(crate) fn resolve_key_fields(
    app: &AppState,
    request: &DataRequest,
    [namespace, key, key_b64]: [&Option<impl AsRef<str>>; 3],
) -> Result<NamespacedKey> {
    let bad = |kind, detail: &str| Err(Error::not_applied(kind, detail));
    let key = match (key.as_ref().map(AsRef::as_ref), key_b64.as_ref().map(AsRef::as_ref)) {
        (Some(text), None) => text.as_bytes().to_vec(),
        (None, Some(base64)) => match decode_base64(base64) {
            Some(bytes) => bytes,
            None => return bad(ErrorKind::BadKey, "key_b64 is not base64"),
        },
        (None, None) => return bad(ErrorKind::BadRequest, "key or key_b64 is required"),
        (Some(_), Some(_)) => return bad(ErrorKind::BadRequest, "key and key_b64 are mutually exclusive"),
    };
    let namespace = namespace.as_ref().map_or(NAMESPACE_DEFAULT, AsRef::as_ref);
    resolve_key(&app.node, namespace.to_owned(), &key, &request.requesters)
}

fn condition(fields: &OperationFields<'_>) -> Result<Condition> {
    match (fields.if_version, fields.if_absent) {
        (None, None | Some(false)) => Ok(Condition::None),
        (Some(version), None | Some(false)) => {
            let for_absence =
                r#""if_absent":true in a set, or "present":false in a transaction's comparison"#;
            version_condition(version, "if_version", for_absence)
        }
        (None, Some(true)) => Ok(Condition::Absent),
        (Some(_), Some(true)) => Err(bad_request("if_version and if_absent are mutually exclusive")),
    }
}

/// Executes a batch, and returns the results in its order. The operations of different groups execute
/// concurrently. Otherwise a run that waits for an unavailable group would use up the time of later runs.
async fn run_all(
    batch: Batch<'_>,
    keyed: Option<&IdempotentBatch<'_>>,
    operations: &[Placed],
) -> Vec<ItemResult> {
    // A batch of only reads or only writes is passed on whole. The node divides it among the groups anyway,
    // and applies one size limit to all its values.
    let is_one_run = operations.windows(2).all(|pair| pair[0].kind() == pair[1].kind());
    // The slot table is read only once. If it changed in between, two operations on one key could be
    // assigned to different groups, and lose their order.
    let metadata = batch.app.node.requests().router.metadata().filter(|_| !is_one_run);

    let mut by_group: BTreeMap<_, Vec<&Placed>> = BTreeMap::new();
    for placed in operations {
        let key = match (&placed.operation, &placed.request) {
            (Ok(operation), _) => Some(&operation.target().key),
            (Err(_), request) => request.as_ref().map(|(key, _)| key),
        };
        let group = key.zip(metadata.as_ref()).and_then(|(key, metadata)| metadata.group_of(key.slot()));
        by_group.entry(group).or_default().push(placed);
    }

    let results = join_all(by_group.values().map(|own| run_in_order(batch, keyed, own))).await;
    let mut results: Vec<_> = by_group.values().flatten().zip(results.into_iter().flatten()).collect();
    results.sort_by_key(|(placed, _)| placed.position);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Executes the operations one run at a time. Returns their results in order.
async fn run_in_order(
    batch: Batch<'_>,
    keyed: Option<&IdempotentBatch<'_>>,
    operations: &[&Placed],
) -> Vec<ItemResult> {
    let mut results = Vec::with_capacity(operations.len());
    let mut valid = Vec::with_capacity(operations.len());
    for &placed in operations {
        match &placed.operation {
            Ok(operation) => valid.push((placed, operation)),
            Err(error) => {
                if let Some((keyed, (key, request))) = keyed.zip(placed.request.as_ref()) {
                    keyed.record_refusal(key, request, error);
                }
                results.push((placed.position, Err(error.clone())));
            }
        }
    }

    for Run { is_logged, positions } in runs_of(batch, &valid) {
        let (placed, run): (Vec<&Placed>, Vec<&BatchOperation>) =
            positions.iter().map(|&at| valid[at]).unzip();
        let mut own = Vec::with_capacity(run.len());
        match keyed {
            _ if !is_logged => execute_reads(batch, keyed, &run, &mut own).await,
            Some(keyed) => execute_stored(batch, keyed, &placed, &run, &mut own).await,
            None => execute_writes(batch, &run, &mut own).await,
        }
        results.extend(placed.iter().map(|placed| placed.position).zip(own));
    }

    results.sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}

fn runs_of(batch: Batch<'_>, valid: &[(&Placed, &BatchOperation)]) -> Vec<Run> {
    let Some((first, _)) = valid.first() else { return Vec::new() };
    if valid.iter().all(|(placed, _)| placed.kind() == first.kind()) {
        return vec![Run { is_logged: first.kind() != RunKind::Read, positions: (0..valid.len()).collect() }];
    }

    let mut uses = Vec::with_capacity(valid.len());
    for (placed, operation) in valid {
        let key_use = match operation {
            _ if placed.request.is_some() => KeyUse::Stored,
            BatchOperation::Write(_, command) => KeyUse::Write(command),
            // After a logged read, a `local` one could return an older value.
            BatchOperation::Read(_, read) if read.consistency == Consistency::Local => KeyUse::Read,
            BatchOperation::Read(..) if batch.loads_any(&[*operation]) => KeyUse::Read,
            BatchOperation::Read(..) => KeyUse::LoggableRead,
        };
        uses.push((&operation.target().key, key_use));
    }

    let node = &batch.app.node;
    batch_runs::divide(&uses, |key| {
        let has_replica = node.group_of(key).is_ok_and(|group| node.storage().has_replica(group));
        has_replica.then(|| node.estimate_read_bytes(key, &ValuePart::Full))
    })
}

/// Executes a run of operations whose results are stored.
async fn execute_stored(
    batch: Batch<'_>,
    keyed: &IdempotentBatch<'_>,
    placed: &[&Placed],
    run: &[&BatchOperation],
    results: &mut Vec<ItemResult>,
) {
    let mut loads = BTreeMap::new();
    if batch.loads_any(run) {
        loads = batch_loads::load_stored(&batch.app.node, run, batch.request.context()).await;
    }

    let requests = placed.iter().filter_map(|placed| Some(placed.request.as_ref()?.1.clone()));
    let written = keyed.write(run.iter().map(|operation| operation.command()).zip(requests).collect());

    let mut budget = YieldBudget::start();
    for (index, (operation, written)) in run.iter().zip(written.await).enumerate() {
        results.push(written.and_then(|written| {
            let written = batch_loads::complete_stored(written, loads.remove(&index))?;
            let stored = written.is_stored;
            logged_item(batch.app, operation, written, Some(stored))
        }));
        budget.yield_if_exhausted().await;
    }
}

/// Executes a run of writes and logged reads.
async fn execute_writes(batch: Batch<'_>, run: &[&BatchOperation], results: &mut Vec<ItemResult>) {
    let commands: Vec<Command> = run.iter().map(|operation| operation.command()).collect();
    let written = batch.app.node.write_many(&commands, batch.request.context()).await;

    let mut budget = YieldBudget::start();
    for (operation, written) in run.iter().zip(written) {
        results.push(match (operation, written) {
            (BatchOperation::Write(target, command), Ok(written)) => {
                write_item(target, command, &written).map(|json| Executed { json, is_stored: None })
            }
            (BatchOperation::Write(..), Err(error)) => Err(error),
            (BatchOperation::Read(..), Ok(written)) => logged_item(batch.app, operation, written, None),
            (BatchOperation::Read(..), Err(error)) => Err(error.without_outcome()),
        });
        budget.yield_if_exhausted().await;
    }
}

async fn execute_reads(
    batch: Batch<'_>,
    keyed: Option<&IdempotentBatch<'_>>,
    run: &[&BatchOperation],
    results: &mut Vec<ItemResult>,
) {
    let mut reads = Vec::with_capacity(run.len());
    for operation in run {
        if let BatchOperation::Read(_, read) = operation {
            reads.push(read.clone());
        }
    }
    let is_preview = reads.iter().any(|read| read.part == ValuePart::Preview);
    let node = &batch.app.node;
    let found: Vec<SharedResult> = match keyed {
        _ if batch.loads_any(run) => {
            batch_loads::read(node, keyed, reads, batch.request.context()).await.into_iter().map(Ok).collect()
        }
        Some(keyed) => keyed.read(reads).await.into_iter().map(Ok).collect(),
        None if batch.is_shared => shared_reads::read(node, reads, batch.request.context()).await,
        None => node.read_many(reads, batch.request.context()).await.into_iter().map(Ok).collect(),
    };

    let mut budget = YieldBudget::start();
    for (operation, found) in run.iter().zip(found) {
        let target = operation.target();
        let item = match found {
            Ok(Ok(mut found)) if is_preview => {
                let preview = found.entry.as_mut().map(Preview::take_from);
                let meta = ResponseMeta::from_read(&found);
                item(meta, response::from_read(target, &meta, found.entry.as_ref()), preview)
            }
            Ok(Ok(found)) if response::is_heavy(&found.entry) => {
                let target = target.clone();
                let item = move || read_item(&target, ResponseMeta::from_read(&found), found.entry.as_ref());
                quorate_primitives::blocking::compute(item).await
            }
            Ok(Ok(found)) => read_item(target, ResponseMeta::from_read(&found), found.entry.as_ref()),
            Ok(Err(error)) => Err(error.without_outcome()),
            Err(reason) => json_text(&Problem::send_alone(reason)),
        };

        results.push(item.map(|json| Executed { json, is_stored: None }));
        budget.yield_if_exhausted().await;
    }
}

impl Preview {
    fn take_from(entry: &mut Entry) -> Self {
        Self { size: entry.len, preview_b64: encode_base64(&std::mem::take(&mut entry.value)) }
    }
}

/// Returns the result of an operation that has gone through the log. For one of the kind `RunKind::Stored`,
/// `is_stored` says whether it really is stored.
fn logged_item(
    app: &AppState,
    operation: &BatchOperation,
    mut written: WriteOk,
    is_stored: Option<bool>,
) -> ItemResult {
    let meta = ResponseMeta::from_write(&written);
    app.node.count_lookups(std::slice::from_ref(&written.reply));

    let mut preview = None;
    if let (BatchOperation::Read(_, read), Reply::Found(Some(entry))) = (operation, &mut written.reply)
        && read.part == ValuePart::Preview
    {
        preview = Some(Preview::take_from(entry));
    }

    let response = match &written.reply {
        Reply::Found(entry) => response::from_read(operation.target(), &meta, entry.as_deref()),
        _ => response::from_write(operation.target(), &operation.command(), &written),
    };
    let json = match (response, is_stored) {
        (Ok(response), _) => success(meta, &response, preview, is_stored),
        (Err(error), Some(is_stored)) => json_text(&Problem::marked(&error, is_stored)),
        (Err(error), None) => problem(&error),
    };
    Ok(Executed { json: json?, is_stored })
}

/// Returns the result of a successful read. `entry` is `None` if the key does not exist.
pub(crate) fn read_item(
    target: &NamespacedKey,
    meta: ResponseMeta,
    entry: Option<&Entry>,
) -> Result<Vec<u8>> {
    item(meta, response::from_read(target, &meta, entry), None)
}

pub(crate) fn write_item(target: &NamespacedKey, command: &Command, written: &WriteOk) -> Result<Vec<u8>> {
    item(ResponseMeta::from_write(written), response::from_write(target, command, written), None)
}

fn item(meta: ResponseMeta, response: Result<KeyResponse<'_>>, preview: Option<Preview>) -> Result<Vec<u8>> {
    match response {
        Ok(response) => success(meta, &response, preview, None),
        Err(error) => problem(&error),
    }
}

fn problem(error: &Error) -> Result<Vec<u8>> {
    json_text(&Problem::from_error(error, None))
}

/// `stored` says whether every repetition of the batch gets this result, if the result may be stored.
fn success(
    meta: ResponseMeta,
    KeyResponse { status, body }: &KeyResponse<'_>,
    preview: Option<Preview>,
    stored: Option<bool>,
) -> Result<Vec<u8>> {
    object_text(body.value_bytes(), |object| {
        object.number(field!("status"), status.as_u16().into());
        meta.add_to(object);
        body.add_to(object);
        if let Some(Preview { size, preview_b64 }) = preview {
            object.number(field!("size"), size);
            object.value(field!("preview_b64"), preview_b64.as_str());
        }
        if let Some(stored) = stored {
            object.flag(field!("stored"), stored);
        }
    })
}
