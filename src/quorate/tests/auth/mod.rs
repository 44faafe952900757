//! Authentication and authorisation over HTTP and RESP, and the token lifecycle in a cluster.

mod acl;
mod audit;
mod commands;
mod dead_bindings;
mod diagnostics;
mod disabled_users;
mod endpoints;
mod http;
mod isolation;
mod lifecycle;
mod log_redaction;
mod lost_credentials;
mod peer_port;
mod redis;

use std::io::Write;

/// Prints a test's summary to stderr, bypassing output capture.
fn report(text: &str) {
    // A closed stderr must not fail the test.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Returns the secret of `qrt_<id>_<secret>`. It is base64url, so it may contain `_`.
fn secret_of(token: &str) -> &str {
    let secret = token.splitn(3, '_').nth(2).expect(token);
    assert_eq!(secret.len(), 43, "32 bytes: {token}");
    secret
}

/// Returns whether the server has closed the connection of a deleted user, or refuses the command while it is
/// about to.
async fn is_refused(redis: &mut crate::support::Redis, command: &str) -> bool {
    redis.send(&crate::support::request(command)).await;
    redis.try_read_reply().await.is_none_or(|reply| reply.starts_with("-NOAUTH "))
}
