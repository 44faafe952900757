//! Inline commands: splits a line into words, as Redis's `sdssplitargs` does.

use bytes::Bytes;

use super::Frame;

/// Returns the words of `line`. Within double quotes, a backslash begins an escape (`\n`, `\x41`). Within
/// single quotes, `\'` stands for a quote. Returns `None` if a quote is not closed, or if no space follows a
/// closing quote.
pub(super) fn split(line: &[u8]) -> Option<Frame> {
    let mut words = Frame::new();
    let mut rest = without_spaces(line);
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(word);
        rest = without_spaces(after);
    }
    Some(words)
}

/// Returns whether C's `isspace` accepts the byte, or whether it ends a C string.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c | 0)
}

fn without_spaces(line: &[u8]) -> &[u8] {
    &line[line.iter().take_while(|byte| is_space(**byte)).count()..]
}

/// Returns the first word and the rest of the line. A closing quote ends the word.
fn word(mut rest: &[u8]) -> Option<(Bytes, &[u8])> {
    let mut word = Vec::new();
    loop {
        let quoted = match rest {
            [] => break,
            [byte, ..] if is_space(*byte) => break,
            [b'"', quoted @ ..] => double(quoted, &mut word),
            [b'\'', quoted @ ..] => single(quoted, &mut word),
            [byte, after @ ..] => {
                word.push(*byte);
                rest = after;
                continue;
            }
        };
        rest = quoted?;
        break;
    }
    Some((word.into(), rest))
}

/// Adds the text between double quotes to `word`. `rest` begins after the opening quote. Returns what follows
/// the closing quote.
fn double<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\\', b'x', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex(*high) << 4 | hex(*low), after)
            }
            [b'\\', escaped, after @ ..] => (unescaped(*escaped), after),
            [b'"', after @ ..] => return ends_word(after).then_some(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

/// Does the same as `double` for single quotes.
fn single<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [b'\'', after @ ..] => return ends_word(after).then_some(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

/// Returns whether a closing quote may stand before `rest`.
fn ends_word(rest: &[u8]) -> bool {
    rest.first().is_none_or(|byte| is_space(*byte))
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit.wrapping_sub(b'A').wrapping_add(10),
    }
}

fn unescaped(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_words(line: &[u8], expected: &[&[u8]]) {
        let words = split(line).expect("its quotes are closed");
        assert_eq!(words, expected, "{}", line.escape_ascii());
    }

    #[test]
    fn words_are_split_and_unquoted_as_redis_does() {
        assert_words(b"", &[]);
        assert_words(b"  \t ", &[]);
        assert_words(b" SET  a b ", &[b"SET", b"a", b"b"]);
        assert_words(b"SET a \"b c\"", &[b"SET", b"a", b"b c"]);
        assert_words(br#"SET a "\x41\n\"\q\\" 'it\'s "' "#, &[b"SET", b"a", b"A\n\"q\\", b"it's \""]);
        assert_words(br#"a"b c" "" '\n'"#, &[b"ab c", b"", b"\\n"]);
        assert_words(br#""\xZZ\x4""#, &[b"xZZx4"]);
    }

    #[test]
    fn quotes_that_do_not_close_or_do_not_end_a_word_are_refused() {
        for line in [&br#"SET "a"#[..], b"SET 'a", br#"SET "a"b"#, b"SET 'a'b", br#"SET "a\"#, br#""a\""#] {
            assert_eq!(split(line), None, "{}", line.escape_ascii());
        }
    }
}
