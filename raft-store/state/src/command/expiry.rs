//! The expiry option of a write. Deadlines derive from group time, never from a local clock.

use quorate_base::codec::{DecodeError, Decoder, put_varint};

/// The deadline of a written key. It is capped by the namespace's maximum TTL ([`crate::map::TtlPolicy`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expiry {
    /// The namespace's default TTL, if it has one.
    #[default]
    Default,
    /// No deadline: the key never expires.
    Never,
    /// The group time when the command is applied, plus this many milliseconds.
    AfterMs(u64),
    /// Like `AfterMs`, but shortened by the namespace's TTL jitter. A conditional command gets no jitter,
    /// because its key may be a lock.
    JitteredMs(u64),
    /// The key's current deadline, if any. A new key gets that of [`Expiry::Default`].
    Keep,
}

/// The latest possible deadline, in group time (ms): some 8,900 years. The expiry index has 48 bits for it.
pub(crate) const DEADLINE_MS_MAX: u64 = (1 << 48) - 1;

impl Expiry {
    /// Returns the same expiry without jitter.
    pub fn without_jitter(self) -> Self {
        if let Self::JitteredMs(ms) = self { Self::AfterMs(ms) } else { self }
    }

    /// Returns the deadline of a key written at group time `now_ms` whose previous deadline was `current`,
    /// ignoring the namespace's TTL policy.
    pub(crate) fn deadline(self, now_ms: u64, current: Option<u64>) -> Option<u64> {
        match self {
            Self::Default | Self::Never => None,
            Self::AfterMs(ms) | Self::JitteredMs(ms) => Some(now_ms.saturating_add(ms).min(DEADLINE_MS_MAX)),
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
            Self::JitteredMs(ms) => {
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
            4 => Ok(Self::JitteredMs(input.varint()?)),
            value => Err(DecodeError::Unknown { what: "expiry", value: value.into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_is_group_time_plus_ttl() {
        assert_eq!(Expiry::Never.deadline(10, Some(7)), None);
        assert_eq!(Expiry::AfterMs(5).deadline(10, None), Some(15));
        assert_eq!(Expiry::AfterMs(u64::MAX).deadline(10, None), Some(DEADLINE_MS_MAX));
        assert_eq!(Expiry::Keep.deadline(10, Some(70)), Some(70));
        assert_eq!(Expiry::Keep.deadline(10, None), None);
    }
}
