//! Inline commands: splits a line into arguments, as Redis's `sdssplitargs` does.

use bytes::Bytes;

use super::Frame;

/// Splits `line` into arguments. Inside double quotes, a backslash starts an escape such as `\t` or `\x41`.
/// Inside single quotes, `\'` is a quote. Returns `None` if a quote is unclosed, or a closing quote is not
/// followed by a space.
pub fn split(line: &[u8]) -> Option<Frame> {
    let mut args = Frame::new();
    let mut rest = skip_spaces(line);
    while !rest.is_empty() {
        let (arg, after) = next_arg(rest)?;
        args.push(arg);
        rest = skip_spaces(after);
    }
    Some(args)
}

/// Returns whether C's `isspace` accepts the byte, or whether it ends a C string.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c | 0)
}

fn skip_spaces(line: &[u8]) -> &[u8] {
    &line[line.iter().take_while(|byte| is_space(**byte)).count()..]
}

/// Returns the first argument and the rest of the line. A closing quote ends the argument.
fn next_arg(mut rest: &[u8]) -> Option<(Bytes, &[u8])> {
    let mut arg = Vec::new();
    loop {
        let quoted = match rest {
            [] => break,
            [byte, ..] if is_space(*byte) => break,
            [b'"', quoted @ ..] => double_quoted(quoted, &mut arg),
            [b'\'', quoted @ ..] => single_quoted(quoted, &mut arg),
            [byte, after @ ..] => {
                arg.push(*byte);
                rest = after;
                continue;
            }
        };
        rest = quoted?;
        break;
    }
    Some((arg.into(), rest))
}

/// Appends double-quoted text to `arg`. `rest` starts after the opening quote. Returns the input after the
/// closing quote.
fn double_quoted<'a>(mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\\', b'x', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex(*high) << 4 | hex(*low), after)
            }
            [b'\\', escaped, after @ ..] => (unescaped(*escaped), after),
            [b'"', after @ ..] => return ends_arg(after).then_some(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        arg.push(byte);
        rest = after;
    }
}

fn single_quoted<'a>(mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [b'\'', after @ ..] => return ends_arg(after).then_some(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        arg.push(byte);
        rest = after;
    }
}

fn ends_arg(rest: &[u8]) -> bool {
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
    fn assert_args(line: &[u8], expected: &[&[u8]]) {
        let args = split(line).expect("quotes should be balanced");
        assert_eq!(args, expected, "{}", line.escape_ascii());
    }

    #[test]
    fn arguments_are_split_and_unquoted_as_in_redis() {
        assert_args(b"", &[]);
        assert_args(b"  \t ", &[]);
        assert_args(b" SET  a b ", &[b"SET", b"a", b"b"]);
        assert_args(b"SET a \"b c\"", &[b"SET", b"a", b"b c"]);
        assert_args(br#"SET a "\x41\n\"\q\\" 'it\'s "' "#, &[b"SET", b"a", b"A\n\"q\\", b"it's \""]);
        assert_args(br#"a"b c" "" '\n'"#, &[b"ab c", b"", b"\\n"]);
        assert_args(br#""\xZZ\x4""#, &[b"xZZx4"]);
    }

    #[test]
    fn unbalanced_quotes_are_rejected() {
        for line in [&br#"SET "a"#[..], b"SET 'a", br#"SET "a"b"#, b"SET 'a'b", br#"SET "a\"#, br#""a\""#] {
            assert_eq!(split(line), None, "{}", line.escape_ascii());
        }
    }
}
