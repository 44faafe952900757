//! Tokens: who may call what, over both protocols, and what becomes of tokens in a cluster.

mod commands;
mod endpoints;
mod http;
mod isolation;
mod lifecycle;
mod logs;
mod redis;

use std::io::Write;

/// Tells how much a test tried, whether it is captured or not.
fn tell(text: &str) {
    // A closed stderr is no reason to fail.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// The secret in `qrt_<id>_<secret>`, which is base64url and may have `_` itself.
fn secret_of(token: &str) -> &str {
    let secret = token.splitn(3, '_').nth(2).expect(token);
    assert_eq!(secret.len(), 43, "32 bytes: {token}");
    secret
}
