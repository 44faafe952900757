//! Marks the log entries and the snapshots that version 1 has written, so that they are decoded and applied
//! by its rules. Version 3 wrote the same format bytes, and only `node.json` tells the two apart. A mark
//! travels with its data to any replica.
//!
//! Both functions skip what is marked already, so they can be repeated after a crash.

use quorate_snapshots::{SnapshotError, SnapshotStore};
use quorate_state::command::CommandBatch;
use quorate_state::snapshot;
use quorate_wal::{Disk, WalError, edit_entries};

use crate::log_store::NORMAL;

/// Marks all command batches of a closed log. Calls `marked` after each segment that has changed.
///
/// # Errors
/// If a segment cannot be read or replaced.
pub fn mark_log(disk: &dyn Disk, marked: impl FnMut()) -> Result<(), WalError> {
    let mark = |kind, payload: &mut [u8]| {
        if kind == NORMAL {
            CommandBatch::mark_version_1(payload);
        }
    };
    edit_entries(disk, mark, marked)
}

/// Replaces each group's snapshot with a marked copy, and calls `marked` after each.
///
/// # Errors
/// If a snapshot is corrupt, or its copy cannot be written.
pub fn mark_snapshots(store: &SnapshotStore, mut marked: impl FnMut()) -> Result<(), SnapshotError> {
    for group in store.groups() {
        let Some(old) = store.current(group) else { continue };
        let mut first = old.read_chunk(0)?;
        if !snapshot::mark_version_1(&mut first) {
            continue;
        }

        let mut writer = store.begin(group)?;
        writer.put(&first)?;
        for index in 1..old.chunks() {
            writer.put_raw(&old.read_raw(index)?)?;
        }
        let new = writer.finish(old.metadata().clone())?;

        // The store deletes the old snapshot only if it has no reader.
        drop(old);
        store.commit(&new)?;
        marked();
    }
    Ok(())
}
