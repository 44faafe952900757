//! The stored form of tokens, and token creation.
//!
//! The text of a token is `qrt_<id>_<secret>`. The id has 16 hexadecimal digits and identifies the token. The
//! secret has 32 random bytes in base64url and proves that the client holds the token. Only the hash of the
//! secret is stored.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use serde::{Deserialize, Serialize};

use super::{Digest, Rule, Secret};
use crate::limits::TOKEN_SECRET_BYTES;

/// The start of every token. It lets scanners for leaked secrets recognize tokens.
const TOKEN_PREFIX: &str = "qrt_";

/// A token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The random id. It is not secret.
    pub id: String,
    /// A unique, human-readable name.
    pub name: String,
    /// The name of the user in the Redis protocol. Several tokens may have the same user.
    pub user: String,
    /// The SHA-256 of the bytes of the secret.
    pub digest: Digest,
    /// The rules: what the token allows.
    pub allow: Vec<Rule>,
    /// The time at which the token was made, in ms since 1970.
    pub created_ms: u64,
    /// The time at which the token expires, in ms since 1970, or `None` if it never does.
    pub expires_ms: Option<u64>,
    /// The rate limit in operations per second, enforced per node, or `None` for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operations_per_second: Option<u64>,
}

/// The properties of a new token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// The name of the token.
    pub name: String,
    /// The name of its user in the Redis protocol.
    pub user: String,
    /// The rules: what the token allows.
    pub allow: Vec<Rule>,
    /// The time at which the token expires, in ms since 1970, or `None` if it never does.
    pub expires_ms: Option<u64>,
    /// The rate limit in operations per second, enforced per node, or `None` for no limit.
    pub operations_per_second: Option<u64>,
}

impl NewToken {
    /// Creates the token and its credential string for the client. `id` and `secret` must be random.
    pub fn issue(self, id: u64, secret: &[u8; TOKEN_SECRET_BYTES], created_ms: u64) -> (Token, Secret) {
        let Self { name, user, allow, expires_ms, operations_per_second } = self;
        let (id, digest) = (format!("{id:016x}"), Digest::of(secret));
        let text = Secret::new(format!("{TOKEN_PREFIX}{id}_{}", BASE64_URL.encode(secret)));
        (Token { id, name, user, digest, allow, created_ms, expires_ms, operations_per_second }, text)
    }
}

pub(super) fn parse(credential: &[u8]) -> Option<(&str, Digest)> {
    let (id, secret) = std::str::from_utf8(credential).ok()?.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
    let secret = BASE64_URL.decode(secret).ok()?;
    (secret.len() == TOKEN_SECRET_BYTES).then(|| (id, Digest::of(&secret)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issued_token_parses_and_secret_is_not_stored() {
        let (allow, expires_ms, operations_per_second) = Default::default();
        let new =
            NewToken { name: "app".into(), user: "app".into(), allow, expires_ms, operations_per_second };
        // These bytes have `_` and `-` in their base64url form.
        let (token, text) = new.issue(0x1f, &[0xff; TOKEN_SECRET_BYTES], 5);
        assert!(text.expose().starts_with("qrt_000000000000001f___"), "{}", text.expose());
        assert_eq!(parse(text.expose().as_bytes()), Some((token.id.as_str(), token.digest)));
        let stored = serde_json::to_string(&token).unwrap();
        let secret = &text.expose()[text.expose().len() - 43..];
        assert!(!stored.contains(secret), "{stored}");
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let long = format!("qrt_1_{}", "A".repeat(44));
        for bad in ["", "qrt_", "qrt_1", "qrt_1_", "qrt_1_AAAA", "QRT_1_x", "root", long.as_str()] {
            assert!(parse(bad.as_bytes()).is_none(), "{bad}");
        }
        assert!(parse(b"qrt_\xff_").is_none());
    }
}
