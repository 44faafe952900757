//! Backup and import endpoints, used by `quorate backup`, `import` and `export`. `POST /v1/backup` streams a
//! consistent copy of all keys. `POST /v1/import/{ns}` stores entries from a backup or from another store.
//! A large value goes to `POST /v1/import/{ns}/chunks` instead, one chunk at a time. Function libraries go to
//! `POST /v1/import/{ns}/functions`.

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use quorate_auth::KeyAccess;
use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::{Key, NamespaceId};
use quorate_cluster::backup_repository::BackupHead;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::errors::{invalid_value, nothing_written};
use quorate_node::{BackupSchedule, ImportCounts, JsonCommands};
use quorate_state::backup::ImportChunk;
use quorate_state::command::Content;
use quorate_state::map::{CopiedKey, copied_keys};
use serde::Serialize;

use super::mirror;
use super::operations::AdminRequest;
use crate::limits::{IMPORT_BODY_BYTES_MAX, IMPORT_FUNCTION_ARGUMENTS_MAX};
use crate::middleware::auth;
use crate::problem::{ApiResult, bad_request};
use crate::query_string::Query;
use crate::response::json;
use crate::{AppState, request_body};

const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The result of an import. Expired entries are not counted.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ImportedView {
    /// Keys that were written or removed.
    written: u64,
    /// Keys that already existed and were left unchanged.
    existing: u64,
    /// The size limit for string values on this node, in bytes.
    value_bytes_max: u64,
}

/// Streams a backup. If the request body is the header of a full backup, the backup is incremental.
pub(crate) async fn backup(State(app): State<AppState>, request: Request) -> ApiResult {
    let (parts, mut body) = request.into_parts();
    let deadline = Query::parse(parts.uri.query())?.deadline(app.node.request_timeout())?;
    let text = request_body::read_json(&parts.headers, &mut body, app.body_bytes_max(), deadline).await?;
    let since: Option<BackupHead> = if text.is_empty() { None } else { Some(request_body::object(&text)?) };
    let backup = app.node.backups().start(since, deadline).await?;
    let body = Body::from_stream(stream::unfold(backup, |mut backup| async {
        Some((Ok::<_, Error>(backup.next().await?), backup))
    }));
    Ok(([(header::CONTENT_TYPE, OCTETS)], body).into_response())
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    Query::parse(request.uri().query())?.deadline(app.node.request_timeout())?;
    let schedule = app.node.backups().schedule();
    let none = || Error::of_read(ErrorKind::Miss, "no backups are scheduled");
    json(&schedule.ok_or_else(none)?)
}

pub(crate) async fn set(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let schedule: BackupSchedule = request_body::read_object(&app, request, admin.deadline).await?;
    let schedule = admin.with_deadline(app.node.backups().set_schedule(Some(schedule))).await?;
    json(&schedule)
}

pub(crate) async fn delete(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    admin.with_deadline(app.node.backups().set_schedule(None)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn import(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let mirror::NamespaceRequest { name, query, deadline } =
        mirror::parse_namespace_request(app, parts, KeyAccess::WRITE)?;
    let namespace = app.node.namespace(&name)?;
    let replaces = query.flag("replace")?;
    let values_max = app.node.config().value_max;
    let body = request_body::read(body, IMPORT_BODY_BYTES_MAX, deadline).await?;
    let keys = read_keys(Decoder::new(body)).map_err(invalid_import)?;
    let prepare = |copied: CopiedKey| {
        // Only memory limits a collection.
        let len = copied.entry.as_ref().map_or(0, |entry| match entry.content {
            Content::Collection(_) => 0,
            _ => entry.uncompressed_bytes(),
        });
        check_string_len(&copied.key, len as u64, values_max)?;
        into_namespace(copied, namespace)
    };
    let keys: Vec<CopiedKey> = keys.into_iter().map(prepare).collect::<Result<_>>()?;
    respond(app.node.import(keys, replaces, deadline).await?, values_max)
}

pub(crate) async fn import_chunk(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let mirror::NamespaceRequest { name, query, deadline } =
        mirror::parse_namespace_request(app, parts, KeyAccess::WRITE)?;
    let namespace = app.node.namespace(&name)?;
    let replaces = query.flag("replace")?;
    let values_max = app.node.config().value_max;
    let body = request_body::read(body, IMPORT_BODY_BYTES_MAX, deadline).await?;
    let mut chunk = ImportChunk::decode(body).map_err(invalid_import)?;
    check_string_len(&chunk.key.key, chunk.string_bytes, values_max)?;
    chunk.key = into_namespace(chunk.key, namespace)?;
    respond(app.node.import_chunk(chunk, replaces, deadline).await?, values_max)
}

/// Executes the Redis command `FUNCTION`. Unlike `/v1/redis`, this takes the name of a namespace, and binary
/// arguments.
pub(crate) async fn import_functions(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, &parts.uri)?;
    let namespace = app.node.namespace(&mirror::namespace_name(&parts.uri)?)?;
    let caller = auth::caller(&parts.extensions)?;
    let body = request_body::read(body, IMPORT_BODY_BYTES_MAX, admin.deadline).await?;
    let function = function_command(Decoder::new(body)).map_err(invalid_import)?;
    // The libraries are stored in the meta group, so no data group would notice a deleted namespace.
    let key = Key::new(namespace, b"").map_err(Error::internal)?;
    app.node.namespaces().confirm(&key, admin.deadline).await.map_err(nothing_written)?;
    let select = vec![Bytes::from_static(b"SELECT"), Bytes::from(namespace.to_string())];
    let redis = app.node.resp_bridge().redis();
    let redis = redis.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the node is stopping"))?;
    // A transaction, so that a refused `SELECT` cannot send the library to another database.
    let commands =
        JsonCommands { caller, commands: vec![select, function], is_transaction: true, base64: false };
    let replies = admin.with_deadline(async { Ok(redis.run_json(commands).await) }).await?;
    match replies.iter().find_map(|reply| reply.get("error")?.as_str()) {
        None => Ok(StatusCode::NO_CONTENT.into_response()),
        Some(reply) => Err(function_error(reply).into()),
    }
}

fn function_command(mut input: Decoder) -> std::result::Result<Vec<Bytes>, DecodeError> {
    let mut command = vec![Bytes::from_static(b"FUNCTION")];
    while input.remaining() > 0 && command.len() <= IMPORT_FUNCTION_ARGUMENTS_MAX {
        command.push(input.bytes()?);
    }
    input.finish()?;
    Ok(command)
}

/// Converts an error reply of `FUNCTION`. Codes other than those named here mean that the cluster is
/// unavailable.
fn function_error(reply: &str) -> Error {
    match reply.split(' ').next() {
        Some("ERR" | "EXECABORT" | "NOPERM") => invalid_value(reply),
        Some("OOM") => Error::not_applied(ErrorKind::QuotaExceeded, reply),
        Some("UNKNOWN") => Error::unknown(ErrorKind::Timeout, reply),
        _ => Error::not_applied(ErrorKind::NoLeader, reply),
    }
}

fn check_string_len(key: &Key, len: u64, values_max: usize) -> Result<()> {
    if len <= values_max as u64 {
        return Ok(());
    }
    let key = key.user_key().escape_ascii();
    let detail = format!("the value of {key} is {len} bytes; the limit is {values_max} (--value-max)");
    Err(Error::not_applied(ErrorKind::TooLarge, detail))
}

fn into_namespace(copied: CopiedKey, namespace: NamespaceId) -> Result<CopiedKey> {
    if copied.key.namespace() == namespace {
        return Ok(copied);
    }
    let key = Key::new(namespace, copied.key.user_key());
    let key = key.map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))?;
    Ok(CopiedKey { key, ..copied })
}

fn respond(ImportCounts { written, existing }: ImportCounts, values_max: usize) -> ApiResult {
    json(&ImportedView { written, existing, value_bytes_max: values_max as u64 })
}

fn read_keys(mut input: Decoder) -> Result<Vec<CopiedKey>, DecodeError> {
    let keys = copied_keys(&mut input)?;
    keys.iter().flat_map(|copied| &copied.entry).try_for_each(|entry| entry.validate())?;
    input.finish().map(|()| keys)
}

fn invalid_import(error: DecodeError) -> Error {
    bad_request(format!("invalid import data: {error}"))
}

#[cfg(test)]
mod tests {
    use quorate_state::collection::Collection;
    use quorate_state::map::{Entry, put_copied_keys};

    use super::*;

    #[test]
    fn empty_collection_is_rejected() {
        for (elements, is_read) in [(&["one"][..], true), (&[], false)] {
            let value = Default::default();
            let content = Content::Collection(Collection::List(elements.iter().collect()));
            let entry =
                Entry { value, len: 0, content, version: 1, deadline: None, created_ms: 0, modified_ms: 0 };
            let mut body = Vec::new();
            put_copied_keys(
                &mut body,
                &[CopiedKey { key: Key::new(0, b"k").unwrap(), entry: Some(entry), is_lock: false }],
            );
            assert_eq!(read_keys(Decoder::new(body.into())).is_ok(), is_read);
        }
    }
}
