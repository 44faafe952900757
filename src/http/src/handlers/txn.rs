//! `POST /v1/txn`: compares keys, then carries out one of two lists of operations. All this is one atomic
//! step, whichever groups the keys are in.
//!
//! An invalid request is refused as a whole. Each operation that is carried out has its own status. If the
//! condition of one fails, the others are still carried out.

use crate::problem::{ApiError, ApiResult};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quorate_state::command::{Branch, Command, Condition, Get, Reply};
use quorate_base::key::Key;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::response::{Located, Meta, json, rejected};
use super::batch::{self, BatchOperation};
use crate::fields::given;
use crate::query::Query;
use crate::{App, body, idempotency};
use crate::middleware::auth;
use quorate_net::auth::Caller;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::BATCH_OPERATIONS_MAX;
use quorate_node::WriteOk;

/// The body of the request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnFields<'a> {
    #[serde(default)]
    compare: Vec<Comparison>,
    #[serde(default, borrow)]
    then: Vec<&'a RawValue>,
    #[serde(default, borrow, rename = "else")]
    otherwise: Vec<&'a RawValue>,
}

/// A condition on one key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Comparison {
    #[serde(default, deserialize_with = "given")]
    ns: Option<String>,
    #[serde(default, deserialize_with = "given")]
    key: Option<String>,
    #[serde(default, deserialize_with = "given")]
    key_b64: Option<String>,
    #[serde(default, deserialize_with = "given")]
    version: Option<u64>,
    #[serde(default, deserialize_with = "given")]
    present: Option<bool>,
}

/// The body of the answer.
#[derive(Serialize)]
struct TxnBody {
    succeeded: bool,
    group: quorate_base::GroupId,
    time_ms: u64,
    results: Vec<Box<RawValue>>,
}

/// Carries a transaction out.
pub(crate) async fn txn(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let query = Query::parse(parts.uri.query(), &["timeout"])?;
    let deadline = query.deadline()?;
    let caller = auth::caller(&app.node, &parts.extensions)?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let txn: TxnFields<'_> = body::object(&text)?;
    let compared = txn.compare.iter().map(|one| one.condition(&app)).collect::<Result<_>>()?;
    let then = operations(&app, &caller, &query, &txn.then, txn.compare.len())?;
    let otherwise = operations(&app, &caller, &query, &txn.otherwise, txn.compare.len())?;
    let commands = |operations: &[(Located, Command)]| operations.iter().map(|(_, c)| c.clone()).collect();
    let command = Branch { compared, then: commands(&then), otherwise: commands(&otherwise) };
    let command = Command::Branch(command);
    caller.command(&command)?;
    let done = match idempotency::name(&parts.headers, &caller)? {
        Some(name) => app.node.write_once(command, &name, deadline).await?,
        None => app.node.write(command, deadline).await?,
    };
    answer(done, then, otherwise)
}

/// Parses the operations of one branch.
fn operations(
    app: &App,
    caller: &Caller,
    query: &Query,
    texts: &[&RawValue],
    compared: usize,
) -> Result<Vec<(Located, Command)>> {
    if texts.len().max(compared) > BATCH_OPERATIONS_MAX {
        let detail = format!(
            "a transaction has at most {BATCH_OPERATIONS_MAX} comparisons, and operations in a branch"
        );
        return Err(Error::not_applied(ErrorKind::TooLarge, detail));
    }
    let parse = |text: &&RawValue| match batch::parse(app, caller, query, text)? {
        BatchOperation::Read(at, read) => Ok((at, Command::Get(Get::whole(read.key)))),
        BatchOperation::Write(at, command) => Ok((at, command)),
    };
    texts.iter().map(parse).collect()
}

impl Comparison {
    fn condition(&self, app: &App) -> Result<(Key, Condition)> {
        let condition = match (self.version, self.present) {
            (Some(version), None) => Condition::Version(version),
            (None, Some(true)) => Condition::Present,
            (None, Some(false)) => Condition::Absent,
            _ => {
                let detail = "a comparison has either a version or present, which is true or false";
                return Err(Error::not_applied(ErrorKind::BadRequest, detail));
            }
        };
        let at = batch::located(app, self.ns.as_deref(), self.key.as_deref(), self.key_b64.as_deref())?;
        Ok((at.key, condition))
    }
}

fn answer(
    done: WriteOk,
    then: Vec<(Located, Command)>,
    otherwise: Vec<(Located, Command)>,
) -> ApiResult {
    let (meta, WriteOk { group, time_ms, reply }) = (Meta::of_write(&done), done);
    let (succeeded, replies) = match reply {
        Reply::Branched { succeeded, replies } => (succeeded, replies),
        Reply::Rejected(rejection) => {
            return Ok((meta.headers(), ApiError(rejected(&rejection, group))).into_response());
        }
        _ => {
            return Err(Error::unknown(
                ErrorKind::Internal,
                "a transaction was answered like something else",
            ).into());
        }
    };
    let taken = if succeeded { then } else { otherwise };
    let results = taken.iter().zip(replies).map(|((at, command), reply)| match reply {
        Reply::Found(entry) => batch::read_item(at, meta, entry.as_deref()),
        reply => batch::write_item(at, command, Ok(WriteOk { group, time_ms, reply })),
    });
    let body = TxnBody { succeeded, group, time_ms, results: results.collect::<Result<_>>()? };
    Ok((StatusCode::OK, meta.headers(), json(&body)?).into_response())
}
