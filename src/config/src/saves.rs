//! When a single node writes its *dump*, a file in Redis's RDB format, without being told to: at the *save
//! points*, and when it stops. The settings are those of Redis.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Pairs of seconds and changes. A dump is due once both numbers of any pair have been reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SavePoints(Vec<(u64, u64)>);

/// The error returned when a string is not a list of [`SavePoints`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected pairs of seconds (at least 1) and changes, such as `3600 1 300 100`, or none")]
pub struct ParseSavePointsError;

impl SavePoints {
    /// No save points.
    pub const NONE: Self = Self(Vec::new());

    /// Returns whether there are no save points.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a dump of this age, which lacks this many changes, must be replaced.
    pub fn are_due(&self, age: Duration, changes: u64) -> bool {
        self.0.iter().any(|&(seconds, changes_min)| age.as_secs() >= seconds && changes >= changes_min)
    }
}

/// Redis's default.
impl Default for SavePoints {
    fn default() -> Self {
        Self(vec![(3600, 1), (300, 100), (60, 10_000)])
    }
}

impl FromStr for SavePoints {
    type Err = ParseSavePointsError;

    fn from_str(text: &str) -> Result<Self, ParseSavePointsError> {
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self::NONE);
        }

        let numbers: Result<Vec<u64>, _> = text.split_whitespace().map(str::parse).collect();
        let numbers = numbers.map_err(|_| ParseSavePointsError)?;
        let point = |pair: &[u64]| match *pair {
            [seconds, changes] if seconds > 0 => Ok((seconds, changes)),
            _ => Err(ParseSavePointsError),
        };
        numbers.chunks(2).map(point).collect::<Result<_, _>>().map(Self)
    }
}

/// The form of `CONFIG GET save`, which is empty without save points.
impl fmt::Display for SavePoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<String> =
            self.0.iter().map(|(seconds, changes)| format!("{seconds} {changes}")).collect();
        f.write_str(&pairs.join(" "))
    }
}

impl TryFrom<String> for SavePoints {
    type Error = ParseSavePointsError;

    fn try_from(text: String) -> Result<Self, ParseSavePointsError> {
        text.parse()
    }
}

impl From<SavePoints> for String {
    fn from(points: SavePoints) -> Self {
        points.to_string()
    }
}

/// Whether a single node writes its dump when it stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShutdownSave {
    /// Only if it has save points.
    #[default]
    Default,
    /// Always.
    Save,
    /// Never.
    NoSave,
}

/// The error returned when a string is not the name of a [`ShutdownSave`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected default, save or nosave")]
pub struct ParseShutdownSaveError;

impl FromStr for ShutdownSave {
    type Err = ParseShutdownSaveError;

    fn from_str(text: &str) -> Result<Self, ParseShutdownSaveError> {
        match text.to_ascii_lowercase().as_str() {
            "default" => Ok(Self::Default),
            "save" => Ok(Self::Save),
            "nosave" => Ok(Self::NoSave),
            _ => Err(ParseShutdownSaveError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_is_due_once_both_numbers_of_a_pair_are_reached() {
        let is_due = |seconds, changes| SavePoints::default().are_due(Duration::from_secs(seconds), changes);

        assert!(is_due(3600, 1) && is_due(300, 100) && is_due(60, 10_000));
        assert!(!is_due(9999, 0) && !is_due(3599, 99) && !is_due(299, 9_999) && !is_due(59, u64::MAX));
    }

    #[test]
    fn save_points_are_pairs_with_a_positive_time() {
        assert_eq!(SavePoints::default().to_string().parse(), Ok(SavePoints::default()));
        assert_eq!(["", "none"].map(str::parse), [Ok(SavePoints::NONE), Ok(SavePoints::NONE)]);
        for invalid in ["60", "60 1 30", "0 1", "60 -1", "1m 1"] {
            assert_eq!(invalid.parse::<SavePoints>(), Err(ParseSavePointsError), "{invalid}");
        }
    }
}
