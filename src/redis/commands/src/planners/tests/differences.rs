//! Tests of replies that differ from Redis or depend on time.

use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_state::command::Content;

use super::WALL_MS;
use super::cli_format::format_reply;
use super::fake_server::Server;

/// Runs command lines and checks their replies.
fn assert_replies(server: &mut Server, exchanges: &[(&str, &str)]) {
    for (line, expected) in exchanges {
        assert_eq!(format_reply(&server.call(line)).trim_end(), *expected, "{line}");
    }
}

#[test]
fn ttl_reports_remaining_time() {
    let mut server = Server::new();

    // `TTL` rounds to the nearest second, so it falls from 11 to 10 when less than 10.5 s remain.
    assert_replies(
        &mut server,
        &[("SET k v PX 10500", "OK"), ("TTL k", "(integer) 11"), ("PTTL k", "(integer) 10500")],
    );
    server.advance_ms(1);
    assert_replies(&mut server, &[("TTL k", "(integer) 10"), ("PTTL k", "(integer) 10499")]);
    server.advance_ms(10_498);
    assert_replies(&mut server, &[("TTL k", "(integer) 0"), ("PTTL k", "(integer) 1"), ("GET k", "\"v\"")]);
    server.advance_ms(1);
    assert_replies(
        &mut server,
        &[("TTL k", "(integer) -2"), ("GET k", "(nil)"), ("EXISTS k", "(integer) 0")],
    );
}

#[test]
fn absolute_expiry_uses_wall_clock() {
    let mut server = Server::new();
    let at_ms = WALL_MS + 5000;
    assert_replies(
        &mut server,
        &[
            (&format!("SET k v PXAT {at_ms}"), "OK"),
            ("PTTL k", "(integer) 5000"),
            ("PEXPIRETIME k", &format!("(integer) {at_ms}")),
            ("EXPIRETIME k", &format!("(integer) {}", at_ms / 1000)),
            (&format!("PEXPIREAT k {}", at_ms + 500), "(integer) 1"),
            ("PTTL k", "(integer) 5500"),
            ("EXPIRETIME k", &format!("(integer) {}", at_ms / 1000 + 1)),
            (&format!("PEXPIREAT k {WALL_MS}"), "(integer) 1"),
            ("EXISTS k", "(integer) 0"),
        ],
    );
}

#[test]
fn distant_expiry_time_is_clamped() {
    let mut server = Server::new();
    assert_replies(
        &mut server,
        &[
            ("SET k v", "OK"),
            ("PEXPIREAT k 9223372036854770000", "(integer) 1"),
            ("GET k", "\"v\""),
            ("SET k v PX 9000000000000000000", "OK"),
        ],
    );

    // A thousand years.
    server.advance_ms(1000 * 365 * 24 * 3600 * 1000);
    assert_replies(&mut server, &[("GET k", "\"v\"")]);
}

#[test]
fn redis_writes_octets_and_reads_json_as_text() {
    let mut server = Server::new();
    server.call("SET k 5");
    assert_eq!(server.content("k"), Some(Content::Octets));
    server.put_json("j", "5");
    assert_replies(&mut server, &[("GET j", "\"5\""), ("INCR j", "(integer) 6")]);
    assert_eq!(server.content("j"), Some(Content::Json));
    assert_replies(&mut server, &[("APPEND j 0", "(integer) 2"), ("INCR j", "(integer) 61")]);
    assert_eq!(server.content("j"), Some(Content::Octets));
}

#[test]
fn key_length_is_limited() {
    let mut server = Server::new();
    let longest = "k".repeat(KEY_BYTES_MAX);
    let longer = "k".repeat(KEY_BYTES_MAX + 1);
    assert_replies(
        &mut server,
        &[
            (&format!("SET {longest} v"), "OK"),
            (
                &format!("SET {longer} v"),
                "(error) ERR key of 65537 bytes exceeds the limit of 65536 bytes; use a shorter key",
            ),
            ("SET \"\" e", "OK"),
            (&format!("GET {longer}"), "(nil)"),
            (&format!("TTL {longer}"), "(integer) -2"),
            (&format!("HLEN {longer}"), "(integer) 0"),
            (&format!("MGET {longest} {longer} \"\""), "1) \"v\"\n2) (nil)\n3) \"e\""),
            (&format!("EXISTS {longer} \"\""), "(integer) 1"),
            (&format!("DEL {longer}"), "(integer) 0"),
            (&format!("DEL {longest} {longer} \"\""), "(integer) 2"),
        ],
    );
}

#[test]
fn object_checks_its_arguments_and_has_its_own_help() {
    let mut server = Server::new();
    assert_replies(
        &mut server,
        &[("OBJECT IDLETIME", "(error) ERR wrong number of arguments for 'object|idletime' command")],
    );
    assert!(format_reply(&server.call("OBJECT HELP")).starts_with("1) OBJECT <subcommand>"));
}

#[test]
fn oversized_lcs_is_rejected() {
    let mut server = Server::new();

    // The table would have 2049 × 2050 cells, just above the limit of 2048 × 2048.
    let value = "x".repeat(2048);
    server.call(&format!("MSET a {value} b {value}x"));
    let error = "(error) ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len: the product \
                 of the lengths, each plus 1, has a fixed limit of 4194304; compare shorter strings";
    assert_replies(&mut server, &[("LCS a b LEN", error)]);
}

#[test]
fn hexadecimal_floats_are_rejected() {
    let mut server = Server::new();
    assert_replies(&mut server, &[("INCRBYFLOAT f 0x10", "(error) ERR value is not a valid float")]);
}
