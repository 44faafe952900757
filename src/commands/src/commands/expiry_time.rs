//! Expiry times in command arguments: seconds or milliseconds, relative or as a Unix timestamp.
//!
//! The store accepts only relative times, which it measures in group time. The node that receives a command
//! therefore converts a timestamp once, using its own wall clock.

use bytes::Bytes;

use super::args::{integer, one_of, syntax_error};
use crate::plan::Context;
use crate::protocol::Value;

/// The unit and origin of an expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiryFormat {
    Ex,
    Px,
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
            Self::Ex | Self::Px => ms.checked_add_unsigned(context.wall_ms),
            Self::ExAt | Self::PxAt => Some(ms),
        }
    }

    /// Returns the milliseconds until the expiry time, or 0 if it has passed. `command` is used in the error.
    pub(super) fn remaining_ms(self, context: &Context, amount: &[u8], command: &str) -> Result<u64, Value> {
        let at_ms = self.at_ms(context, integer(amount)?).ok_or_else(|| invalid(command))?;
        Ok(u64::try_from(at_ms).map_or(0, |at_ms| at_ms.saturating_sub(context.wall_ms)))
    }

    /// Like [`Self::remaining_ms`], but rejects an amount below 1.
    pub(super) fn positive_ttl_ms(
        self,
        context: &Context,
        amount: &[u8],
        command: &str,
    ) -> Result<u64, Value> {
        if integer(amount)? < 1 {
            return Err(invalid(command));
        }
        self.remaining_ms(context, amount, command)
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
