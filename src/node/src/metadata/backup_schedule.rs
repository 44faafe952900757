//! The backup schedule as the cluster metadata stores it: its settings, and the result of the last attempt.

use quorate_api::types::{BackupState, BackupStatus};
use quorate_primitives::time::UnixTime;
use serde::{Deserialize, Serialize};

use crate::limits::{
    BACKUP_AHEAD_MS_MAX, BACKUP_EVERY_MIN, BACKUP_OVERDUE_INTERVALS, BACKUP_RETRY_PAUSE, BACKUP_TIME_MAX,
};

/// Why the intervals or times of a [`BackupSchedule`] are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleTimeError {
    /// `every_ms` is below the minimum.
    #[error("the backup interval must be at least {} s", BACKUP_EVERY_MIN.as_secs())]
    IntervalTooShort,
    /// `keep_ms` is 0.
    #[error("the retention period (--keep, keep_ms) must be at least 1 ms, got 0; use a period such as 7d")]
    ZeroRetention,
    /// `full_every_ms` is 0.
    #[error(
        "the interval between full backups (--full-every, full_every_ms) must be at least 1 ms, got 0; \
         to take only full backups, set it to half the backup interval"
    )]
    ZeroFullInterval,
    /// An interval or the retention period is above the maximum.
    #[error("backup intervals and retention must be at most 100 years")]
    TooLong,
    /// A field that the cluster sets does not fit into an `i64`.
    #[error(
        "since_ms, last_ms, failed_ms or untested_nodes is out of range; omit them, because the cluster \
         sets them"
    )]
    OutOfRange,
}

/// The schedule of automatic backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BackupSchedule {
    /// `s3://BUCKET/PATH`, or a directory that all nodes share.
    pub location: String,
    /// The interval between backups, in ms.
    pub every_ms: u64,
    /// The interval between full backups, in ms. The backups in between are incremental, relative to the last
    /// full one.
    #[serde(default = "default_full_every_ms")]
    pub full_every_ms: u64,
    /// The retention period, in ms. The last full backup is always kept.
    pub keep_ms: u64,
    /// When backups to this location were first scheduled, as Unix time in ms. Set only by the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub since_ms: Option<UnixTime>,
    /// When the last backup was taken, as Unix time in ms. Set only by the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub last_ms: Option<UnixTime>,
    /// When the last attempt failed, as Unix time in ms. Absent if it succeeded. Set only by the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub failed_ms: Option<UnixTime>,
    /// Why the last attempt failed. Set only by the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The nodes that did not respond when the location was tested. Set only by the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untested_nodes: Vec<u64>,
}

fn default_full_every_ms() -> u64 {
    24 * 3600 * 1000
}

impl BackupSchedule {
    /// Validates the intervals and times.
    ///
    /// # Errors
    /// The first [`ScheduleTimeError`] that applies. Its message is meant for the user.
    pub fn check_times(&self) -> Result<(), ScheduleTimeError> {
        let shortest = BACKUP_EVERY_MIN.as_millis() as u64;
        if self.every_ms < shortest {
            return Err(ScheduleTimeError::IntervalTooShort);
        }
        if self.keep_ms == 0 {
            return Err(ScheduleTimeError::ZeroRetention);
        }
        if self.full_every_ms == 0 {
            return Err(ScheduleTimeError::ZeroFullInterval);
        }
        let longest = [self.every_ms, self.full_every_ms, self.keep_ms].into_iter().max().unwrap_or(0);
        if u128::from(longest) > BACKUP_TIME_MAX.as_millis() {
            return Err(ScheduleTimeError::TooLong);
        }
        let times = [self.since_ms, self.last_ms, self.failed_ms].map(|time| time.map(UnixTime::as_ms));
        if times.iter().flatten().chain(&self.untested_nodes).any(|&number| i64::try_from(number).is_err()) {
            return Err(ScheduleTimeError::OutOfRange);
        }
        Ok(())
    }

    /// Returns whether the next backup is due.
    pub fn is_due(&self, now_ms: UnixTime) -> bool {
        // The failure may have been recorded by a node whose clock is ahead.
        let is_paused = self
            .failed_ms
            .is_some_and(|failed_ms| u128::from(now_ms.ms_apart(failed_ms)) < BACKUP_RETRY_PAUSE.as_millis());

        // If the last backup is from the future, its age is unknown. A new backup records a usable time.
        let has_elapsed = |last_ms: UnixTime| now_ms.ms_apart(last_ms) >= self.every_ms;
        !is_paused && (self.last_ms.is_none_or(has_elapsed) || self.ahead_ms(now_ms).is_some())
    }

    /// Returns how far the last backup is in the future, in ms, if that is more than clock skew explains.
    /// Before the first backup, this applies to the time at which the schedule was set.
    pub fn ahead_ms(&self, now_ms: UnixTime) -> Option<u64> {
        let ahead_ms = self.last_ms.or(self.since_ms)?.ms_since(now_ms);
        (ahead_ms > BACKUP_AHEAD_MS_MAX).then_some(ahead_ms)
    }

    /// Returns whether the schedule works.
    pub fn status(&self, now_ms: UnixTime) -> BackupStatus {
        let ago = |then_ms: UnixTime| format_age(now_ms.ms_since(then_ms));
        let ahead = self.ahead_ms(now_ms).map(format_age);
        let last = match (self.last_ms, &ahead) {
            (Some(_), Some(ahead)) => format!("the last backup is dated {ahead} in the future"),
            (Some(last_ms), None) => format!("the last backup was taken {} ago", ago(last_ms)),
            (None, Some(ahead)) => {
                format!("no backup has been taken yet, and the schedule is dated {ahead} in the future")
            }
            (None, None) => "no backup has been taken yet".to_owned(),
        };

        let waited_ms = self.last_ms.or(self.since_ms).map_or(0, |then_ms| now_ms.ms_since(then_ms));
        let (state, detail) = if let (Some(failed_ms), Some(error)) = (self.failed_ms, &self.error) {
            (BackupState::Failing, format!("{last}; an attempt failed {} ago: {error}", ago(failed_ms)))
        } else if ahead.is_some() {
            (BackupState::Misdated, format!("{last}; check the clocks of the nodes"))
        } else if waited_ms > self.every_ms.saturating_mul(BACKUP_OVERDUE_INTERVALS) {
            (
                BackupState::Overdue,
                format!("{last}; one was due {} ago", format_age(waited_ms - self.every_ms)),
            )
        } else if self.last_ms.is_none() {
            (BackupState::Pending, last)
        } else {
            (BackupState::Ok, last)
        };
        BackupStatus { state, detail }
    }
}

/// Formats a duration, rounded down to a unit of which it has at least two.
fn format_age(ms: u64) -> String {
    let seconds = ms / 1000;
    let units = [("d", 86_400), ("h", 3600), ("m", 60)];
    let (name, unit) = units.into_iter().find(|&(_, unit)| seconds >= 2 * unit).unwrap_or(("s", 1));
    format!("{}{name}", seconds / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn hourly() -> BackupSchedule {
        BackupSchedule {
            every_ms: HOUR_MS,
            since_ms: Some(UnixTime::from_ms(HOUR_MS)),
            ..BackupSchedule::default()
        }
    }

    #[test]
    fn backup_is_overdue_after_two_intervals() {
        assert_eq!(hourly().status(UnixTime::from_ms(HOUR_MS)).state, BackupState::Pending);
        assert_eq!(hourly().status(UnixTime::from_ms(3 * HOUR_MS)).state, BackupState::Pending);
        assert_eq!(hourly().status(UnixTime::from_ms(3 * HOUR_MS + 1)).state, BackupState::Overdue);
        let taken = BackupSchedule { last_ms: Some(UnixTime::from_ms(5 * HOUR_MS)), ..hourly() };
        assert_eq!(taken.status(UnixTime::from_ms(7 * HOUR_MS)).state, BackupState::Ok);
        let BackupStatus { state, detail } = taken.status(UnixTime::from_ms(8 * HOUR_MS));
        assert_eq!(state, BackupState::Overdue);
        assert_eq!(detail, "the last backup was taken 3h ago; one was due 2h ago");
    }

    #[test]
    fn time_in_the_future_is_reported_and_makes_a_backup_due() {
        let taken = BackupSchedule { last_ms: Some(UnixTime::from_ms(725 * HOUR_MS)), ..hourly() };
        let BackupStatus { state, detail } = taken.status(UnixTime::from_ms(5 * HOUR_MS));
        assert_eq!(state, BackupState::Misdated);
        assert_eq!(detail, "the last backup is dated 30d in the future; check the clocks of the nodes");
        assert!(
            taken.is_due(UnixTime::from_ms(5 * HOUR_MS))
                && taken.is_due(UnixTime::from_ms(725 * HOUR_MS - BACKUP_AHEAD_MS_MAX - 1))
        );

        let slightly_behind_ms = 725 * HOUR_MS - BACKUP_AHEAD_MS_MAX;
        assert_eq!(taken.status(UnixTime::from_ms(slightly_behind_ms)).state, BackupState::Ok);
        assert!(!taken.is_due(UnixTime::from_ms(slightly_behind_ms)));

        assert_eq!(
            hourly().status(UnixTime::ZERO).state,
            BackupState::Misdated,
            "the schedule was set during a jump"
        );
    }

    #[test]
    fn zero_retention_and_zero_full_interval_are_rejected() {
        let check = |keep_ms, full_every_ms| {
            BackupSchedule { location: "/backups".into(), keep_ms, full_every_ms, ..hourly() }.check_times()
        };
        assert_eq!(check(1, 1), Ok(()));
        assert!(check(0, 1).unwrap_err().to_string().contains("keep_ms) must be at least 1 ms, got 0"));
        assert!(check(1, 0).unwrap_err().to_string().contains("full_every_ms) must be at least 1 ms, got 0"));
    }

    #[test]
    fn failure_is_reported_and_retried_after_a_pause() {
        let failed = BackupSchedule {
            failed_ms: Some(UnixTime::from_ms(HOUR_MS)),
            error: Some("no space".into()),
            ..hourly()
        };
        let BackupStatus { state, detail } = failed.status(UnixTime::from_ms(HOUR_MS + 5_000));
        assert_eq!(state, BackupState::Failing);
        assert_eq!(detail, "no backup has been taken yet; an attempt failed 5s ago: no space");
        let retry_ms = HOUR_MS + BACKUP_RETRY_PAUSE.as_millis() as u64;
        assert!(
            !failed.is_due(UnixTime::from_ms(retry_ms - 1)) && failed.is_due(UnixTime::from_ms(retry_ms))
        );
    }
}
