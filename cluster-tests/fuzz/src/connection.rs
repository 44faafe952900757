//! Fuzz target for a whole connection (parse, plan, execute, reply), without the socket and the cluster.

use bytes::BytesMut;
use quorate_commands::protocol::encode;
use quorate_commands::protocol::encode::RespVersion;
use quorate_commands::protocol::parse::{Limits, Parser};
use quorate_test_resp::Value;

use crate::mock_server::{Server, VALUE_BYTES_MAX};

/// Maximum number of commands executed per input.
const COMMANDS_MAX: usize = 64;

/// Serves a connection that received `bytes`, and checks that each command gets exactly one well-formed
/// reply in both protocol versions.
///
/// # Panics
/// If a property is violated.
pub fn check(bytes: &[u8]) {
    let mut parser = Parser::new(Limits::for_values(VALUE_BYTES_MAX));
    let mut server = Server::new();
    let mut input = BytesMut::from(bytes);
    for _ in 0..COMMANDS_MAX {
        let Ok(Some(frame)) = parser.next(&mut input) else { return };
        let reply = server.call(&frame);
        for protocol in [RespVersion::Resp2, RespVersion::Resp3] {
            let mut out = BytesMut::new();
            encode::put(&mut out, &reply, protocol);
            let is_one_reply = match Value::read(&out) {
                Ok(Some((Value::Push(_), _)) | None) | Err(_) => false,
                Ok(Some((_, used))) => used == out.len(),
            };
            assert!(is_one_reply, "{frame:?} got the reply {}", out.escape_ascii());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutate::{Mutator, run};

    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn mutated_connections_satisfy_all_properties() {
        run(10_000, Mutator::connection, check);
    }

    /// Most mutated commands must be valid, or fuzzing would exercise little beyond argument parsing.
    #[test]
    fn mutated_commands_both_succeed_and_fail() {
        let mut server = Server::new();
        let mut replies = 0;
        let mut errors = 0;
        for number in 0..200 {
            let mut parser = Parser::new(Limits::for_values(VALUE_BYTES_MAX));
            let mut input = BytesMut::from(&Mutator::of(number).connection()[..]);
            while let Ok(Some(frame)) = parser.next(&mut input) {
                match server.call(&frame) {
                    quorate_commands::protocol::Value::Error(_) => errors += 1,
                    _ => replies += 1,
                }
            }
        }
        assert!(replies > 500 && errors > 100, "{replies} successful replies, {errors} errors");
    }
}
