//! The limits on time and reply size that a script shares with the rest of its transaction.

use quorate_redis::protocol::Value;
use quorate_state::budget::{ReplyBudget, ReplyTooLarge};

use crate::limits::SCRIPT_TIME_MAX;

/// The maximum length of a number in a reply, in bytes.
const NUMBER_BYTES_MAX: usize = 24;

/// A limit that ends a script and, within `MULTI`, the whole transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error(
        "execution exceeded the time limit of {} seconds; split the work into smaller requests",
        SCRIPT_TIME_MAX.as_secs()
    )]
    Time,
    #[error(transparent)]
    Reply(#[from] ReplyTooLarge),
}

/// Charges a reply with all its elements. Unlike [`Value::charge`], this also counts arrays and numbers: a script can
/// return millions of empty arrays or doubles.
///
/// # Errors
/// If the reply does not fit.
pub(crate) fn charge_reply(budget: &mut ReplyBudget, reply: &Value) -> Result<(), ReplyTooLarge> {
    budget.charge(payload_bytes(reply))?;
    match reply {
        Value::Array(values) | Value::Set(values) | Value::Push(values) | Value::Several(values) => {
            for value in values {
                charge_reply(budget, value)?;
            }
        }
        Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => {
            for (key, value) in pairs {
                charge_reply(budget, key)?;
                charge_reply(budget, value)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns the bytes of a reply without those of its elements.
pub(crate) fn payload_bytes(reply: &Value) -> usize {
    match reply {
        Value::Simple(text) => text.len(),
        Value::Status(text) | Value::Error(text) | Value::Verbatim(text) => text.len(),
        Value::Bulk(bytes) | Value::Encoded(bytes) => bytes.len(),
        Value::Int(_) => size_of::<i64>(),
        Value::Double(_) => NUMBER_BYTES_MAX,
        _ => 0,
    }
}
