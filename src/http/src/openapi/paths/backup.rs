//! `/v1/backup` and `/v1/import`.

use serde_json::{Value, json};

use quorate_node::backup::repository::{BackupHead, BackupSchedule};
use quorate_common::error::ErrorKind::{BadKey, Conflict, DiskFull, InvalidValue, Miss, OperationRunning, QuotaExceeded, UnknownNamespace};
use crate::handlers::backup::ImportedView;
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::parameters::{REPLACE, TIMEOUT};
use crate::openapi::problems::{BODY, FAULTS};

const TAG: &str = "backup";

/// Describes these paths.
pub(super) fn add(document: &mut Document) {
    let (head, imported) = (document.schema::<BackupHead>(), document.schema::<ImportedView>());
    let backup = call("backUp", "Read all keys, as they are at one moment")
        .text("The body may be the head of a whole backup; then the answer has only what differs from that one.")
        .may_take(json!({ "application/json": { "schema": head } }))
        .answers(200, "The backup", &[], bytes())
        .fails(&[Conflict, OperationRunning])
        .fails(BODY);
    document.add("post", "/v1/backup", backup);
    schedule(document);
    let import = call("importEntries", "Take over entries from a backup or from another store")
        .text("Keys that are there already stay, unless they are to be replaced.")
        .with(&[&REPLACE])
        .may_take(bytes())
        .gives(200, "What became of them", &[], imported)
        .fails(&[BadKey, InvalidValue, QuotaExceeded, DiskFull, UnknownNamespace])
        .fails(BODY);
    document.add("post", "/v1/import/{ns}", import);
}

fn schedule(document: &mut Document) {
    let schedule = document.schema::<BackupSchedule>();
    let show = call("showBackupSchedule", "Show when the cluster takes backups by itself")
        .gives(200, "The schedule", &[], schedule.clone())
        .fails(&[Miss]);
    let example = json!({ "place": "s3://backups/cache", "every_ms": 3_600_000, "keep_ms": 604_800_000 });
    let set = call("scheduleBackups", "Set when the cluster takes backups by itself")
        .takes(schedule.clone(), example)
        .gives(200, "The schedule", &[], schedule)
        .fails(&[InvalidValue, Conflict, OperationRunning])
        .fails(BODY);
    let delete = call("unscheduleBackups", "Let the cluster take no more backups by itself")
        .answers(204, "None are taken any more", &[], json!({}))
        .fails(&[Conflict, OperationRunning]);
    document.add("get", "/v1/backup/schedule", show);
    document.add("put", "/v1/backup/schedule", set);
    document.add("delete", "/v1/backup/schedule", delete);
}

fn call(id: &'static str, summary: &'static str) -> DescribedCall {
    DescribedCall::new(TAG, id, summary).with(&[&TIMEOUT]).fails(FAULTS)
}

/// Backups and entries have a form of their own, which `quorate` reads and writes.
fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}
