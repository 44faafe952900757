//! The commands that the audit log covers, and the arguments that it may show.

use quorate_commands::planners::spec::Spec;

/// The names that make up the object of a command's line. No other argument is logged.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Names {
    None,
    /// The selected database.
    Database,
    /// The first argument is a user.
    User,
    /// Every argument is a user.
    Users,
    /// The arguments are pairs of a setting and its value.
    Settings,
    /// The arguments are an address, or pairs of a filter and its value.
    Clients,
    /// The first argument is a library of the selected database.
    Library,
    /// The last argument is the text of a library, whose first line has its name.
    LibraryText,
}

/// The audited commands and subcommands. A test requires every other one to be listed as not audited.
/// `CACHE.INVALIDATE` is audited only with the empty prefix.
pub(crate) const AUDITED: &[(&str, Names)] = &[
    ("acl|deluser", Names::Users),
    ("acl|load", Names::None),
    ("acl|save", Names::None),
    ("acl|setuser", Names::User),
    ("bgsave", Names::None),
    ("cache.invalidate", Names::Database),
    ("client|kill", Names::Clients),
    ("config|set", Names::Settings),
    ("debug", Names::None),
    ("flushall", Names::None),
    ("flushdb", Names::Database),
    ("function|delete", Names::Library),
    ("function|flush", Names::Database),
    ("function|load", Names::LibraryText),
    ("function|restore", Names::Database),
    ("monitor", Names::None),
    ("save", Names::None),
    ("script|flush", Names::None),
    ("shutdown", Names::None),
];

/// Returns whether a command or one of its subcommands is audited.
pub(super) fn may_be_audited(spec: &Spec) -> bool {
    AUDITED.iter().any(|(name, _)| name.split('|').next() == Some(spec.name))
}
