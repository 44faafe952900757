//! Generation of keys and values of the configured sizes.

use bytes::Bytes;

use crate::test_data::{self, mix};

/// The number of decimal digits in `u64::MAX`.
const DIGITS_MAX: usize = 20;
/// The size of the text from which values are sliced. It is much larger than a compressor's window, so
/// repeats are not found.
const TEXT_BYTES: usize = 1 << 20;

/// Generates the bytes of a key and of its value from the key's number.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    /// The length of a key in bytes. A key is longer if its number has more digits than this.
    pub(crate) key_bytes: usize,
    /// Bytes of a value.
    pub(crate) value_bytes: usize,
    text: Bytes,
}

impl Shape {
    /// Creates keys of `key_bytes` and values of `value_bytes`, generated from `seed`.
    pub(crate) fn new(key_bytes: usize, value_bytes: usize, seed: u64) -> Self {
        Self { key_bytes, value_bytes, text: test_data::value(seed, TEXT_BYTES + value_bytes) }
    }

    /// Returns the value of key number `n`. Different keys rarely have the same value.
    pub(crate) fn value(&self, n: u64) -> &[u8] {
        &self.text[mix(n) as usize % TEXT_BYTES..][..self.value_bytes]
    }

    /// Appends key number `n` as zero-padded decimal digits.
    pub(crate) fn push_key(&self, n: u64, out: &mut Vec<u8>) {
        let mut digits = [b'0'; DIGITS_MAX];
        let mut rest = n;
        let mut first = DIGITS_MAX;
        while rest > 0 || first == DIGITS_MAX {
            first -= 1;
            digits[first] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        let zeros = self.key_bytes.saturating_sub(DIGITS_MAX - first);
        out.resize(out.len() + zeros, b'0');
        out.extend_from_slice(&digits[first..]);
    }

    /// Bytes of key number `n`.
    pub(crate) fn key_len(&self, n: u64) -> usize {
        let digits = n.checked_ilog10().unwrap_or(0) as usize + 1;
        digits.max(self.key_bytes)
    }

    /// Key number `n`.
    pub(crate) fn key(&self, n: u64) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.key_len(n));
        self.push_key(n, &mut key);
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_size_and_differ() {
        let shape = Shape::new(16, 100, 1);
        assert_eq!(shape.key(42), b"0000000000000042");
        assert_eq!(shape.key(0), b"0000000000000000");
        assert_ne!(shape.key(1), shape.key(10));
        assert_eq!(shape.value(42).len(), 100);
        assert_ne!(shape.value(0), shape.value(1));
    }

    #[test]
    fn digits_are_never_cut() {
        let shape = Shape::new(2, 0, 1);
        for n in [0, 9, 10, 99, 100, 12_345, u64::MAX] {
            assert_eq!(shape.key(n), format!("{n:0>2}").into_bytes());
            assert_eq!(shape.key_len(n), shape.key(n).len());
        }
    }

    #[test]
    fn values_need_no_json_escaping() {
        let shape = Shape::new(16, 1000, 7);
        let value = shape.value(1);
        let json = serde_json::to_vec(std::str::from_utf8(value).unwrap()).unwrap();
        assert_eq!(json[1..1001], value[..]);
        assert_ne!(value[..500], value[500..]);
    }
}
