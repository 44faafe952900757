//! OpenAPI operations for `/v1/backup` and `/v1/import`.

use quorate_cluster::backup_repository::BackupHead;
use quorate_common::error::ErrorKind::{
    BadKey, Conflict, DiskFull, InvalidValue, Miss, OperationRunning, QuotaExceeded, UnknownNamespace,
};
use quorate_node::BackupSchedule;
use serde_json::{Value, json};

use crate::handlers::backup::ImportedView;
use crate::openapi::document::Document;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{REPLACE, TIMEOUT};
use crate::openapi::problems::{BODY_ERRORS, COMMON_ERRORS};

const TAG: &str = "backup";

/// Adds the backup and import endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let head = document.schema::<BackupHead>();
    let imported = document.schema::<ImportedView>();
    let backup = base_operation("backUp", "Stream a point-in-time backup of all keys")
        .description(
            "If the request body is the header of a full backup, the response is an incremental backup \
             relative to it.",
        )
        .optional_body(json!({ "application/json": { "schema": head } }))
        .response(200, "The backup", &[], bytes())
        .errors(&[Conflict, OperationRunning])
        .errors(BODY_ERRORS);
    document.add("post", "/v1/backup", backup);
    schedule(document);
    let import = base_operation("importEntries", "Import entries from a backup or from another store")
        .description("Existing keys are left unchanged unless `replace` is set.")
        .params(&[&REPLACE])
        .optional_body(bytes())
        .json_response(200, "The numbers of keys written and skipped", &[], imported.clone())
        .errors(&[BadKey, InvalidValue, QuotaExceeded, DiskFull, UnknownNamespace])
        .errors(BODY_ERRORS);
    document.add("post", "/v1/import/{ns}", import);
    let chunk = base_operation("importChunk", "Import one chunk of a large value")
        .description(
            "The key is written after the last chunk. A chunk may be repeated, also at another node. After a \
             conflict, the transfer must start again. It ends early if the response counts an existing key.",
        )
        .params(&[&REPLACE])
        .optional_body(bytes())
        .json_response(200, "The numbers of keys written and skipped", &[], imported)
        .errors(&[BadKey, Conflict, InvalidValue, QuotaExceeded, DiskFull, UnknownNamespace])
        .errors(BODY_ERRORS);
    document.add("post", "/v1/import/{ns}/chunks", chunk);
    let functions = base_operation("importFunctions", "Load or delete function libraries")
        .description("Executes the Redis command `FUNCTION`. The body is its arguments, each preceded by its length as a varint.")
        .optional_body(bytes())
        .response(204, "The command succeeded", &[], json!({}))
        .errors(&[InvalidValue, QuotaExceeded, UnknownNamespace])
        .errors(BODY_ERRORS);
    document.add("post", "/v1/import/{ns}/functions", functions);
}

fn schedule(document: &mut Document) {
    let schedule = document.schema::<BackupSchedule>();
    let show = base_operation("showBackupSchedule", "Show the backup schedule")
        .json_response(200, "The schedule", &[], schedule.clone())
        .errors(&[Miss]);
    let example = json!({ "location": "s3://backups/cache", "every_ms": 3_600_000, "keep_ms": 604_800_000 });
    let set = base_operation("scheduleBackups", "Set the backup schedule")
        .json_body(schedule.clone(), example)
        .json_response(200, "The schedule", &[], schedule)
        .errors(&[InvalidValue, Conflict, OperationRunning])
        .errors(BODY_ERRORS);
    let delete = base_operation("unscheduleBackups", "Disable scheduled backups")
        .response(204, "Scheduled backups are disabled", &[], json!({}))
        .errors(&[Conflict, OperationRunning]);
    document.add("get", "/v1/backup/schedule", show);
    document.add("put", "/v1/backup/schedule", set);
    document.add("delete", "/v1/backup/schedule", delete);
}

fn base_operation(id: &'static str, summary: &'static str) -> OperationSpec {
    OperationSpec::new(TAG, id, summary).params(&[&TIMEOUT]).errors(COMMON_ERRORS)
}

/// Backups and imported entries use a binary format that the `quorate` CLI reads and writes.
fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}
