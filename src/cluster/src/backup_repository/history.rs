//! The order and the ages of the backups in a location, which must not depend on one reading of a wall clock.
//!
//! The name and `taken_ms` of a backup come from the wall clock of one node. They only order the backups of
//! different clusters. Within a cluster, the versions of the slots, which grow with every write, give the
//! order. The meta group's time, which ignores a step of a node's wall clock, gives the ages. If those two
//! contradict each other, the order is unknown.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::limits::{BACKUP_AHEAD_MS_MAX, BACKUP_OVERDUE_INTERVALS, CLOCK_SKEW_MS_MAX};
use quorate_node::metadata::backup_schedule::BackupSchedule;
use quorate_primitives::time::{GroupTime, UnixTime};

use super::storage::INCREMENTAL;
use super::{BackupHead, DamagedBackup, StoredBackup};

/// Two backups of a cluster whose versions contradict the meta group's time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{later} has a later time than {earlier}, but older data, as after a rollback of a data directory. Move \
     the backups from before that event to another location"
)]
pub struct UnknownOrder {
    later: String,
    earlier: String,
}

impl BackupHead {
    /// Returns a sort key that grows from each backup of a cluster to the next. Its first part is the sum
    /// of the versions of all slots, which decreases only if a data directory is rolled back. The two times
    /// only order backups between which no key has changed.
    fn position(&self) -> (u128, GroupTime, UnixTime) {
        let mut versions = 0;
        for slots in &self.versions {
            let count = u128::from(slots.last.saturating_sub(slots.first)) + 1;
            versions += count * u128::from(slots.version);
        }
        (versions, self.meta_time, self.taken_ms)
    }

    /// Returns the id of the full backup that a restore of this one needs, which may be its own.
    fn full_id(&self) -> &str {
        self.based_on.as_deref().unwrap_or(&self.id)
    }
}

/// Sorts backups, oldest first.
pub(super) fn sort(backups: &mut [StoredBackup]) {
    backups.sort_by_key(|backup| backup.head.taken_ms);

    // The wall clock decides only which positions in the list belong to each cluster. Within those
    // positions, sort the cluster's backups by their versions.
    let mut indexes: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, backup) in backups.iter().enumerate() {
        indexes.entry(backup.head.cluster_id.clone()).or_default().push(index);
    }
    for indexes in indexes.into_values() {
        let mut own: Vec<StoredBackup> = indexes.iter().map(|&index| backups[index].clone()).collect();
        own.sort_by_cached_key(|backup| backup.head.position());
        for (index, backup) in indexes.into_iter().zip(own) {
            backups[index] = backup;
        }
    }
}

/// Checks that the versions and the meta group's time put the backups of a cluster in the same order.
/// `backups` is sorted, oldest first.
///
/// # Errors
/// If they contradict each other. Either can be the wrong one, so it is unknown which backup is the last.
pub fn check_order(backups: &[StoredBackup], cluster_id: &str) -> Result<(), UnknownOrder> {
    let mut own = backups.iter().filter(|backup| backup.head.cluster_id == cluster_id);
    let Some(mut latest) = own.next() else { return Ok(()) };

    // A backup was taken after the base that it has refused, however close their times are.
    let mut refusals: BTreeMap<&str, &StoredBackup> = refusal(latest).into_iter().collect();

    for backup in own {
        if let Some(later) = refusals.get(backup.head.id.as_str()) {
            return Err(UnknownOrder { later: later.name.clone(), earlier: backup.name.clone() });
        }
        refusals.extend(refusal(backup));

        // Two nodes that take backups at the same moment can read slightly different times of the meta group.
        if latest.head.meta_time.ms_since(backup.head.meta_time) > CLOCK_SKEW_MS_MAX {
            return Err(UnknownOrder { later: latest.name.clone(), earlier: backup.name.clone() });
        }
        if backup.head.meta_time > latest.head.meta_time {
            latest = backup;
        }
    }
    Ok(())
}

/// Returns the id of the base that a backup has refused, with that backup.
fn refusal(backup: &StoredBackup) -> Option<(&str, &StoredBackup)> {
    Some((backup.head.refused_base.as_deref()?, backup))
}

/// Returns whether `taken_ms` of the backup at `index` may come from a wrong clock. That is so if it is in
/// the future at the Unix time `now_ms`, or contradicts the order of its cluster's backups. `backups` is
/// sorted, oldest first.
pub fn has_doubtful_time(backups: &[StoredBackup], index: usize, now_ms: UnixTime) -> bool {
    let is_future = |head: &BackupHead| head.taken_ms.ms_since(now_ms) > BACKUP_AHEAD_MS_MAX;
    let head = &backups[index].head;

    // A time in the future is known to be the wrong one of a pair, so it casts no doubt on the other.
    let contradicts = |earlier: &BackupHead, later: &BackupHead| {
        earlier.cluster_id == later.cluster_id
            && !is_future(earlier)
            && earlier.taken_ms.ms_since(later.taken_ms) > CLOCK_SKEW_MS_MAX
    };
    is_future(head)
        || backups[..index].iter().any(|earlier| contradicts(&earlier.head, head))
        || backups[index + 1..].iter().any(|later| contradicts(head, &later.head))
}

/// Returns the backups of a cluster that are past the schedule's retention period. `backups` is sorted,
/// oldest first, and ages count from the cluster's last one.
///
/// A full backup expires with its incremental backups, once all of them are too old. The last full backup
/// never expires, nor does a manual backup or its base.
///
/// # Errors
/// If the order of the cluster's backups is unknown. None of them may be deleted then.
pub fn expired<'a>(
    backups: &'a [StoredBackup],
    cluster_id: &str,
    schedule: &BackupSchedule,
) -> Result<Vec<&'a StoredBackup>, UnknownOrder> {
    check_order(backups, cluster_id)?;

    let own = || backups.iter().filter(|backup| backup.head.cluster_id == cluster_id);
    let last_full = own().rfind(|backup| backup.head.based_on.is_none());
    let mut needed: BTreeSet<&str> = last_full.map(|backup| backup.head.full_id()).into_iter().collect();

    let mut age_ms = 0;
    let mut longest_ms = 0;
    let mut next_ms = None;
    for StoredBackup { head, .. } in own().rev() {
        // The meta group's time jumps if the cluster starts with a wrong clock, which looks like a long
        // outage. Neither a jump nor an outage may make the older backups expire, so a long pause between two
        // backups counts as one interval of the schedule.
        let pause_ms = next_ms.map_or(0, |next_ms: GroupTime| next_ms.ms_since(head.meta_time));
        let is_regular = pause_ms <= schedule.every_ms.saturating_mul(BACKUP_OVERDUE_INTERVALS);
        let counted_ms = if is_regular { pause_ms } else { schedule.every_ms };
        age_ms += counted_ms;

        // Even a short pause may be such a jump, so a backup expires only if it is too old without the
        // longest pause.
        longest_ms = longest_ms.max(counted_ms);
        if age_ms - longest_ms >= schedule.keep_ms {
            break;
        }

        needed.insert(head.full_id());
        next_ms = Some(head.meta_time);
    }

    // A manual backup keeps only the files that its own restore needs, and no other backup of the same base.
    let manual = own().map(|backup| &backup.head).filter(|head| head.is_manual);
    let pinned: BTreeSet<&str> = manual.flat_map(|head| [head.id.as_str(), head.full_id()]).collect();

    let is_kept = |head: &BackupHead| needed.contains(head.full_id()) || pinned.contains(head.id.as_str());
    Ok(own().filter(|backup| !is_kept(&backup.head)).collect())
}

/// Returns the backups of a cluster on which the `damaged` files may be based. Those files may become
/// readable again, so their bases must be kept. Without a header, only the time in the name is known.
pub fn possible_bases<'a>(
    backups: &'a [StoredBackup],
    cluster_id: &str,
    damaged: &[DamagedBackup],
) -> Vec<&'a StoredBackup> {
    let full_before = |file: &DamagedBackup| {
        backups.iter().rfind(|StoredBackup { name, head, .. }| {
            head.cluster_id == cluster_id && head.based_on.is_none() && *name < file.name
        })
    };
    damaged.iter().filter(|file| file.name.contains(INCREMENTAL)).filter_map(full_before).collect()
}

#[cfg(test)]
mod tests {
    use super::super::SavedSlots;
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Returns a full backup with these times in hours. Its name is its id.
    fn backup(id: &str, version: u64, meta_hour: u64, wall_hour: u64) -> StoredBackup {
        let head = BackupHead {
            id: id.into(),
            cluster_id: "c1".into(),
            taken_ms: UnixTime::from_ms(wall_hour * HOUR_MS),
            meta_time: GroupTime::from_ms(meta_hour * HOUR_MS),
            is_manual: false,
            based_on: None,
            refused_base: None,
            marks: Vec::new(),
            stored_keys: 0,
            namespaces: BTreeMap::new(),
            libraries: Vec::new(),
            versions: vec![SavedSlots { first: 0, last: 9, version }],
        };
        StoredBackup { name: id.into(), bytes: 1, head }
    }

    fn incremental(id: &str, full: &str, hour: u64) -> StoredBackup {
        let mut backup = backup(id, 1, hour, hour);
        backup.head.based_on = Some(full.into());
        backup
    }

    fn of_another_cluster(id: &str, hour: u64) -> StoredBackup {
        let mut backup = backup(id, 0, hour, hour);
        backup.head.cluster_id = "c2".into();
        backup
    }

    /// Returns the names that an hourly schedule deletes.
    fn deleted(backups: &[StoredBackup], keep_hours: u64) -> Vec<&str> {
        let schedule =
            BackupSchedule { every_ms: HOUR_MS, keep_ms: keep_hours * HOUR_MS, ..BackupSchedule::default() };
        expired(backups, "c1", &schedule).unwrap().into_iter().map(|backup| backup.name.as_str()).collect()
    }

    #[test]
    fn full_backups_expire_with_their_incrementals() {
        let all = [
            backup("a", 1, 1, 1),
            of_another_cluster("other", 1),
            incremental("a1", "a", 2),
            backup("b", 1, 3, 3),
            incremental("b1", "b", 4),
            backup("c", 1, 5, 5),
            incremental("c1", "c", 6),
        ];

        // Ages count from the last backup, without the longest pause between two backups. So `a1` is 3
        // hours old.
        assert_eq!(deleted(&all, 4), [""; 0], "an incremental backup of a is recent");
        assert_eq!(deleted(&all, 3), ["a", "a1"]);
        assert_eq!(deleted(&all, 1), ["a", "a1", "b", "b1"], "the last full backup is kept");
    }

    #[test]
    fn manual_backups_and_their_bases_are_kept_without_their_other_incrementals() {
        let manual = |mut backup: StoredBackup| {
            backup.head.is_manual = true;
            backup
        };
        let all = [
            manual(backup("a", 1, 1, 1)),
            incremental("a1", "a", 2),
            backup("b", 1, 3, 3),
            incremental("b1", "b", 4),
            manual(incremental("b2", "b", 5)),
            backup("c", 1, 6, 6),
            backup("d", 1, 7, 7),
            backup("e", 1, 8, 8),
        ];
        assert_eq!(deleted(&all, 1), ["a1", "b1", "c"]);
    }

    #[test]
    fn jump_of_a_clock_deletes_no_more_than_one_interval_does() {
        // Hour 4 is the correct time, and hour 724 is a jump of 30 days.
        for (meta_hour, wall_hour) in [(4, 4), (4, 724), (724, 724), (4, 0)] {
            let all = [
                backup("a", 1, 1, 1),
                backup("b", 2, 2, 2),
                backup("c", 3, 3, 3),
                backup("d", 4, meta_hour, wall_hour),
            ];
            assert_eq!(deleted(&all, 2), ["a"], "meta time {meta_hour}, wall clock {wall_hour}");
        }
    }

    #[test]
    fn one_jump_of_any_length_deletes_no_backup() {
        for hour in [2, 3, 4, 724] {
            let all =
                [backup("good", 1, 1, 1), backup("ahead", 2, hour, hour), backup("corrected", 2, hour, 1)];
            assert_eq!(deleted(&all, 1), [""; 0], "jump to hour {hour}");
        }
    }

    #[test]
    fn backups_expire_although_all_pauses_are_long() {
        let all = [backup("a", 1, 10, 10), backup("b", 2, 20, 20), backup("c", 3, 30, 30)];
        assert_eq!(deleted(&all, 1), ["a"]);
    }

    #[test]
    fn nothing_expires_after_a_rollback() {
        let mut all = [
            backup("first", 1, 1, 1),
            // The version falls from 300 to 2 while the time advances, as after a rollback of a data
            // directory.
            backup("before", 300, 2, 2),
            backup("after", 2, 3, 3),
            of_another_cluster("other", 1),
        ];
        sort(&mut all);

        let unknown = UnknownOrder { later: "after".into(), earlier: "before".into() };
        assert_eq!(expired(&all, "c1", &BackupSchedule::default()), Err(unknown));
        assert_eq!(check_order(&all, "c2"), Ok(()));
    }

    #[test]
    fn rollback_is_noticed_within_the_tolerated_skew_if_the_base_was_refused() {
        for (version, is_known) in [(2, false), (301, true)] {
            let mut all = [backup("before", 300, 2, 2), backup("after", version, 2, 2)];
            all[1].head.refused_base = Some("before".into());
            sort(&mut all);
            assert_eq!(check_order(&all, "c1").is_ok(), is_known, "at version {version}");
        }
    }

    #[test]
    fn backups_of_a_cluster_are_sorted_by_versions_and_then_by_meta_time() {
        let mut all = [
            backup("same versions", 3, 11, 5),
            backup("ahead", 2, 12, 700),
            backup("meta time resumed earlier", 3, 10, 13),
            backup("first", 1, 11, 11),
            of_another_cluster("other", 1),
        ];
        sort(&mut all);
        let names = all.map(|backup| backup.name);
        assert_eq!(names, ["other", "first", "ahead", "meta time resumed earlier", "same versions"]);
    }

    #[test]
    fn time_is_doubtful_in_the_future_or_out_of_order() {
        // The arguments are the wall clock times of four consecutive backups. It is now hour 100.
        let doubtful = |hours: [u64; 4]| {
            let all = hours.map(|hour| backup("", 1, 1, hour));
            [0, 1, 2, 3].map(|index| has_doubtful_time(&all, index, UnixTime::from_ms(100 * HOUR_MS)))
        };
        assert_eq!(doubtful([10, 11, 12, 13]), [false; 4]);
        assert_eq!(doubtful([10, 731, 12, 13]), [false, true, false, false]);
        assert_eq!(doubtful([10, 20, 12, 21]), [false, true, true, false]);
    }
}
