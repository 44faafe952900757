//! The hashes of passwords, and the generated passwords of tokens.
//!
//! The hash is an unsalted SHA-256, because that is what the rule `#hash` in Redis's ACL files contains.
//! Such a hash protects a long random password, but a weak password can be found from it by brute force.
//!
//! The text of a token is `qrt_<id>_<secret>`. The id has 16 hexadecimal digits and identifies the user, so
//! that the token alone authenticates. The secret has 32 random bytes in base64url.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use quorate_config::Secret;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq;

use crate::limits::TOKEN_SECRET_BYTES;

/// The start of every token. It lets scanners for leaked secrets recognize tokens.
pub(crate) const TOKEN_PREFIX: &str = "qrt_";

/// Returns the text of a token for the user with this id. `secret` must be random.
pub fn new_token(id: u64, secret: &[u8; TOKEN_SECRET_BYTES]) -> Secret {
    Secret::new(format!("{TOKEN_PREFIX}{id:016x}_{}", BASE64_URL.encode(secret)))
}

/// Returns the user id in a token, or `None` if `password` does not have the form of a token.
pub(crate) fn token_id(password: &[u8]) -> Option<u64> {
    let (id, secret) = std::str::from_utf8(password).ok()?.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
    let is_secret = BASE64_URL.decode(secret).is_ok_and(|secret| secret.len() == TOKEN_SECRET_BYTES);
    u64::from_str_radix(id, 16).ok().filter(|_| is_secret)
}

/// The SHA-256 of a password (FIPS 180-4). A comparison takes the same time wherever two hashes differ.
#[derive(Clone, Copy)]
pub struct Digest([u8; 32]);

impl Digest {
    /// Returns the hash of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// Parses 64 hexadecimal digits in lower case.
    pub(crate) fn from_hex(text: &[u8]) -> Option<Self> {
        let digit = |byte: u8| b"0123456789abcdef".iter().position(|known| *known == byte).map(|at| at as u8);
        let mut bytes = [0; 32];
        if text.len() != 2 * bytes.len() {
            return None;
        }
        for (byte, pair) in bytes.iter_mut().zip(text.chunks(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(Self(bytes))
    }

    /// Returns the hash as 64 hexadecimal digits.
    pub fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl PartialEq for Digest {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for Digest {}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Digest(hidden)")
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.to_hex())
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let digest = Self::from_hex(String::deserialize(from)?.as_bytes());
        digest.ok_or_else(|| de::Error::custom("expected a hash of 64 hexadecimal digits"))
    }
}
