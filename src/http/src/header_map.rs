//! Reads and builds headers on the request path, where the general methods of `http` and `format!` would
//! cost more than reading a key.

use core::fmt::NumBuffer;

use axum::http::{HeaderMap, HeaderName, HeaderValue};

/// The longest value that [`numbered`] builds.
const NUMBERED_BYTES_MAX: usize = 48;

/// Returns the first value of a header that is not a standard one. A request has few headers, so comparing
/// their names is faster than hashing this one.
pub(crate) fn find<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a HeaderValue> {
    headers.keys().find(|other| *other == name).and_then(|found| headers.get(found))
}

/// Returns a decimal number between two short ASCII texts.
pub(crate) fn numbered(prefix: &'static str, number: u64, suffix: &'static str) -> HeaderValue {
    let mut digits = NumBuffer::new();
    let (mut text, mut len) = ([0; NUMBERED_BYTES_MAX], 0);
    for part in [prefix, number.format_into(&mut digits), suffix] {
        text[len..len + part.len()].copy_from_slice(part.as_bytes());
        len += part.len();
    }
    ascii(&text[..len])
}

/// Returns a number in 16 hexadecimal digits.
pub(crate) fn hexadecimal(number: u64) -> HeaderValue {
    let digit = |position: usize| b"0123456789abcdef"[(number >> (60 - 4 * position)) as usize & 0xf];
    ascii(&std::array::from_fn::<u8, 16, _>(digit))
}

pub(crate) fn ascii(text: &[u8]) -> HeaderValue {
    HeaderValue::from_bytes(text).expect("server-generated header values are ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_equal_those_of_format() {
        for number in [0, 10, 0x0123_4567_89ab_cdef, u64::MAX] {
            assert_eq!(numbered("quorate; hit; ttl=", number, "\""), format!("quorate; hit; ttl={number}\""));
            assert_eq!(hexadecimal(number), format!("{number:016x}"));
        }
    }
}
