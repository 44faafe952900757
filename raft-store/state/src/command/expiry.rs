//! How a written key gets its deadline: always from group time, never from a clock.

use quorate_base::codec::{DecodeError, Decoder, put_varint};

/// The deadline a written key gets. It is never later than the key's namespace allows ([`crate::map::Lifetimes`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expiry {
    /// The one that the key's namespace has for such keys. Mostly that is none.
    #[default]
    Default,
    /// No deadline: the key never expires.
    Never,
    /// The group time when the command is applied, plus this many milliseconds.
    AfterMs(u64),
    /// The same, or somewhat earlier, as far as the key's namespace wants that. A command with a condition counts
    /// exactly, because it may be about a lock.
    AboutMs(u64),
    /// The deadline the key has now, if any. A new key gets the one of [`Expiry::Default`].
    Keep,
}

/// The latest possible deadline, in group time (ms): some 8,900 years. The expiry index has 48 bits for it.
pub(crate) const DEADLINE_MS_MAX: u64 = (1 << 48) - 1;

impl Expiry {
    /// Returns the same expiry without randomness.
    pub fn exactly(self) -> Self {
        if let Self::AboutMs(ms) = self { Self::AfterMs(ms) } else { self }
    }

    /// Returns the deadline of a key that is written at group time `now_ms` and had the deadline `current`
    /// before, if its namespace has nothing to say about that.
    pub(crate) fn deadline(self, now_ms: u64, current: Option<u64>) -> Option<u64> {
        match self {
            Self::Default | Self::Never => None,
            Self::AfterMs(ms) | Self::AboutMs(ms) => Some(now_ms.saturating_add(ms).min(DEADLINE_MS_MAX)),
            Self::Keep => current,
        }
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Never => out.push(0),
            Self::AfterMs(ms) => {
                out.push(1);
                put_varint(out, ms);
            }
            Self::Keep => out.push(2),
            Self::Default => out.push(3),
            Self::AboutMs(ms) => {
                out.push(4);
                put_varint(out, ms);
            }
        }
    }

    pub(super) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        match input.u8()? {
            0 => Ok(Self::Never),
            1 => Ok(Self::AfterMs(input.varint()?)),
            2 => Ok(Self::Keep),
            3 => Ok(Self::Default),
            4 => Ok(Self::AboutMs(input.varint()?)),
            value => Err(DecodeError::Unknown { what: "expiry", value: value.into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_group_time_plus_the_time_to_live() {
        assert_eq!(Expiry::Never.deadline(10, Some(7)), None);
        assert_eq!(Expiry::AfterMs(5).deadline(10, None), Some(15));
        assert_eq!(Expiry::AfterMs(u64::MAX).deadline(10, None), Some(DEADLINE_MS_MAX));
        assert_eq!(Expiry::Keep.deadline(10, Some(70)), Some(70));
        assert_eq!(Expiry::Keep.deadline(10, None), None);
    }
}
