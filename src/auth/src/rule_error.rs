//! The errors of ACL rules. Errors that also exist in Redis use Redis's exact text, because clients and
//! Redis's test suite match it.

use crate::limits::{RULE_BYTES_MAX, USER_NAME_BYTES_MAX, USER_RULES_MAX};

/// The reason why a user cannot be built from its name and rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// One rule is invalid. The text of a password is left out.
    #[error("Error in ACL SETUSER modifier '{0}': {1}")]
    Rule(String, RuleProblem),
    /// A selector is not closed.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Parenthesis(String),
    /// The name could not be written to an ACL file.
    #[error(
        "Usernames can't contain spaces or null characters, and must be 1 to {USER_NAME_BYTES_MAX} bytes of UTF-8"
    )]
    Name,
    /// The user is too large.
    #[error("a user can have at most {USER_RULES_MAX} rules; use wider patterns or categories")]
    TooMany,
}

/// What is wrong with one rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleProblem {
    /// The text is not a rule.
    #[error("Syntax error")]
    Syntax,
    /// The rule is too long.
    #[error("a rule can have at most {RULE_BYTES_MAX} bytes")]
    TooLong,
    /// The selector has too many rules.
    #[error("a selector can have at most {USER_RULES_MAX} rules")]
    LongSelector,
    /// Redis has no such command or category.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// The rule has the form `+command|subcommand|argument`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    /// All keys are allowed already.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. \
         Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    /// All channels are allowed already.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
         effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    /// The user does not have the password that the rule removes.
    #[error("The password you are trying to remove from the user does not exist")]
    UnknownPassword,
    /// The text is not a SHA-256 hash.
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    Hash,
    /// A `db=` rule names a namespace that does not exist.
    #[error("there is no namespace `{0}`")]
    UnknownNamespace(String),
}
