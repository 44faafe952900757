//! Inclusive byte ranges within a value. Negative indexes count from the end.

use std::ops::Range;

/// An inclusive range as a client specifies it, for example in `GETRANGE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexRange {
    /// The index at which the range starts. A negative index counts from the end.
    pub start: i64,
    /// The index at which the range ends, inclusive. A negative index counts from the end.
    pub end: i64,
}

impl IndexRange {
    /// Resolves the range for a value of length `len`. Returns `None` if it is empty.
    pub fn within(self, len: usize) -> Option<Range<usize>> {
        let backwards = self.start < 0 && self.end < 0 && self.start > self.end;
        if backwards { None } else { self.clamped(len) }
    }

    /// Like [`Self::within`], except that a reversed range with both ends before the start of the value
    /// selects its first position. Only `BITPOS` behaves this way.
    pub fn clamped(self, len: usize) -> Option<Range<usize>> {
        let start = from_front(self.start, len);
        let end = from_front(self.end, len).min(len.checked_sub(1)?);
        (start <= end).then_some(start..end + 1)
    }
}

/// Returns the position counted from the start of the value. A position before the start becomes 0.
fn from_front(index: i64, len: usize) -> usize {
    let from_end = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { len.saturating_sub(from_end) } else { from_end }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn within(start: i64, end: i64, len: usize) -> Option<Range<usize>> {
        IndexRange { start, end }.within(len)
    }

    #[test]
    fn both_ends_are_inclusive() {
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
    fn empty_value_has_no_range() {
        assert_eq!(within(0, -1, 0), None);
        assert_eq!(within(0, 0, 0), None);
    }

    #[test]
    fn reversed_range_before_start_is_empty_unless_clamped() {
        assert_eq!(within(-10, -20, 5), None);
        assert_eq!(within(-20, -10, 5), Some(0..1));
        assert_eq!(IndexRange { start: -10, end: -20 }.clamped(5), Some(0..1));
    }
}
