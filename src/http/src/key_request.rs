//! A call about one key: the steps that every data handler takes before and after it calls the node.

use crate::problem::ApiResult;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_state::command::{Command, Condition, Delete};
use quorate_base::key::Key;
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use crate::response;
use crate::response::{Located, Meta};
use crate::fields::FieldEdit;
use crate::query::Query;
use crate::{App, etag, idempotency, path};
use crate::handlers::{read_through, locks};
use crate::middleware::auth;
use quorate_net::auth::{Caller, Verb};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::config::consistency::Consistency;
use quorate_node::{Fence, FillToken, FillTurn, LoadedKey, Node, Read, ReadOk, RequestName};

/// The header that asks for a redirect to the leader instead of forwarding.
const ROUTE: HeaderName = HeaderName::from_static("x-quorate-route");

/// A call whose path and query have been parsed.
#[derive(Debug)]
pub(crate) struct HttpCall {
    /// The key.
    pub(crate) at: Located,
    /// The query.
    pub(crate) query: Query,
    /// When the call must be answered.
    pub(crate) deadline: Instant,
    /// The caller. It has the right to read or write the key, depending on the method.
    caller: Caller,
    /// The lock under which a write is made.
    fence: Option<Fence>,
    /// The turn in which the value was fetched that a write sets.
    fill: Option<FillToken>,
    /// The name of a write that may come again.
    name: Option<RequestName>,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum FoundKey {
    /// The entry, which the handler still has to put into an answer.
    Entry(Located, ReadOk, FillTurn),
    /// A finished answer: a redirect, a miss or "not modified".
    Answered(Response),
}

impl HttpCall {
    /// Parses the path and the query, and checks the caller's right to the key. `known` lists the query
    /// parameters that are allowed in addition to `timeout`.
    pub(crate) fn parse(node: &Node, parts: &Parts, known: &[&str]) -> Result<Self> {
        let query = Query::parse(parts.uri.query(), &[&["timeout"], known].concat())?;
        let deadline = query.deadline()?;
        let data_path = path::parse(parts.uri.path())?;
        let at = locate(node, data_path.namespace, &data_path.key)?;
        let caller = auth::caller(node, &parts.extensions)?;
        caller.key(auth::verb(&parts.method), &at.key)?;
        let fence = locks::fence(&parts.headers, at.key.namespace())?;
        fence.iter().try_for_each(|fence| caller.key(Verb::Read, &fence.lock))?;
        let (fill, name) = (read_through::token(&parts.headers)?, idempotency::name(&parts.headers, &caller)?);
        Ok(Self { at, query, deadline, caller, fence, fill, name })
    }

    /// Returns a redirect to the leader, if the client wants one and another node leads.
    pub(crate) fn redirect(&self, node: &Node, parts: &Parts) -> Result<Option<Response>> {
        match parts.headers.get(ROUTE).map(HeaderValue::as_bytes) {
            None | Some(b"forward") => return Ok(None),
            Some(b"redirect") => {}
            Some(_) => return Err(bad_request("X-Quorate-Route is forward or redirect")),
        }
        let Some((_, leader)) = node.leader_of(&self.at.key).filter(|(id, _)| *id != node.id()) else {
            return Ok(None);
        };
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let location =
            HeaderValue::from_str(&format!("{}://{leader}{path}", node.http_scheme())).map_err(|_| {
                Error::not_applied(ErrorKind::Internal, "the leader's address does not fit a header")
            })?;
        Ok(Some((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response()))
    }

    /// Carries out a change and answers it.
    pub(crate) async fn change(self, app: &App, edit: FieldEdit, condition: Condition) -> ApiResult {
        let command = edit.command(self.at.key.clone(), condition);
        self.caller.command(&command)?;
        let done = match (&self.fence, self.fill, &self.name, &command) {
            (None, None, None, _) => app.node.write(command.clone(), self.deadline).await?,
            (None, None, Some(name), _) => app.node.write_once(command.clone(), name, self.deadline).await?,
            (Some(fence), None, None, _) => {
                app.node.write_under(vec![command.clone()], fence, self.deadline).await?
            }
            (None, Some(token), None, Command::Set(set)) if condition == Condition::None => {
                app.node.write_filled(set.clone(), token, self.deadline).await?
            }
            (_, Some(_), ..) => {
                return Err(bad_request("X-Quorate-Fill goes with a PUT that has no other condition").into());
            }
            _ => return Err(bad_request("X-Quorate-Fence and Idempotency-Key exclude each other").into()),
        };
        let meta = Meta::of_write(&done);
        match response::of_write(&self.at, &command, &done) {
            Ok(answer) => answer.into_response(&meta),
            Err(rejected) => Ok((meta.headers(), crate::problem::ApiError(rejected)).into_response()),
        }
    }

    /// Deletes the key, and notes for some time that there is nothing to fetch.
    pub(crate) async fn absent(self, app: &App, ttl_ms: u64, condition: Condition) -> ApiResult {
        if self.fence.is_some() || self.name.is_some() || condition != Condition::None {
            return Err(bad_request("an absent key is noted under no condition but X-Quorate-Fill").into());
        }
        let command = Command::Delete(Delete { key: self.at.key.clone(), condition });
        self.caller.command(&command)?;
        let done = app.node.write_absent(&self.at.key, ttl_ms, self.fill, self.deadline).await?;
        Ok((StatusCode::NO_CONTENT, Meta::of_write(&done).headers()).into_response())
    }
}

/// Reads the key that a `GET` or `HEAD` names.
pub(crate) async fn find(app: &App, parts: &Parts) -> Result<FoundKey> {
    let call =
        HttpCall::parse(&app.node, parts, &["consistency", "max_staleness", "fill", "wait", "refresh"])?;
    let (consistency, max_staleness) = call.query.freshness()?;
    let known = etag::known_to_reader(&parts.headers)?;
    if let Some(redirect) = call.redirect(&app.node, parts)? {
        return Ok(FoundKey::Answered(redirect));
    }
    let mut read = Read { key: call.at.key.clone(), consistency, max_staleness, part: ValuePart::Whole };
    let wanted = read_through::wanted(&call.query)?;
    let mut loaded = LoadedKey::Unchanged;
    if wanted.is_none() && app.node.has_loader(call.at.key.namespace()) {
        let mut results = app.node.load(std::slice::from_ref(&call.at.key), call.deadline).await;
        loaded = results.pop().unwrap_or(Ok(loaded))?;
        if loaded != LoadedKey::Unchanged {
            // Another replica may not have it yet.
            (read.consistency, read.max_staleness) = (Consistency::Linearizable, None);
        }
    }
    let (mut found, turn) = match wanted {
        None => (app.node.read(read, call.deadline).await?, FillTurn::Other),
        Some((fill, wait)) => {
            // Who gets the turn keeps others waiting.
            call.caller.key(Verb::Write, &call.at.key)?;
            app.node.read_or_fill(read, fill, call.deadline + wait).await?
        }
    };
    // All uncached values have the same version, so it cannot validate the client's copy.
    let known = known.filter(|_| found.entry.is_some());
    loaded.complete(&mut found);
    match &found.entry {
        None => Ok(FoundKey::Answered(response::miss_response(&found, turn))),
        Some(entry) if known.is_some_and(|tags| tags.contain(entry.version)) => {
            Ok(FoundKey::Answered(response::not_modified(&found, entry, turn)))
        }
        Some(_) => Ok(FoundKey::Entry(call.at, found, turn)),
    }
}

/// Looks the namespace up and checks the key.
pub(crate) fn locate(node: &Node, namespace: String, user_key: &[u8]) -> Result<Located> {
    let number = node.namespace(&namespace)?;
    let key = Key::new(number, user_key)
        .map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))?;
    Ok(Located { namespace, key })
}

fn bad_request(detail: &str) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}
