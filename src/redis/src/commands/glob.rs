//! Glob patterns of `KEYS`, the `SCAN` family and `PSUBSCRIBE`. They match as in Redis (`stringmatchlen` in its `util.c`), but
//! without backtracking.
//!
//! The stars divide a pattern into segments of fixed length. The first segment must match at the start and the last one at
//! the end. For each of the others the leftmost match is the best, because the next star can skip whatever follows it.
//! Matching takes linear time, except for searching a segment that has wildcards, so the length of those is limited.

use memchr::memmem;

use crate::protocol::Value;
use quorate_common::limits::{GLOB_SEARCHED_BYTES_MAX, GLOB_WILDCARDS_MAX};

/// A pattern. `*` stands for any bytes, `?` for one byte, and `[a-z]` or `[^a]` for one byte of a class. A
/// `\` makes the next byte literal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Glob {
    /// One more than there are runs of stars, or none if the pattern exceeds a limit.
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
enum GlobPart {
    /// Any bytes, or none.
    Star,
    /// This byte.
    Byte(u8),
    /// One of these bytes.
    Class(ByteSet),
}

impl Glob {
    /// Parses a pattern for keys or other short names. A pattern that exceeds a limit is longer than any key, so it matches
    /// nothing.
    pub fn new(pattern: &[u8]) -> Self {
        Self::checked(pattern).unwrap_or(Self { segments: Vec::new() })
    }

    /// Parses a pattern for strings of any length.
    ///
    /// # Errors
    /// If the pattern exceeds a limit.
    pub fn checked(mut pattern: &[u8]) -> Result<Self, Value> {
        let (mut segments, mut segment, mut wildcards) = (Vec::new(), GlobSegment::default(), 0);
        while let Some(part) = next_part(&mut pattern) {
            match part {
                GlobPart::Byte(byte) => {
                    segment.tail.push(byte);
                    segment.len += 1;
                    continue;
                }
                GlobPart::Class(class) => {
                    segment.wildcards.push((std::mem::take(&mut segment.tail), class));
                    segment.len += 1;
                }
                GlobPart::Star if segments.is_empty() => segments.push(std::mem::take(&mut segment)),
                GlobPart::Star if segment.len == 0 => continue,
                GlobPart::Star if segment.len > GLOB_SEARCHED_BYTES_MAX && !segment.wildcards.is_empty() => {
                    return Err(Value::err(format_args!(
                        "pattern has {} characters with ? or [] between two *, the limit is \
                         {GLOB_SEARCHED_BYTES_MAX}; use a shorter pattern",
                        segment.len
                    )));
                }
                GlobPart::Star => segments.push(std::mem::take(&mut segment)),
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

    /// Returns the literal bytes at the front of the pattern. Every key that it matches begins with them.
    pub fn literal_prefix(&self) -> Vec<u8> {
        let Some(first) = self.segments.first() else { return Vec::new() };
        first.wildcards.first().map_or(&first.tail, |(literal, _)| literal).clone()
    }

    /// Returns whether the pattern matches all of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        let (first, middle, last) = match &self.segments[..] {
            [] => return false,
            [only] => return only.matches(text),
            [first, middle @ .., last] => (first, middle, last),
        };
        if text.len() < first.len + last.len {
            return false;
        }
        let (start, rest) = text.split_at(first.len);
        let (mut rest, end) = rest.split_at(rest.len() - last.len);
        if !first.matches(start) || !last.matches(end) {
            return false;
        }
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
                Some([byte, rest @ ..]) if class.has(*byte) => text = rest,
                _ => return false,
            }
        }
        text == self.tail
    }

    /// Returns the offset of the leftmost match.
    fn find(&self, text: &[u8]) -> Option<usize> {
        if self.wildcards.is_empty() {
            return memmem::find(text, &self.tail);
        }
        text.windows(self.len).position(|window| self.matches(window))
    }
}

/// Takes the next part from the front of `rest`.
fn next_part(rest: &mut &[u8]) -> Option<GlobPart> {
    Some(match take(rest)? {
        b'*' => GlobPart::Star,
        b'?' => GlobPart::Class(ByteSet([u64::MAX; 4])),
        b'[' => GlobPart::Class(class(rest)),
        // At the end of a pattern, a backslash stands for itself.
        b'\\' => GlobPart::Byte(take(rest).unwrap_or(b'\\')),
        byte => GlobPart::Byte(byte),
    })
}

/// Takes a class up to and including its `]`, or to the end of the pattern if it has none.
fn class(rest: &mut &[u8]) -> ByteSet {
    let mut bytes = ByteSet::default();
    let negated = rest.first() == Some(&b'^');
    if negated {
        take(rest);
    }
    while let Some(byte) = take(rest) {
        match byte {
            b']' => break,
            b'\\' if !rest.is_empty() => take(rest).into_iter().for_each(|byte| bytes.add(byte, byte)),
            from if rest.len() >= 2 && rest[0] == b'-' => {
                bytes.add(from, rest[1]);
                *rest = &rest[2..];
            }
            byte => bytes.add(byte, byte),
        }
    }
    if negated {
        bytes.0.iter_mut().for_each(|word| *word = !*word);
    }
    bytes
}

fn take(rest: &mut &[u8]) -> Option<u8> {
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

    fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::limits::KEY_BYTES_MAX;

    use super::*;

    fn matches(pattern: &str, key: &str) -> bool {
        Glob::new(pattern.as_bytes()).matches(key.as_bytes())
    }

    /// The expected answers are those of Redis 7.0.15 to `KEYS`.
    #[test]
    fn patterns_match_as_in_redis() {
        let mut lines =
            include_str!("tests/transcripts/patterns.txt").lines().filter(|line| !line.starts_with('#'));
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
    fn many_stars_take_no_time() {
        let key = "a".repeat(KEY_BYTES_MAX);
        let pattern = "a*".repeat(KEY_BYTES_MAX / 2);
        assert!(matches(&pattern, &key));
        assert!(!matches(&format!("{pattern}b"), &key));
    }

    #[test]
    fn patterns_longer_than_a_key_match() {
        let long = "a".repeat(1 << 18);
        for pattern in [long.clone(), format!("{long}*"), format!("*{long}"), format!("*{long}*")] {
            assert!(matches(&pattern, &long) && !matches(&pattern, &long[1..]));
        }
        assert!(matches(&format!("?{long}*[b]"), &format!("x{long}b")));
        // A search that restarts at each offset would take 2^36 steps here.
        assert!(!matches(&format!("*{long}b*"), &long.repeat(2)));
    }

    #[test]
    fn limits_reject_only_patterns_that_match_no_key() {
        let searched = |len| format!("*{}*", "?".repeat(len));
        assert!(matches(&searched(KEY_BYTES_MAX), &"a".repeat(KEY_BYTES_MAX)));
        assert!(matches(&("*?".repeat(KEY_BYTES_MAX) + "*"), &"a".repeat(KEY_BYTES_MAX)));
        assert!(Glob::checked(searched(GLOB_SEARCHED_BYTES_MAX + 1).as_bytes()).is_err());
        assert!(Glob::checked("?".repeat(GLOB_WILDCARDS_MAX + 1).as_bytes()).is_err());
    }

    /// Matches by the definition, without any optimization.
    fn slow(parts: &[GlobPart], key: &[u8]) -> bool {
        match (parts.split_first(), key.split_first()) {
            (None, _) => key.is_empty(),
            (Some((GlobPart::Star, rest)), None) => slow(rest, key),
            (Some((GlobPart::Star, rest)), Some((_, behind))) => slow(rest, key) || slow(parts, behind),
            (Some((GlobPart::Byte(own), rest)), Some((byte, behind))) => own == byte && slow(rest, behind),
            (Some((GlobPart::Class(class), rest)), Some((byte, behind))) => {
                class.has(*byte) && slow(rest, behind)
            }
            (Some(_), None) => false,
        }
    }

    proptest::proptest! {
        #[test]
        fn matching_agrees_with_the_definition(pattern in "[ab*?\\[\\]^\\\\-]{0,10}", key in "[ab\\-^]{0,10}") {
            let glob = Glob::new(pattern.as_bytes());
            let mut rest = pattern.as_bytes();
            let parts: Vec<_> = std::iter::from_fn(|| next_part(&mut rest)).collect();
            proptest::prop_assert_eq!(glob.matches(key.as_bytes()), slow(&parts, key.as_bytes()));
        }

        #[test]
        fn no_pattern_panics(pattern: Vec<u8>, key: Vec<u8>) {
            Glob::new(&pattern).matches(&key);
        }
    }
}
