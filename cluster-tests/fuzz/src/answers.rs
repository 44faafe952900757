//! A strict RESP reply parser, like that of a client library.

/// Parses one reply at the start of `bytes`. Returns the remaining bytes, or `None` if the reply is not valid
/// RESP.
pub fn read(bytes: &[u8]) -> Option<&[u8]> {
    let (kind, rest) = bytes.split_first()?;
    let (line, remainder) = line(rest)?;
    match kind {
        b'+' | b'-' | b',' => Some(remainder),
        b'_' => line.is_empty().then_some(remainder),
        b'#' => matches!(line, b"t" | b"f").then_some(remainder),
        b':' => number(line).map(|_| remainder),
        b'$' | b'=' => match number(line)? {
            -1 => Some(remainder),
            len => remainder.split_at_checked(usize::try_from(len).ok()?)?.1.strip_prefix(b"\r\n"),
        },
        b'*' | b'~' if line == b"-1" => Some(remainder),
        b'*' | b'~' => many(remainder, number(line)?),
        b'%' => many(remainder, 2 * number(line)?),
        _ => None,
    }
}

fn many(mut bytes: &[u8], count: i64) -> Option<&[u8]> {
    for _ in 0..u64::try_from(count).ok()? {
        bytes = read(bytes)?;
    }
    Some(bytes)
}

/// Splits off a CRLF-terminated line that contains no other CR or LF.
fn line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| matches!(byte, b'\r' | b'\n'))?;
    Some((&bytes[..end], bytes[end..].strip_prefix(b"\r\n")?))
}

fn number(line: &[u8]) -> Option<i64> {
    std::str::from_utf8(line).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_one_reply_and_rejects_invalid_input() {
        let replies =
            ["+OK\r\n", "-ERR no\r\n", ":-1\r\n", "$-1\r\n", "$2\r\n\r\n\r\n", "*-1\r\n", "_\r\n", "#t\r\n"];
        for reply in
            replies.into_iter().chain(["*2\r\n:1\r\n*0\r\n", "%1\r\n+a\r\n,1.5\r\n", "=5\r\ntxt:a\r\n"])
        {
            assert_eq!(read([reply, ":1\r\n"].concat().as_bytes()), Some(&b":1\r\n"[..]), "{reply}");
            assert_eq!(read(&reply.as_bytes()[..reply.len() - 1]), None, "{reply}");
        }
        for none in [
            "",
            "OK\r\n",
            ":x\r\n",
            "$3\r\nab\r\n",
            "$1\r\nab\r\n",
            "+a\nb\r\n",
            "*-2\r\n",
            "#y\r\n",
            "_x\r\n",
        ] {
            assert_eq!(read(none.as_bytes()), None, "{none}");
        }
    }
}
