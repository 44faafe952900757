//! Checkpoints: frozen views (immutable copy-on-write copies) of the groups' maps, which a backup reads
//! page by page. Pages are served by the node that took the checkpoint, even if it has since lost
//! leadership.

use bytes::Bytes;
use quorate_group::{HotKeys, wire};
use quorate_node::reads::view_reader::malformed_piece;
use quorate_node::storage::{Frozen, FrozenView, Purpose};
use quorate_primitives::GroupId;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::slot::Slot;
use quorate_state::backup::{BackupPage, PageWriter};
use quorate_state::command::HistoryMark;
use quorate_state::map::{Position, SlotSpan, TtlMap};
use serde::{Deserialize, Serialize};

use crate::backup_repository::SavedSlots;

/// Describes a group's checkpoint to the node that coordinates the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckpointInfo {
    pub(crate) node: quorate_primitives::NodeId,
    pub(crate) slots: Vec<SlotSpan>,
    /// Every entry that becomes visible after the checkpoint has a higher version than this.
    pub(crate) version: u64,
    pub(crate) keys: u64,
    /// The group's namespace epoch, a counter that increases with every change of any namespace. All
    /// checkpoints of a backup must have the same.
    pub(crate) namespace_epoch: u64,
    /// The marks of the full backups whose history the checkpoint continues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) marks: Vec<HistoryMark>,
}

/// The cursor of a page: its start position and the last slot to include.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PageRequest {
    pub(crate) from: Position,
    pub(crate) last: Slot,
    /// The number of the page in the backup, or `None` for an empty page that only keeps the view alive. Each
    /// request advances the checkpoint's position within a large value, so a repetition must be recognised.
    pub(crate) number: Option<u64>,
}

/// Wraps a map in a frozen view from which the backup reads one page per request. `hot` has the recently
/// read keys, if they are tracked. `base_versions` has, for each slot range, the version up to which the
/// base backup already contains the entries.
pub(super) fn view(
    group: GroupId,
    map: TtlMap,
    hot: Option<HotKeys>,
    base_versions: Vec<SavedSlots>,
) -> FrozenView {
    let mut writer = PageWriter::new(chunk_bytes());
    let mut latest = (None, Bytes::new());
    let encode = move |data: &Frozen, cursor: Bytes| {
        let PageRequest { from, last, number } =
            wire::decode(cursor, Decoder::value).map_err(malformed_piece)?;

        // A repeated request gets its page again. A delayed copy of an older request gets the same response,
        // which is harmless, because the backup has stopped waiting for it.
        if number.is_some() && number <= latest.0 {
            return Ok(latest.1.clone());
        }

        let Frozen::Map(map) = data else { return Err(malformed_piece(DecodeError::Invalid("checkpoint"))) };
        let is_hot = |position| hot.as_ref().is_some_and(|hot| hot.has(position));
        let page = writer.page(map, from, last, |slot| base_version(&base_versions, slot), is_hot);
        let encoded = wire::encode(|out| {
            put_value(out, &(page.next, page.keys));
            put_bytes(out, &page.records);
        });

        if number.is_some() {
            latest = (number, encoded.clone());
        }
        Ok(encoded)
    };
    FrozenView::new(Purpose::Backup, group, Frozen::Map(Box::new(map)), encode)
}

/// Returns the version up to which the base backup contains a slot's entries, or 0.
fn base_version(base_versions: &[SavedSlots], slot: Slot) -> u64 {
    let at = base_versions.partition_point(|slots| slots.last < slot);
    base_versions.get(at).filter(|slots| slots.first <= slot).map_or(0, |slots| slots.version)
}

/// Decodes a page that `view` has encoded.
pub(crate) fn page(input: &mut Decoder) -> Result<BackupPage, DecodeError> {
    let (next, keys) = input.value()?;
    Ok(BackupPage { next, keys, records: input.bytes()? })
}
