//! Checks that every command and subcommand is declared as audited or as not audited.

use std::collections::BTreeSet;

use crate::command_table;
use crate::command_table::audited::AUDITED;

/// The commands and subcommands that are not audited. The commands that a script or transaction executes are
/// audited on their own.
const NOT_AUDITED: &str = "
    acl acl|cat acl|dryrun acl|genpass acl|getuser acl|help acl|list acl|log acl|users acl|whoami append
    asking auth bitcount bitfield bitfield_ro bitop bitpos blmove blmpop blpop brpop brpoplpush bzmpop
    bzpopmax bzpopmin cache.absent cache.get cache.once cache.release cache.renew cache.set client
    client|caching client|consistency client|getname client|getredir client|help client|id client|info
    client|list client|no-evict client|no-touch client|reply client|setinfo client|setname client|tracking
    client|trackinginfo client|unblock client|unpause cluster cluster|countkeysinslot cluster|getkeysinslot
    cluster|help cluster|info cluster|keyslot cluster|myid cluster|nodes cluster|replicas cluster|shards
    cluster|slaves cluster|slots command command|count command|docs command|getkeys command|getkeysandflags
    command|help command|info command|list config config|get config|help config|resetstat copy dbsize decr
    decrby del delex delifeq discard dump echo eval eval_ro evalsha evalsha_ro exec exists expire expireat
    expiretime fcall fcall_ro function function|dump function|help function|kill function|list
    function|stats geoadd geodist geohash geopos georadius georadius_ro georadiusbymember
    georadiusbymember_ro geosearch geosearchstore get getbit getdel getex getrange getset hdel hello hexists
    hexpire hexpireat hexpiretime hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset
    hpersist hpexpire hpexpireat hpexpiretime hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals
    incr incrby incrbyfloat info keys lastsave latency latency|doctor latency|graph latency|help
    latency|histogram latency|history latency|latest latency|reset lcs lindex linsert llen lmove lmpop
    lock.acquire lock.release lpop lpos lpush lpushx lrange lrem lset ltrim memory memory|help memory|stats
    memory|usage mget module module|help module|list move mset msetex msetnx multi object object|encoding
    object|freq object|help object|idletime object|refcount persist pexpire pexpireat pexpiretime pfadd
    pfcount pfmerge ping psetex psubscribe pttl publish pubsub pubsub|channels pubsub|help pubsub|numpat
    pubsub|numsub pubsub|shardchannels pubsub|shardnumsub punsubscribe quit randomkey readonly readwrite
    rename renamenx reset restore role rpop rpoplpush rpush rpushx sadd scan scard script script|exists
    script|help script|kill script|load sdiff sdiffstore select sentinel sentinel|ckquorum
    sentinel|get-master-addr-by-name sentinel|help sentinel|master sentinel|masters sentinel|myid
    sentinel|replicas sentinel|sentinels sentinel|slaves set setbit setex setnx setrange sinter sintercard
    sinterstore sismember slowlog slowlog|get slowlog|help slowlog|len slowlog|reset smembers smismember
    smove sort sort_ro spop spublish srandmember srem sscan ssubscribe strlen subscribe substr sunion
    sunionstore sunsubscribe time touch ttl type unlink unsubscribe unwatch wait waitaof watch xack xackdel
    xadd xautoclaim xclaim xdel xdelex xgroup xgroup|create xgroup|createconsumer xgroup|delconsumer
    xgroup|destroy xgroup|help xgroup|setid xinfo xinfo|consumers xinfo|groups xinfo|help xinfo|stream xlen
    xpending xrange xread xreadgroup xrevrange xsetid xtrim zadd zcard zcount zdiff zdiffstore zincrby
    zinter zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex
    zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange
    zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore";

#[test]
fn every_command_declares_whether_it_is_audited() {
    let mut declared = BTreeSet::new();
    for name in AUDITED.iter().map(|(name, _)| *name).chain(NOT_AUDITED.split_whitespace()) {
        assert!(declared.insert(name), "{name} is declared twice");
    }

    for spec in command_table::all_specs() {
        assert!(declared.remove(spec.name), "add {} to AUDITED or to NOT_AUDITED", spec.name);
    }
    assert!(declared.is_empty(), "these commands do not exist: {declared:?}");
}
