//! Backup and import endpoints, used by `quorate backup`, `import` and `export`. `POST /v1/backup` streams a
//! consistent copy of all keys. `POST /v1/import/{ns}` stores entries from a backup or from another store.
//! A large value goes to `POST /v1/import/{ns}/chunks` instead, one chunk at a time. Function libraries go to
//! `POST /v1/import/{ns}/functions`.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use quorate_api::error::ErrorKind::{
    BadKey, Conflict, DiskFull, InvalidValue, Miss, OperationRunning, QueueFull, QuotaExceeded,
};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::backup_repository::BackupHead;
use quorate_node::errors::nothing_written;
use quorate_node::{BackupSchedule, ImportCounts, JsonCommands};
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::backup::ImportChunk;
use quorate_state::command::Content;
use quorate_state::map::{CopiedKey, copied_keys};
use serde::Serialize;
use tokio::time::Instant;

use super::mirror::NamespaceWrite;
use crate::AppState;
use crate::audit::RequestAudit;
use crate::extract::{AdminRequest, DataRequest, JsonBody, NamespacePath, OptionalJsonBody, RequestBody};
use crate::limits::{
    IMPORT_BODY_BYTES_MAX, IMPORT_FUNCTION_ARGUMENTS_MAX, IMPORT_KEYS_MAX, JSON_ELEMENTS_MAX,
};
use crate::middleware::revocation::revocable_body;
use crate::problem::{ApiResult, bad_request};
use crate::response::json;
use crate::route::RouteAccess::{Admin, Keys};
use crate::route::parameters::{ABOVE, REPLACE};
use crate::route::{HttpRoute, OCTETS};

/// The result of an import. Expired entries are not counted.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ImportedView {
    /// Keys that were written or removed.
    written: u64,
    /// Keys that already existed and were left unchanged.
    existing: u64,
    /// The size limit for string values on this node, in bytes.
    value_bytes_max: u64,
    /// Whether the memory or the namespace's quota was exceeded during the request, so that keys of the
    /// namespace may be evicted.
    evicted: bool,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::post("/v1/backup", Admin, backup)
            .named("backUp", "Stream a point-in-time backup of all keys")
            .details(
                "If the request body is the header of a full backup, the response is an incremental backup \
                 relative to it. It is a full backup if the cluster cannot prove that it continues that backup's \
                 history, as after a rollback of its data.",
            )
            .response(200, "The backup", &[], &[OCTETS])
            .errors(&[Conflict, OperationRunning]),
        HttpRoute::get("/v1/backup/schedule", Admin, show)
            .named("showBackupSchedule", "Show the backup schedule")
            .returns::<BackupSchedule>("The schedule")
            .errors(&[Miss]),
        HttpRoute::put("/v1/backup/schedule", Admin, set)
            .named("scheduleBackups", "Set the backup schedule")
            .example(r#"{"location": "s3://backups/cache", "every_ms": 3600000, "keep_ms": 604800000}"#)
            .returns::<BackupSchedule>("The schedule")
            .errors(&[InvalidValue, Conflict, OperationRunning]),
        HttpRoute::delete("/v1/backup/schedule", Admin, delete)
            .named("unscheduleBackups", "Disable scheduled backups")
            .response(204, "Scheduled backups are disabled", &[], &[])
            .errors(&[Conflict, OperationRunning]),
    ]
}

async fn backup(
    State(app): State<AppState>,
    DataRequest { caller, deadline, .. }: DataRequest,
    audit: RequestAudit,
    // A head lists every namespace and range of slots, and takes little more memory than its text.
    OptionalJsonBody(since): OptionalJsonBody<BackupHead, JSON_ELEMENTS_MAX>,
) -> ApiResult {
    audit.name("keys", if since.is_some() { "changed" } else { "all" });
    let backup = app.node.backups().start(since, deadline).await?;
    let chunks = stream::unfold(backup, |mut backup| async { Some((Ok(backup.next().await?), backup)) });
    let body = revocable_body(&app.node, caller, chunks);
    Ok(([(header::CONTENT_TYPE, OCTETS.0)], body).into_response())
}

async fn show(State(app): State<AppState>, _: AdminRequest) -> ApiResult {
    let schedule = app.node.backups().schedule();
    let none = || Error::of_read(Miss, "no backups are scheduled");
    json(&schedule.ok_or_else(none)?)
}

async fn set(
    State(app): State<AppState>,
    admin: AdminRequest,
    JsonBody(schedule): JsonBody<BackupSchedule>,
) -> ApiResult {
    let schedule = admin.with_deadline(app.node.backups().set_schedule(Some(schedule))).await?;
    json(&schedule)
}

async fn delete(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    admin.with_deadline(app.node.backups().set_schedule(None)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) fn import_routes() -> Vec<HttpRoute> {
    const IMPORT_ERRORS: &[ErrorKind] = &[BadKey, InvalidValue, QuotaExceeded, DiskFull];

    vec![
        HttpRoute::post("/v1/import/{ns}", Keys, import)
            .named("importEntries", "Import entries from a backup or from another store")
            .details("Existing keys are left unchanged unless `replace` is set.")
            .params(&[&REPLACE])
            .returns::<ImportedView>("The numbers of keys written and skipped")
            .errors(IMPORT_ERRORS),
        HttpRoute::post("/v1/import/{ns}/chunks", Keys, import_chunk)
            .named("importChunk", "Import one chunk of a large value")
            .details(
                "The key is written after the last chunk. A chunk may be repeated, also at another node. After a \
                 conflict, the transfer must start again. It ends early if the response counts an existing key.",
            )
            .params(&[&REPLACE])
            .returns::<ImportedView>("The numbers of keys written and skipped")
            .errors(IMPORT_ERRORS)
            .errors(&[Conflict]),
        HttpRoute::post("/v1/import/{ns}/versions", Keys, raise_versions)
            .named("raiseVersions", "Make all future versions greater than those of any earlier cluster")
            .details(
                "Raises the versions to the Unix time in microseconds. A restore begins with this, and so does the \
                 switch to a mirror's standby, so that new fencing tokens and ETags exceed the earlier ones.",
            )
            .params(&[&ABOVE])
            .response(204, "Every group has raised its version", &[], &[])
            .errors(IMPORT_ERRORS),
        HttpRoute::post("/v1/import/{ns}/functions", Admin, import_functions)
            .resolves_names(true)
            .named("importFunctions", "Load or delete function libraries")
            .details(
                "Executes the Redis command `FUNCTION`. The body is its arguments, each preceded by its length as \
                 a varint. The error is `conflict` if the library exists.",
            )
            .response(204, "The command succeeded", &[], &[])
            .errors(&[InvalidValue, Conflict, QuotaExceeded, DiskFull, QueueFull]),
    ]
}

async fn raise_versions(State(app): State<AppState>, request: NamespaceWrite) -> ApiResult {
    let above = request.query.get("above").unwrap_or("0");
    let above = above.parse().map_err(|_| bad_request(format!("above must be a version, got {above:?}")))?;
    app.node.raise_versions(above, request.requesters.until(request.deadline)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn import(
    State(app): State<AppState>,
    request: NamespaceWrite,
    audit: RequestAudit,
    body: RequestBody,
) -> ApiResult {
    let NamespaceWrite { id: namespace, query, deadline, requesters, .. } = request;
    let replaces = query.flag("replace")?;
    let values_max = app.node.config().value_max;
    let body = body.bytes(IMPORT_BODY_BYTES_MAX).await?;
    let input = Decoder::new(body);
    let count = input.clone().count().map_err(invalid_import)?;
    if count > IMPORT_KEYS_MAX {
        let detail =
            format!("the import request has {count} keys, and the limit is {IMPORT_KEYS_MAX}; split it");
        return Err(Error::not_applied(ErrorKind::TooLarge, detail).into());
    }
    let keys = read_keys(input).map_err(invalid_import)?;

    // The command line sends an import without keys to learn the size limit, also in a dry run.
    if keys.is_empty() {
        audit.skip();
    }

    let prepare = |copied: CopiedKey| {
        // `--value-max` applies only to strings. Only memory limits the size of a collection.
        let len = copied.entry.as_ref().map_or(0, |entry| match entry.content {
            Content::Collection(_) => 0,
            _ => entry.uncompressed_bytes(),
        });
        check_string_len(&copied.key, len as u64, values_max)?;
        into_namespace(copied, namespace)
    };
    let keys: Vec<CopiedKey> = keys.into_iter().map(prepare).collect::<Result<_>>()?;
    let adds_data = keys.iter().any(|copied| copied.entry.is_some());

    let started = Instant::now();
    let counts = app.node.import(keys, replaces, requesters.until(deadline)).await?;
    respond(counts, values_max, adds_data && app.node.has_evicted(namespace, started).await)
}

async fn import_chunk(State(app): State<AppState>, request: NamespaceWrite, body: RequestBody) -> ApiResult {
    let NamespaceWrite { id: namespace, query, deadline, requesters, .. } = request;
    let replaces = query.flag("replace")?;
    let values_max = app.node.config().value_max;
    let body = body.bytes(IMPORT_BODY_BYTES_MAX).await?;
    let mut chunk = ImportChunk::decode(body).map_err(invalid_import)?;
    check_string_len(&chunk.key.key, chunk.string_bytes, values_max)?;
    chunk.key = into_namespace(chunk.key, namespace)?;

    let started = Instant::now();
    let counts = app.node.import_chunk(chunk, replaces, requesters.until(deadline)).await?;
    respond(counts, values_max, app.node.has_evicted(namespace, started).await)
}

/// Executes the Redis command `FUNCTION`. Unlike `/v1/redis`, this takes the name of a namespace, and binary
/// arguments.
async fn import_functions(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    NamespacePath(name): NamespacePath,
    body: RequestBody,
) -> ApiResult {
    let namespace = app.node.namespace(&name, &admin.requesters)?;
    let body = body.bytes(IMPORT_BODY_BYTES_MAX).await?;
    let function = function_command(Decoder::new(body)).map_err(invalid_import)?;
    // The libraries are stored in the meta group, so no data group would refuse this write if the namespace
    // had been deleted. Confirm explicitly that the namespace still exists.
    let key = Key::new(namespace, b"").map_err(Error::internal)?;
    app.node.namespaces().confirm(&key, admin.context()).await.map_err(nothing_written)?;
    let select = vec![Bytes::from_static(b"SELECT"), Bytes::from(namespace.to_string())];
    let redis = app.node.resp_bridge().redis();
    let redis = redis.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the node is stopping"))?;

    // The Redis server logs the command, with the name of the library.
    audit.skip();

    // The two commands run as a transaction, so that the library cannot reach another database if `SELECT`
    // is refused.
    let caller = admin.caller.clone();
    let requesters = admin.requesters.clone();
    let commands = JsonCommands {
        caller,
        requesters,
        commands: vec![select, function],
        is_transaction: true,
        base64: false,
    };
    let replies = admin.with_deadline(async { Ok(redis.run_json(commands).await) }).await?;
    match replies.iter().find_map(|reply| reply.as_ref().err()) {
        None => Ok(StatusCode::NO_CONTENT.into_response()),
        Some(reply) => Err(redis.error_of(reply).unwrap_or_else(|| function_error(reply)).into()),
    }
}

/// Decodes the arguments of `FUNCTION`, and returns the whole command. Too many arguments leave unread
/// input, which `finish` refuses.
fn function_command(mut input: Decoder) -> std::result::Result<Vec<Bytes>, DecodeError> {
    let mut command = vec![Bytes::from_static(b"FUNCTION")];
    while input.remaining() > 0 && command.len() <= IMPORT_FUNCTION_ARGUMENTS_MAX {
        command.push(input.bytes()?);
    }
    input.finish()?;
    Ok(command)
}

/// Converts an error reply for which `FUNCTION` itself is at fault.
fn function_error(reply: &str) -> Error {
    let exists = reply.starts_with("ERR Library '") && reply.ends_with("already exists");
    Error::not_applied(if exists { Conflict } else { InvalidValue }, reply)
}

fn check_string_len(key: &Key, len: u64, values_max: usize) -> Result<()> {
    if len <= values_max as u64 {
        return Ok(());
    }
    let key = key.user_key().escape_ascii();
    let detail = format!("the value of {key} is {len} bytes; the limit is {values_max} (--value-max)");
    Err(Error::not_applied(ErrorKind::TooLarge, detail))
}

/// Moves a key to the namespace of the request. A backup may have stored it under another number.
fn into_namespace(copied: CopiedKey, namespace: NamespaceId) -> Result<CopiedKey> {
    if copied.key.namespace() == namespace {
        return Ok(copied);
    }
    let key = Key::new(namespace, copied.key.user_key());
    let key = key.map_err(|error| Error::not_applied(BadKey, error.to_string()))?;
    Ok(CopiedKey { key, ..copied })
}

fn respond(ImportCounts { written, existing }: ImportCounts, values_max: usize, evicted: bool) -> ApiResult {
    json(&ImportedView { written, existing, value_bytes_max: values_max as u64, evicted })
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
    use quorate_primitives::time::GroupTime;
    use quorate_state::collection::Collection;
    use quorate_state::map::{Entry, put_copied_keys};

    use super::*;

    #[test]
    fn empty_collection_is_rejected() {
        for (elements, is_read) in [(&["one"][..], true), (&[], false)] {
            let value = Default::default();
            let content = Content::Collection(Collection::List(elements.iter().collect()));
            let entry = Entry {
                value,
                len: 0,
                content,
                version: 1,
                expiry_time: None,
                created_ms: GroupTime::ZERO,
                modified_ms: GroupTime::ZERO,
            };
            let mut body = Vec::new();
            put_copied_keys(
                &mut body,
                &[CopiedKey { key: Key::new(0, b"k").unwrap(), entry: Some(entry), is_probable_lock: false }],
            );
            assert_eq!(read_keys(Decoder::new(body.into())).is_ok(), is_read);
        }
    }
}
