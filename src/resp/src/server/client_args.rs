//! Parses the arguments of commands about connections.

use bytes::Bytes;

use quorate_common::limits::RESP_NAME_BYTES_MAX;
use quorate_redis::protocol::Value;

/// The error for an invalid name.
const BAD_NAME: &str = "Client names cannot contain spaces, newlines or special characters.";

/// Returns whether a word is `name`, in upper or lower case.
pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Parses a whole number.
pub(super) fn number(word: &Bytes) -> Option<i64> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// Parses a time in ms, between two bounds.
pub(super) fn millis(word: &Bytes, min: u64, max: u64) -> Option<u64> {
    u64::try_from(number(word)?).ok().filter(|ms| (min..=max).contains(ms))
}

/// Returns whether a client or its library may have this name: it consists of visible ASCII characters only.
pub(super) fn is_name(name: &[u8]) -> bool {
    name.iter().all(u8::is_ascii_graphic)
}

/// Returns whether a name is too long. Names have a limit because every connection keeps them and shows them
/// to all clients.
pub(super) fn is_long(name: &[u8]) -> bool {
    name.len() > RESP_NAME_BYTES_MAX
}

/// Returns the name that a client may have, or the error that refuses it.
pub(super) fn name(wanted: &Bytes) -> Result<Bytes, Value> {
    match wanted {
        wanted if !is_name(wanted) => Err(Value::err(BAD_NAME)),
        wanted if is_long(wanted) => Err(too_long()),
        // Copied, because the argument shares the buffer it was read into.
        wanted => Ok(Bytes::copy_from_slice(wanted)),
    }
}

/// Returns the error that refuses a long name.
pub(super) fn too_long() -> Value {
    Value::err(format_args!("names are at most {RESP_NAME_BYTES_MAX} bytes long"))
}
