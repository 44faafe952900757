//! Glob patterns for `KEYS`, the `SCAN` family and `PSUBSCRIBE`. They match like Redis's `stringmatchlen`
//! (`util.c`), but without backtracking.
//!
//! Stars split a pattern into fixed-length segments. The first segment must match at the start and the last
//! at the end. For each other segment the leftmost match is optimal, because the next star can skip whatever
//! follows it. Matching takes linear time, except that the search for a segment with wildcards takes one step
//! per 64 bytes of the segment for each byte of the text, so the length of such segments is limited.

use memchr::memmem;

use crate::limits::{GLOB_SEARCHED_BYTES_MAX, GLOB_WILDCARDS_MAX};
use crate::protocol::Value;

const BYTE_VALUES: usize = 256;

/// A glob pattern. `*` matches any bytes, `?` one byte, and `[a-z]` or `[^a]` one byte of a class. `\`
/// escapes the next byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Glob {
    /// The pieces of the pattern between runs of `*`. Empty if the pattern exceeds a limit.
    segments: Vec<GlobSegment>,
}

/// A piece of a pattern without stars.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct GlobSegment {
    /// Each wildcard, with the literal bytes before it.
    wildcards: Vec<(Vec<u8>, ByteSet)>,
    /// The literal bytes after the last wildcard.
    tail: Vec<u8>,
    /// The number of bytes that the segment matches.
    len: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum GlobToken {
    Star,
    Byte(u8),
    Class(ByteSet),
}

impl Glob {
    /// Parses a pattern for keys or other short names. A pattern that exceeds a limit is longer than any key,
    /// so it matches nothing.
    pub fn new(pattern: &[u8]) -> Self {
        Self::try_new(pattern).unwrap_or(Self { segments: Vec::new() })
    }

    /// Parses a pattern for strings of any length.
    ///
    /// # Errors
    /// If the pattern exceeds a limit.
    pub(crate) fn try_new(mut pattern: &[u8]) -> Result<Self, Value> {
        let mut segments = Vec::new();
        let mut segment = GlobSegment::default();
        let mut wildcards = 0;

        while let Some(token) = next_token(&mut pattern) {
            match token {
                GlobToken::Byte(byte) => {
                    segment.tail.push(byte);
                    segment.len += 1;
                    continue;
                }
                GlobToken::Class(class) => {
                    segment.wildcards.push((std::mem::take(&mut segment.tail), class));
                    segment.len += 1;
                }
                GlobToken::Star if segments.is_empty() => segments.push(std::mem::take(&mut segment)),
                GlobToken::Star if segment.len == 0 => continue,
                GlobToken::Star if segment.len > GLOB_SEARCHED_BYTES_MAX && !segment.wildcards.is_empty() => {
                    return Err(Value::err(format_args!(
                        "pattern has {} characters with ? or [] between two *, the limit is \
                         {GLOB_SEARCHED_BYTES_MAX}; use a shorter pattern",
                        segment.len
                    )));
                }
                GlobToken::Star => segments.push(std::mem::take(&mut segment)),
            }

            wildcards += 1;
            if wildcards > GLOB_WILDCARDS_MAX {
                return Err(Value::err(format_args!(
                    "pattern has more than {GLOB_WILDCARDS_MAX} wildcards; use a simpler pattern"
                )));
            }
        }

        segments.push(segment);
        Ok(Self { segments })
    }

    /// Returns the pattern's literal prefix, which every matching key starts with.
    pub fn literal_prefix(&self) -> Vec<u8> {
        let Some(first) = self.segments.first() else { return Vec::new() };
        first.wildcards.first().map_or(&first.tail, |(literal, _)| literal).clone()
    }

    /// Returns whether the pattern is known to match every text that starts with `prefix`.
    pub fn matches_all_with(&self, prefix: &[u8]) -> bool {
        // A pattern that ends with a star accepts anything after a text that it matches.
        matches!(&self.segments[..], [_, .., last] if last.len == 0) && self.matches(prefix)
    }

    /// Returns an upper bound on the memory that the parsed form of a pattern needs, in bytes.
    pub fn bytes_max(pattern: &[u8]) -> usize {
        let wildcards = pattern.iter().filter(|byte| b"*?[".contains(byte)).count().min(GLOB_WILDCARDS_MAX);
        // A vector may have twice the capacity that it uses.
        2 * (pattern.len() + (wildcards + 1) * size_of::<GlobSegment>())
    }

    /// Returns an upper bound on the steps that [`Self::matches`] needs beyond comparing the two ends of
    /// `text`.
    pub fn search_steps(&self, text: &[u8]) -> usize {
        let Some((middle, rest)) = self.match_ends(text) else { return 0 };
        let steps_per_byte = middle.iter().map(GlobSegment::steps_per_byte).max().unwrap_or(0);
        let wildcards: usize = middle.iter().map(|segment| segment.wildcards.len()).sum();
        rest.len() * steps_per_byte + wildcards * rest.len().min(BYTE_VALUES)
    }

    /// If the first and the last segment match, returns the other segments and the text between those two.
    fn match_ends<'a>(&self, text: &'a [u8]) -> Option<(&[GlobSegment], &'a [u8])> {
        let (first, middle, last) = match &self.segments[..] {
            [] => return None,
            [only] => return only.matches(text).then_some((&[], &[])),
            [first, middle @ .., last] => (first, middle, last),
        };
        let (start, rest) = text.split_at_checked(first.len)?;
        let (rest, end) = rest.split_at(rest.len().checked_sub(last.len)?);
        (first.matches(start) && last.matches(end)).then_some((middle, rest))
    }

    /// Returns whether the pattern matches all of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        let Some((middle, mut rest)) = self.match_ends(text) else { return false };
        for segment in middle {
            let Some(at) = segment.find(rest) else { return false };
            rest = &rest[at + segment.len..];
        }
        true
    }
}

impl GlobSegment {
    fn matches(&self, mut text: &[u8]) -> bool {
        for (literal, class) in &self.wildcards {
            match text.strip_prefix(&literal[..]) {
                Some([byte, rest @ ..]) if class.contains(*byte) => text = rest,
                _ => return false,
            }
        }
        text == self.tail
    }

    fn steps_per_byte(&self) -> usize {
        if self.wildcards.is_empty() { 1 } else { self.len.div_ceil(64) }
    }

    fn find(&self, text: &[u8]) -> Option<usize> {
        if self.wildcards.is_empty() {
            return memmem::find(text, &self.tail);
        }
        // With few positions to try, the table of the bit-parallel search would cost more than it saves.
        if text.len() < self.len + BYTE_VALUES {
            return text.windows(self.len).position(|window| self.matches(window));
        }
        self.find_bit_parallel(text)
    }

    /// The shift-and algorithm (Baeza-Yates and Gonnet, "A new approach to text searching", 1992). Bit N of
    /// the state is set if the segment's first N + 1 positions match the bytes just read.
    fn find_bit_parallel(&self, text: &[u8]) -> Option<usize> {
        let words = self.len.div_ceil(64);
        let masks = self.masks(words);
        let mut state = vec![0_u64; words];
        let last_bit = 1_u64 << ((self.len - 1) % 64);
        let end = text.iter().position(|&byte| {
            let mut carry = 1;
            for (word, mask) in state.iter_mut().zip(&masks[usize::from(byte) * words..]) {
                let shifted = (*word << 1) | carry;
                carry = *word >> 63;
                *word = shifted & mask;
            }
            state[words - 1] & last_bit != 0
        });
        end.map(|end| end + 1 - self.len)
    }

    /// Returns, for each byte value, `words` words with a bit for each position that accepts it.
    fn masks(&self, words: usize) -> Vec<u64> {
        let mut masks = vec![0_u64; BYTE_VALUES * words];
        let mut accept = |at: usize, byte: u8| masks[usize::from(byte) * words + at / 64] |= 1 << (at % 64);
        let mut at = 0;
        let wildcards = self.wildcards.iter().map(|(literal, class)| (literal, Some(class)));
        for (literal, class) in wildcards.chain([(&self.tail, None)]) {
            for &byte in literal {
                accept(at, byte);
                at += 1;
            }
            for byte in (0..=u8::MAX).filter(|&byte| class.is_some_and(|class| class.contains(byte))) {
                accept(at, byte);
            }
            at += 1;
        }
        masks
    }
}

fn next_token(rest: &mut &[u8]) -> Option<GlobToken> {
    Some(match next_byte(rest)? {
        b'*' => GlobToken::Star,
        b'?' => GlobToken::Class(ByteSet([u64::MAX; 4])),
        b'[' => GlobToken::Class(parse_class(rest)),
        // A trailing backslash is a literal.
        b'\\' => GlobToken::Byte(next_byte(rest).unwrap_or(b'\\')),
        byte => GlobToken::Byte(byte),
    })
}

/// Parses a class up to and including its `]`, or to the end of the pattern if it is unterminated.
fn parse_class(rest: &mut &[u8]) -> ByteSet {
    let mut bytes = ByteSet::default();
    let negated = rest.first() == Some(&b'^');
    if negated {
        next_byte(rest);
    }
    while let Some(byte) = next_byte(rest) {
        match byte {
            b']' => break,
            b'\\' => {
                let escaped = next_byte(rest).unwrap_or(byte);
                bytes.add(escaped, escaped);
            }
            from if rest.len() >= 2 && rest[0] == b'-' => {
                bytes.add(from, rest[1]);
                *rest = &rest[2..];
            }
            byte => bytes.add(byte, byte),
        }
    }
    if negated {
        bytes.0 = bytes.0.map(|word| !word);
    }
    bytes
}

fn next_byte(rest: &mut &[u8]) -> Option<u8> {
    let (first, others) = rest.split_first()?;
    *rest = others;
    Some(*first)
}

/// A set of bytes, with one bit for each.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ByteSet([u64; 4]);

impl ByteSet {
    /// Adds a range of bytes. Its ends may come in either order.
    fn add(&mut self, from: u8, to: u8) {
        for byte in from.min(to)..=from.max(to) {
            self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
    }

    fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, key: &str) -> bool {
        Glob::new(pattern.as_bytes()).matches(key.as_bytes())
    }

    /// The expected results are the replies of Redis 7.0.15 to `KEYS`.
    #[test]
    fn patterns_match_as_in_redis() {
        let mut lines =
            include_str!("tests/transcripts/glob.txt").lines().filter(|line| !line.starts_with('#'));
        let keys: Vec<&str> = lines.next().unwrap().split(' ').collect();
        let mut patterns = 0;
        for line in lines {
            let (pattern, expected) = line.split_once(' ').unwrap_or((line, ""));
            let found: Vec<&str> = keys.iter().copied().filter(|key| matches(pattern, key)).collect();
            assert_eq!(found.join(" "), expected, "{pattern}");
            patterns += 1;
        }
        assert!(patterns > 100, "only {patterns} patterns");
    }

    #[test]
    fn many_stars_do_not_cause_backtracking() {
        let key = "a".repeat(GLOB_SEARCHED_BYTES_MAX);
        let pattern = "a*".repeat(GLOB_SEARCHED_BYTES_MAX / 2);
        assert!(matches(&pattern, &key));
        assert!(!matches(&format!("{pattern}b"), &key));
    }

    #[test]
    fn long_literal_patterns_match() {
        let long = "a".repeat(1 << 18);
        for pattern in [long.clone(), format!("{long}*"), format!("*{long}"), format!("*{long}*")] {
            assert!(matches(&pattern, &long) && !matches(&pattern, &long[1..]));
        }
        assert!(matches(&format!("?{long}*[b]"), &format!("x{long}b")));
        // A search that restarts at each offset would take 2^36 steps here.
        assert!(!matches(&format!("*{long}b*"), &long.repeat(2)));
    }

    #[test]
    fn only_patterns_above_the_limits_are_rejected() {
        let searched = |len| format!("*{}*", "?".repeat(len));
        assert!(matches(&searched(GLOB_SEARCHED_BYTES_MAX), &"a".repeat(GLOB_SEARCHED_BYTES_MAX)));
        assert!(matches(&("*?".repeat(GLOB_SEARCHED_BYTES_MAX) + "*"), &"a".repeat(GLOB_SEARCHED_BYTES_MAX)));
        assert!(Glob::try_new(searched(GLOB_SEARCHED_BYTES_MAX + 1).as_bytes()).is_err());
        assert!(Glob::try_new("?".repeat(GLOB_WILDCARDS_MAX + 1).as_bytes()).is_err());
    }

    /// The naive reference implementation.
    fn naive_match(tokens: &[GlobToken], key: &[u8]) -> bool {
        match (tokens.split_first(), key.split_first()) {
            (None, _) => key.is_empty(),
            (Some((GlobToken::Star, rest)), None) => naive_match(rest, key),
            (Some((GlobToken::Star, rest)), Some((_, key_rest))) => {
                naive_match(rest, key) || naive_match(tokens, key_rest)
            }
            (Some((GlobToken::Byte(own), rest)), Some((byte, key_rest))) => {
                own == byte && naive_match(rest, key_rest)
            }
            (Some((GlobToken::Class(class), rest)), Some((byte, key_rest))) => {
                class.contains(*byte) && naive_match(rest, key_rest)
            }
            (Some(_), None) => false,
        }
    }

    proptest::proptest! {
        #[test]
        fn matching_agrees_with_the_definition(pattern in "[ab*?\\[\\]^\\\\-]{0,10}", key in "[ab\\-^]{0,10}") {
            let glob = Glob::new(pattern.as_bytes());
            let mut rest = pattern.as_bytes();
            let tokens: Vec<_> = std::iter::from_fn(|| next_token(&mut rest)).collect();
            proptest::prop_assert_eq!(glob.matches(key.as_bytes()), naive_match(&tokens, key.as_bytes()));
        }

        #[test]
        fn bit_parallel_search_finds_the_first_match(pattern in "[a?]{1,140}b?", text in "(a{0,150}[bc]){0,4}") {
            let segment = &Glob::new(pattern.as_bytes()).segments[0];
            let expected = text.as_bytes().windows(segment.len).position(|window| segment.matches(window));
            proptest::prop_assert_eq!(segment.find_bit_parallel(text.as_bytes()), expected);
        }

        #[test]
        fn no_pattern_panics(pattern: Vec<u8>, key: Vec<u8>) {
            Glob::new(&pattern).matches(&key);
        }
    }
}
