//! Parser tests with valid requests, malformed requests, and arbitrary bytes split at arbitrary points.

use proptest::prelude::*;

use super::*;

/// Small limits, to which the sizes in the tests refer. A command above `arguments`, `bulk_bytes` or
/// `command_bytes` is discarded. One above `line_bytes` or an `announced_` limit ends the connection.
const LIMITS: Limits = Limits {
    arguments: 100,
    bulk_bytes: 10_000,
    line_bytes: 200,
    command_bytes: 20_000,
    announced_arguments: 200,
    announced_bulk_bytes: 50_000,
};

/// Feeds `pieces` to a parser. Returns the commands and the fatal error, if any. An oversized command appears
/// as its error text.
fn parse(pieces: &[&[u8]]) -> (Vec<Frame>, Option<ProtocolError>) {
    let mut parser = Parser::new(LIMITS);
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            match parser.next(&mut buffer) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) if !error.ends_connection() => frames.push(vec![error.to_string().into()]),
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

#[track_caller]
fn assert_error(bytes: &[u8], text: &str) {
    let (_, error) = parse(&[bytes]);
    let error = error.map(|error| error.to_string());
    assert_eq!(
        error.as_deref(),
        Some(format!("Protocol error: {text}").as_str()),
        "{}",
        bytes.escape_ascii()
    );
}

#[test]
fn multibulk_and_inline_requests_parse_in_order() {
    let bytes = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING\r\n\r\n*0\r\n*-1\r\n*1\r\n$0\r\n\r\nSET b 'c d'\n";
    let expected: [&[&[u8]]; 4] = [&[b"GET", b"a"], &[b"PING"], &[b""], &[b"SET", b"b", b"c d"]];
    let (frames, error) = parse(&[bytes]);
    assert_eq!((frames.len(), error), (expected.len(), None));
    for (frame, expected) in frames.iter().zip(expected) {
        assert_eq!(frame, expected);
    }
}

#[test]
fn malformed_requests_return_redis_errors() {
    assert_error(b"*3000000000\r\n", "invalid multibulk length");
    assert_error(b"*201\r\n", "invalid multibulk length");
    assert_error(b"*x\r\n", "invalid multibulk length");
    assert_error(b"*\r\n", "invalid multibulk length");
    assert_error(b"*1\r\n$-1\r\n", "invalid bulk length");
    assert_error(b"*1\r\n$50001\r\n", "invalid bulk length");
    assert_error(b"*1\r\n$+1\r\n", "invalid bulk length");
    assert_error(b"*1\r\n$01\r\n", "invalid bulk length");
    assert_error(b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", "expected '$', got 'f'");
    assert_error(&[b"*", &[b'1'; 300][..]].concat(), "too big mbulk count string");
    assert_error(&[b"*1\r\n$", &[b'1'; 300][..]].concat(), "too big bulk count string");
    assert_error(&[b'A'; 300], "too big inline request");
    assert_error(&[&[b'A'; 300][..], b"\r\n"].concat(), "too big inline request");
    assert_error(b"GET \"a\r\n", "unbalanced quotes in request");
}

#[test]
fn tls_handshake_is_rejected() {
    // The start of a TLS ClientHello. The line after it must not run as an inline command.
    assert_error(
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\nFLUSHALL\r\n",
        "this port speaks the Redis protocol",
    );
}

#[test]
fn oversized_command_is_discarded_and_parsing_continues() {
    let large = |len| multibulk(&[b"SET".to_vec(), b"k".to_vec(), vec![b'v'; len]]);
    let many = multibulk(&vec![b"DEL".to_vec(); 101]);
    let heavy = multibulk(&vec![vec![b'v'; 9000]; 3]);
    let bytes = [large(10_000), large(10_001), many, heavy, b"PING\r\n".to_vec()].concat();
    let (frames, error) = parse(&[&bytes]);
    let names: Vec<_> = frames.iter().map(|frame| frame[0].clone()).collect();
    let argument = ProtocolError::LongArgument.to_string();
    let command = ProtocolError::LongCommand.to_string();
    assert_eq!(
        (names, error),
        (vec!["SET".into(), argument.into(), command.clone().into(), command.into(), "PING".into()], None)
    );

    let mut parser = Parser::new(LIMITS);
    let mut buffer = BytesMut::new();
    for piece in large(50_000).chunks(1000) {
        buffer.extend_from_slice(piece);
        let next = parser.next(&mut buffer);
        assert!(matches!(next, Ok(None) | Err(ProtocolError::LongArgument)), "{next:?}");
        assert_eq!(
            (buffer.len(), parser.missing_bytes(&buffer)),
            (0, 0),
            "a discarded command must not be buffered or have capacity reserved"
        );
    }
    assert!(!parser.is_within_command());
}

#[test]
fn commands_before_an_error_are_returned() {
    let (frames, error) = parse(&[b"PING\r\n*1\r\n$4\r\nPING\r\n*1\r\n!"]);
    assert_eq!((frames.len(), error), (2, Some(ProtocolError::NoBulk(b'!'))));
}

#[test]
fn only_small_arguments_of_incomplete_commands_are_copied() {
    let value = vec![b'v'; 9000];
    let bytes = [b"*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000\r\n", &value[..], b"\r\n$1\r\nx\r\n"].concat();

    // Each flag says whether an argument still points into the read buffer. If the last byte arrives late,
    // only the large value does.
    for (received, expected) in [(bytes.len(), [true; 4]), (bytes.len() - 1, [false, false, true, false])] {
        let mut buffer = BytesMut::with_capacity(bytes.len());
        buffer.extend_from_slice(&bytes[..received]);
        let mut parser = Parser::new(LIMITS);
        let read_into = buffer.as_ptr_range();
        let mut frame = parser.next(&mut buffer).unwrap();
        if frame.is_none() {
            buffer.extend_from_slice(&bytes[received..]);
            frame = parser.next(&mut buffer).unwrap();
        }
        let shares =
            frame.unwrap().iter().map(|argument| read_into.contains(&argument.as_ptr())).collect::<Vec<_>>();
        assert_eq!(shares, expected);
    }
}

#[test]
fn partial_command_reports_missing_bytes() {
    let mut parser = Parser::new(LIMITS);
    let mut buffer = BytesMut::from(&b"*1\r\n$9000\r\nabc"[..]);
    assert_eq!(parser.next(&mut buffer), Ok(None));

    // The argument and its line end are needed, and `abc` has arrived.
    assert_eq!((parser.missing_bytes(&buffer), parser.is_within_command()), (9000 + 2 - 3, true));
}

fn bulk(argument: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat()
}

fn multibulk(frame: &[Vec<u8>]) -> Vec<u8> {
    let arguments: Vec<u8> = frame.iter().flat_map(|argument| bulk(argument)).collect();
    [format!("*{}\r\n", frame.len()).as_bytes(), &arguments].concat()
}

/// Generates bytes that mostly resemble RESP.
fn likely_bytes() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..20),
        Just(b"\r\n".to_vec()),
        (0..12i64).prop_map(|count| format!("*{}\r\n", count - 2).into_bytes()),
        (0..700i64).prop_map(|len| format!("${}\r\n", len - 2).into_bytes()),
        proptest::collection::vec(any::<u8>(), 0..600).prop_map(|argument| bulk(&argument)),
        Just(b"\"'\\x".to_vec()),
    ];
    proptest::collection::vec(piece, 0..20).prop_map(|pieces| pieces.concat())
}

fn cut<'a>(bytes: &'a [u8], cuts: &[proptest::sample::Index]) -> Vec<&'a [u8]> {
    let mut at: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
    at.extend([0, bytes.len()]);
    at.sort_unstable();
    at.windows(2).map(|pair| &bytes[pair[0]..pair[1]]).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn commands_round_trip(
        frames in proptest::collection::vec(
            proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..800), 1..8), 0..8),
        cuts in proptest::collection::vec(any::<proptest::sample::Index>(), 0..12),
    ) {
        let bytes: Vec<u8> = frames.iter().flat_map(|frame| multibulk(frame)).collect();
        let (parsed, error) = parse(&cut(&bytes, &cuts));
        prop_assert_eq!(error, None);
        prop_assert_eq!(parsed, frames);
    }

    #[test]
    fn result_is_independent_of_input_splits(
        bytes in likely_bytes(),
        cuts in proptest::collection::vec(any::<proptest::sample::Index>(), 0..12),
    ) {
        let whole = parse(&[&bytes]);
        let single: Vec<&[u8]> = bytes.chunks(1).collect();
        prop_assert_eq!(&parse(&cut(&bytes, &cuts)), &whole);
        prop_assert_eq!(parse(&single), whole);
    }
}

/// Regression test: the limits fall when a client loses its authentication. The search for the end of its
/// line then resumed beyond the new limit, and panicked.
#[test]
fn line_that_exceeds_lowered_limits_is_an_error() {
    for start in [&b"GET "[..], b"*", b"*1\r\n$"] {
        let mut parser = Parser::new(LIMITS);
        let mut buffer = BytesMut::from(start);
        buffer.extend_from_slice(&[b'1'; 100]);
        assert!(matches!(parser.next(&mut buffer), Ok(None)));

        parser.set_limits(Limits { line_bytes: 50, ..LIMITS });
        assert!(parser.next(&mut buffer).is_err_and(|error| error.ends_connection()));
    }
}
