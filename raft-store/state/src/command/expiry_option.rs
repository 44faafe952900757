//! The expiry option of a write. Expiry times derive from group time, and never from a local clock.

use quorate_primitives::limits::EXPIRY_TIME_MS_MAX;
use quorate_primitives::time::{GroupTime, UnixTime};
use serde::{Deserialize, Serialize};

/// The expiry time of a written key. It is capped by the namespace's maximum TTL ([`crate::map::TtlPolicy`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Expiry {
    /// The key expires after the namespace's default TTL, if there is one.
    #[default]
    Default,
    /// No expiry time: the key never expires.
    Never,
    /// The key expires this many milliseconds of group time after the command is applied.
    AfterMs(u64),
    /// Like `AfterMs`, but shortened by the namespace's TTL jitter, so that keys that are written at once
    /// do not all expire at once. A conditional command gets no jitter, because its key may be a lock.
    JitteredMs(u64),
    /// The key's current expiry time, if any. A new key gets that of [`Expiry::Default`].
    Keep,
    /// The key expires at this Unix time, by the wall clock in the log. It gets no jitter. If the time has
    /// passed, the write deletes the key.
    AtMs(UnixTime),
}

impl Expiry {
    /// Returns the same expiry without jitter.
    pub(crate) fn without_jitter(self) -> Self {
        if let Self::JitteredMs(ms) = self { Self::AfterMs(ms) } else { self }
    }

    /// Returns whether this is a Unix time that the wall clock `wall_ms` has reached.
    pub(crate) fn has_passed(self, wall_ms: UnixTime) -> bool {
        matches!(self, Self::AtMs(at_ms) if at_ms <= wall_ms)
    }

    /// Converts a Unix time to the TTL that remains when the wall clock is `wall_ms`.
    pub(crate) fn relative_to(self, wall_ms: UnixTime) -> Self {
        if let Self::AtMs(at_ms) = self { Self::AfterMs(at_ms.ms_since(wall_ms)) } else { self }
    }

    /// Returns the expiry time of a key written at group time `now_ms` whose previous expiry time was
    /// `current`, ignoring the namespace's TTL policy. A Unix time must have been converted with
    /// [`Self::relative_to`].
    pub(crate) fn expiry_time(self, now_ms: GroupTime, current: Option<GroupTime>) -> Option<GroupTime> {
        match self {
            Self::Default | Self::Never => None,
            Self::AfterMs(ms) | Self::JitteredMs(ms) => Some(now_ms.plus_ms(ms).min(EXPIRY_TIME_MS_MAX)),
            Self::Keep => current,
            Self::AtMs(_) => unreachable!("a Unix time is converted to a TTL first"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_time_is_group_time_plus_ttl() {
        assert_eq!(Expiry::Never.expiry_time(GroupTime::from_ms(10), Some(GroupTime::from_ms(7))), None);
        assert_eq!(
            Expiry::AfterMs(5).expiry_time(GroupTime::from_ms(10), None),
            Some(GroupTime::from_ms(15))
        );
        assert_eq!(
            Expiry::AfterMs(u64::MAX).expiry_time(GroupTime::from_ms(10), None),
            Some(EXPIRY_TIME_MS_MAX)
        );
        assert_eq!(
            Expiry::Keep.expiry_time(GroupTime::from_ms(10), Some(GroupTime::from_ms(70))),
            Some(GroupTime::from_ms(70))
        );
        assert_eq!(Expiry::Keep.expiry_time(GroupTime::from_ms(10), None), None);
    }
}
