//! An answer of the Redis protocol, before it is encoded for the version that the connection speaks.
//!
//! Nothing here copies a stored value: [`Value::Bulk`] shares the entry's bytes. RESP2 has no maps, sets,
//! doubles or booleans. The encoder writes them as RESP2 servers do, so commands need not know the version.

pub mod encode;
pub mod parse;

use bytes::Bytes;
use quorate_state::budget::{ReplyBudget, ReplyTooLarge};

/// One answer, or one part of it.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A status such as `OK`.
    Simple(&'static str),
    /// An answer that another node has encoded for this connection.
    Encoded(Bytes),
    /// A status that a script chose.
    Status(String),
    /// An error that begins with its code, such as `ERR syntax error`.
    Error(String),
    /// An integer.
    Int(i64),
    /// Bytes.
    Bulk(Bytes),
    /// The null that stands for a missing value.
    Null,
    /// The null that stands for a missing array. RESP3 has only one null.
    NullArray,
    /// Values in order.
    Array(Vec<Value>),
    /// Pairs in order. In RESP2 this is an array of twice the length.
    Map(Vec<(Value, Value)>),
    /// Pairs in order. In RESP3 each is an array of its own.
    Pairs(Vec<(Value, Value)>),
    /// Values with their names. In RESP2 each pair is an array of its own, in RESP3 this is a map.
    Named(Vec<(Value, Value)>),
    /// Something that the client did not ask for just now. In RESP2 this is an array.
    Push(Vec<Value>),
    /// Several answers to one command, one after the other.
    Several(Vec<Value>),
    /// Values without order. In RESP2 this is an array.
    Set(Vec<Value>),
    /// A floating-point number. In RESP2 this is its text.
    Double(f64),
    /// A boolean. In RESP2 this is 1 or 0.
    Bool(bool),
    /// Text for people. In RESP2 this is a bulk string.
    Verbatim(String),
}

impl Value {
    /// The usual answer to a command that succeeded.
    pub const OK: Self = Self::Simple("OK");

    /// Returns an error with the code `ERR`.
    pub fn err(text: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {text}"))
    }

    /// Returns an answer that was encoded already. An error is still one.
    pub fn encoded(bytes: Bytes) -> Self {
        match bytes.strip_prefix(b"-") {
            Some(error) => Self::Error(String::from_utf8_lossy(error).trim_end().to_owned()),
            None => Self::Encoded(bytes),
        }
    }

    /// Returns whether this is no answer in the strict sense, or several such.
    pub fn is_push(&self) -> bool {
        match self {
            Self::Push(_) => true,
            Self::Several(values) => values.iter().all(Self::is_push),
            _ => false,
        }
    }

    /// Returns whether the answer stands for nothing.
    pub fn is_null(&self) -> bool {
        match self {
            Self::Null | Self::NullArray => true,
            Self::Encoded(bytes) => matches!(&bytes[..], b"$-1\r\n" | b"*-1\r\n" | b"_\r\n"),
            _ => false,
        }
    }

    /// Returns text that is known at compile time.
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

    /// Returns the bytes of a string. Anything else has none.
    pub fn into_bytes(self) -> Bytes {
        if let Self::Bulk(bytes) = self { bytes } else { Bytes::new() }
    }

    /// Returns about how many bytes the value takes, in memory and on the wire.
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

    /// Charges every scalar in the value to a budget. Shared bytes count each time, as they do on the wire.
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
            // The store does not charge a score, which always accompanies a member.
            Self::Double(_) => Ok(()),
            Self::Simple(_) | Self::Int(_) | Self::Null | Self::NullArray | Self::Bool(_) => budget.charge(0),
        }
    }

    /// Returns a length or a count as an integer.
    pub fn count(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }
}
