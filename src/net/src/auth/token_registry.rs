//! The token registry: all tokens of a cluster, as stored in the meta group.

use serde::{Deserialize, Serialize};

use super::Token;
use crate::limits::TOKENS_MAX;

/// All tokens, in creation order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRegistry {
    tokens: Vec<Token>,
}

/// The reason why a token cannot be added.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenRegistryError {
    /// Another token has the same name.
    #[error("a token named `{0}` already exists; delete it or choose another name")]
    NameTaken(String),
    /// Another token has the same random id. A retry generates a new id.
    #[error("the generated token id is already in use; try again")]
    IdTaken,
    /// The token limit has been reached.
    #[error("the limit of {TOKENS_MAX} tokens has been reached; delete unused tokens")]
    Full,
}

impl TokenRegistry {
    /// Returns all tokens.
    pub fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// Adds a token.
    pub fn add(&mut self, token: Token) -> Result<(), TokenRegistryError> {
        if self.tokens.iter().any(|known| known.name == token.name) {
            return Err(TokenRegistryError::NameTaken(token.name));
        }
        if self.tokens.iter().any(|known| known.id == token.id) {
            return Err(TokenRegistryError::IdTaken);
        }
        if self.tokens.len() >= TOKENS_MAX {
            return Err(TokenRegistryError::Full);
        }
        self.tokens.push(token);
        Ok(())
    }

    /// Removes a token. Returns whether it was there.
    pub fn remove(&mut self, id: &str) -> bool {
        let before = self.tokens.len();
        self.tokens.retain(|token| token.id != id);
        self.tokens.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::NewToken;

    fn token(number: u64) -> Token {
        let name = format!("t{number}");
        let (allow, expires_ms, operations_per_second) = Default::default();
        let new = NewToken { user: name.clone(), name, allow, expires_ms, operations_per_second };
        new.issue(number, &[0; 32], 0).0
    }

    #[test]
    fn names_and_ids_are_unique_and_count_is_limited() {
        let mut registry = TokenRegistry::default();
        (0..TOKENS_MAX as u64).for_each(|number| registry.add(token(number)).unwrap());
        assert_eq!(registry.add(token(5)), Err(TokenRegistryError::NameTaken("t5".into())));
        assert_eq!(registry.add(Token { name: "new".into(), ..token(5) }), Err(TokenRegistryError::IdTaken));
        assert_eq!(registry.add(token(5000)), Err(TokenRegistryError::Full));
        assert!(registry.remove(&token(5).id));
        assert!(!registry.remove(&token(5).id), "already removed");
        assert_eq!(registry.add(token(5000)), Ok(()));
    }
}
