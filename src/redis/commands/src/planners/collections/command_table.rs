//! The rows of the command table for the hash, list, set and sorted set commands that need no planner (a
//! function that translates the arguments). The state machine has a command of the same name for each,
//! which gets the arguments unchanged.
//!
//! The columns of `Row::new` are:
//! - The documentation group and the name.
//! - The arity, which counts the name. A negative number is a minimum.
//! - The cost: `Fast` is Redis's flag `fast`, `Range` is a read whose cost is proportional to its reply,
//!   and `Slow` is anything else.
//! - Redis's key flags: whether the command returns (`ACCESS`), adds, overwrites or removes data.
//! - Whether the same data gives the same reply: always (`Stable`), apart from the order (`Unordered`),
//!   or not (`Varying`).
//!
//! rustfmt skips the tables, because it would spread each row over five lines.

use super::super::spec::DataCommand;
use super::row::Cost::{Fast, Range, Slow};
use super::row::Output::{Stable, Unordered, Varying};
use super::row::{ACCESS, DELETE, INSERT, Row, UPDATE};

const RANGE: &str = "O(log N + M) for M returned members";
const REMOVED: &str = "O(log N + M) for M removed members";

#[rustfmt::skip]
pub(super) const HASH: &[DataCommand] = &[
    Row::new("hash", "hset", -4, Fast, &[UPDATE], Stable)
        .docs("2.0.0", "O(1) for each field", "Set fields of a hash."),
    Row::new("hash", "hmset", -4, Fast, &[UPDATE], Stable)
        .docs("2.0.0", "O(1) for each field", "Set fields of a hash."),
    Row::new("hash", "hsetnx", 4, Fast, &[INSERT], Stable)
        .docs("2.0.0", "O(1)", "Set a hash field if it does not exist."),
    Row::new("hash", "hincrby", 4, Fast, &[ACCESS, UPDATE], Stable)
        .docs("2.0.0", "O(1)", "Increment the integer in a hash field."),
    Row::new("hash", "hincrbyfloat", 4, Fast, &[ACCESS, UPDATE], Stable)
        .docs("2.6.0", "O(1)", "Increment the decimal number in a hash field.")
        .differs("Uses exact decimal arithmetic, like INCRBYFLOAT."),
    Row::new("hash", "hdel", -3, Fast, &[DELETE], Stable)
        .docs("2.0.0", "O(1) for each field", "Delete fields of a hash."),
    Row::new("hash", "hget", 3, Fast, &[ACCESS], Stable)
        .docs("2.0.0", "O(1)", "Get the value of a hash field."),
    Row::new("hash", "hmget", -3, Fast, &[ACCESS], Stable)
        .docs("2.0.0", "O(1) for each field", "Get the values of several hash fields."),
    Row::new("hash", "hgetall", 2, Range, &[ACCESS], Unordered)
        .docs("2.0.0", "O(N) for N fields", "Get all fields and values of a hash."),
    Row::new("hash", "hkeys", 2, Range, &[ACCESS], Unordered)
        .docs("2.0.0", "O(N) for N fields", "Get all fields of a hash."),
    Row::new("hash", "hvals", 2, Range, &[ACCESS], Unordered)
        .docs("2.0.0", "O(N) for N fields", "Get all values of a hash."),
    Row::new("hash", "hlen", 2, Fast, &[], Stable)
        .docs("2.0.0", "O(1)", "Get the number of fields in a hash."),
    Row::new("hash", "hstrlen", 3, Fast, &[], Stable)
        .docs("3.2.0", "O(1)", "Get the length of a hash field's value."),
    Row::new("hash", "hexists", 3, Fast, &[], Stable)
        .docs("2.0.0", "O(1)", "Check whether a hash field exists."),
    Row::new("hash", "hrandfield", -2, Slow, &[ACCESS], Varying)
        .docs("6.2.0", "O(N) for N returned fields", "Get random fields from a hash."),
];

#[rustfmt::skip]
pub(super) const LIST: &[DataCommand] = &[
    Row::new("list", "lpush", -3, Fast, &[INSERT], Stable)
        .docs("1.0.0", "O(1) for each element", "Prepend elements to a list."),
    Row::new("list", "rpush", -3, Fast, &[INSERT], Stable)
        .docs("1.0.0", "O(1) for each element", "Append elements to a list."),
    Row::new("list", "lpushx", -3, Fast, &[INSERT], Stable)
        .docs("2.2.0", "O(1) for each element", "Prepend elements to a list if it exists."),
    Row::new("list", "rpushx", -3, Fast, &[INSERT], Stable)
        .docs("2.2.0", "O(1) for each element", "Append elements to a list if it exists."),
    Row::new("list", "lpop", -2, Fast, &[ACCESS, DELETE], Stable)
        .docs("1.0.0", "O(N) for N elements", "Pop elements from the head of a list."),
    Row::new("list", "rpop", -2, Fast, &[ACCESS, DELETE], Stable)
        .docs("1.0.0", "O(N) for N elements", "Pop elements from the tail of a list."),
    Row::new("list", "lset", 4, Slow, &[UPDATE], Stable)
        .docs("1.0.0", "O(log N)", "Set the list element at an index."),
    Row::new("list", "linsert", 5, Slow, &[INSERT], Stable)
        .docs("2.2.0", "O(N) for N elements before it", "Insert an element before or after another one."),
    Row::new("list", "lrem", 4, Slow, &[DELETE], Stable)
        .docs("1.0.0", "O(N) for N elements", "Remove list elements equal to a value."),
    Row::new("list", "ltrim", 4, Slow, &[DELETE], Stable)
        .docs("1.0.0", "O(N) for N removed elements", "Trim a list to a range."),
    Row::new("list", "llen", 2, Fast, &[], Stable).docs("1.0.0", "O(1)", "Get the length of a list."),
    Row::new("list", "lindex", 3, Range, &[ACCESS], Stable)
        .docs("1.0.0", "O(log N)", "Get the list element at an index."),
    Row::new("list", "lrange", 4, Range, &[ACCESS], Stable)
        .docs("1.0.0", "O(N) for N returned elements", "Get a range of list elements."),
    Row::new("list", "lpos", -3, Slow, &[ACCESS], Stable)
        .docs("6.0.6", "O(N) for N elements", "Find the indexes of matching list elements.")
        .differs("RANK -9223372036854775808 is an error, as in Redis 7.2."),
];

#[rustfmt::skip]
pub(super) const SET: &[DataCommand] = &[
    Row::new("set", "sadd", -3, Fast, &[INSERT], Stable)
        .docs("1.0.0", "O(1) for each member", "Add members to a set."),
    Row::new("set", "srem", -3, Fast, &[DELETE], Stable)
        .docs("1.0.0", "O(1) for each member", "Remove members from a set."),
    Row::new("set", "spop", -2, Fast, &[ACCESS, DELETE], Varying)
        .docs("1.0.0", "O(N) for N members", "Pop random members from a set."),
    Row::new("set", "scard", 2, Fast, &[], Stable)
        .docs("1.0.0", "O(1)", "Get the number of members in a set."),
    Row::new("set", "sismember", 3, Fast, &[], Stable)
        .docs("1.0.0", "O(1)", "Check whether a value is a member of a set."),
    Row::new("set", "smismember", -3, Fast, &[ACCESS], Stable)
        .docs("6.2.0", "O(1) for each member", "Check whether each of several values is a member of a set."),
    Row::new("set", "smembers", 2, Range, &[ACCESS], Unordered)
        .docs("1.0.0", "O(N) for N members", "Get all members of a set."),
    Row::new("set", "srandmember", -2, Slow, &[ACCESS], Varying)
        .docs("1.0.0", "O(N) for N returned members", "Get random members from a set."),
];

#[rustfmt::skip]
pub(super) const SORTED_SET: &[DataCommand] = &[
    Row::new("sorted-set", "zadd", -4, Fast, &[UPDATE], Stable)
        .docs("1.2.0", "O(log N) for each member", "Add members to a sorted set, or update their scores."),
    Row::new("sorted-set", "zincrby", 4, Fast, &[ACCESS, UPDATE], Stable)
        .docs("1.2.0", "O(log N)", "Increment the score of a member."),
    Row::new("sorted-set", "zrem", -3, Fast, &[DELETE], Stable)
        .docs("1.2.0", "O(log N) for each member", "Remove members from a sorted set."),
    Row::new("sorted-set", "zremrangebyrank", 4, Slow, &[DELETE], Stable)
        .docs("2.0.0", REMOVED, "Remove members in a range of ranks."),
    Row::new("sorted-set", "zremrangebyscore", 4, Slow, &[DELETE], Stable)
        .docs("1.2.0", REMOVED, "Remove members in a range of scores."),
    Row::new("sorted-set", "zremrangebylex", 4, Slow, &[DELETE], Stable)
        .docs("2.8.9", REMOVED, "Remove members in a lexicographical range."),
    Row::new("sorted-set", "zpopmin", -2, Fast, &[ACCESS, DELETE], Stable)
        .docs("5.0.0", REMOVED, "Pop the members with the lowest scores."),
    Row::new("sorted-set", "zpopmax", -2, Fast, &[ACCESS, DELETE], Stable)
        .docs("5.0.0", REMOVED, "Pop the members with the highest scores."),
    Row::new("sorted-set", "zcard", 2, Fast, &[], Stable)
        .docs("1.2.0", "O(1)", "Get the number of members in a sorted set."),
    Row::new("sorted-set", "zscore", 3, Fast, &[ACCESS], Stable)
        .docs("1.2.0", "O(1)", "Get the score of a member."),
    Row::new("sorted-set", "zmscore", -3, Fast, &[ACCESS], Stable)
        .docs("6.2.0", "O(1) for each member", "Get the scores of several members."),
    Row::new("sorted-set", "zcount", 4, Fast, &[ACCESS], Stable)
        .docs("2.0.0", "O(log N)", "Count the members in a range of scores."),
    Row::new("sorted-set", "zlexcount", 4, Fast, &[ACCESS], Stable)
        .docs("2.8.9", "O(log N)", "Count the members in a lexicographical range."),
    Row::new("sorted-set", "zrank", -3, Fast, &[ACCESS], Stable)
        .docs("2.0.0", "O(log N)", "Get the rank of a member, by ascending score."),
    Row::new("sorted-set", "zrevrank", -3, Fast, &[ACCESS], Stable)
        .docs("2.0.0", "O(log N)", "Get the rank of a member, by descending score."),
    Row::new("sorted-set", "zrange", -4, Range, &[ACCESS], Stable)
        .docs("1.2.0", RANGE, "Get members by rank, score or lexicographical range."),
    Row::new("sorted-set", "zrevrange", -4, Range, &[ACCESS], Stable)
        .docs("1.2.0", RANGE, "Get members in a range of ranks, by descending score."),
    Row::new("sorted-set", "zrangebyscore", -4, Range, &[ACCESS], Stable)
        .docs("1.0.5", RANGE, "Get members in a range of scores."),
    Row::new("sorted-set", "zrevrangebyscore", -4, Range, &[ACCESS], Stable)
        .docs("2.2.0", RANGE, "Get members in a range of scores, in descending order."),
    Row::new("sorted-set", "zrangebylex", -4, Range, &[ACCESS], Stable)
        .docs("2.8.9", RANGE, "Get members in a lexicographical range."),
    Row::new("sorted-set", "zrevrangebylex", -4, Range, &[ACCESS], Stable)
        .docs("2.8.9", RANGE, "Get members in a lexicographical range, in descending order."),
    Row::new("sorted-set", "zrandmember", -2, Slow, &[ACCESS], Varying)
        .docs("6.2.0", "O(N) for N returned members", "Get random members from a sorted set."),
];
