//! Selects one of the backups in a location, by name or by time.

use std::collections::BTreeSet;

use anyhow::Context as _;
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::notice;
use quorate_cluster::backup_repository::{DamagedBackup, StoredBackup, check_order, has_doubtful_time};
use quorate_config::units;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use time::{Date, Month};

#[derive(Debug, clap::Args)]
pub struct BackupSelection {
    /// The name of the backup [default: the last one]
    name: Option<String>,
    /// Use the last backup that was taken at or before this time: in UTC, such as 2026-12-23T09:50:00Z, or
    /// ago, such as 2h
    #[arg(long = "at", value_name = "TIME", value_parser = parse_time, conflicts_with = "name")]
    at_ms: Option<UnixTime>,
}

impl BackupSelection {
    /// Returns whether no backup is named although the location contains backups of several clusters.
    pub(crate) fn is_ambiguous(&self, all: &[StoredBackup]) -> bool {
        self.name.is_none() && cluster_ids(all).len() > 1
    }

    /// Fails if a damaged file is named, or could be the backup that is selected by time. Skipping it would
    /// silently select older data.
    pub(crate) fn reject_damaged(
        &self,
        all: &[StoredBackup],
        damaged: &[DamagedBackup],
    ) -> Result<(), Failure> {
        let intact = self.last_match(all).filter(|&index| !has_doubtful_time(all, index, wall_ms()));
        let intact_ms = intact.map_or(UnixTime::ZERO, |index| all[index].head.taken_ms);
        let could_be_selected = |file: &&DamagedBackup| match &self.name {
            Some(name) => *name == file.name,
            // A name has only whole seconds, so the backup may be from any millisecond of that second.
            None => time_in_name(&file.name).is_some_and(|last_ms| {
                last_ms >= intact_ms
                    && self.at_ms.is_none_or(|at_ms| last_ms.as_ms() / 1000 <= at_ms.as_ms() / 1000)
            }),
        };
        let Some(DamagedBackup { name, reason }) = damaged.iter().rfind(could_be_selected) else {
            return Ok(());
        };
        let detail = format!(
            "{name} cannot be read: {reason}. Add the name of another backup from \
             `quorate backup list LOCATION`, or move that file away"
        );
        Err(Failure::error("The backup cannot be used", detail))
    }

    /// Returns the index of the last backup that `--at` allows.
    fn last_match(&self, all: &[StoredBackup]) -> Option<usize> {
        all.iter().rposition(|backup| self.at_ms.is_none_or(|at_ms| backup.head.taken_ms <= at_ms))
    }

    /// Fails if `--at` selects the backup at `index`, but a wrong clock may have dated that backup or the
    /// next backup of its cluster. Either backup could then really be on the other side of the time in
    /// `--at`.
    fn reject_doubtful_time(&self, all: &[StoredBackup], index: usize) -> Result<(), Failure> {
        if self.at_ms.is_none() {
            return Ok(());
        }

        let is_same_cluster = |other: &usize| all[*other].head.cluster_id == all[index].head.cluster_id;
        let mut around = (index..all.len()).filter(is_same_cluster).take(2);
        let Some(doubtful) = around.find(|&other| has_doubtful_time(all, other, wall_ms())) else {
            return Ok(());
        };
        let detail = format!(
            "{} is dated in the future or out of order, so it is unknown whether it was taken before --at. \
             Name a backup from `quorate backup list LOCATION`, which shows the real order",
            all[doubtful].name
        );
        Err(Failure::new(Exit::Conflict, "The backup cannot be selected by time", detail))
    }

    /// Returns the name of the selected backup. `all` is sorted, oldest first. If `target_id` is set, a
    /// backup that is selected by time must come from that cluster.
    pub(crate) fn select(self, all: &[StoredBackup], target_id: Option<&str>) -> Result<String, Failure> {
        if let Some(name) = self.name {
            return Ok(name);
        }
        let Some(index) = self.last_match(all) else {
            let detail = all.first().map_or_else(
                || "the backup location contains no backups".to_owned(),
                |oldest| format!("all backups are newer than --at; the oldest is {}", oldest.name),
            );
            return Err(Failure::new(Exit::NotFound, "There is no backup", detail));
        };
        if let Err(error) = check_order(all, &all[index].head.cluster_id) {
            let detail = format!("{error}, or name a backup from `quorate backup list LOCATION`");
            return Err(Failure::new(Exit::Conflict, "The order of the backups is unknown", detail));
        }
        self.reject_doubtful_time(all, index)?;

        let backup = &all[index];
        if let Some(target_id) = target_id
            && backup.head.cluster_id != target_id
        {
            let detail = format!(
                "the location contains backups of the clusters {}. The last matching backup, {}, comes from {}, but the \
                 target cluster is {target_id}. Choose a backup from `quorate backup list LOCATION`, and run \
                 `quorate backup restore LOCATION NAME`",
                Vec::from_iter(cluster_ids(all)).join(", "),
                backup.name,
                backup.head.cluster_id,
            );
            return Err(Failure::new(Exit::Conflict, "The backup comes from another cluster", detail));
        }
        if self.at_ms.is_some() {
            notice(&format!("Using {}", backup.name));
        }
        Ok(backup.name.clone())
    }
}

pub(super) fn cluster_ids(all: &[StoredBackup]) -> BTreeSet<&str> {
    all.iter().map(|backup| backup.head.cluster_id.as_str()).collect()
}

/// Returns the time at the start of a backup's name, as [`parse_utc`] does. Unrelated files have none.
fn time_in_name(name: &str) -> Option<UnixTime> {
    parse_utc(name.split_inclusive('Z').next()?).map(UnixTime::from_ms)
}

/// Parses `--at`, and returns a Unix time in ms.
fn parse_time(text: &str) -> anyhow::Result<UnixTime> {
    let ago = || units::duration_ms(text).ok().map(|ago_ms| wall_ms().minus_ms(ago_ms));
    parse_utc(text)
        .map(UnixTime::from_ms)
        .or_else(ago)
        .context("expected a time in UTC, such as 2026-12-23T09:50:00Z, or a duration, such as 2h")
}

/// Parses `2026-12-23T09:50:47Z`, or `2026-12-23T09-50-47Z` as in the name of a backup. Returns the last
/// millisecond of that second, so that the time in a backup's name includes that backup.
fn parse_utc(text: &str) -> Option<u64> {
    let (date, clock) = text.strip_suffix('Z')?.split_once('T')?;
    let (year, date) = date.split_once('-')?;
    let (month, day) = date.split_once('-')?;
    let clock: Vec<u8> = clock.split([':', '-']).map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [hour, minute, second] = clock[..] else { return None };
    let month = Month::try_from(month.parse::<u8>().ok()?).ok()?;
    let date = Date::from_calendar_date(year.parse().ok()?, month, day.parse().ok()?).ok()?;
    let seconds = date.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp();
    Some(u64::try_from(seconds).ok()? * 1000 + 999)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn backup(cluster_id: &str, taken_ms: u64) -> StoredBackup {
        let head = json!({ "id": "", "cluster_id": cluster_id, "taken_ms": taken_ms, "namespaces": {}, "versions": [] });
        StoredBackup { name: taken_ms.to_string(), bytes: 0, head: serde_json::from_value(head).unwrap() }
    }

    #[test]
    fn shared_location_requires_name_for_backup_of_another_cluster() {
        let all = [backup("old", 10), backup("old", 20), backup("new", 30)];

        // `count` is how many of the backups the location has, and `target_id` is the cluster to restore
        // into. A backup's name is its time, and `None` means that the selection is refused.
        for (count, target_id, name, at_ms, expected) in [
            (2, "new", None, None, Some("20")),
            (3, "new", None, None, Some("30")),
            (3, "old", None, Some(25), Some("20")),
            (3, "new", None, Some(25), None),
            (3, "old", None, None, None),
            (3, "third", None, None, None),
            (3, "new", Some("20"), None, Some("20")),
        ] {
            let selection =
                BackupSelection { name: name.map(str::to_owned), at_ms: at_ms.map(UnixTime::from_ms) };
            let required_id = selection.is_ambiguous(&all[..count]).then_some(target_id);
            let selected = selection.select(&all[..count], required_id).ok();
            assert_eq!(selected.as_deref(), expected, "{count} backups, into {target_id}, at {at_ms:?}");
        }
    }

    #[test]
    fn at_selects_last_backup_that_is_not_newer() {
        let all = [10_u64, 20, 30].map(|taken_ms| backup("", taken_ms));
        for (at_ms, expected) in
            [(None, Some("30")), (Some(29), Some("20")), (Some(20), Some("20")), (Some(9), None)]
        {
            let selected =
                BackupSelection { name: None, at_ms: at_ms.map(UnixTime::from_ms) }.select(&all, None).ok();
            assert_eq!(selected.as_deref(), expected);
        }
    }

    #[test]
    fn at_is_refused_only_next_to_a_backup_with_a_doubtful_time() {
        let future_ms = wall_ms().plus_ms(3_600_000);

        // The times are in the order of the backups. In each list, a wrong clock has put one of them out of
        // order.
        let ahead = [10_000, 20_000, future_ms.as_ms(), 40_000, 50_000];
        let behind = [10_000, 20_000, 30_000, 40_000, 35_000];
        for (times, at_ms, expected) in [
            (ahead, None, Some("50000")),
            (ahead, Some(15_000), Some("10000")),
            (ahead, Some(35_000), None),
            (ahead, Some(45_000), Some("40000")),
            (behind, None, Some("35000")),
            (behind, Some(25_000), Some("20000")),
            (behind, Some(45_000), None),
        ] {
            let all = times.map(|taken_ms| backup("", taken_ms));
            let selected =
                BackupSelection { name: None, at_ms: at_ms.map(UnixTime::from_ms) }.select(&all, None).ok();
            assert_eq!(selected.as_deref(), expected, "{times:?} at {at_ms:?}");
        }
    }

    #[test]
    fn damaged_file_is_rejected_only_if_it_could_be_selected() {
        let all = [backup("", 10_500), backup("", 30_500)];
        let at_second = |second: u8| format!("1970-01-01T00-00-{second}Z-full-682d.quorate");
        for (file, name, at_ms, is_rejected) in [
            (at_second(40), None, None, true),
            (at_second(30), None, None, true),
            (at_second(20), None, None, false),
            (at_second(20), None, Some(20_000), true),
            (at_second(20), None, Some(19_999), false),
            (at_second(10), None, Some(10_100), true),
            (at_second(40), Some("30500".to_owned()), None, false),
            (at_second(20), Some(at_second(20)), None, true),
            ("notes.quorate".to_owned(), None, None, false),
        ] {
            let damaged = [DamagedBackup { name: file, reason: String::new() }];
            let selection = BackupSelection { name, at_ms: at_ms.map(UnixTime::from_ms) };
            let result = selection.reject_damaged(&all, &damaged);
            assert_eq!(result.is_err(), is_rejected, "{selection:?}, {damaged:?}");
        }
    }

    #[test]
    fn time_is_utc_or_a_duration() {
        for text in ["2001-09-09T01:46:40Z", "2001-09-09T01-46-40Z"] {
            // A time stands for the last millisecond of its second.
            assert_eq!(parse_time(text).unwrap(), UnixTime::from_ms(1_000_000_000_999));
        }

        // A duration counts back from a moment between these two readings of the clock.
        let (before, parsed, after) = (wall_ms(), parse_time("2h").unwrap(), wall_ms());
        assert!((before..=after).contains(&parsed.plus_ms(2 * 3_600_000)), "{parsed:?} at {before:?}");

        for text in ["2001-09-09T01:46:40", "2001-02-30T01:46:40Z", "2001-09-09T01:46Z", "2001", ""] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
