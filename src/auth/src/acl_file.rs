//! The format of Redis's ACL files: one line `user NAME RULE…` for each user.

use quorate_primitives::time::UnixTime;

use crate::password::Digest;
use crate::rule_error::RuleError;
use crate::selector::RuleContext;
use crate::user::{DEFAULT_USER, User};

/// The reason why a text is not an ACL file. Lines count from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AclFileError {
    /// A line does not define a user.
    #[error("line {0} should start with the keyword `user`, followed by the username")]
    NoUser(usize),
    /// A user is defined twice.
    #[error("Duplicate user '{1}' found on line {0}; define it once")]
    Duplicate(usize, String),
    /// A name or a rule is invalid.
    #[error("line {0}: {1}")]
    Rule(usize, RuleError),
}

/// Parses an ACL file and adds its users to `users`. `random` supplies their ids.
///
/// # Errors
/// The first invalid line.
pub fn parse(
    text: &[u8],
    users: &mut Vec<User>,
    random: fn() -> u64,
    now_ms: UnixTime,
    context: RuleContext<'_>,
) -> Result<(), AclFileError> {
    for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
        let words: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
        let (name, rules) = match &words[..] {
            [] | [[b'#', ..], ..] => continue,
            [b"user", name, rules @ ..] => (name, rules),
            _ => return Err(AclFileError::NoUser(index + 1)),
        };
        let invalid = |error| AclFileError::Rule(index + 1, error);
        let mut user = User::new(name, random(), now_ms, context).map_err(invalid)?;
        if users.iter().any(|earlier| earlier.name() == user.name()) {
            return Err(AclFileError::Duplicate(index + 1, user.name().to_owned()));
        }
        user.apply(rules, context).map_err(invalid)?;
        users.push(user);
    }
    Ok(())
}

/// Gives the user `default` the password of the setting `requirepass`, unless `users` already gives it
/// passwords of its own.
///
/// Redis differs: it ignores `requirepass` if there is an ACL file, which can leave a server open although
/// its operator set a password.
pub fn require_password(users: &mut Vec<User>, password: &[u8]) {
    if !users.iter().any(|user| user.name() == DEFAULT_USER) {
        users.push(User::redis_default());
    }
    for user in users {
        if user.name() == DEFAULT_USER && user.accepts_any_password() {
            user.add_password(Digest::of(password));
        }
    }
}

/// Returns the ACL file of these users, including the hashes of their passwords.
pub fn format<'a>(users: impl Iterator<Item = &'a User>) -> String {
    users.map(|user| user.describe(true) + "\n").collect()
}
