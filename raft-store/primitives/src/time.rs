//! Points in time, with one type for each of the four clocks. Times of different clocks cannot be compared or
//! mixed by accident, because a conversion has to go through `as_ms` and `from_ms`.
//!
//! Every time is a number of milliseconds, and is encoded and displayed as that number. Durations are plain
//! `u64` values whose names end in `_ms`. See `docs/design/time-and-expiry.md` for the design.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! clock {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// The earliest time.
            pub const ZERO: Self = Self(0);
            /// The latest time.
            pub const MAX: Self = Self(u64::MAX);

            /// Returns the time at which this clock shows `ms`.
            #[inline]
            pub const fn from_ms(ms: u64) -> Self {
                Self(ms)
            }

            /// Returns the number that the clock shows at this time.
            #[inline]
            pub const fn as_ms(self) -> u64 {
                self.0
            }

            /// Returns the time `ms` later, or [`Self::MAX`] on overflow.
            #[inline]
            #[must_use]
            pub const fn plus_ms(self, ms: u64) -> Self {
                Self(self.0.saturating_add(ms))
            }

            /// Returns the time `ms` earlier, or [`Self::ZERO`] on underflow.
            #[inline]
            #[must_use]
            pub const fn minus_ms(self, ms: u64) -> Self {
                Self(self.0.saturating_sub(ms))
            }

            /// Returns the time `by_ms` later, or earlier if `by_ms` is negative. The result saturates.
            #[inline]
            #[must_use]
            pub const fn shifted(self, by_ms: i64) -> Self {
                Self(self.0.saturating_add_signed(by_ms))
            }

            /// Returns the time that has passed since `earlier`, or 0 if `earlier` is in fact later.
            #[inline]
            pub const fn ms_since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }

            /// Returns how far this time is ahead of `other`. The result is negative if it is behind.
            #[inline]
            pub const fn ms_ahead_of(self, other: Self) -> i64 {
                self.0.wrapping_sub(other.0).cast_signed()
            }

            /// Returns the distance between the two times, whichever is later.
            #[inline]
            pub const fn ms_apart(self, other: Self) -> u64 {
                self.0.abs_diff(other.0)
            }
        }

        impl fmt::Display for $name {
            #[inline]
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            #[inline]
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

clock! {
    /// A time on the replicated clock of one group, which alone determines when the group's keys expire.
    ///
    /// The leader writes its time into each log entry, and a replica advances to that time when it applies
    /// the entry. Group time never goes back, and does not follow steps of a wall clock. It starts at the
    /// Unix time at which the group was created, but may drift from Unix time and from the time of every
    /// other group.
    ///
    /// The meta group's time also measures whatever belongs to the whole cluster: the lifetimes of tokens and
    /// loaded scripts, and the ages of backups.
    GroupTime
}

clock! {
    /// A time on the one clock that a cluster shares with its clients, which is the meta group's
    /// [`GroupTime`] plus an offset. The offset grows until this clock has reached every time that a group
    /// remembers.
    ///
    /// Clients read it from `X-Quorate-Cluster-Time-Ms`, and use it to state until when an idempotent request
    /// is valid. Each group remembers the latest such time among its expired records. It has no other use.
    ClusterTime
}

clock! {
    /// A time on a machine's wall clock, which counts from 1970.
    ///
    /// A wall clock may step in both directions, and those of two nodes may disagree. The type does not say
    /// whose clock was read. A time that affects a group's data must come from the leader's wall clock, which
    /// each log entry carries.
    UnixTime
}

clock! {
    /// A time on this machine's boot clock, which counts from the start of the machine and includes suspends.
    ///
    /// The boot clock never steps, so it measures how much time has passed. Its times mean nothing on another
    /// machine or after a reboot.
    BootTime
}

impl GroupTime {
    /// Converts this time to Unix time. `offset_ms` is the group's [`UnixTime::offset_from`].
    #[inline]
    pub const fn to_unix(self, offset_ms: i64) -> UnixTime {
        UnixTime(self.0.saturating_add_signed(offset_ms))
    }

    /// Undoes [`UnixTime::as_group_time`].
    #[inline]
    pub const fn as_unix_time(self) -> UnixTime {
        UnixTime(self.0)
    }
}

impl UnixTime {
    /// Returns the same number as a group time. This is correct only where group time is defined to be Unix
    /// time: at the start of a new group, in a script's scratch map, and in the entries of a backup or an
    /// import.
    #[inline]
    pub const fn as_group_time(self) -> GroupTime {
        GroupTime(self.0)
    }

    /// Returns how far Unix time is ahead of a group's time, given that this time and `group_time` are the
    /// same moment.
    #[inline]
    pub const fn offset_from(self, group_time: GroupTime) -> i64 {
        self.0.wrapping_sub(group_time.0).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::put_value;

    #[test]
    fn time_is_encoded_and_displayed_as_its_number() {
        let (mut typed, mut bare) = (Vec::new(), Vec::new());
        put_value(&mut typed, &Some(GroupTime::from_ms(1_800_000_000_000)));
        put_value(&mut bare, &Some(1_800_000_000_000_u64));

        assert_eq!(typed, bare);
        assert_eq!(format!("{0} {0:?}", UnixTime::from_ms(7)), "7 7");
    }

    #[test]
    fn arithmetic_saturates() {
        let time = BootTime::from_ms(5);

        assert_eq!(time.plus_ms(u64::MAX), BootTime::MAX);
        assert_eq!(time.minus_ms(6), BootTime::ZERO);
        assert_eq!(time.shifted(-6), BootTime::ZERO);
        assert_eq!(time.ms_since(time.plus_ms(1)), 0);
        assert_eq!(time.ms_ahead_of(time.plus_ms(1)), -1);
    }
}
