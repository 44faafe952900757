//! Lists: elements in order.

use super::super::spec::{DataCommand, GROW, GROW_FAST, READ, READ_FAST, WRITE, WRITE_FAST};
use super::on_one;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    on_one("list", "lpush", -3, GROW_FAST, ["1.0.0", "O(1) for each element", "Add elements in front."]),
    on_one("list", "rpush", -3, GROW_FAST, ["1.0.0", "O(1) for each element", "Add elements at the end."]),
    on_one(
        "list",
        "lpushx",
        -3,
        GROW_FAST,
        ["2.2.0", "O(1) for each element", "Add elements in front of a list that exists."],
    ),
    on_one(
        "list",
        "rpushx",
        -3,
        GROW_FAST,
        ["2.2.0", "O(1) for each element", "Add elements at the end of a list that exists."],
    ),
    on_one("list", "lpop", -2, WRITE_FAST, ["1.0.0", "O(N) for N elements", "Take elements from the front."]),
    on_one("list", "rpop", -2, WRITE_FAST, ["1.0.0", "O(N) for N elements", "Take elements from the end."]),
    on_one("list", "lset", 4, GROW, ["1.0.0", "O(log N)", "Replace an element."]),
    on_one(
        "list",
        "linsert",
        5,
        GROW,
        ["2.2.0", "O(N) for N elements before it", "Add an element beside another one."],
    ),
    on_one(
        "list",
        "lrem",
        4,
        WRITE,
        ["1.0.0", "O(N) for N elements", "Remove elements that are equal to one."],
    ),
    on_one(
        "list",
        "ltrim",
        4,
        WRITE,
        ["1.0.0", "O(N) for N removed elements", "Keep only some elements in a row."],
    ),
    on_one("list", "llen", 2, READ_FAST, ["1.0.0", "O(1)", "How long a list is."]),
    on_one("list", "lindex", 3, READ, ["1.0.0", "O(log N)", "The element at an index."]),
    on_one("list", "lrange", 4, READ, ["1.0.0", "O(N) for N answered elements", "Elements in a row."]),
    on_one("list", "lpos", -3, READ, ["6.0.6", "O(N) for N elements", "Where an element is."])
        .differs("RANK -9223372036854775808 is an error, as in Redis 7.2."),
];
