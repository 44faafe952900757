//! Set commands.

use super::super::spec::{DataCommand, GROW_FAST, READ, READ_FAST, WRITE_FAST};
use super::collection_command;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    collection_command(
        "set",
        "sadd",
        -3,
        GROW_FAST,
        ["1.0.0", "O(1) for each member", "Add members to a set."],
    ),
    collection_command(
        "set",
        "srem",
        -3,
        WRITE_FAST,
        ["1.0.0", "O(1) for each member", "Remove members from a set."],
    ),
    collection_command(
        "set",
        "spop",
        -2,
        WRITE_FAST,
        ["1.0.0", "O(N) for N members", "Pop random members from a set."],
    ),
    collection_command(
        "set",
        "scard",
        2,
        READ_FAST,
        ["1.0.0", "O(1)", "Get the number of members in a set."],
    ),
    collection_command(
        "set",
        "sismember",
        3,
        READ_FAST,
        ["1.0.0", "O(1)", "Check whether a value is a member of a set."],
    ),
    collection_command(
        "set",
        "smismember",
        -3,
        READ_FAST,
        ["6.2.0", "O(1) for each member", "Check whether each of several values is a member of a set."],
    ),
    collection_command(
        "set",
        "smembers",
        2,
        READ,
        ["1.0.0", "O(N) for N members", "Get all members of a set."],
    ),
    collection_command(
        "set",
        "srandmember",
        -2,
        READ,
        ["1.0.0", "O(N) for N returned members", "Get random members from a set."],
    ),
];
