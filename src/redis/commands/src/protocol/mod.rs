//! A RESP reply, independent of the protocol version.
//!
//! Stored values are not copied: [`Value::Bulk`] shares the entry's bytes. RESP2 has no maps, sets, doubles
//! or booleans. The encoder converts them as Redis does, so commands need not know the version.

pub mod encode;
pub mod parse;

use bytes::Bytes;
use quorate_state::reply_budget::{ReplyBudget, ReplyTooLarge};

/// A reply, or an element of one.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A status such as `OK`.
    Simple(&'static str),
    /// A reply that another node has already encoded for this connection.
    Encoded(Bytes),
    /// A status that is not a constant, such as one returned by a script.
    Status(String),
    /// An error that begins with its code, such as `ERR syntax error`.
    Error(String),
    /// An integer.
    Int(i64),
    /// A bulk string.
    Bulk(Bytes),
    /// The null bulk string.
    Null,
    /// The null array. RESP3 has a single null type.
    NullArray,
    /// An array.
    Array(Vec<Value>),
    /// An ordered map. In RESP2, a flat array of keys and values.
    Map(Vec<(Value, Value)>),
    /// A list of pairs. In RESP3, an array of two-element arrays; in RESP2, a flat array.
    Pairs(Vec<(Value, Value)>),
    /// Named values. In RESP3, a map; in RESP2, an array of two-element arrays.
    Named(Vec<(Value, Value)>),
    /// An out-of-band push message. In RESP2, an array.
    Push(Vec<Value>),
    /// Several consecutive replies to one command.
    Several(Vec<Value>),
    /// A set. In RESP2, an array.
    Set(Vec<Value>),
    /// A floating-point number. In RESP2 this is its text.
    Double(f64),
    /// A boolean. In RESP2 this is 1 or 0.
    Bool(bool),
    /// A verbatim string, for human-readable text. In RESP2, a bulk string.
    Verbatim(String),
}

impl Value {
    /// The `OK` status reply.
    pub const OK: Self = Self::Simple("OK");

    /// Returns an error with the code `ERR`.
    pub fn err(text: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {text}"))
    }

    /// Wraps an already encoded reply. An error reply is decoded to `Error`.
    pub fn encoded(bytes: Bytes) -> Self {
        match bytes.strip_prefix(b"-") {
            Some(error) => Self::Error(String::from_utf8_lossy(error).trim_end().to_owned()),
            None => Self::Encoded(bytes),
        }
    }

    /// Returns whether this is a push message, or a sequence of them.
    pub fn is_push(&self) -> bool {
        match self {
            Self::Push(_) => true,
            Self::Several(values) => values.iter().all(Self::is_push),
            _ => false,
        }
    }

    /// Returns whether this is a null reply.
    pub fn is_null(&self) -> bool {
        match self {
            Self::Null | Self::NullArray => true,
            Self::Encoded(bytes) => matches!(&bytes[..], b"$-1\r\n" | b"*-1\r\n" | b"_\r\n"),
            _ => false,
        }
    }

    /// Returns a bulk string with static text.
    pub const fn text(text: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(text.as_bytes()))
    }

    /// Returns the integer 1 or 0.
    pub fn flag(is: bool) -> Self {
        Self::Int(is.into())
    }

    /// Returns the bytes, or null if there are none.
    pub fn bulk_or_null(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }

    /// Returns the bytes of a bulk string, or empty bytes for any other value.
    pub fn into_bytes(self) -> Bytes {
        if let Self::Bulk(bytes) = self { bytes } else { Bytes::new() }
    }

    /// Returns the approximate size of the value, in memory and on the wire.
    pub fn bytes(&self) -> usize {
        let within = match self {
            Self::Status(text) | Self::Error(text) | Self::Verbatim(text) => text.len(),
            Self::Bulk(bytes) | Self::Encoded(bytes) => bytes.len(),
            Self::Array(values) | Self::Set(values) | Self::Push(values) | Self::Several(values) => {
                values.iter().map(Self::bytes).sum()
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Named(pairs) => {
                pairs.iter().map(|(key, value)| key.bytes() + value.bytes()).sum()
            }
            Self::Simple(_)
            | Self::Int(_)
            | Self::Null
            | Self::NullArray
            | Self::Double(_)
            | Self::Bool(_) => 0,
        };
        size_of::<Self>() + within
    }

    /// Charges every scalar in the value, except doubles, to a budget that limits the size of a reply.
    /// Shared bytes count each time, as they do on the wire.
    ///
    /// # Errors
    /// If the budget is exceeded.
    pub fn charge(&self, budget: &mut ReplyBudget) -> Result<(), ReplyTooLarge> {
        match self {
            Self::Status(text) | Self::Error(text) | Self::Verbatim(text) => budget.charge(text.len()),
            Self::Bulk(bytes) | Self::Encoded(bytes) => budget.charge(bytes.len()),
            Self::Array(values) | Self::Set(values) | Self::Push(values) | Self::Several(values) => {
                values.iter().try_for_each(|value| value.charge(budget))
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Named(pairs) => pairs
                .iter()
                .try_for_each(|(key, value)| key.charge(budget).and_then(|()| value.charge(budget))),
            // A double is a score, which always accompanies a member that is charged. The state machine
            // does not charge scores either.
            Self::Double(_) => Ok(()),
            Self::Simple(_) | Self::Int(_) | Self::Null | Self::NullArray | Self::Bool(_) => budget.charge(0),
        }
    }

    /// Returns a length, count or id as an integer reply, saturating at `i64::MAX`.
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Int(count.try_into().unwrap_or(i64::MAX))
    }
}
