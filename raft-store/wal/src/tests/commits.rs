//! What the log knows of commits: nothing that is not so, and soon what is.

use super::harness::{Rig, entry, id};
use crate::state::LogChange;
use crate::record::{EntryId, LogEntry};
use crate::testing::FaultyDisk;

fn commit(rig: &Rig, id: EntryId) {
    rig.memory.lock().view.groups.get_mut(&1).unwrap().committed = Some(id);
}

/// A log with three entries on disk.
fn begun() -> (FaultyDisk, Rig) {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    rig.append(1, (0..3).map(|index| entry(index, 10)).collect());
    assert!(rig.flush());
    (disk, rig)
}

/// What a start finds.
fn found(disk: &FaultyDisk) -> Option<EntryId> {
    let rig = Rig::open(&disk.after_kill()).unwrap();
    let memory = rig.memory.lock();
    memory.index.groups().get(&1).and_then(|group| group.committed())
}

#[test]
fn a_commit_is_known_from_the_next_append_on_whatever_segments_go() {
    let (disk, mut rig) = begun();
    commit(&rig, id(1, 1));
    assert_eq!(found(&disk), None);
    rig.append(1, vec![entry(3, 10)]);
    assert!(rig.flush());
    assert_eq!(found(&disk), Some(id(1, 1)));
    for index in 0..200 {
        rig.append(2, vec![entry(index, 100)]);
        rig.change(LogChange::Purge { group: 2, upto: id(index, 1) }).unwrap();
        assert!(rig.flush());
    }
    assert!(rig.memory.lock().files.first_key_value().unwrap().0 > &1, "the first segment is gone");
    assert_eq!(found(&disk), Some(id(1, 1)));
}

/// A replica may hear of a commit before it has the entry, while another leader's stands in its place.
#[test]
fn another_entry_in_the_place_of_a_committed_one_is_not_taken_for_it() {
    let (disk, mut rig) = begun();
    commit(&rig, id(2, 5));
    rig.append(1, vec![entry(3, 10)]);
    assert!(rig.flush());
    assert_eq!(found(&disk), None);
    rig.change(LogChange::Truncate { group: 1, from: 2 }).unwrap();
    rig.append(1, vec![LogEntry { id: id(2, 5), ..entry(2, 10) }]);
    assert!(rig.flush());
    assert_eq!(found(&disk), Some(id(2, 5)));
    rig.change(LogChange::Clear { group: 1 }).unwrap();
    assert!(rig.flush());
    assert_eq!(found(&disk), None);
}
