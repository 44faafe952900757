//! Sets: members without order.

use super::super::spec::{DataCommand, GROW_FAST, READ, READ_FAST, WRITE_FAST};
use super::on_one;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    on_one("set", "sadd", -3, GROW_FAST, ["1.0.0", "O(1) for each member", "Add members."]),
    on_one("set", "srem", -3, WRITE_FAST, ["1.0.0", "O(1) for each member", "Remove members."]),
    on_one("set", "spop", -2, WRITE_FAST, ["1.0.0", "O(N) for N members", "Take some members, at random."]),
    on_one("set", "scard", 2, READ_FAST, ["1.0.0", "O(1)", "How many members a set has."]),
    on_one("set", "sismember", 3, READ_FAST, ["1.0.0", "O(1)", "Whether a set has a member."]),
    on_one(
        "set",
        "smismember",
        -3,
        READ_FAST,
        ["6.2.0", "O(1) for each member", "Which of these members a set has."],
    ),
    on_one("set", "smembers", 2, READ, ["1.0.0", "O(N) for N members", "All members."]),
    on_one(
        "set",
        "srandmember",
        -2,
        READ,
        ["1.0.0", "O(N) for N answered members", "Some members, at random."],
    ),
];
