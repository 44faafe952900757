//! Argument parsing for connection and server commands.

use bytes::Bytes;
use quorate_redis::protocol::Value;

use crate::limits::RESP_NAME_BYTES_MAX;

/// The error for an invalid name.
const BAD_NAME: &str = "Client names cannot contain spaces, newlines or special characters.";

/// Returns whether an argument equals `name`, ignoring case.
pub(super) fn is_keyword(arg: &[u8], name: &str) -> bool {
    arg.eq_ignore_ascii_case(name.as_bytes())
}

/// Parses an integer.
pub(super) fn number(arg: &Bytes) -> Option<i64> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}

/// Parses a duration in ms between `min` and `max`.
pub(super) fn millis(arg: &Bytes, min: u64, max: u64) -> Option<u64> {
    u64::try_from(number(arg)?).ok().filter(|ms| (min..=max).contains(ms))
}

/// Returns whether a client or library name is valid: printable ASCII without spaces.
pub(super) fn is_valid_name(name: &[u8]) -> bool {
    name.iter().all(u8::is_ascii_graphic)
}

/// Returns whether a name is too long. Names have a limit because every connection keeps them and shows them
/// to all clients.
pub(super) fn is_name_too_long(name: &[u8]) -> bool {
    name.len() > RESP_NAME_BYTES_MAX
}

/// Validates a client name and returns a copy of it.
pub(super) fn parse_name(name: &Bytes) -> Result<Bytes, Value> {
    match name {
        name if !is_valid_name(name) => Err(Value::err(BAD_NAME)),
        name if is_name_too_long(name) => Err(too_long()),
        // Copied, because the argument shares the buffer it was read into.
        name => Ok(Bytes::copy_from_slice(name)),
    }
}

/// Returns the error for a name that is too long.
pub(super) fn too_long() -> Value {
    Value::err(format_args!("names are at most {RESP_NAME_BYTES_MAX} bytes long"))
}
