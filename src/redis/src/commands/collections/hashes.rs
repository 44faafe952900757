//! Hash commands.

use super::super::spec::{DataCommand, GROW_FAST, READ, READ_FAST, WRITE_FAST};
use super::collection_command;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    collection_command(
        "hash",
        "hset",
        -4,
        GROW_FAST,
        ["2.0.0", "O(1) for each field", "Set fields of a hash."],
    ),
    collection_command(
        "hash",
        "hmset",
        -4,
        GROW_FAST,
        ["2.0.0", "O(1) for each field", "Set fields of a hash."],
    ),
    collection_command(
        "hash",
        "hsetnx",
        4,
        GROW_FAST,
        ["2.0.0", "O(1)", "Set a hash field if it does not exist."],
    ),
    collection_command(
        "hash",
        "hincrby",
        4,
        GROW_FAST,
        ["2.0.0", "O(1)", "Increment the integer in a hash field."],
    ),
    collection_command(
        "hash",
        "hincrbyfloat",
        4,
        GROW_FAST,
        ["2.6.0", "O(1)", "Increment the decimal number in a hash field."],
    )
    .differs("Uses exact decimal arithmetic, like INCRBYFLOAT."),
    collection_command(
        "hash",
        "hdel",
        -3,
        WRITE_FAST,
        ["2.0.0", "O(1) for each field", "Delete fields of a hash."],
    ),
    collection_command("hash", "hget", 3, READ_FAST, ["2.0.0", "O(1)", "Get the value of a hash field."]),
    collection_command(
        "hash",
        "hmget",
        -3,
        READ_FAST,
        ["2.0.0", "O(1) for each field", "Get the values of several hash fields."],
    ),
    collection_command(
        "hash",
        "hgetall",
        2,
        READ,
        ["2.0.0", "O(N) for N fields", "Get all fields and values of a hash."],
    ),
    collection_command("hash", "hkeys", 2, READ, ["2.0.0", "O(N) for N fields", "Get all fields of a hash."]),
    collection_command("hash", "hvals", 2, READ, ["2.0.0", "O(N) for N fields", "Get all values of a hash."]),
    collection_command(
        "hash",
        "hlen",
        2,
        READ_FAST,
        ["2.0.0", "O(1)", "Get the number of fields in a hash."],
    ),
    collection_command(
        "hash",
        "hstrlen",
        3,
        READ_FAST,
        ["3.2.0", "O(1)", "Get the length of a hash field's value."],
    ),
    collection_command(
        "hash",
        "hexists",
        3,
        READ_FAST,
        ["2.0.0", "O(1)", "Check whether a hash field exists."],
    ),
    collection_command(
        "hash",
        "hrandfield",
        -2,
        READ,
        ["6.2.0", "O(N) for N returned fields", "Get random fields from a hash."],
    ),
];
