//! Reads the arguments of commands as Redis does, and draws by them.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use crate::budget::ReplyBudget;
use crate::command::{Rejection, parse_integer};

/// Refuses a command with Redis's words.
pub(super) fn refused(why: &'static str) -> Rejection {
    Rejection::Refused(why.into())
}

pub(super) fn syntax() -> Rejection {
    refused("syntax error")
}

/// Refuses a command whose arguments do not come in pairs, for example.
pub(super) fn wrong_number(command: &str) -> Rejection {
    Rejection::Refused(format!("wrong number of arguments for '{command}' command").into())
}

/// Returns the arguments if there are exactly `N`.
pub(super) fn exactly<const N: usize>(arguments: &[Bytes]) -> Result<&[Bytes; N], Rejection> {
    arguments.try_into().map_err(|_| refused("wrong number of arguments"))
}

/// Returns whether an argument is `word`, in upper or lower case.
pub(super) fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

pub(super) fn integer(argument: &[u8]) -> Result<i64, Rejection> {
    parse_integer(argument).ok_or(Rejection::NotANumber)
}

/// Reads an integer that may be negated.
pub(super) fn negatable(argument: &[u8]) -> Result<i64, Rejection> {
    match integer(argument)? {
        i64::MIN => Err(refused(
            "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        number => Ok(number),
    }
}

/// Reads how many parts a client wants to take away.
pub(super) fn positive(argument: &[u8]) -> Result<usize, Rejection> {
    let count = parse_integer(argument).and_then(|count| usize::try_from(count).ok());
    count.ok_or_else(|| refused("value is out of range, must be positive"))
}

/// Parses a score or another double, which may be infinite. A number that overflows or underflows a double is invalid.
pub fn double(argument: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(argument).ok()?;
    let number: f64 = text.parse().ok()?;
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let is_out_of_range =
        (number.is_infinite() || number == 0.0) && mantissa.contains(|digit| matches!(digit, '1'..='9'));
    (!is_out_of_range && !number.is_nan()).then_some(number)
}

/// Parses the end of a range of scores. Redis uses C's `strtod` without further checks here, so leading blanks and numbers
/// out of range are accepted, and an empty string is 0.
pub(super) fn parse_score_bound(argument: &[u8]) -> Option<f64> {
    if argument.is_empty() {
        return Some(0.0);
    }
    let number: f64 = std::str::from_utf8(argument).ok()?.trim_ascii_start().parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// Returns the index that a client means: a negative one counts from the end.
pub(super) fn index_of(argument: &[u8], len: usize) -> Result<Option<usize>, Rejection> {
    let index = integer(argument)?;
    let index = if index < 0 { index.checked_add_unsigned(len as u64) } else { Some(index) };
    Ok(index.and_then(|index| usize::try_from(index).ok()).filter(|index| *index < len))
}

/// Returns the indexes from the first to the last one that a client names, or an empty range.
pub(super) fn range_of(first: &[u8], last: &[u8], len: usize) -> Result<Range<usize>, Rejection> {
    let place = |argument| {
        integer(argument).map(|at| if at < 0 { at.saturating_add_unsigned(len as u64) } else { at })
    };
    let (first, last) = (place(first)?.max(0) as usize, place(last)?);
    let end = usize::try_from(last).map_or(0, |last| last.saturating_add(1).min(len));
    Ok(if first < end { first..end } else { 0..0 })
}

/// Parses `[count [option]]` of `HRANDFIELD` and `ZRANDMEMBER`. Returns the count, and whether the option is present.
pub(super) fn count_and_option<'a>(
    arguments: &'a [Bytes],
    option: &str,
) -> Result<(Option<&'a Bytes>, bool), Rejection> {
    let Some((count, rest)) = arguments.split_first() else { return Ok((None, false)) };
    let number = negatable(count)?;
    match rest {
        [] => Ok((Some(count), false)),
        [word] if is(word, option) && number.abs() > i64::MAX / 2 => Err(refused("value is out of range")),
        [word] if is(word, option) => Ok((Some(count), true)),
        _ => Err(syntax()),
    }
}

/// Random numbers that follow from the last argument, which the node adds.
pub(super) struct Drawer(u64);

impl Drawer {
    /// Takes the last argument away.
    pub(super) fn take(arguments: &[Bytes]) -> Result<(Self, &[Bytes]), Rejection> {
        let (seed, others) = arguments.split_last().ok_or_else(syntax)?;
        let seed = seed.first_chunk().ok_or_else(syntax)?;
        Ok((Self(u64::from_le_bytes(*seed)), others))
    }

    /// Returns a number below `bound` (SplitMix64; Steele, Lea and Flood, OOPSLA 2014).
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ mixed >> 31) * bound as u128) >> 64) as usize
    }

    /// Returns `count` different indexes below `len`, or all (Floyd; Bentley, "Programming Pearls", CACM 1987).
    pub(super) fn different(&mut self, count: usize, len: usize) -> BTreeSet<usize> {
        let mut drawn = BTreeSet::new();
        for last in len.saturating_sub(count)..len {
            let index = self.below(last + 1);
            if !drawn.insert(index) {
                drawn.insert(last);
            }
        }
        drawn
    }

    /// Samples indexes below `len` for `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`. They are distinct if `count` is
    /// positive, and may repeat if it is negative.
    pub(super) fn sample(
        &mut self,
        len: usize,
        count: &[u8],
        budget: &ReplyBudget,
    ) -> Result<Vec<usize>, Rejection> {
        let count = negatable(count)?;
        let times = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        if count < 0 && times > DRAWN_MAX {
            return Err(refused("value is out of range"));
        }
        if count >= 0 || len == 0 {
            budget.check_elements(times.min(len))?;
            return Ok(self.different(times, len).into_iter().collect());
        }
        budget.check_elements(times)?;
        Ok((0..times).map(|_| self.below(len)).collect())
    }
}

/// The most parts that one answer repeats.
const DRAWN_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_integer_cannot_be_negated() {
        assert_eq!(negatable(b"-9223372036854775807"), Ok(-i64::MAX));
        assert!(matches!(negatable(b"-9223372036854775808"), Err(Rejection::Refused(_))));
    }

    #[test]
    fn doubles_are_read_as_redis_reads_them() {
        for (text, number) in
            [("1", 1.0), ("-1.5e3", -1500.0), ("+inf", f64::INFINITY), (".5", 0.5), ("3.", 3.0)]
        {
            assert_eq!(double(text.as_bytes()), Some(number), "{text}");
        }
        for wrong in ["", "nan", "1e999", "1e-999", " 1", "1 ", "x", "--1"] {
            assert_eq!(double(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn a_range_that_ends_before_the_first_index_is_empty() {
        let range = |first: &str, last: &str| range_of(first.as_bytes(), last.as_bytes(), 4).unwrap();
        assert_eq!((range("0", "-1"), range("-100", "100"), range("1", "2")), (0..4, 0..4, 1..3));
        assert_eq!((range("0", "-5"), range("2", "1"), range("4", "9")), (0..0, 0..0, 0..0));
    }

    #[test]
    fn different_indexes_are_different_and_all_can_come() {
        let mut drawer = Drawer(7);
        let mut seen = BTreeSet::new();
        for _ in 0..200 {
            let drawn = drawer.different(3, 10);
            assert_eq!((drawn.len(), drawn.iter().all(|index| *index < 10)), (3, true));
            seen.extend(drawn);
        }
        assert_eq!((seen.len(), drawer.different(20, 4).len()), (10, 4));
    }
}
