//! Ranges within a value. Both ends are included, and negative ones count from the end of the value.

use std::ops::Range;

/// The first and the last position of a range, as a client gives them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ends {
    /// The first position.
    pub start: i64,
    /// The last position.
    pub end: i64,
}

impl Ends {
    /// Returns the positions in a value of length `len`, or `None` if there are none.
    pub fn within(self, len: usize) -> Option<Range<usize>> {
        let backwards = self.start < 0 && self.end < 0 && self.start > self.end;
        if backwards { None } else { self.clamped(len) }
    }

    /// Does the same as [`Self::within`], with one exception. If both ends are before the start of the value
    /// and in the wrong order, they mean its first position. Only `BITPOS` reads its ends in this way.
    pub fn clamped(self, len: usize) -> Option<Range<usize>> {
        let (start, end) = (from_front(self.start, len), from_front(self.end, len).min(len.checked_sub(1)?));
        (start <= end).then_some(start..end + 1)
    }
}

/// Returns the position counted from the start of the value. A position before the start becomes 0.
fn from_front(place: i64, len: usize) -> usize {
    let from_end = usize::try_from(place.unsigned_abs()).unwrap_or(usize::MAX);
    if place < 0 { len.saturating_sub(from_end) } else { from_end }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn within(start: i64, end: i64, len: usize) -> Option<Range<usize>> {
        Ends { start, end }.within(len)
    }

    #[test]
    fn both_ends_count_in() {
        assert_eq!(within(0, 3, 11), Some(0..4));
        assert_eq!(within(0, -1, 11), Some(0..11));
        assert_eq!(within(-4, -1, 11), Some(7..11));
        assert_eq!(within(5, 3, 11), None);
        assert_eq!(within(5, 5000, 11), Some(5..11));
        assert_eq!(within(-5000, 10000, 11), Some(0..11));
        assert_eq!(within(i64::MIN, i64::MAX, 11), Some(0..11));
        assert_eq!(within(11, 12, 11), None);
    }

    #[test]
    fn an_empty_value_has_no_range() {
        assert_eq!(within(0, -1, 0), None);
        assert_eq!(within(0, 0, 0), None);
    }

    #[test]
    fn ends_before_the_front_and_backwards_are_a_range_for_one_command_only() {
        assert_eq!(within(-10, -20, 5), None);
        assert_eq!(within(-20, -10, 5), Some(0..1));
        assert_eq!(Ends { start: -10, end: -20 }.clamped(5), Some(0..1));
    }
}
