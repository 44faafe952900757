//! Tracks the possible range of a key's expiry time (`ExpiryTime`), and of the group time at which an
//! operation took effect (`EffectTime`). The register model uses both to decide whether a key may have
//! expired.
//!
//! An operation with an unknown outcome reports no time, so an expiry time that it set is only known as a
//! range. The range is exact: every result that depends on the expiry time either narrows or contradicts
//! it.

use std::fmt;

use crate::history::{Expires, Operation, Outcome, Output};

/// The group time at which an operation took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EffectTime {
    /// Exactly this time, in ms. Write responses carry the group time of their log entry.
    At(u64),
    /// This time or earlier, in ms. A read reports the leader's clock: the value had not expired by then, and
    /// group time cannot be ahead of it.
    UpTo(u64),
    /// No time was reported.
    Any,
}

impl EffectTime {
    pub(crate) fn of(op: &Operation) -> Self {
        match (op.outcome, &op.output, op.time_ms) {
            (Outcome::Unknown | Outcome::Fail, ..) | (.., None) => Self::Any,
            (Outcome::Ok, Some(Output::Read(_)), Some(ms)) => Self::UpTo(ms),
            (Outcome::Ok, _, Some(ms)) => Self::At(ms),
        }
    }

    /// The latest possible time, in ms.
    pub(crate) fn latest(self) -> Option<u64> {
        match self {
            Self::At(ms) | Self::UpTo(ms) => Some(ms),
            Self::Any => None,
        }
    }

    /// The lower bound on group time after the operation, in ms, given the lower bound `now` before it.
    /// `None` if time would go backwards.
    pub(crate) fn advance(self, now: u64) -> Option<u64> {
        match self {
            Self::At(ms) => (ms >= now).then_some(ms),
            Self::UpTo(ms) => (ms >= now).then_some(now),
            Self::Any => Some(now),
        }
    }
}

/// The possible range of a key's expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ExpiryTime {
    /// The key has no expiry time.
    Never,
    /// The key has an expiry time within this range.
    Within {
        /// The earliest possible expiry time, in ms of group time.
        low: u64,
        /// The latest possible expiry time. `None` while the time of the write that set it has no upper
        /// bound.
        high: Option<u64>,
        /// The TTL of that write in ms, while the write's time is unknown.
        ttl: Option<u64>,
    },
}

impl ExpiryTime {
    /// Returns the expiry time that a write with this TTL sets. The write took effect at `when`, not before
    /// group time `now`, and before the `previous` expiry time had passed.
    pub(crate) fn set(ttl: Option<u64>, when: EffectTime, now: u64, previous: Self) -> Self {
        let Some(ttl) = ttl else { return Self::Never };
        let low = now.saturating_add(ttl);
        match (when, previous) {
            (EffectTime::At(at), _) => Self::exact(at.saturating_add(ttl)),
            (EffectTime::UpTo(_) | EffectTime::Any, Self::Within { high: Some(high), .. }) => {
                // A key has expired at its expiry time, so the write took effect at `high - 1` at the
                // latest.
                Self::Within { low, high: Some((high - 1).saturating_add(ttl)), ttl: Some(ttl) }
            }
            (EffectTime::UpTo(_) | EffectTime::Any, _) => Self::Within { low, high: None, ttl: Some(ttl) },
        }
    }

    fn exact(at: u64) -> Self {
        Self::Within { low: at, high: Some(at), ttl: None }
    }

    /// Narrows the range given that group time is now at most `latest`. The write that set the expiry time
    /// came earlier, so the key expires no later than `latest` plus the TTL.
    pub(crate) fn capped(self, latest: Option<u64>) -> Self {
        match (self, latest) {
            (Self::Within { low, high, ttl: Some(ttl) }, Some(latest)) => {
                let latest = latest.saturating_add(ttl);
                let high = Some(high.map_or(latest, |high| high.min(latest)));
                Self::Within { low, high, ttl: Some(ttl) }
            }
            _ => self,
        }
    }

    /// The earliest possible group time of the write that set this expiry time, in ms. 0 if nothing can be
    /// inferred.
    pub(crate) fn earliest_write_ms(self) -> u64 {
        match self {
            Self::Within { low, ttl: Some(ttl), .. } => low.saturating_sub(ttl),
            Self::Within { ttl: None, .. } | Self::Never => 0,
        }
    }

    /// Narrows the range given that the key existed at `when`. `None` if that is impossible.
    pub(crate) fn not_passed(self, when: EffectTime, now: u64) -> Option<Self> {
        // A key has expired at its expiry time, so a key that exists expires at least 1 ms later.
        let least = when.latest().unwrap_or(now).saturating_add(1);
        match self {
            Self::Never => Some(self),
            Self::Within { low, high, ttl } => {
                let low = low.max(least);
                high.is_none_or(|high| low <= high).then_some(Self::Within { low, high, ttl })
            }
        }
    }

    /// The lower bound on group time if the expiry time had passed at `when`. `None` if that is impossible.
    pub(crate) fn passed(self, when: EffectTime, now: u64) -> Option<u64> {
        let Self::Within { low, .. } = self else { return None };
        when.latest().is_none_or(|latest| low <= latest).then_some(now.max(low))
    }

    /// Narrows the range to the expiry that a response reported at group time `at`. `None` if they contradict
    /// each other.
    pub(crate) fn narrow_to_reported(self, expires: Expires, at: Option<u64>) -> Option<Self> {
        match (expires, at, self) {
            (Expires::Unreported, ..) | (Expires::Never, _, Self::Never) => Some(self),
            (Expires::In(_), None, Self::Within { .. }) => Some(self),
            (Expires::Never, ..) | (Expires::In(_), _, Self::Never) => None,
            (Expires::In(left), Some(at), Self::Within { low, high, ttl }) => {
                let reported = at.saturating_add(left);
                let fits = low <= reported && high.is_none_or(|high| reported <= high);
                fits.then_some(Self::Within { low: reported, high: Some(reported), ttl })
            }
        }
    }
}

impl fmt::Display for ExpiryTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => Ok(()),
            Self::Within { low, high: Some(high), .. } if low == high => write!(f, ", until {low} ms"),
            Self::Within { low, high: Some(high), .. } => write!(f, ", until {low} to {high} ms"),
            Self::Within { low, high: None, .. } => write!(f, ", until {low} ms or later"),
        }
    }
}
