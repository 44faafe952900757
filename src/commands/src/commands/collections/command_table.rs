//! The rows of the command table for the hash, list, set and sorted set commands that need no planner, because the
//! store has a command of the same name.

use super::super::spec::{
    DataCommand, GROW, GROW_FAST, KeyPositions, Property, READ, READ_FAST, Spec, WRITE, WRITE_FAST,
};

const RANGE: &str = "O(log N + M) for M returned members";
const REMOVED: &str = "O(log N + M) for M removed members";

pub(super) const HASH: &[DataCommand] = &[
    Spec::new("hash", "hset", -4, GROW_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1) for each field", "Set fields of a hash.")
        .on_collection(),
    Spec::new("hash", "hmset", -4, GROW_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1) for each field", "Set fields of a hash.")
        .on_collection(),
    Spec::new("hash", "hsetnx", 4, GROW_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1)", "Set a hash field if it does not exist.")
        .on_collection(),
    Spec::new("hash", "hincrby", 4, GROW_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1)", "Increment the integer in a hash field.")
        .on_collection(),
    Spec::new("hash", "hincrbyfloat", 4, GROW_FAST, KeyPositions::ONE)
        .docs("2.6.0", "O(1)", "Increment the decimal number in a hash field.")
        .differs("Uses exact decimal arithmetic, like INCRBYFLOAT.")
        .on_collection(),
    Spec::new("hash", "hdel", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1) for each field", "Delete fields of a hash.")
        .on_collection(),
    Spec::new("hash", "hget", 3, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1)", "Get the value of a hash field.")
        .on_collection(),
    Spec::new("hash", "hmget", -3, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1) for each field", "Get the values of several hash fields.")
        .on_collection(),
    Spec::new("hash", "hgetall", 2, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("2.0.0", "O(N) for N fields", "Get all fields and values of a hash.")
        .on_collection(),
    Spec::new("hash", "hkeys", 2, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("2.0.0", "O(N) for N fields", "Get all fields of a hash.")
        .on_collection(),
    Spec::new("hash", "hvals", 2, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("2.0.0", "O(N) for N fields", "Get all values of a hash.")
        .on_collection(),
    Spec::new("hash", "hlen", 2, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1)", "Get the number of fields in a hash.")
        .on_collection(),
    Spec::new("hash", "hstrlen", 3, READ_FAST, KeyPositions::ONE)
        .docs("3.2.0", "O(1)", "Get the length of a hash field's value.")
        .on_collection(),
    Spec::new("hash", "hexists", 3, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1)", "Check whether a hash field exists.")
        .on_collection(),
    Spec::new("hash", "hrandfield", -2, READ, KeyPositions::ONE)
        .docs("6.2.0", "O(N) for N returned fields", "Get random fields from a hash.")
        .on_collection(),
];

pub(super) const LIST: &[DataCommand] = &[
    Spec::new("list", "lpush", -3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1) for each element", "Prepend elements to a list.")
        .on_collection(),
    Spec::new("list", "rpush", -3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1) for each element", "Append elements to a list.")
        .on_collection(),
    Spec::new("list", "lpushx", -3, GROW_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1) for each element", "Prepend elements to a list if it exists.")
        .on_collection(),
    Spec::new("list", "rpushx", -3, GROW_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1) for each element", "Append elements to a list if it exists.")
        .on_collection(),
    Spec::new("list", "lpop", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N elements", "Pop elements from the head of a list.")
        .on_collection(),
    Spec::new("list", "rpop", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N elements", "Pop elements from the tail of a list.")
        .on_collection(),
    Spec::new("list", "lset", 4, GROW, KeyPositions::ONE)
        .docs("1.0.0", "O(log N)", "Set the list element at an index.")
        .on_collection(),
    Spec::new("list", "linsert", 5, GROW, KeyPositions::ONE)
        .docs("2.2.0", "O(N) for N elements before it", "Insert an element before or after another one.")
        .on_collection(),
    Spec::new("list", "lrem", 4, WRITE, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N elements", "Remove list elements equal to a value.")
        .on_collection(),
    Spec::new("list", "ltrim", 4, WRITE, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N removed elements", "Trim a list to a range.")
        .on_collection(),
    Spec::new("list", "llen", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Get the length of a list.")
        .on_collection(),
    Spec::new("list", "lindex", 3, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("1.0.0", "O(log N)", "Get the list element at an index.")
        .on_collection(),
    Spec::new("list", "lrange", 4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("1.0.0", "O(N) for N returned elements", "Get a range of list elements.")
        .on_collection(),
    Spec::new("list", "lpos", -3, READ, KeyPositions::ONE)
        .docs("6.0.6", "O(N) for N elements", "Find the indexes of matching list elements.")
        .differs("RANK -9223372036854775808 is an error, as in Redis 7.2.")
        .on_collection(),
];

pub(super) const SET: &[DataCommand] = &[
    Spec::new("set", "sadd", -3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1) for each member", "Add members to a set.")
        .on_collection(),
    Spec::new("set", "srem", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1) for each member", "Remove members from a set.")
        .on_collection(),
    Spec::new("set", "spop", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N members", "Pop random members from a set.")
        .on_collection(),
    Spec::new("set", "scard", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Get the number of members in a set.")
        .on_collection(),
    Spec::new("set", "sismember", 3, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Check whether a value is a member of a set.")
        .on_collection(),
    Spec::new("set", "smismember", -3, READ_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1) for each member", "Check whether each of several values is a member of a set.")
        .on_collection(),
    Spec::new("set", "smembers", 2, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("1.0.0", "O(N) for N members", "Get all members of a set.")
        .on_collection(),
    Spec::new("set", "srandmember", -2, READ, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N returned members", "Get random members from a set.")
        .on_collection(),
];

pub(super) const SORTED_SET: &[DataCommand] = &[
    Spec::new("sorted-set", "zadd", -4, GROW_FAST, KeyPositions::ONE)
        .docs("1.2.0", "O(log N) for each member", "Add members to a sorted set, or update their scores.")
        .on_collection(),
    Spec::new("sorted-set", "zincrby", 4, GROW_FAST, KeyPositions::ONE)
        .docs("1.2.0", "O(log N)", "Increment the score of a member.")
        .on_collection(),
    Spec::new("sorted-set", "zrem", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("1.2.0", "O(log N) for each member", "Remove members from a sorted set.")
        .on_collection(),
    Spec::new("sorted-set", "zremrangebyrank", 4, WRITE, KeyPositions::ONE)
        .docs("2.0.0", REMOVED, "Remove members in a range of ranks.")
        .on_collection(),
    Spec::new("sorted-set", "zremrangebyscore", 4, WRITE, KeyPositions::ONE)
        .docs("1.2.0", REMOVED, "Remove members in a range of scores.")
        .on_collection(),
    Spec::new("sorted-set", "zremrangebylex", 4, WRITE, KeyPositions::ONE)
        .docs("2.8.9", REMOVED, "Remove members in a lexicographical range.")
        .on_collection(),
    Spec::new("sorted-set", "zpopmin", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("5.0.0", REMOVED, "Pop the members with the lowest scores.")
        .on_collection(),
    Spec::new("sorted-set", "zpopmax", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("5.0.0", REMOVED, "Pop the members with the highest scores.")
        .on_collection(),
    Spec::new("sorted-set", "zcard", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.2.0", "O(1)", "Get the number of members in a sorted set.")
        .on_collection(),
    Spec::new("sorted-set", "zscore", 3, READ_FAST, KeyPositions::ONE)
        .docs("1.2.0", "O(1)", "Get the score of a member.")
        .on_collection(),
    Spec::new("sorted-set", "zmscore", -3, READ_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1) for each member", "Get the scores of several members.")
        .on_collection(),
    Spec::new("sorted-set", "zcount", 4, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(log N)", "Count the members in a range of scores.")
        .on_collection(),
    Spec::new("sorted-set", "zlexcount", 4, READ_FAST, KeyPositions::ONE)
        .docs("2.8.9", "O(log N)", "Count the members in a lexicographical range.")
        .on_collection(),
    Spec::new("sorted-set", "zrank", -3, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(log N)", "Get the rank of a member, by ascending score.")
        .on_collection(),
    Spec::new("sorted-set", "zrevrank", -3, READ_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(log N)", "Get the rank of a member, by descending score.")
        .on_collection(),
    Spec::new("sorted-set", "zrange", -4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("1.2.0", RANGE, "Get members by rank, score or lexicographical range.")
        .on_collection(),
    Spec::new("sorted-set", "zrevrange", -4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("1.2.0", RANGE, "Get members in a range of ranks, by descending score.")
        .on_collection(),
    Spec::new("sorted-set", "zrangebyscore", -4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("1.0.5", RANGE, "Get members in a range of scores.")
        .on_collection(),
    Spec::new("sorted-set", "zrevrangebyscore", -4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("2.2.0", RANGE, "Get members in a range of scores, in descending order.")
        .on_collection(),
    Spec::new("sorted-set", "zrangebylex", -4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("2.8.9", RANGE, "Get members in a lexicographical range.")
        .on_collection(),
    Spec::new("sorted-set", "zrevrangebylex", -4, READ, KeyPositions::ONE)
        .with(&[Property::RangeRead])
        .docs("2.8.9", RANGE, "Get members in a lexicographical range, in descending order.")
        .on_collection(),
    Spec::new("sorted-set", "zrandmember", -2, READ, KeyPositions::ONE)
        .docs("6.2.0", "O(N) for N returned members", "Get random members from a sorted set.")
        .on_collection(),
];
