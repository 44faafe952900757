//! `POST /v1/batch`: carries out independent operations on any keys. Each has its own status, and the answers
//! are in order.
//!
//! An operation sees what earlier ones of the same batch did to its key. For this, the batch is split into
//! runs of only reads or only writes, which are carried out one after the other. (With `consistency=local` a
//! replica may not have applied the previous run yet.) An invalid operation gets its own 400 and does not
//! stop the others. A body that is invalid as a whole is refused before anything is done.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use quorate_state::command::{Command, Condition};
use quorate_state::map::{Entry, ValuePart};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use crate::response;
use crate::response::{Answer, Body, Located, Meta, json};
use crate::key_request::locate;
use crate::fields::Fields;
use crate::problem::Problem;
use crate::query::Query;
use crate::value::decode_base64;
use crate::{App, body, idempotency};
use crate::middleware::auth;
use quorate_net::auth::{Caller, Verb};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::BATCH_OPERATIONS_MAX;
use quorate_node::{Read, WriteOk};
use quorate_common::yield_budget::Turn;

/// The namespace of operations that name none.
const NAMESPACE_DEFAULT: &str = "default";

/// The body of the request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody<'a> {
    #[serde(borrow)]
    operations: Vec<&'a RawValue>,
}

/// One valid operation.
pub(crate) enum BatchOperation {
    /// Read a key.
    Read(Located, Read),
    /// Change a key.
    Write(Located, Command),
}

impl BatchOperation {
    fn as_read(&self) -> Option<(&Located, Read)> {
        match self {
            Self::Read(at, read) => Some((at, read.clone())),
            Self::Write(..) => None,
        }
    }

    fn as_write(&self) -> Option<(&Located, Command)> {
        match self {
            Self::Write(at, command) => Some((at, command.clone())),
            Self::Read(..) => None,
        }
    }
}

/// The result of one successful operation.
#[derive(Serialize)]
struct Item<'a> {
    status: u16,
    #[serde(flatten)]
    meta: Meta,
    #[serde(flatten)]
    body: Body<'a>,
}

/// The body of the answer: all results.
#[derive(Serialize)]
struct Results {
    results: Vec<Box<RawValue>>,
}

/// Carries a batch out.
pub(crate) async fn batch(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let query = Query::parse(parts.uri.query(), &["timeout", "consistency", "max_staleness"])?;
    let deadline = query.deadline()?;
    query.freshness()?;
    idempotency::refuse(&parts.headers)?;
    let caller = auth::caller(&app.node, &parts.extensions)?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let batch: BatchBody<'_> = body::object(&text)?;
    if batch.operations.len() > BATCH_OPERATIONS_MAX {
        let detail = format!("a batch has at most {BATCH_OPERATIONS_MAX} operations");
        return Err(Error::not_applied(ErrorKind::TooLarge, detail).into());
    }
    let (mut operations, mut turn) = (Vec::with_capacity(batch.operations.len()), Turn::begin());
    for text in &batch.operations {
        operations.push(parse(&app, &caller, &query, text));
        turn.give_way().await;
    }
    Ok(json(&Results { results: run_all(&app, operations, deadline).await? })?.into_response())
}

/// Parses one operation, and refuses it if the caller lacks the right.
pub(crate) fn parse(app: &App, caller: &Caller, query: &Query, text: &RawValue) -> Result<BatchOperation> {
    let fields = Fields::parse(text.get().as_bytes())?;
    let at = located(app, fields.ns.as_deref(), fields.key.as_deref(), fields.key_b64.as_deref())?;
    if fields.op.as_deref() == Some("get") {
        fields.permit(&["op", "ns", "key", "key_b64"])?;
        let (consistency, max_staleness) = query.freshness()?;
        let key = at.key.clone();
        caller.key(Verb::Read, &key)?;
        return Ok(BatchOperation::Read(
            at,
            Read { key, consistency, max_staleness, part: ValuePart::Whole },
        ));
    }
    let edit = fields.edit(&["ns", "key", "key_b64", "if_version"], app.value_bytes_max())?;
    let command = edit.command(at.key.clone(), condition(&fields)?);
    caller.command(&command)?;
    Ok(BatchOperation::Write(at, command))
}

/// Returns the key that an operation names.
pub(crate) fn located(
    app: &App,
    namespace: Option<&str>,
    key: Option<&str>,
    key_b64: Option<&str>,
) -> Result<Located> {
    let bad = |kind, detail: &str| Err(Error::not_applied(kind, detail));
    let key = match (key, key_b64) {
        (Some(text), None) => text.as_bytes().to_vec(),
        (None, Some(base64)) => match decode_base64(base64) {
            Some(bytes) => bytes,
            None => return bad(ErrorKind::BadKey, "key_b64 is not base64"),
        },
        (None, None) => return bad(ErrorKind::BadRequest, "key or key_b64 is needed"),
        (Some(_), Some(_)) => return bad(ErrorKind::BadRequest, "key and key_b64 exclude each other"),
    };
    locate(&app.node, namespace.unwrap_or(NAMESPACE_DEFAULT).to_owned(), &key)
}

fn condition(fields: &Fields<'_>) -> Result<Condition> {
    match (fields.if_version, fields.if_absent) {
        (None, None | Some(false)) => Ok(Condition::None),
        (Some(version), None | Some(false)) => Ok(Condition::Version(version)),
        (None, Some(true)) => Ok(Condition::Absent),
        (Some(_), Some(true)) => {
            Err(Error::not_applied(ErrorKind::BadRequest, "if_version and if_absent exclude each other"))
        }
    }
}

/// Carries out the operations in runs of one kind. Adds one result for each, in order.
async fn run_all(
    app: &App,
    operations: Vec<Result<BatchOperation>>,
    deadline: Instant,
) -> Result<Vec<Box<RawValue>>> {
    let mut results = Vec::with_capacity(operations.len());
    for run in operations.chunk_by(|a, b| kind(a) == kind(b)) {
        match kind(&run[0]) {
            OperationKind::Read => reads(app, run, deadline, &mut results).await?,
            OperationKind::Write => writes(app, run, deadline, &mut results).await?,
            OperationKind::Refused => {
                for refused in run.iter().filter_map(|operation| operation.as_ref().err()) {
                    results.push(problem(refused)?);
                }
            }
        }
    }
    Ok(results)
}

/// The kind of the operations in a run.
#[derive(PartialEq, Eq)]
enum OperationKind {
    Read,
    Write,
    Refused,
}

fn kind(operation: &Result<BatchOperation>) -> OperationKind {
    match operation {
        Ok(BatchOperation::Read(..)) => OperationKind::Read,
        Ok(BatchOperation::Write(..)) => OperationKind::Write,
        Err(_) => OperationKind::Refused,
    }
}

/// Carries out a run of reads.
async fn reads(
    app: &App,
    run: &[Result<BatchOperation>],
    deadline: Instant,
    results: &mut Vec<Box<RawValue>>,
) -> Result<()> {
    let run = run.iter().flatten();
    let (places, reads): (Vec<_>, Vec<_>) = run.filter_map(BatchOperation::as_read).unzip();
    let found = app.node.read_many(reads, deadline).await;
    let mut turn = Turn::begin();
    for (at, found) in places.into_iter().zip(found) {
        results.push(match found {
            Ok(found) => read_item(at, Meta::of_read(&found), found.entry.as_ref())?,
            Err(error) => problem(&error.without_outcome())?,
        });
        turn.give_way().await;
    }
    Ok(())
}

/// Carries out a run of writes.
async fn writes(
    app: &App,
    run: &[Result<BatchOperation>],
    deadline: Instant,
    results: &mut Vec<Box<RawValue>>,
) -> Result<()> {
    let run = run.iter().flatten();
    let (places, commands): (Vec<_>, Vec<_>) = run.filter_map(BatchOperation::as_write).unzip();
    let done = app.node.write_many(&commands, deadline).await;
    let mut turn = Turn::begin();
    for ((at, command), done) in places.into_iter().zip(&commands).zip(done) {
        results.push(write_item(at, command, done)?);
        turn.give_way().await;
    }
    Ok(())
}

/// Returns the result of a successful read. `entry` is `None` if the key does not exist.
pub(crate) fn read_item(at: &Located, meta: Meta, entry: Option<&Entry>) -> Result<Box<RawValue>> {
    item(meta, response::of_read(at, &meta, entry))
}

/// Returns the result of a write.
pub(crate) fn write_item(at: &Located, command: &Command, done: Result<WriteOk>) -> Result<Box<RawValue>> {
    match done {
        Ok(done) => item(Meta::of_write(&done), response::of_write(at, command, &done)),
        Err(error) => problem(&error),
    }
}

fn item(meta: Meta, answer: Result<Answer<'_>>) -> Result<Box<RawValue>> {
    match answer {
        Ok(Answer { status, body }) => written(&Item { status: status.as_u16(), meta, body }),
        Err(error) => problem(&error),
    }
}

fn problem(error: &Error) -> Result<Box<RawValue>> {
    written(&Problem::of(error, None))
}

fn written<T: Serialize>(result: &T) -> Result<Box<RawValue>> {
    to_raw_value(result)
        .map_err(|error| Error::unknown(ErrorKind::Internal, format!("cannot write a result: {error}")))
}
