//! Tests a group's snapshot when another group's write fails in the same database.

use super::live_install::{receive_snapshot, replica};
use super::*;

#[tokio::test]
async fn a_received_snapshot_lost_before_its_install_is_written_again() {
    let (_source_dir, source) = store();
    let mut leader = replica(&source, 50).await;

    let (dir, own) = store();
    let mut follower = replica(&own, 1).await;
    let mut other = machine(&own);
    apply(&mut other, [blank(1)]).await.unwrap();
    let received = to_group_snapshot(receive_snapshot(&mut leader, &own).await).unwrap();
    follower.begin_live_install(&received.snapshot).unwrap().unwrap().finish().unwrap();

    // The other group's failed flush also fails the database that has the received, uncommitted snapshot.
    own.fail_next_flush(io::ErrorKind::StorageFull);
    other.builder(false).build_snapshot().await.unwrap();
    follower.install_snapshot(&received.meta, received.snapshot).await.unwrap();
    assert_eq!(state(&follower), state(&leader));

    drop((other, follower, own));
    let mut restarted = GroupStateMachine::new(1, SnapshotStore::open(dir.path()).unwrap(), Arc::new(()));
    let stored = current(&mut restarted).await;
    assert_eq!(stored.meta, received.meta);
    restarted.install_snapshot(&stored.meta, stored.snapshot).await.unwrap();
    assert_eq!(state(&restarted), state(&leader));
}
