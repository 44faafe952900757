//! The model check for crashes on a disk that was sometimes full, where some operations bypass stalled ones.

use std::sync::atomic::Ordering;

use quorate_primitives::GroupId;

use super::harness::{Model, ModelGroup, ModelRun, TestWal};
use crate::operation::LogChange;
use crate::testing::FaultyDisk;

/// Returns whether `change` may become durable before the earlier operations of its group that are
/// `waiting`.
fn may_bypass(change: &LogChange, waiting: &[&LogChange]) -> bool {
    let commutes = |other: &&LogChange| match (change, other) {
        (LogChange::Purge { upto, .. }, LogChange::Append { entries, .. }) => {
            entries.iter().all(|entry| entry.id.index > upto.index)
        }
        _ => false,
    };
    waiting.iter().all(commutes)
}

impl ModelRun {
    /// Opens `disk` after a crash and checks each group: all acknowledged operations must be present, plus at
    /// most a prefix of the unacknowledged ones, or those that may bypass the rest.
    pub(super) fn check_after_crash(&self, disk: &FaultyDisk) {
        let actual = TestWal::open(disk).unwrap().state();
        for group in 0..3 {
            let (known, waiting) = self.acknowledged_state(group);
            let mut allowed = Vec::new();
            for taken in 0..=waiting.len() {
                allowed.push(state_after(&known, &waiting[..taken], group));
                allowed.push(state_after(&known, &bypassing(&waiting[..taken]), group));
            }
            let actual = actual.0.get(&group).cloned();
            assert!(allowed.contains(&actual), "group {group}: {actual:#?}, not one of {allowed:#?}");
        }
    }

    /// Returns a group's acknowledged state and its unacknowledged operations.
    fn acknowledged_state(&self, group: GroupId) -> (Model, Vec<&LogChange>) {
        let mut known = self.durable.clone();
        let mut waiting = Vec::new();
        for (change, durable) in self.pending.iter().filter(|(change, _)| change.group() == group) {
            if durable.load(Ordering::SeqCst) {
                assert!(may_bypass(change, &waiting), "group {group}: acknowledged out of order");
                known.apply(change);
            } else {
                waiting.push(change);
            }
        }
        (known, waiting)
    }
}

/// Returns the operations of `waiting` that are written when there is not enough space for all.
fn bypassing<'a>(waiting: &[&'a LogChange]) -> Vec<&'a LogChange> {
    let mut ahead = Vec::new();
    let mut left = Vec::new();
    for &change in waiting {
        let goes = !matches!(change, LogChange::Append { .. }) && may_bypass(change, &left);
        if goes { ahead.push(change) } else { left.push(change) }
    }
    ahead
}

fn state_after(known: &Model, changes: &[&LogChange], group: GroupId) -> Option<ModelGroup> {
    let mut state = known.clone();
    for change in changes {
        state.apply(change);
    }
    state.0.get(&group).cloned()
}
