//! Tests that invalid commands are rejected with Redis's error texts and change nothing.

use super::cli_format::format_reply;
use super::fake_server::Server;

/// A command line and its error. In these tests a value has at most 1 MiB (1,048,576 bytes or 8,388,608
/// bits), and there are 16 databases.
const INVALID_COMMANDS: &[(&str, &str)] = &[
    ("SET k v EX", "ERR syntax error"),
    ("SET k v EX x", "ERR value is not an integer or out of range"),
    ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
    ("SETEX k 0 v", "ERR invalid expire time in 'setex' command"),
    ("PSETEX k -1 v", "ERR invalid expire time in 'psetex' command"),
    ("EXPIRE k 9223372036854776", "ERR invalid expire time in 'expire' command"),
    ("EXPIRE k 1 NX GT", "ERR NX and XX, GT or LT options at the same time are not compatible"),
    ("EXPIRE k 1 GT LT", "ERR GT and LT options at the same time are not compatible"),
    ("EXPIRE k 1 OOPS", "ERR Unsupported option OOPS"),
    ("DECRBY k -9223372036854775808", "ERR decrement would overflow"),
    ("SETRANGE k -1 x", "ERR offset is out of range"),
    (
        "SETRANGE k 1048576 x",
        "ERR string exceeds maximum allowed size (proto-max-bulk-len): \
         the value would exceed the limit that --value-max sets (at most 67108864 bytes)",
    ),
    ("SETBIT k 8388608 1", "ERR bit offset is not an integer or out of range"),
    ("SETBIT k 0 2", "ERR bit is not an integer or out of range"),
    ("BITPOS k 2", "ERR The bit argument must be 1 or 0."),
    ("COPY a a", "ERR source and destination objects are the same"),
    ("COPY a b DB 16", "ERR DB index is out of range"),
    ("RENAME a b", "ERR no such key"),
    ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
    ("OBJECT NONE k", "ERR unknown subcommand 'NONE'. Try OBJECT HELP."),
    ("SCAN x", "ERR invalid cursor"),
    ("SCAN 18446744073709551616", "ERR invalid cursor"),
    ("SCAN 0 COUNT 0", "ERR syntax error"),
    ("SCAN 0 COUNT x", "ERR value is not an integer or out of range"),
    ("SCAN 0 MATCH", "ERR syntax error"),
    ("SCAN 0 NONE x", "ERR syntax error"),
    ("FLUSHALL NOW", "ERR syntax error"),
    ("FLUSHDB SYNC ASYNC", "ERR syntax error"),
    ("GET", "ERR wrong number of arguments for 'get' command"),
];

#[test]
fn invalid_commands_return_redis_errors() {
    for (line, error) in INVALID_COMMANDS {
        assert_eq!(format_reply(&Server::new().call(line)), format!("(error) {error}\n"), "{line}");
    }
}

#[test]
fn rejected_commands_change_nothing() {
    let mut server = Server::new();
    server.call("SET k 1 EX 100");
    let version = server.version("k");
    for line in
        ["SET k v NX", "SET k v EX 0", "SETRANGE k 1048576 x", "SETBIT k 0 2", "INCRBY k x", "MSETNX k 2 l 3"]
    {
        server.call(line);
        assert_eq!((server.version("k"), server.version("l")), (version, None), "{line}");
    }
}

#[test]
fn oversized_values_are_rejected_by_every_write_command() {
    let mut server = Server::new();
    let prefix = "(error) ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    let too_long = format!(
        "{prefix}: the value would exceed the limit that --value-max sets (at most 67108864 bytes)\n"
    );

    // The limit is `value_bytes_max` of the tests' `CONTEXT`.
    let largest = "x".repeat(1 << 20);
    let oversized = "x".repeat((1 << 20) + 1);
    assert_eq!(format_reply(&server.call(&format!("SET k {largest}"))), "OK\n");
    let with_limit = format!("{prefix}: the limit is 1048576 bytes (--value-max)\n");
    for line in ["SET l", "SETNX l", "GETSET l", "MSET l", "SETEX l 1"] {
        assert_eq!(format_reply(&server.call(&format!("{line} {oversized}"))), with_limit, "{line}");
    }
    for line in ["APPEND l", "APPEND k", "SETRANGE l 0"] {
        assert_eq!(format_reply(&server.call(&format!("{line} {oversized}"))), too_long, "{line}");
    }
    assert_eq!(format_reply(&server.call("APPEND k x")), too_long);
    assert_eq!(server.version("l"), None);
}
