//! Sorted set commands.

use super::super::spec::{DataCommand, GROW_FAST, READ, READ_FAST, WRITE, WRITE_FAST};
use super::collection_command;

/// The complexity of range queries.
const RANGE: &str = "O(log N + M) for M returned members";
const REMOVED: &str = "O(log N + M) for M removed members";

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    collection_command(
        "sorted-set",
        "zadd",
        -4,
        GROW_FAST,
        ["1.2.0", "O(log N) for each member", "Add members to a sorted set, or update their scores."],
    ),
    collection_command(
        "sorted-set",
        "zincrby",
        4,
        GROW_FAST,
        ["1.2.0", "O(log N)", "Increment the score of a member."],
    ),
    collection_command(
        "sorted-set",
        "zrem",
        -3,
        WRITE_FAST,
        ["1.2.0", "O(log N) for each member", "Remove members from a sorted set."],
    ),
    collection_command(
        "sorted-set",
        "zremrangebyrank",
        4,
        WRITE,
        ["2.0.0", REMOVED, "Remove members in a range of ranks."],
    ),
    collection_command(
        "sorted-set",
        "zremrangebyscore",
        4,
        WRITE,
        ["1.2.0", REMOVED, "Remove members in a range of scores."],
    ),
    collection_command(
        "sorted-set",
        "zremrangebylex",
        4,
        WRITE,
        ["2.8.9", REMOVED, "Remove members in a lexicographical range."],
    ),
    collection_command(
        "sorted-set",
        "zpopmin",
        -2,
        WRITE_FAST,
        ["5.0.0", REMOVED, "Pop the members with the lowest scores."],
    ),
    collection_command(
        "sorted-set",
        "zpopmax",
        -2,
        WRITE_FAST,
        ["5.0.0", REMOVED, "Pop the members with the highest scores."],
    ),
    collection_command(
        "sorted-set",
        "zcard",
        2,
        READ_FAST,
        ["1.2.0", "O(1)", "Get the number of members in a sorted set."],
    ),
    collection_command("sorted-set", "zscore", 3, READ_FAST, ["1.2.0", "O(1)", "Get the score of a member."]),
    collection_command(
        "sorted-set",
        "zmscore",
        -3,
        READ_FAST,
        ["6.2.0", "O(1) for each member", "Get the scores of several members."],
    ),
    collection_command(
        "sorted-set",
        "zcount",
        4,
        READ_FAST,
        ["2.0.0", "O(log N)", "Count the members in a range of scores."],
    ),
    collection_command(
        "sorted-set",
        "zlexcount",
        4,
        READ_FAST,
        ["2.8.9", "O(log N)", "Count the members in a lexicographical range."],
    ),
    collection_command(
        "sorted-set",
        "zrank",
        3,
        READ_FAST,
        ["2.0.0", "O(log N)", "Get the rank of a member, by ascending score."],
    ),
    collection_command(
        "sorted-set",
        "zrevrank",
        3,
        READ_FAST,
        ["2.0.0", "O(log N)", "Get the rank of a member, by descending score."],
    ),
    collection_command(
        "sorted-set",
        "zrange",
        -4,
        READ,
        ["1.2.0", RANGE, "Get members by rank, score or lexicographical range."],
    ),
    collection_command(
        "sorted-set",
        "zrevrange",
        -4,
        READ,
        ["1.2.0", RANGE, "Get members in a range of ranks, by descending score."],
    ),
    collection_command(
        "sorted-set",
        "zrangebyscore",
        -4,
        READ,
        ["1.0.5", RANGE, "Get members in a range of scores."],
    ),
    collection_command(
        "sorted-set",
        "zrevrangebyscore",
        -4,
        READ,
        ["2.2.0", RANGE, "Get members in a range of scores, in descending order."],
    ),
    collection_command(
        "sorted-set",
        "zrangebylex",
        -4,
        READ,
        ["2.8.9", RANGE, "Get members in a lexicographical range."],
    ),
    collection_command(
        "sorted-set",
        "zrevrangebylex",
        -4,
        READ,
        ["2.8.9", RANGE, "Get members in a lexicographical range, in descending order."],
    ),
    collection_command(
        "sorted-set",
        "zrandmember",
        -2,
        READ,
        ["6.2.0", "O(N) for N returned members", "Get random members from a sorted set."],
    ),
];
