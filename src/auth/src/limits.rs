//! Limits of users, their rules and authentication.

use std::time::Duration;

/// Maximum number of users of one cluster.
pub const USERS_MAX: usize = 1024;
/// Longest name of a user, in bytes.
pub const USER_NAME_BYTES_MAX: usize = 256;
/// Maximum number of passwords, selectors, patterns, namespaces and command rules of one user, all together.
pub const USER_RULES_MAX: usize = 1024;
/// Longest rule, in bytes, unless it is a password or a selector. It fits a pattern for the longest key.
pub const RULE_BYTES_MAX: usize = 1024 + 256;
/// Number of random bytes in the secret of a token.
pub const TOKEN_SECRET_BYTES: usize = 32;
/// Shortest root token, in bytes. A token of this many hexadecimal digits has 128 bits.
pub const ROOT_TOKEN_BYTES_MIN: usize = 32;
/// Longest token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 512;
/// How long a node that cannot reach the meta group keeps accepting the users it knows. Under any failure, a
/// deleted user or a former password is accepted for at most this long.
pub const USERS_UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
/// How long protected mode reuses its list of the machine's subnets.
pub const OWN_SUBNETS_AGE_MAX: Duration = Duration::from_secs(1);
/// Maximum burst of failed authentication attempts from one address.
pub const AUTH_FAILURES_MAX: u64 = 20;
/// The interval at which the count of an address's failed authentication attempts decreases by one.
pub const AUTH_FAILURE_WINDOW: Duration = Duration::from_secs(1);
/// How long passwords from an address are refused once its count of failures has reached
/// [`AUTH_FAILURES_MAX`].
pub const AUTH_LOCKOUT: Duration = Duration::from_secs(10);
/// Maximum number of addresses whose failed authentication attempts are tracked.
pub const AUTH_ADDRESSES_MAX: usize = 4096;
/// Number of different wrong passwords that are remembered for each address. Repeating a remembered
/// password does not count as another failure.
pub const AUTH_REMEMBERED_MAX: usize = 32;
/// Maximum number of entries of the ACL log, whatever `acllog-max-len` says.
pub const ACL_LOG_ENTRIES_MAX: usize = 10_000;
/// Longest text in an entry of the ACL log, in bytes. Longer ones are cut.
pub const ACL_LOG_TEXT_BYTES_MAX: usize = 512;
/// A denial is added to an equal entry of the ACL log only if that entry is among the latest this many, as
/// in Redis.
pub const ACL_LOG_GROUPED_ENTRIES: usize = 10;
/// A denial is added to an equal entry only if that entry was last updated within this time, as in Redis.
pub const ACL_LOG_GROUPED_WITHIN: Duration = Duration::from_secs(60);
/// Longest name in a line of the audit log, in bytes before escaping. Longer ones are shortened.
pub const AUDIT_NAME_BYTES_MAX: usize = 128;
/// Maximum number of names in the object of one line of the audit log.
pub const AUDIT_NAMES_MAX: usize = 16;
/// Maximum number of lines for refused requests in one [`AUDIT_WINDOW`]. Failed logins have as many again.
pub const AUDIT_REFUSALS_MAX: u64 = 100;
/// The period to which [`AUDIT_REFUSALS_MAX`] applies.
pub const AUDIT_WINDOW: Duration = Duration::from_secs(10);
/// How long the audit log counts omitted lines before it writes their summary.
pub const AUDIT_SUMMARY_DELAY: Duration = Duration::from_secs(1);
/// The interval between the lines of a bulk transfer.
pub const AUDIT_TRANSFER_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of bulk transfers that the audit log remembers. Each chunk of a further one is logged.
pub const AUDIT_TRANSFERS_MAX: usize = 1024;
