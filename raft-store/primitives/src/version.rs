//! The version of what nodes exchange. `docs/design/formats.md` has the rule for changing it.

/// The version of all peer messages, including the commands and snapshots in them, and of what each command
/// does when a replica applies it. A node also accepts peers with the two neighbouring versions, which allows
/// rolling upgrades.
pub const PROTOCOL_VERSION: u16 = 3;
