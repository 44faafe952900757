//! Integers in the text form that Redis accepts.

/// Parses an integer exactly as Redis does (`string2ll` in its `util.c`): an optional `-`, then digits
/// without a leading zero. `0` alone is zero. `-0`, `+1` and ` 1` are not integers.
///
/// It reads no more than 21 bytes, because a longer number overflows. That matters because commands such as
/// `HINCRBY` pass stored values of any size, and parsing does not count towards their work limit.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = text.strip_prefix(b"-").map_or((false, text), |digits| (true, digits));
    if !matches!(digits.first(), Some(b'1'..=b'9')) {
        return (text == b"0").then_some(0);
    }
    let mut magnitude: u64 = 0;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        magnitude = magnitude.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
    }
    if is_negative { 0_i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A parser that passes over the whole text would read 64 TB here, and never finish.
    #[test]
    fn long_text_is_rejected_without_reading_it() {
        let text = vec![b'1'; 64 << 20];
        for _ in 0..1_000_000 {
            assert_eq!(parse_integer(std::hint::black_box(&text)), None);
        }
    }
}
