//! Sorted sets: members in order of their scores.

use super::super::spec::{DataCommand, GROW_FAST, READ, READ_FAST, WRITE, WRITE_FAST};
use super::on_one;

/// What a command costs that answers with N members.
const RANGE: &str = "O(log N + M) for M answered members";
const REMOVED: &str = "O(log N + M) for M removed members";

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    on_one(
        "sorted-set",
        "zadd",
        -4,
        GROW_FAST,
        ["1.2.0", "O(log N) for each member", "Add members, or change their scores."],
    ),
    on_one("sorted-set", "zincrby", 4, GROW_FAST, ["1.2.0", "O(log N)", "Add to the score of a member."]),
    on_one("sorted-set", "zrem", -3, WRITE_FAST, ["1.2.0", "O(log N) for each member", "Remove members."]),
    on_one("sorted-set", "zremrangebyrank", 4, WRITE, ["2.0.0", REMOVED, "Remove members by their places."]),
    on_one("sorted-set", "zremrangebyscore", 4, WRITE, ["1.2.0", REMOVED, "Remove members by their scores."]),
    on_one("sorted-set", "zremrangebylex", 4, WRITE, ["2.8.9", REMOVED, "Remove members by their bytes."]),
    on_one(
        "sorted-set",
        "zpopmin",
        -2,
        WRITE_FAST,
        ["5.0.0", REMOVED, "Take the members with the lowest scores."],
    ),
    on_one(
        "sorted-set",
        "zpopmax",
        -2,
        WRITE_FAST,
        ["5.0.0", REMOVED, "Take the members with the highest scores."],
    ),
    on_one("sorted-set", "zcard", 2, READ_FAST, ["1.2.0", "O(1)", "How many members a sorted set has."]),
    on_one("sorted-set", "zscore", 3, READ_FAST, ["1.2.0", "O(1)", "The score of a member."]),
    on_one(
        "sorted-set",
        "zmscore",
        -3,
        READ_FAST,
        ["6.2.0", "O(1) for each member", "The scores of members."],
    ),
    on_one(
        "sorted-set",
        "zcount",
        4,
        READ_FAST,
        ["2.0.0", "O(log N)", "How many members have scores in a range."],
    ),
    on_one(
        "sorted-set",
        "zlexcount",
        4,
        READ_FAST,
        ["2.8.9", "O(log N)", "How many members are in a range of bytes."],
    ),
    on_one(
        "sorted-set",
        "zrank",
        3,
        READ_FAST,
        ["2.0.0", "O(log N)", "The place of a member, the lowest score first."],
    ),
    on_one(
        "sorted-set",
        "zrevrank",
        3,
        READ_FAST,
        ["2.0.0", "O(log N)", "The place of a member, the highest score first."],
    ),
    on_one(
        "sorted-set",
        "zrange",
        -4,
        READ,
        ["1.2.0", RANGE, "Members in a range of places, scores or bytes."],
    ),
    on_one(
        "sorted-set",
        "zrevrange",
        -4,
        READ,
        ["1.2.0", RANGE, "Members in a range of places, the highest score first."],
    ),
    on_one("sorted-set", "zrangebyscore", -4, READ, ["1.0.5", RANGE, "Members in a range of scores."]),
    on_one(
        "sorted-set",
        "zrevrangebyscore",
        -4,
        READ,
        ["2.2.0", RANGE, "Members in a range of scores, the highest first."],
    ),
    on_one("sorted-set", "zrangebylex", -4, READ, ["2.8.9", RANGE, "Members in a range of bytes."]),
    on_one(
        "sorted-set",
        "zrevrangebylex",
        -4,
        READ,
        ["2.8.9", RANGE, "Members in a range of bytes, the last one first."],
    ),
    on_one(
        "sorted-set",
        "zrandmember",
        -2,
        READ,
        ["6.2.0", "O(N) for N answered members", "Some members, at random."],
    ),
];
