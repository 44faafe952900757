//! Hashes: fields with values.

use super::super::spec::{DataCommand, GROW_FAST, READ, READ_FAST, WRITE_FAST};
use super::on_one;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    on_one("hash", "hset", -4, GROW_FAST, ["2.0.0", "O(1) for each field", "Set fields of a hash."]),
    on_one("hash", "hmset", -4, GROW_FAST, ["2.0.0", "O(1) for each field", "Set fields of a hash."]),
    on_one("hash", "hsetnx", 4, GROW_FAST, ["2.0.0", "O(1)", "Set a field that does not exist."]),
    on_one("hash", "hincrby", 4, GROW_FAST, ["2.0.0", "O(1)", "Add to the integer in a field."]),
    on_one("hash", "hincrbyfloat", 4, GROW_FAST, ["2.6.0", "O(1)", "Add to the decimal number in a field."])
        .differs("Exact decimals, as INCRBYFLOAT."),
    on_one("hash", "hdel", -3, WRITE_FAST, ["2.0.0", "O(1) for each field", "Delete fields of a hash."]),
    on_one("hash", "hget", 3, READ_FAST, ["2.0.0", "O(1)", "The value of a field."]),
    on_one("hash", "hmget", -3, READ_FAST, ["2.0.0", "O(1) for each field", "The values of fields."]),
    on_one("hash", "hgetall", 2, READ, ["2.0.0", "O(N) for N fields", "All fields and their values."]),
    on_one("hash", "hkeys", 2, READ, ["2.0.0", "O(N) for N fields", "All fields."]),
    on_one("hash", "hvals", 2, READ, ["2.0.0", "O(N) for N fields", "The values of all fields."]),
    on_one("hash", "hlen", 2, READ_FAST, ["2.0.0", "O(1)", "How many fields a hash has."]),
    on_one("hash", "hstrlen", 3, READ_FAST, ["3.2.0", "O(1)", "How long the value of a field is."]),
    on_one("hash", "hexists", 3, READ_FAST, ["2.0.0", "O(1)", "Whether a field exists."]),
    on_one(
        "hash",
        "hrandfield",
        -2,
        READ,
        ["6.2.0", "O(N) for N answered fields", "Some fields, at random."],
    ),
];
