//! Redis-compatible argument parsing and deterministic random sampling for collection commands.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;

use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

pub(super) fn redis_error(message: &'static str) -> Rejection {
    Rejection::InvalidArgument(message.into())
}

pub(super) fn syntax_error() -> Rejection {
    redis_error("syntax error")
}

pub(super) fn arity_error(command: &str) -> Rejection {
    Rejection::InvalidArgument(format!("wrong number of arguments for '{command}' command").into())
}

pub(super) fn exactly<const N: usize>(arguments: &[Bytes]) -> Result<&[Bytes; N], Rejection> {
    arguments.try_into().map_err(|_| redis_error("wrong number of arguments"))
}

pub(super) fn is_keyword(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

pub(super) fn integer(argument: &[u8]) -> Result<i64, Rejection> {
    parse_integer(argument).ok_or(Rejection::NotANumber)
}

/// Parses an integer that can be negated without overflow.
pub(super) fn negatable(argument: &[u8]) -> Result<i64, Rejection> {
    match integer(argument)? {
        i64::MIN => Err(redis_error(
            "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        number => Ok(number),
    }
}

/// Parses a non-negative element count, such as that of `LPOP`.
pub(super) fn positive(argument: &[u8]) -> Result<usize, Rejection> {
    let count = parse_integer(argument).and_then(|count| usize::try_from(count).ok());
    count.ok_or_else(|| redis_error("value is out of range, must be positive"))
}

/// Parses a score or another double, which may be infinite. A number that overflows or underflows a double is
/// invalid.
pub fn double(argument: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(argument).ok()?;
    let number: f64 = text.parse().ok()?;
    let mantissa = || text.split(['e', 'E']).next().unwrap_or_default();
    let is_out_of_range =
        (number.is_infinite() || number == 0.0) && mantissa().contains(|digit| matches!(digit, '1'..='9'));
    (!is_out_of_range && !number.is_nan()).then_some(number)
}

/// Parses the end of a range of scores. Redis uses C's `strtod` without further checks here, so leading
/// blanks and numbers out of range are accepted, and an empty string is 0.
pub(super) fn parse_score_bound(argument: &[u8]) -> Option<f64> {
    if argument.is_empty() {
        return Some(0.0);
    }
    let number: f64 = std::str::from_utf8(argument).ok()?.trim_ascii_start().parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// Parses an index, where a negative one counts from the end. Returns `None` if it is out of range.
pub(super) fn parse_index(argument: &[u8], len: usize) -> Result<Option<usize>, Rejection> {
    let index = integer(argument)?;
    let index = if index < 0 { index.checked_add_unsigned(len as u64) } else { Some(index) };
    Ok(index.and_then(|index| usize::try_from(index).ok()).filter(|index| *index < len))
}

/// Parses inclusive start and stop indexes, as in `LRANGE`, into a possibly empty range.
pub(super) fn parse_index_range(first: &[u8], last: &[u8], len: usize) -> Result<Range<usize>, Rejection> {
    let resolve = |argument| {
        integer(argument).map(|at| if at < 0 { at.saturating_add_unsigned(len as u64) } else { at })
    };
    let first = resolve(first)?.max(0) as usize;
    let last = resolve(last)?;
    let end = usize::try_from(last).map_or(0, |last| last.saturating_add(1).min(len));
    Ok(if first < end { first..end } else { 0..0 })
}

/// Parses `[count [option]]` of `HRANDFIELD` and `ZRANDMEMBER`. Returns the count, and whether the option is
/// present.
pub(super) fn count_and_option<'a>(
    arguments: &'a [Bytes],
    option: &str,
) -> Result<(Option<&'a Bytes>, bool), Rejection> {
    let Some((count, rest)) = arguments.split_first() else { return Ok((None, false)) };
    let number = negatable(count)?;
    match rest {
        [] => Ok((Some(count), false)),
        // With the option, the reply has two elements for each one sampled, and Redis refuses a count that
        // would overflow if doubled.
        [given] if is_keyword(given, option) && number.abs() > i64::MAX / 2 => {
            Err(redis_error("value is out of range"))
        }
        [given] if is_keyword(given, option) => Ok((Some(count), true)),
        _ => Err(syntax_error()),
    }
}

/// A deterministic random number generator. The proposing node appends the seed to the command as its last
/// argument, so all replicas sample the same elements.
pub(super) struct Sampler(u64);

impl Sampler {
    /// Splits off the seed (the last argument). Returns the sampler and the remaining arguments.
    pub(super) fn from_last_argument(arguments: &[Bytes]) -> Result<(Self, &[Bytes]), Rejection> {
        let (seed, others) = arguments.split_last().ok_or_else(syntax_error)?;
        let seed = seed.first_chunk().ok_or_else(syntax_error)?;
        Ok((Self(u64::from_le_bytes(*seed)), others))
    }

    /// Returns a number below `limit` (SplitMix64; Steele, Lea and Flood, OOPSLA 2014).
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ mixed >> 31) * limit as u128) >> 64) as usize
    }

    /// Returns `count` distinct indexes below `len` in ascending order, or all of them if there are fewer.
    pub(super) fn distinct(&mut self, count: usize, len: usize) -> Vec<usize> {
        if count >= len {
            return (0..len).collect();
        }
        if count <= len / DENSE_SAMPLE_DIVISOR {
            let mut sampled = BTreeSet::new();
            self.floyd(count, len, |index| sampled.insert(index));
            return sampled.into_iter().collect();
        }
        let mut is_sampled = vec![false; len];
        self.floyd(count, len, |index| !std::mem::replace(&mut is_sampled[index], true));
        (0..len).filter(|index| is_sampled[*index]).collect()
    }

    /// Floyd's sampling algorithm (Bentley, "Programming Pearls", CACM 1987). `insert` returns whether an
    /// index is new.
    fn floyd(&mut self, count: usize, len: usize, mut insert: impl FnMut(usize) -> bool) {
        for last in len - count..len {
            if !insert(self.below(last + 1)) {
                insert(last);
            }
        }
    }

    /// Samples indexes below `len` for `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`. They are distinct if
    /// `count` is positive, and may repeat if it is negative.
    pub(super) fn sample(
        &mut self,
        len: usize,
        count: &[u8],
        budget: &mut ReplyBudget,
    ) -> Result<Vec<usize>, Rejection> {
        let count = negatable(count)?;
        let times = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        if count < 0 && times > SAMPLE_COUNT_MAX {
            return Err(redis_error("value is out of range"));
        }
        if count >= 0 || len == 0 {
            budget.reserve_elements(times.min(len))?;
            return Ok(self.distinct(times, len));
        }
        budget.reserve_elements(times)?;
        Ok((0..times).map(|_| self.below(len)).collect())
    }
}

/// A sample of more than 1/N of the indexes is marked in an array, which is faster than a tree.
const DENSE_SAMPLE_DIVISOR: usize = 64;
/// The maximum size of a sample with repetition.
const SAMPLE_COUNT_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smallest_integer_is_not_negatable() {
        assert_eq!(negatable(b"-9223372036854775807"), Ok(-i64::MAX));
        assert!(matches!(negatable(b"-9223372036854775808"), Err(Rejection::InvalidArgument(_))));
    }

    #[test]
    fn doubles_parse_as_in_redis() {
        for (text, number) in
            [("1", 1.0), ("-1.5e3", -1500.0), ("+inf", f64::INFINITY), (".5", 0.5), ("3.", 3.0)]
        {
            assert_eq!(double(text.as_bytes()), Some(number), "{text}");
        }
        for invalid in ["", "nan", "1e999", "1e-999", " 1", "1 ", "x", "--1"] {
            assert_eq!(double(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn index_ranges_are_clamped_or_empty() {
        let range =
            |first: &str, last: &str| parse_index_range(first.as_bytes(), last.as_bytes(), 4).unwrap();
        assert_eq!((range("0", "-1"), range("-100", "100"), range("1", "2")), (0..4, 0..4, 1..3));
        assert_eq!((range("0", "-5"), range("2", "1"), range("4", "9")), (0..0, 0..0, 0..0));
    }

    #[test]
    fn distinct_samples_are_unique_and_cover_all_indexes() {
        let mut sampler = Sampler(7);
        let mut seen = BTreeSet::new();
        for _ in 0..200 {
            let sampled = sampler.distinct(3, 10);
            assert_eq!((sampled.len(), sampled.iter().all(|index| *index < 10)), (3, true));
            seen.extend(sampled);
        }
        assert_eq!((seen.len(), sampler.distinct(20, 4).len()), (10, 4));
    }
}
