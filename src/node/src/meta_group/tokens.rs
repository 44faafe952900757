//! Access tokens. The token registry is stored in the meta group, and every node's authenticator follows it.
//!
//! Updates reach a node in two ways: from its local meta group replica as soon as they are applied, and from
//! a linearizable read every `TOKENS_CONFIRM_INTERVAL`. Only that read proves to the authenticator that its
//! registry is current.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_net::auth::{
    Authenticator, NewToken, Rule, Secret, Token, TokenRegistry, TokenRegistryError, root_token,
};
use quorate_net::limits::TOKEN_SECRET_BYTES;
use quorate_state::command::{Condition, Content};
use quorate_state::map::Lookup;
use quorate_util::{clock, random};
use tokio::time::sleep;

use crate::errors::{conflict, invalid_value, nothing_written};
use crate::limits::{
    META_CONFLICTS_MAX, TOKEN_NAME_BYTES_MAX, TOKEN_RULES_MAX, TOKENS_BYTES_MAX, TOKENS_CONFIRM_INTERVAL,
    TOKENS_RETRY,
};
use crate::meta_group::store::{MetadataStore, parse, to_json, tokens_key};
use crate::routing::Requests;

/// The properties of a token to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRequest {
    /// The token's name: 1 to `TOKEN_NAME_BYTES_MAX` letters, digits and `-_.@`.
    pub name: String,
    /// The Redis user name, in the same format as the token's name, which is also the default.
    pub user: Option<String>,
    /// Between 1 and `TOKEN_RULES_MAX` permission rules, in the syntax of [`Rule::parse`].
    pub allow: Vec<String>,
    /// How long the token is valid, or `None` if it never expires.
    pub expires_in: Option<Duration>,
    /// The per-node rate limit, or `None` for unlimited.
    pub operations_per_second: Option<u64>,
}

/// Returns an authenticator that knows the root token, or one that admits everyone if `--auth` is off.
pub fn authenticator(config: &Config) -> anyhow::Result<Authenticator> {
    let file = config.root_token_file.as_ref().filter(|_| config.auth);
    let read = |file: &std::path::PathBuf| {
        root_token::read(file).with_context(|| format!("--root-token-file {}", file.display()))
    };
    let root = file.map(read).transpose()?;
    anyhow::ensure!(root.is_some() || !config.auth, "--auth yes needs --root-token-file");
    Ok(Authenticator::new(root.as_ref()))
}

/// Creates, lists and revokes access tokens.
pub struct Tokens {
    requests: Arc<Requests>,
    metadata: Arc<MetadataStore>,
    authenticator: Arc<Authenticator>,
}

impl Tokens {
    pub(crate) fn new(
        requests: Arc<Requests>,
        metadata: Arc<MetadataStore>,
        authenticator: Arc<Authenticator>,
    ) -> Self {
        Self { requests, metadata, authenticator }
    }

    /// Background task that periodically confirms the token registry with a linearizable read.
    pub async fn confirm_tokens(self: Arc<Self>) {
        let mut pause = TOKENS_RETRY;
        loop {
            match self.confirm_tokens_once().await {
                Ok(()) => pause = TOKENS_CONFIRM_INTERVAL,
                Err(error) => tracing::debug!(%error, "failed to read the token registry"),
            }
            sleep(pause).await;
        }
    }

    async fn confirm_tokens_once(&self) -> Result<()> {
        let requested_ms = clock::boot_ms();
        let (registry, version) = self.read_tokens().await?;
        self.authenticator.update(version, &registry);
        self.authenticator.confirm(requested_ms);
        Ok(())
    }

    /// Creates a token. The returned secret cannot be read again later.
    pub async fn create(&self, request: TokenRequest) -> Result<(Token, Secret)> {
        let (token, secret) =
            self.validate(request).await?.issue(random::bits64(), &secret_bytes(), clock::wall_ms());
        let refused = |error: TokenRegistryError| conflict(error.to_string());
        self.change_tokens(|registry| registry.add(token.clone()).map_err(refused)).await?;
        Ok((token, secret))
    }

    /// Revokes a token. This node rejects it immediately. Other nodes reject it within
    /// `TOKENS_CONFIRM_INTERVAL` plus a round trip, or within `TOKENS_UNCONFIRMED_MAX` if partitioned.
    pub async fn delete(&self, id: &str) -> Result<()> {
        let unknown = || Error::not_applied(ErrorKind::UnknownToken, "no token has this id");
        self.change_tokens(|registry| registry.remove(id).then_some(()).ok_or_else(unknown)).await
    }

    /// Updates the token registry by compare-and-set, retrying on conflict, and then tries to refresh the
    /// local copy.
    async fn change_tokens(&self, change: impl Fn(&mut TokenRegistry) -> Result<()>) -> Result<()> {
        for _ in 0..META_CONFLICTS_MAX {
            let read = self.read_tokens().await;
            let (mut registry, version) = read.map_err(nothing_written)?;
            change(&mut registry)?;
            let json = to_json(&registry)?;
            if json.len() > TOKENS_BYTES_MAX {
                return Err(conflict("the token registry is too large; delete some tokens"));
            }
            let condition = if version == 0 { Condition::Absent } else { Condition::Version(version) };
            if self.metadata.write_value(tokens_key(), json, Content::Json, condition).await? {
                if let Err(error) = self.confirm_tokens_once().await {
                    tracing::debug!(%error, "tokens updated, but the local copy could not be refreshed yet");
                }
                return Ok(());
            }
        }
        Err(Error::not_applied(ErrorKind::OperationRunning, "too many concurrent token changes; try again"))
    }

    async fn validate(&self, request: TokenRequest) -> Result<NewToken> {
        let TokenRequest { name, user, allow, expires_in, operations_per_second } = request;
        let user = user.unwrap_or_else(|| name.clone());
        if !is_name(&name) || !is_name(&user) {
            let detail = format!(
                "a token's name and user must be 1 to {TOKEN_NAME_BYTES_MAX} letters, digits or -_.@"
            );
            return Err(invalid_value(detail));
        }
        if !(1..=TOKEN_RULES_MAX).contains(&allow.len()) {
            return Err(invalid_value(format!("a token must have 1 to {TOKEN_RULES_MAX} rules")));
        }
        self.requests.router.require_metadata()?;
        // Rules store database numbers, so a stale name could grant access to another namespace.
        let (metadata, _) = self.metadata.read().await.map_err(nothing_written)?;
        let parse = |text: &String| Rule::parse(text, |name| metadata.namespace(name));
        let allow = allow.iter().map(parse).collect::<Result<_, _>>();
        let allow = allow.map_err(|error| invalid_value(error.to_string()))?;
        let expires_ms = expires_in.map(expiry).transpose()?;
        if operations_per_second == Some(0) {
            return Err(invalid_value("a token's rate limit must be at least 1 operation per second"));
        }
        Ok(NewToken { name, user, allow, expires_ms, operations_per_second })
    }

    /// Returns the current tokens and the version of their entry, or 0 if there is no entry yet.
    async fn read_tokens(&self) -> Result<(TokenRegistry, u64)> {
        let entry = self.metadata.read_entry(tokens_key()).await?;
        entry.map_or_else(|| Ok(Default::default()), |entry| Ok((parse(&entry)?, entry.version)))
    }

    /// Passes the token registry in the local replica of the meta group to the authenticator.
    pub fn learn_tokens(&self, found: Option<Lookup>) {
        let Some(Lookup::Hit(entry)) = found else { return };
        if !self.authenticator.is_enabled() || self.authenticator.has_version(entry.version) {
            return;
        }
        match parse(&entry) {
            Ok(registry) => self.authenticator.update(entry.version, &registry),
            Err(error) => tracing::error!(%error, "failed to parse the token registry"),
        }
    }

    /// Returns every token.
    pub async fn list(&self) -> Result<Vec<Token>> {
        let (registry, _) = self.read_tokens().await.map_err(Error::without_outcome)?;
        Ok(registry.tokens().to_vec())
    }
}

/// Returns the time at which a token that is created now expires, in ms since 1970.
fn expiry(after: Duration) -> Result<u64> {
    let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
    let valid = 1..=quorate_base::limits::TTL_MS_MAX;
    if !valid.contains(&after_ms) {
        return Err(invalid_value("a token's lifetime must be between 1 ms and 100 years"));
    }
    Ok(clock::wall_ms() + after_ms)
}

/// Returns cryptographically secure random bytes: `rand`'s default generator is ChaCha, seeded by the OS.
fn secret_bytes() -> [u8; TOKEN_SECRET_BYTES] {
    let mut bytes = [0; TOKEN_SECRET_BYTES];
    bytes.chunks_mut(8).for_each(|chunk| chunk.copy_from_slice(&random::bits64().to_be_bytes()));
    bytes
}

fn is_name(text: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    (1..=TOKEN_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_names_are_validated() {
        for good in ["app", "a.b-c_d@e", &"x".repeat(TOKEN_NAME_BYTES_MAX)] {
            assert!(is_name(good), "{good}");
        }
        for bad in ["", "a b", "ä", "a\n", "a:b", &"x".repeat(TOKEN_NAME_BYTES_MAX + 1)] {
            assert!(!is_name(bad), "{bad}");
        }
    }

    #[test]
    fn secrets_differ() {
        assert_ne!(secret_bytes(), secret_bytes());
    }

    #[test]
    fn authentication_requires_a_root_token() {
        assert!(!authenticator(&Config::default()).unwrap().is_enabled());
        let without = Config { auth: true, ..Config::default() };
        assert!(authenticator(&without).is_err());
        let missing = Config { root_token_file: Some("/nonexistent".into()), ..without };
        assert!(authenticator(&missing).is_err());
        assert!(
            !authenticator(&Config { auth: false, ..missing }).unwrap().is_enabled(),
            "a token file alone does not enable authentication"
        );
    }
}
