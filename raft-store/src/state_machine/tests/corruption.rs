//! Tests that snapshot corruption is harmless while the in-memory map is intact.

use quorate_primitives::time::{GroupTime, UnixTime};

use super::*;

#[tokio::test]
#[ignore = "needs more than 1,024 open files: each abandoned database keeps its own"]
async fn corruption_fails_at_most_one_snapshot_attempt() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    let mut before = None;
    for index in 1..20 {
        apply(&mut machine, [set(index)]).await.unwrap();
        store.fail_next_flush(io::ErrorKind::InvalidData);
        let postponed = machine.builder(false).build_snapshot().await.unwrap();
        // The sweep before the snapshot may already have consumed the injected fault.
        assert!([before, Some(log_id(index))].contains(&postponed.meta.last_log_id));
        let built = build(&mut machine).await;
        assert_eq!(built.meta.last_log_id, Some(log_id(index)));
        before = built.meta.last_log_id;
        assert_eq!(current(&mut machine).await.snapshot.id(), built.snapshot.id());
    }
    assert_eq!(store.full(), None);
}

#[tokio::test]
async fn persistent_corruption_postpones_the_snapshot() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, [set(1)]).await.unwrap();
    let built = build(&mut machine).await;
    apply(&mut machine, [set(2)]).await.unwrap();
    store.fail_flushes(100, io::ErrorKind::InvalidData);
    assert_eq!(machine.builder(false).build_snapshot().await.unwrap().meta, built.meta);
    store.fail_flushes(0, io::ErrorKind::InvalidData);
    assert_eq!(build(&mut machine).await.meta.last_log_id, Some(log_id(2)));
}

#[tokio::test]
async fn snapshot_size_is_estimated_from_the_last_one() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, (1..50).map(set)).await.unwrap();
    assert_eq!(machine.snapshot_bytes(), machine.map.read().stats().bytes / SNAPSHOT_MEMORY_RATIO);
    let built = build(&mut machine).await;
    assert_eq!(machine.snapshot_bytes(), built.snapshot.bytes());
}

#[tokio::test]
async fn a_snapshot_that_would_not_load_never_becomes_current() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, [set(1)]).await.unwrap();
    let valid = build(&mut machine).await;

    // No command of a client stores an empty set, and a snapshot that contains one fails validation.
    let content = Content::Collection(quorate_state::collection::CollectionKind::Set.empty());
    let expiry = Expiry::Never;
    let condition = Condition::None;
    let mut packer = BatchBuilder::new();
    packer.push(&Command::Set(Set { key: key(3), value: Bytes::new(), content, expiry, condition }));
    let invalid = RaftEntry {
        log_id: log_id(2),
        payload: Payload::Normal(packer.finish(GroupTime::from_ms(2000), UnixTime::from_ms(2))),
    };
    apply(&mut machine, [invalid]).await.unwrap();
    assert_eq!(machine.builder(false).build_snapshot().await.unwrap().meta, valid.meta);
    assert_eq!(current(&mut machine).await.meta, valid.meta);
    let rejected = machine.rejected_snapshots().borrow().clone();
    assert!(matches!(rejected, Some(InvalidSnapshot::Value { key: named, .. }) if named == key(3)));

    // This entry overwrites the invalid key.
    apply(&mut machine, [set(3)]).await.unwrap();
    assert_eq!(build(&mut machine).await.meta.last_log_id, Some(log_id(3)));
}
