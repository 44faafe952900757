//! Expiry times in command arguments: seconds or milliseconds, relative or as a Unix timestamp.
//!
//! A timestamp is not converted to a TTL here, because the clock of the node that receives a command may be
//! wrong. The key's group converts it to group time, in a way that lets it be read back exactly. The group
//! also decides whether the time has passed, by its leader's wall clock.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::UnixTime;
use quorate_state::command::{Command, Expire, ExpireAt, ExpireCondition, Expiry};

use super::args::{integer, one_of, syntax_error};
use crate::plan::Context;
use crate::protocol::Value;

/// The unit and origin of an expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiryFormat {
    /// TTL in seconds.
    Ex,
    /// TTL in milliseconds.
    Px,
    /// Unix timestamp in seconds.
    ExAt,
    /// Unix timestamp in milliseconds.
    PxAt,
}

impl ExpiryFormat {
    pub(super) fn from_keyword(arg: &[u8]) -> Option<Self> {
        one_of(arg, [("ex", Self::Ex), ("px", Self::Px), ("exat", Self::ExAt), ("pxat", Self::PxAt)])
    }

    /// Returns the Unix timestamp in ms, or `None` if it overflows 64 bits.
    fn at_ms(self, context: &Context, amount: i64) -> Option<i64> {
        let ms = match self {
            Self::Ex | Self::ExAt => amount.checked_mul(1000)?,
            Self::Px | Self::PxAt => amount,
        };
        match self {
            Self::Ex | Self::Px => ms.checked_add_unsigned(context.wall_ms.as_ms()),
            Self::ExAt | Self::PxAt => Some(ms),
        }
    }

    /// Parses an amount in this format. `command` is used in the error.
    pub(super) fn parse(self, context: &Context, amount: &[u8], command: &str) -> Result<ExpiryTime, Value> {
        let at_ms = self.at_ms(context, integer(amount)?).ok_or_else(|| invalid(command))?;
        let at_ms = UnixTime::from_ms(u64::try_from(at_ms).unwrap_or(0));
        Ok(match self {
            Self::ExAt | Self::PxAt => ExpiryTime::AtMs(at_ms),
            Self::Ex | Self::Px => ExpiryTime::AfterMs(at_ms.ms_since(context.wall_ms)),
        })
    }

    /// Like [`Self::parse`], but rejects an amount below 1.
    pub(super) fn parse_positive(
        self,
        context: &Context,
        amount: &[u8],
        command: &str,
    ) -> Result<ExpiryTime, Value> {
        if integer(amount)? < 1 {
            return Err(invalid(command));
        }
        self.parse(context, amount, command)
    }
}

/// When a key or a field expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiryTime {
    /// After a TTL, which is 0 if the argument was negative.
    AfterMs(u64),
    /// At a Unix time, which may have passed.
    AtMs(UnixTime),
}

impl ExpiryTime {
    /// Returns the expiry of a write. A TTL is subject to jitter: a namespace (Redis database) can be
    /// configured to shorten TTLs, so that keys that are written at once do not all expire at once.
    pub(super) fn of_write(self) -> Expiry {
        match self {
            Self::AfterMs(ttl_ms) => Expiry::JitteredMs(ttl_ms),
            Self::AtMs(at_ms) => Expiry::AtMs(at_ms),
        }
    }

    /// Returns the command that makes an existing key expire at this time.
    pub(super) fn command(self, key: Key, only: ExpireCondition) -> Command {
        match self {
            Self::AfterMs(ttl_ms) => Command::Expire(Expire { key, ttl_ms, only }),
            Self::AtMs(at_ms) => Command::ExpireAt(ExpireAt { key, at_ms, only }),
        }
    }
}

/// An `EX`, `PX`, `EXAT` or `PXAT` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExpiryOption {
    pub(super) format: ExpiryFormat,
    pub(super) amount: Bytes,
}

impl ExpiryOption {
    /// Parses the option at the start of `options` into `parsed`, and returns the remaining options. A
    /// repeated option replaces the earlier one if it has the same keyword, and is a syntax error otherwise.
    pub(super) fn parse_into<'a>(
        parsed: &mut Option<Self>,
        options: &'a [Bytes],
    ) -> Result<&'a [Bytes], Value> {
        let [arg, amount, rest @ ..] = options else { return Err(syntax_error()) };
        let format = ExpiryFormat::from_keyword(arg).ok_or_else(syntax_error)?;
        if parsed.as_ref().is_some_and(|before| before.format != format) {
            return Err(syntax_error());
        }
        *parsed = Some(Self { format, amount: amount.clone() });
        Ok(rest)
    }
}

fn invalid(command: &str) -> Value {
    Value::err(format_args!("invalid expire time in '{command}' command"))
}
