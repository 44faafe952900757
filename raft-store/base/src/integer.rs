//! Integers in the text form that Redis accepts.

/// Parses an integer exactly as Redis does (`string2ll` in its `util.c`): an optional `-`, then digits
/// without a leading zero. `0` alone is zero. `-0`, `+1` and ` 1` are not integers.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = text == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    canonical.then(|| std::str::from_utf8(text).ok()?.parse().ok()).flatten()
}
