//! The error for a setting that cannot be used.

use super::units::ParseError;

/// An invalid setting of a node or a namespace. The message is written for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
}

impl ConfigError {
    /// Creates an error. The message should name the offending value and what was expected.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into() }
    }
}

impl From<ParseError> for ConfigError {
    fn from(error: ParseError) -> Self {
        Self::new(error.to_string())
    }
}

/// The message becomes the detail of an API error or of a failed command.
impl From<ConfigError> for String {
    fn from(error: ConfigError) -> Self {
        error.message
    }
}
