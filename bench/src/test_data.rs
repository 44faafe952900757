//! Deterministic test data: values as functions of a number.

use bytes::Bytes;

/// The size in bytes of the alternating random and constant blocks of a value.
const BLOCK: usize = 16;

/// Mixes a number's bits, one to one (the finalizer of SplitMix64, Steele et al. 2014).
pub(crate) fn mix(number: u64) -> u64 {
    let z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns a value of `len` bytes that alternates random hexadecimal blocks with constant ones, so that it
/// compresses like text. It needs no JSON escaping.
pub(crate) fn value(n: u64, len: usize) -> Bytes {
    let mut out = Vec::with_capacity(len + 2 * BLOCK);
    let mut state = n ^ 0x5555_5555;
    while out.len() < len {
        state = mix(state);
        out.extend_from_slice(format!("{state:016x}").as_bytes());
        out.extend_from_slice(b";name=the value;");
    }
    out.truncate(len);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_their_size_and_differ() {
        for len in [0, 1, 100, 1000] {
            assert_eq!(value(3, len).len(), len);
        }
        assert_ne!(value(1, 100), value(2, 100));
        assert_eq!(value(1, 100), value(1, 100));
    }
}
