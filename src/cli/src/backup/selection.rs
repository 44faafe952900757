//! Selects one of the backups in a location, by name or by time.

use quorate_common::config::units;
use quorate_node::backup::repository::StoredBackup;
use quorate_util::clock::wall_ms;
use time::{Date, Month};

use crate::error::{Exit, Failure};
use crate::output::notice;

#[derive(Debug, clap::Args)]
pub(crate) struct BackupSelection {
    /// The name of the backup [default: the last one]
    name: Option<String>,
    /// Use the last backup that was taken at or before this time: in UTC, such as 2026-12-23T09:50:00Z, or ago, such as 2h
    #[arg(long = "at", value_name = "TIME", value_parser = parse_time, conflicts_with = "name")]
    at_ms: Option<u64>,
}

impl BackupSelection {
    /// Returns the name of the selected backup. `all` is sorted by time.
    pub(super) fn select(self, all: &[StoredBackup]) -> Result<String, Failure> {
        if let Some(name) = self.name {
            return Ok(name);
        }
        let is_old_enough =
            |backup: &&StoredBackup| self.at_ms.is_none_or(|at_ms| backup.head.taken_ms <= at_ms);
        let Some(backup) = all.iter().rfind(is_old_enough) else {
            let detail = all.first().map_or_else(
                || "the backup location contains no backups".to_owned(),
                |oldest| format!("all backups are newer than --at; the oldest is {}", oldest.name),
            );
            return Err(Failure::new(Exit::NotFound, "There is no backup", detail));
        };
        if self.at_ms.is_some() {
            notice(&format!("Using {}", backup.name));
        }
        Ok(backup.name.clone())
    }
}

/// Parses `--at`, and returns a Unix time in ms.
fn parse_time(text: &str) -> Result<u64, String> {
    let ago = || units::duration_ms(text).ok().map(|ago_ms| wall_ms().saturating_sub(ago_ms));
    parse_utc(text).or_else(ago).ok_or_else(|| {
        "expected a time in UTC, such as 2026-12-23T09:50:00Z, or a duration, such as 2h".to_owned()
    })
}

/// Parses `2026-12-23T09:50:47Z`, or `2026-12-23T09-50-47Z` as in the name of a backup. Returns the last millisecond of that
/// second, so that the time in a backup's name includes that backup.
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

    #[test]
    fn at_selects_last_backup_that_is_not_newer() {
        let all = [10_u64, 20, 30].map(|taken_ms| {
            let head =
                json!({ "id": "", "cluster_id": "", "taken_ms": taken_ms, "namespaces": {}, "versions": [] });
            StoredBackup { name: taken_ms.to_string(), bytes: 0, head: serde_json::from_value(head).unwrap() }
        });
        for (at_ms, expected) in
            [(None, Some("30")), (Some(29), Some("20")), (Some(20), Some("20")), (Some(9), None)]
        {
            let selected = BackupSelection { name: None, at_ms }.select(&all).ok();
            assert_eq!(selected.as_deref(), expected);
        }
    }

    #[test]
    fn time_is_utc_or_a_duration() {
        for text in ["2001-09-09T01:46:40Z", "2001-09-09T01-46-40Z"] {
            assert_eq!(parse_time(text), Ok(1_000_000_000_999));
        }
        assert!(parse_time("2h").unwrap() < wall_ms() - 3_600_000);
        for text in ["2001-09-09T01:46:40", "2001-02-30T01:46:40Z", "2001-09-09T01:46Z", "2001", ""] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
