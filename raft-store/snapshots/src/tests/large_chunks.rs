//! Tests that a long chunk is stored in pieces, transparently to readers.

use quorate_primitives::limits::SNAPSHOT_PIECE_BYTES;

use super::*;

/// Returns a current snapshot of one chunk whose frame is stored in pieces. `kept` selects
/// which pieces exist.
fn stored_as(chunk: &[u8], kept: impl Fn(u32) -> bool) -> StoredSnapshot {
    let faulty = FaultySnapshots::default();
    let snapshot = write_current(&TestBackend::Memory(faulty.clone()).open(), 1, 10, &[chunk]);
    let database = snapshot.database.as_ref().unwrap().number();
    let sealed = snapshot.read_raw(0).unwrap();
    let durable = &mut faulty.0.lock().durable;

    // Keep only the records that say which snapshot is current, and then put the selected pieces back.
    durable.retain(|(_, key), _| key.starts_with(frame::CHANGES));
    for (piece, bytes) in (0..).zip(sealed.chunks(SNAPSHOT_PIECE_BYTES)).filter(|(piece, _)| kept(*piece)) {
        durable.insert((database, frame::piece_key(snapshot.id(), 0, piece)), sealed.slice_ref(bytes));
    }
    snapshot
}

/// Returns a chunk whose frame has exactly so many bytes.
fn chunk_of_frame(frame_bytes: usize) -> Vec<u8> {
    let id = SnapshotId { group: 1, sequence: 1 };
    let all = noise(frame_bytes);
    let sealed_bytes = |len: usize| frame::StoreFrame::compress(id, 0, &all[..len]).encode().len();

    // Begin the search at the frame's size minus the overhead of a frame.
    let near = 2 * frame_bytes - sealed_bytes(frame_bytes);
    all[..(near..frame_bytes).find(|len| sealed_bytes(*len) == frame_bytes).unwrap()].to_vec()
}

#[test]
fn chunk_is_readable_from_pieces() {
    for frame_bytes in [SNAPSHOT_PIECE_BYTES, SNAPSHOT_PIECE_BYTES + 1, 3 * SNAPSHOT_PIECE_BYTES] {
        let chunk = chunk_of_frame(frame_bytes);
        assert_eq!(chunks(&stored_as(&chunk, |_| true)), [&chunk[..]]);
    }
}

#[test]
fn a_missing_piece_is_corruption() {
    let chunk = chunk_of_frame(3 * SNAPSHOT_PIECE_BYTES);
    for missing in 0..3 {
        let snapshot = stored_as(&chunk, |piece| piece != missing);
        assert!(snapshot.read_chunk(0).unwrap_err().is_corruption());
        assert!(snapshot.read_raw(0).is_err() && snapshot.store.is_corrupt(1));
    }
}

#[test]
fn database_values_never_exceed_the_piece_size() {
    let long = noise(2 * SNAPSHOT_UNFLUSHED_BYTES_MAX);
    for backend in TestBackend::both() {
        let store = backend.open();
        write_current(&store, 1, 10, &[b"before", &long, b"after"]);
        assert_eq!(chunks(&current(&backend.crashed().open(), 1)), [&b"before"[..], &long, b"after"]);
        if let TestBackend::Memory(faulty) = &backend {
            assert_eq!(faulty.0.lock().durable.values().map(Bytes::len).max(), Some(SNAPSHOT_PIECE_BYTES));
        }
    }
}
