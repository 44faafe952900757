//! List commands.

use super::super::spec::{DataCommand, GROW, GROW_FAST, READ, READ_FAST, WRITE, WRITE_FAST};
use super::collection_command;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    collection_command(
        "list",
        "lpush",
        -3,
        GROW_FAST,
        ["1.0.0", "O(1) for each element", "Prepend elements to a list."],
    ),
    collection_command(
        "list",
        "rpush",
        -3,
        GROW_FAST,
        ["1.0.0", "O(1) for each element", "Append elements to a list."],
    ),
    collection_command(
        "list",
        "lpushx",
        -3,
        GROW_FAST,
        ["2.2.0", "O(1) for each element", "Prepend elements to a list if it exists."],
    ),
    collection_command(
        "list",
        "rpushx",
        -3,
        GROW_FAST,
        ["2.2.0", "O(1) for each element", "Append elements to a list if it exists."],
    ),
    collection_command(
        "list",
        "lpop",
        -2,
        WRITE_FAST,
        ["1.0.0", "O(N) for N elements", "Pop elements from the head of a list."],
    ),
    collection_command(
        "list",
        "rpop",
        -2,
        WRITE_FAST,
        ["1.0.0", "O(N) for N elements", "Pop elements from the tail of a list."],
    ),
    collection_command("list", "lset", 4, GROW, ["1.0.0", "O(log N)", "Set the list element at an index."]),
    collection_command(
        "list",
        "linsert",
        5,
        GROW,
        ["2.2.0", "O(N) for N elements before it", "Insert an element before or after another one."],
    ),
    collection_command(
        "list",
        "lrem",
        4,
        WRITE,
        ["1.0.0", "O(N) for N elements", "Remove list elements equal to a value."],
    ),
    collection_command(
        "list",
        "ltrim",
        4,
        WRITE,
        ["1.0.0", "O(N) for N removed elements", "Trim a list to a range."],
    ),
    collection_command("list", "llen", 2, READ_FAST, ["1.0.0", "O(1)", "Get the length of a list."]),
    collection_command("list", "lindex", 3, READ, ["1.0.0", "O(log N)", "Get the list element at an index."]),
    collection_command(
        "list",
        "lrange",
        4,
        READ,
        ["1.0.0", "O(N) for N returned elements", "Get a range of list elements."],
    ),
    collection_command(
        "list",
        "lpos",
        -3,
        READ,
        ["6.0.6", "O(N) for N elements", "Find the indexes of matching list elements."],
    )
    .differs("RANK -9223372036854775808 is an error, as in Redis 7.2."),
];
