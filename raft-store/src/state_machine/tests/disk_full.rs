//! Tests that a full disk postpones snapshots without stopping the group.

use openraft::type_config::TypeConfigExt as _;
use quorate_primitives::limits::SNAPSHOT_ABANDONED_MAX;

use super::*;

#[tokio::test]
async fn full_disk_postpones_snapshot_without_error() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, (1..10).map(set)).await.unwrap();
    let mut postponed = machine.try_create_snapshot_builder(false).await.unwrap();
    store.fail_next_flush(io::ErrorKind::StorageFull);
    let nothing = postponed.build_snapshot().await.unwrap();
    assert_eq!((nothing.meta.last_log_id, nothing.snapshot.chunks()), (None, 0));
    assert!(store.full().is_some());
    assert!(machine.get_current_snapshot().await.unwrap().is_none());
    let built = build(&mut machine).await;
    assert_eq!((built.meta.last_log_id, store.full()), (Some(log_id(9)), None));
    apply(&mut machine, (10..20).map(set)).await.unwrap();
    let mut postponed = machine.try_create_snapshot_builder(false).await.unwrap();
    store.fail_next_flush(io::ErrorKind::QuotaExceeded);
    let older = postponed.build_snapshot().await.unwrap();
    assert_eq!((older.meta.last_log_id, older.snapshot.id()), (Some(log_id(9)), built.snapshot.id()));
}

#[tokio::test]
#[ignore = "needs more than 1,024 open files: each abandoned database keeps its own"]
async fn persistently_full_disk_never_stops_the_group() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, [set(1)]).await.unwrap();
    let built = build(&mut machine).await;

    // Two failures for each index are more than the `SNAPSHOT_ABANDONED_MAX` after which the store stops
    // writing.
    for index in 2..SNAPSHOT_ABANDONED_MAX.into() {
        apply(&mut machine, [set(index)]).await.unwrap();
        for _ in 0..2 {
            store.fail_next_flush(io::ErrorKind::StorageFull);
            let postponed = machine.builder(false).build_snapshot().await.unwrap();
            assert_eq!(postponed.meta, built.meta);
        }
    }
    assert!(store.full().unwrap().ends_with("until a restart"));
    assert!(machine.try_create_snapshot_builder(false).await.is_none());
    assert_eq!(current(&mut machine).await.meta, built.meta);
}

#[tokio::test]
async fn forced_snapshot_on_full_disk_and_io_failure_are_errors() {
    for (forced, kind) in [(true, io::ErrorKind::StorageFull), (false, io::ErrorKind::Other)] {
        let (_dir, store) = store();
        let mut machine = machine(&store);
        apply(&mut machine, [set(1)]).await.unwrap();
        let mut builder = machine.try_create_snapshot_builder(forced).await.unwrap();
        store.fail_next_flush(kind);
        let error = builder.build_snapshot().await.unwrap_err();
        assert!(error.to_string().contains("snapshot 1 of group 0"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn install_waits_for_disk_space() {
    const FAILURES: u32 = 4;
    let (_source_dir, source) = store();
    let mut original = machine(&source);
    apply(&mut original, (1..10).map(set)).await.unwrap();
    let sent = build(&mut original).await;
    let (_dir, store) = store();
    let mut follower = machine(&store);

    store.fail_flushes(FAILURES, io::ErrorKind::StorageFull);
    let started = TypeConfig::now();
    follower.install_snapshot(&sent.meta, sent.snapshot).await.unwrap();

    let waited = TypeConfig::now() - started;
    assert_eq!(waited.as_secs(), u64::from(FAILURES), "each attempt follows a second after the last");
    assert_eq!(state(&follower), state(&original));
    assert_eq!(current(&mut follower).await.meta, sent.meta);
    assert_eq!(store.full(), None);
}
