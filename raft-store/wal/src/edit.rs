//! Edits the entries of a closed log in place, for the conversion of a data directory.
//!
//! No length or offset changes, so votes, purges, the end record and the marks of deferred syncs stay as they
//! are. Each segment is replaced atomically. After a crash, some are edited and the others are not.

use crate::disk::Disk;
use crate::error::WalError;
use crate::frame::{self, HEADER_BYTES, SegmentId, check_header, parse_segment_name, segment_name};
use crate::record::{Effect, edit_entry, for_each_effect};
use crate::segment::UNFINISHED_SUFFIX;

/// Passes the kind and the payload of each entry to `edit`, which must be idempotent. Calls `replaced` after
/// each segment that has changed. Bytes that recovery would not accept are left for it to judge.
///
/// # Errors
/// If a file cannot be read or replaced, or is no valid segment.
pub fn edit_entries(
    disk: &dyn Disk,
    edit: impl Fn(u8, &mut [u8]),
    mut replaced: impl FnMut(),
) -> Result<(), WalError> {
    let names = disk.list().map_err(WalError::io("the log directory"))?;
    let mut segments: Vec<u64> = names.iter().filter_map(|name| parse_segment_name(name)).collect();
    segments.sort_unstable();

    for segment in segments {
        let name = segment_name(segment);
        let mut bytes = read(disk, &name).map_err(WalError::io(&name))?;
        if edit_segment(check_header(segment, &bytes)?, &mut bytes, &edit)? {
            replace(disk, &name, &bytes).map_err(WalError::io(&name))?;
            replaced();
        }
    }
    Ok(())
}

/// Returns whether anything has changed.
fn edit_segment(id: SegmentId, bytes: &mut [u8], edit: impl Fn(u8, &mut [u8])) -> Result<bool, WalError> {
    let mut is_changed = false;
    let mut start = HEADER_BYTES;
    while let Some(batch) = bytes.get_mut(start..)
        && let Some(frame) = frame::parse(id, batch)
    {
        let records = &mut batch[frame.records..frame.records_end];
        let mut entries = Vec::new();
        let listed = for_each_effect(id.segment, 0, records, |effect| {
            if let Effect::Entry { at, .. } = effect {
                entries.push(at.offset as usize..at.offset as usize + at.len as usize);
            }
        });
        listed.map_err(|error| WalError::Corrupt {
            file: segment_name(id.segment),
            offset: start as u64,
            what: error.to_string().into(),
        })?;

        for entry in entries {
            is_changed |= edit_entry(&mut records[entry], &edit);
        }
        frame::write_checksums(&mut batch[..frame.records_end]);
        start += frame.end;
    }
    Ok(is_changed)
}

fn read(disk: &dyn Disk, name: &str) -> std::io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; file.size()? as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    // Recovery removes a file with this suffix, if a crash leaves it behind.
    let unfinished = format!("{name}{UNFINISHED_SUFFIX}");
    let file = disk.create(&unfinished)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;

    disk.rename(&unfinished, name)?;
    disk.sync_dir()
}
