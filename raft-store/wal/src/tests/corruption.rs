//! Tests that WAL corruption which a crash cannot explain is reported with file and offset, and never served.
//!
//! `FaultyDisk::flip` takes the position of a bit, so byte offsets are multiplied by 8. A segment has a
//! header of 32 bytes, and a batch has one of 40 bytes.

use quorate_primitives::power_loss::TestRng;

use super::harness::{OPTIONS, TestWal, entry, id};
use crate::disk::Disk;
use crate::end_record::EndRecord;
use crate::frame::{BATCH_HEADER_BYTES, HEADER_BYTES, SegmentId, parse, segment_name};
use crate::operation::LogChange;
use crate::options::{READ_BYTES, SEGMENT_NUMBER_MAX, WalOptions};
use crate::record::LogEntry;
use crate::testing::{Fault, FaultyDisk};
use crate::{WalError, frame};

/// Returns a log with one entry of 100 bytes in each batch, none of them purged or moved. A segment has
/// 2,048 bytes and fits about nine such batches, so `log(5)` has one segment and `log(40)` has several.
fn log(batches: u64) -> FaultyDisk {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open_with(&disk, WalOptions { segments_max: 100, ..OPTIONS }).unwrap();
    for index in 0..batches {
        wal.append(1, vec![entry(index, 100)]);
        assert!(wal.flush());
    }
    disk
}

/// Returns the start and end offsets of each valid batch in a segment.
pub(super) fn batches(disk: &FaultyDisk, segment: u64) -> Vec<(usize, usize)> {
    let bytes = disk.bytes(&segment_name(segment));
    let next = |at: usize| {
        parse(SegmentId { salt: OPTIONS.salt, segment }, &bytes[at..]).map(|frame| (at, at + frame.end))
    };
    std::iter::successors(next(HEADER_BYTES), |&(_, end)| next(end)).collect()
}

/// Replaces the end record with one that states nothing, so that only the segments can show the corruption.
fn reset_end_record(disk: &FaultyDisk) {
    for record in EndRecord::all_in(&disk.list().unwrap()) {
        record.remove(disk).unwrap();
    }
    EndRecord::default().create(disk).unwrap();
}

#[test]
fn a_flipped_bit_is_refused_with_file_and_offset() {
    for batch in 0..3 {
        let (start, _) = batches(&log(40), 1)[batch];

        // The first 150 bytes cover the batch's header and most of its records, but no unchecked padding.
        for bit in (0..150 * 8).step_by(7) {
            let disk = log(40);
            disk.flip(&segment_name(1), start * 8 + bit);
            match TestWal::open(&disk).map(|_| ()) {
                Err(WalError::Corrupt { file, offset, .. }) => {
                    assert_eq!((file, offset), (segment_name(1), start as u64), "bit {bit}");
                }
                other => panic!("bit {bit} of batch {batch}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_the_last_segment_is_refused_when_a_batch_follows() {
    let disk = log(5);
    let (start, _) = batches(&disk, 1)[3];
    disk.flip(&segment_name(1), (start + 40) * 8);
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(error, WalError::Corrupt { offset, .. } if offset == start as u64), "{error}");
}

/// A recycled file is full of old data.
#[test]
fn bytes_after_the_last_batch_are_ignored() {
    let disk = log(40);
    let intact = TestWal::open(&disk).unwrap().state();
    let &(_, end) = batches(&disk, 1).last().unwrap();
    disk.flip(&segment_name(1), (end + 9) * 8);
    assert_eq!(TestWal::open(&disk).unwrap().state(), intact);
}

#[test]
fn corrupt_last_batch_is_detected_when_a_later_segment_continues() {
    let disk = log(40);
    let &(start, _) = batches(&disk, 1).last().unwrap();
    disk.flip(&segment_name(1), (start + 40) * 8);
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err().to_string();
    assert!(error.starts_with(&format!("{} is corrupt at byte {start}", segment_name(1))), "{error}");
}

#[test]
fn zeroed_batch_between_others_is_detected() {
    let disk = log(40);
    let &(start, end) = batches(&disk, 1).last().unwrap();
    let file = disk.open(&segment_name(1)).unwrap();
    file.write_at(start as u64, &vec![0; end - start]).unwrap();
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains(&format!("{} is corrupt at byte {start}", segment_name(1))), "{error}");
}

#[test]
fn a_missing_segment_is_refused() {
    let disk = log(60);
    disk.remove(&segment_name(2)).unwrap();
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(error, WalError::MissingSegment { file } if file == segment_name(2)));
}

/// Only segment 2 remains. Its first batch has the *checkpoint*, which repeats the votes and purges of all
/// groups. The log opens with that batch, but without it the votes are lost.
#[test]
fn a_lost_checkpoint_is_refused() {
    let disk = log(60);
    for name in disk.list().unwrap().into_iter().filter(|name| *name != segment_name(2)) {
        disk.remove(&name).unwrap();
    }
    reset_end_record(&disk);
    assert!(TestWal::open(&disk.after_kill()).is_ok());
    let file = disk.open(&segment_name(2)).unwrap();
    file.write_at(HEADER_BYTES as u64, &[0; 2000]).unwrap();
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(error, WalError::Corrupt { offset: 32, .. }), "{error}");
}

#[test]
fn a_newer_format_is_refused_by_name() {
    let disk = log(1);

    // Byte 8 is the low byte of the format version. Flipping bit 1 changes version 1 to 3.
    disk.flip(&segment_name(1), 8 * 8 + 1);
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err();
    assert!(
        matches!(error, WalError::UnknownVersion { file, version: 3, supported: 1 } if file == segment_name(1))
    );
}

#[test]
fn torn_batch_is_truncated_and_never_read_again() {
    for seed in 1..60 {
        let disk = log(3);
        let mut wal = TestWal::open(&disk).unwrap();

        // The power fails at the batch's sync, which follows its write.
        disk.fault_at(1, Fault::PowerLoss);
        wal.append(1, vec![entry(3, 900)]);
        assert!(!wal.flush());
        let disk = disk.crash(&mut TestRng(seed));
        let mut wal = TestWal::open(&disk).unwrap();
        let kept = wal.read(1).unwrap().len() as u64;
        assert!(kept == 3 || kept == 4);

        // The small entry overwrites only the start of a torn batch, and the large one begins a new
        // segment.
        for (index, len) in [(kept, 10), (kept + 1, 1500)] {
            wal.append(1, vec![entry(index, len)]);
            assert!(wal.flush());
        }
        assert_eq!(wal.segments(), 2, "the torn batch is in an old segment now");
        let again = TestWal::open(&disk).unwrap().read(1).unwrap();
        assert_eq!(again.len() as u64, kept + 2, "seed {seed}");
    }
}

#[test]
fn a_corrupt_entry_is_never_served() {
    let disk = FaultyDisk::default();

    // Without a cache, the read must go to the disk.
    let mut wal = TestWal::open_with(&disk, WalOptions { cache_bytes: 0, ..OPTIONS }).unwrap();
    wal.append(1, vec![entry(0, 100)]);
    assert!(wal.flush());
    let (start, _) = batches(&disk, 1)[0];
    disk.flip(&segment_name(1), (start + 100) * 8);
    assert_eq!(wal.read(1).unwrap_err().kind(), std::io::ErrorKind::InvalidData);
}

/// Corruption of the last batch looks like a torn write until the log is sealed with an empty batch.
#[test]
fn corrupt_last_batch_is_detected_after_seal() {
    for sealed in [false, true] {
        let disk = FaultyDisk::default();
        let mut wal = TestWal::open(&disk).unwrap();
        for index in 0..3 {
            wal.append(4, vec![entry(index, 20)]);
            assert!(wal.flush());
        }
        let last = *batches(&disk, 1).last().unwrap();
        if sealed {
            wal.writer.seal(&wal.memory).complete();
            wal.writer.seal(&wal.memory).complete();
            assert_eq!(batches(&disk, 1).len(), 4, "one is enough");
        }

        // The twelfth byte from the end is in the entry's payload, before the batch's padding.
        disk.flip(&segment_name(1), (last.1 - 12) * 8);
        match TestWal::open(&disk) {
            Ok(wal) => assert!(!sealed && wal.read(4).unwrap().len() == 2),
            Err(WalError::Corrupt { file, offset, .. }) => {
                assert!(sealed && file == segment_name(1) && offset == last.0 as u64);
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// An intact entry precedes the corruption, so the error names its group.
#[test]
fn corruption_error_names_the_affected_groups() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.append(1, vec![entry(0, 20)]);
    assert!(wal.flush());
    wal.append(6, vec![entry(0, 20)]);
    wal.append(7, vec![entry(0, 20)]);
    assert!(wal.flush());
    wal.append(1, vec![entry(1, 20)]);
    assert!(wal.flush());
    let (_, end) = batches(&disk, 1)[1];

    // Corrupt the payload of group 7's entry, which is the last in the batch.
    disk.flip(&segment_name(1), (end - 12) * 8);
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err().to_string();
    assert!(error.ends_with("affected groups: [6]"), "{error}");
}

/// A client value contains a forged batch at every possible alignment, in an entry that is then torn.
#[test]
fn client_data_is_never_mistaken_for_a_batch() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.append(1, vec![entry(0, 20)]);
    assert!(wal.flush());

    // The forged batch has the number that would follow the torn one, so it would prove that batch durable.
    // But a client cannot know the log's salt.
    let mut forged = Vec::new();
    frame::begin(&mut forged);
    frame::seal(&mut forged, SegmentId { salt: 0, segment: 1 }, 3).unwrap();
    let payload: Vec<u8> = (0..8).flat_map(|pad| [vec![0; 8 + pad], forged.clone()].concat()).collect();
    wal.append(1, vec![LogEntry { id: id(1, 1), kind: 1, payload: payload.into() }]);
    assert!(wal.flush());
    let (start, _) = batches(&disk, 1)[1];
    disk.flip(&segment_name(1), (start + BATCH_HEADER_BYTES + 9) * 8);
    assert_eq!(TestWal::open(&disk).unwrap().read(1).unwrap(), [entry(0, 20)], "truncated as a torn batch");
}

/// Random bit flips in a sealed log are either detected or hit nothing that was acknowledged.
#[test]
fn random_corruption_is_refused_or_harmless() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    for index in 0..60 {
        wal.append(1, vec![entry(index, 100)]);
        wal.change(LogChange::Vote { group: 2, vote: vec![index as u8; 20].into() }).unwrap();
        if index % 7 == 6 {
            wal.change(LogChange::Purge { group: 1, upto: id(index - 5, 1) }).unwrap();
        }
        assert!(wal.flush());
    }
    wal.writer.seal(&wal.memory).complete();
    let intact = wal.state();
    let mut names: Vec<String> = disk.list().unwrap();
    names.retain(|name| !disk.bytes(name).is_empty());
    let mut refused = 0;
    for seed in 1..600 {
        let disk = disk.after_kill();
        let mut rng = TestRng(seed);
        let flips = 1 + rng.below(3);
        for _ in 0..flips {
            let name = &names[rng.below(names.len() as u64) as usize];
            disk.flip(name, rng.below(8 * disk.bytes(name).len() as u64) as usize);
        }
        match TestWal::open(&disk) {
            Ok(wal) => assert_eq!(wal.state(), intact, "seed {seed}"),
            Err(WalError::Io { file, source }) => panic!("seed {seed}: {file}: {source}"),
            Err(_) => refused += 1,
        }
    }
    assert!((100..600).contains(&refused), "{refused}");
}

/// The first batch of the next segment is torn, but its valid header proves that the previous batch was
/// durable.
#[test]
fn torn_batch_header_proves_previous_batch_was_durable() {
    let disk = log(40);
    let last = *batches(&disk, 1).last().unwrap();
    let (first, _) = batches(&disk, 2)[0];

    // Make segment 2 the last one, and zero everything in it after the header of its first batch.
    for segment in 3..=TestWal::open(&disk).unwrap().segments() as u64 + 1 {
        disk.remove(&segment_name(segment)).unwrap();
    }
    let file = disk.open(&segment_name(2)).unwrap();
    file.write_at((first + BATCH_HEADER_BYTES) as u64, &vec![0; 2048 - first - BATCH_HEADER_BYTES]).unwrap();
    reset_end_record(&disk);
    assert!(TestWal::open(&disk.after_kill()).is_ok());
    disk.flip(&segment_name(1), last.0 * 8);
    let error = TestWal::open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(error, WalError::Corrupt { offset, .. } if offset == last.0 as u64), "{error}");
}

/// Recovery searches for a later batch in steps of `READ_BYTES`, and must miss no offset between two steps.
#[test]
fn zeroed_batch_of_any_length_is_detected_by_the_seal_after_it() {
    for len in (0..5 * READ_BYTES).step_by(frame::ALIGN) {
        let disk = FaultyDisk::default();
        let mut wal = TestWal::open(&disk).unwrap();
        for (index, len) in [(0, 20), (1, len)] {
            wal.append(1, vec![entry(index, len)]);
            assert!(wal.flush());
        }
        wal.writer.seal(&wal.memory).complete();

        let (start, end) = batches(&disk, 1)[1];
        disk.open(&segment_name(1)).unwrap().write_at(start as u64, &vec![0; end - start]).unwrap();
        reset_end_record(&disk);
        let opened = TestWal::open(&disk).map(|_| ());
        assert!(
            matches!(opened, Err(WalError::Corrupt { offset, .. }) if offset == start as u64),
            "{len} bytes"
        );
    }
}

#[test]
fn restarted_log_is_sealed_unless_it_ends_with_a_seal() {
    let disk = log(3);
    for _ in 0..2 {
        let mut wal = TestWal::open(&disk).unwrap();
        wal.writer.seal(&wal.memory).complete();
        assert_eq!(batches(&disk, 1).len(), 4);
    }
}

/// The index stores a segment's number in 32 bits, so it would confuse such a segment with another.
#[test]
fn segment_number_above_the_maximum_is_refused() {
    for segment in [SEGMENT_NUMBER_MAX, SEGMENT_NUMBER_MAX + 1] {
        let disk = FaultyDisk::default();
        EndRecord::default().create(&disk).unwrap();
        let header = frame::header(SegmentId { salt: OPTIONS.salt, segment });
        disk.create(&segment_name(segment)).unwrap().write_at(0, &header).unwrap();

        // The segment has no batch, so the log is refused in any case.
        let error = TestWal::open(&disk).map(|_| ()).unwrap_err().to_string();
        assert_eq!(error.contains("exceeds the maximum"), segment > SEGMENT_NUMBER_MAX, "{error}");
    }
}
