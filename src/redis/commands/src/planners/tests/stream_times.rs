//! Tests that the stream commands use the leader's wall clock, whatever the clock of the node that plans
//! them.

use super::WALL_MS;
use super::fake_server::Server;
use crate::protocol::Value;

const SKEWS_MS: [i64; 2] = [30_000, -30_000];

/// Returns a server whose stream `s` has one entry, which was delivered to `first` a second ago. The entry
/// was added and delivered through a node whose clock is `skew_ms` ahead.
fn with_pending_entry(skew_ms: i64) -> Server {
    let mut server = Server::new();
    server.skew_ms = skew_ms;
    server.call("XGROUP CREATE s g $ MKSTREAM");
    server.call("XADD s * f v");
    server.call("XREADGROUP GROUP g first STREAMS s >");
    server.advance_ms(1_000);
    server
}

#[test]
fn follower_whose_clock_is_ahead_does_not_claim_a_fresh_entry() {
    let mut server = with_pending_entry(0);
    server.skew_ms = 30_000;
    let claim = format!("XCLAIM s g second 20000 {WALL_MS}-0 JUSTID");
    let id = Value::Bulk(format!("{WALL_MS}-0").into());

    let Value::Array(reply) = server.call("XAUTOCLAIM s g second 20000 0 JUSTID") else { panic!("no array") };
    assert_eq!(reply[1], Value::Array(Vec::new()));
    assert_eq!(server.call(&claim), Value::Array(Vec::new()));

    server.advance_ms(19_000);
    assert_eq!(server.call(&claim), Value::Array(vec![id]));
}

#[test]
fn replies_do_not_depend_on_the_clock_of_the_receiving_node() {
    let lines = [
        "XADD s * f v",
        "XPENDING s g - + 10",
        "XPENDING s g IDLE 500 - + 10",
        "XPENDING s g IDLE 20000 - + 10",
        "XGROUP CREATECONSUMER s g idle",
        "XINFO CONSUMERS s g",
        "XREADGROUP GROUP g first STREAMS s 0",
        "XAUTOCLAIM s g second 500 0",
        "XINFO STREAM s FULL",
    ];
    let run = |mut server: Server| {
        lines.map(|line| {
            server.advance_ms(1_000);
            server.call(line)
        })
    };

    let expected = run(with_pending_entry(0));
    assert!(!expected.iter().any(|reply| matches!(reply, Value::Error(_))), "{expected:?}");
    for skew_ms in SKEWS_MS {
        assert_eq!(run(with_pending_entry(skew_ms)), expected, "skew of {skew_ms} ms");
    }
}
