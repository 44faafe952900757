//! The cases of the sweep, one for each feature, in the notation of [`super::template`].
//!
//! An operation leaves the data at about its size, so that its cost does not depend on how often it has run.
//! Keys have no hash tags, so with four groups, an operation on several keys usually spans groups.

use super::case::{Case, case};

pub(super) fn all() -> impl Iterator<Item = &'static Case> {
    [STRINGS, KEYS, COLLECTIONS, STREAMS, TRANSACTIONS, CACHE, MESSAGES, OPERATIONS].into_iter().flatten()
}

const STRING: &str = "SET k {bytes}";
const MANY_KEYS: &str = "<<SET k{j} {value};>>";
const HASH: &str = "HSET h <<f{j} v{j} >>";
const LIST: &str = "RPUSH l <<m{j} >>";
const SETS: &str = "SADD a <<m{j} >>; SADD b <<m{j}0 >>";
const SORTED_SETS: &str = "ZADD a <<{j} m{j} >>; ZADD b <<{j} m{j}0 >>";
const PLACES: &str = "GEOADD g <<13.{j} 52.{j}1 m{j} >>";
const STREAM: &str = "<<XADD x 1-1{j} f {value};>>";

#[rustfmt::skip]
const STRINGS: &[Case] = &[
    case("get", 1_000).data(STRING).redis("GET k").http("GET /v1/kv/default/k").cli("get k"),
    case("get-large", 100_000).data(STRING).redis("GET k").http("GET /v1/kv/default/k"),
    case("get-raw", 100_000).data(STRING).valkey("GET k").http("GET /v1/raw/default/k"),
    case("set", 1_000).redis("SET k {bytes}").http_write(r#"PUT /v1/kv/default/k {"value":"{bytes}"}"#).cli("set k {bytes}"),
    case("set-large", 100_000).redis("SET k {bytes}").http_write(r#"PUT /v1/kv/default/k {"value":"{bytes}"}"#),
    case("set-raw", 100_000).valkey("SET k {bytes}").http_write("PUT /v1/raw/default/k {bytes}"),
    case("counter", 10).clients(16).redis("<<INCR c{j};>>")
        .http_write(r#"POST /v1/batch {"operations":[<<{"op":"incr","key":"c{j}","init":0},>>]}"#),
    case("append", 100_000).data(STRING).redis("APPEND k x").http_write(r#"PATCH /v1/kv/default/k {"op":"append","value":"x"}"#),
    case("string-range", 100_000).data(STRING).redis("SETRANGE k 50 abc | GETRANGE k 10 90"),
    case("string-length", 100_000).data(STRING).redis("STRLEN k"),
    case("string-lcs", 100).data("SET a {bytes}; SET b x{bytes}").redis("LCS a b LEN"),
    case("bit-set", 100_000).data(STRING).redis("SETBIT k 7{i} 1; BITFIELD k INCRBY u8 800 1"),
    case("bit-get", 100_000).data(STRING).redis("GETBIT k 77; BITFIELD_RO k GET u8 800"),
    case("bit-count", 100_000).data(STRING).redis("BITCOUNT k"),
    case("bit-position", 100_000).data("SETBIT k {n}0 1").redis("BITPOS k 1"),
    case("bit-op", 100_000).data("SET a {bytes}; SET b {bytes}").redis("BITOP AND to a b"),
    case("hyperloglog", 10).redis("<<PFADD p m{i}-{j}; PFCOUNT p;>>"),
    case("hyperloglog-merge", 1_000).data("PFADD a <<m{j} >>; PFADD b <<n{j} >>").redis("PFMERGE to a b | PFCOUNT a b"),
];

#[rustfmt::skip]
const KEYS: &[Case] = &[
    case("multi-get", 100).data(MANY_KEYS).redis("MGET <<k{j} >>")
        .http(r#"POST /v1/batch {"operations":[<<{"op":"get","key":"k{j}"},>>]}"#),
    case("multi-set", 100).redis("MSET <<k{j} {value} >>")
        .http_write(r#"POST /v1/batch {"operations":[<<{"op":"set","key":"k{j}","value":"{value}"},>>]}"#),
    case("multi-delete", 100).redis("MSET <<k{j} v >> | DEL <<k{j} >>")
        .http_write(r#"POST /v1/batch {"operations":[<<{"op":"set","key":"k{j}","value":"v"},>>]}
            | POST /v1/batch {"operations":[<<{"op":"delete","key":"k{j}"},>>]}"#),
    case("multi-exists", 100).data(MANY_KEYS).redis("EXISTS <<k{j} >>"),
    case("pipeline-get", 100).data(MANY_KEYS).redis("<<GET k{j};>>").http(r#"POST /v1/redis/pipeline [<<["GET","k{j}"],>>]"#),
    case("pipeline-set", 100).redis("<<SET k{j} {value} EX 600;>>")
        .http(r#"POST /v1/redis/pipeline [<<["SET","k{j}","{value}","EX","600"],>>]"#),
    case("pipeline-mixed", 50).redis("<<SET k{j} {value}; GET k{j};>>")
        .http_write(r#"POST /v1/batch {"operations":[<<{"op":"set","key":"k{j}","value":"{value}"},{"op":"get","key":"k{j}"},>>]}"#),
    case("ttl-set", 100_000).data(STRING).redis("EXPIRE k 600")
        .http_write(r#"PATCH /v1/kv/default/k {"op":"touch","ttl_ms":600000}"#).cli("touch k --ttl 10m"),
    case("ttl-get", 100_000).data("SET k {bytes} EX 600").redis("TTL k").http("HEAD /v1/kv/default/k").cli("ttl k"),
    case("rename", 1_000).data(HASH).redis("RENAME h to | RENAME to h"),
    case("copy", 1_000).data(HASH).redis("COPY h to REPLACE"),
    case("move", 1_000).data(HASH).redis("MOVE h 1 | SELECT 1; MOVE h 0; SELECT 0"),
    case("dump", 1_000).data(HASH).redis("DUMP h"),
    case("restore", 1_000).data("HSET h <<f{j} v{j} >>; DUMP h").redis("RESTORE to 0 {reply} REPLACE"),
    case("inspect", 1_000).data(HASH).redis("TYPE h; OBJECT ENCODING h; MEMORY USAGE h"),
    case("scan", 100).data(MANY_KEYS).redis("SCAN 0 COUNT {n}").http("GET /v1/kv/default?values=false&limit={n}").cli("scan"),
    case("keys", 1_000).data(MANY_KEYS).redis("KEYS k1*"),
    case("random-key", 100).data(MANY_KEYS).redis("RANDOMKEY"),
    case("database-size", 1_000).data(MANY_KEYS).redis("DBSIZE").http("GET /v1/namespaces/default").cli("namespace list"),
    case("flush", 100).redis("MSET <<k{j} v >> | FLUSHDB"),
];

#[rustfmt::skip]
const COLLECTIONS: &[Case] = &[
    case("hash-write", 100).redis("HSET h <<f{j} v{i} >>").http(r#"POST /v1/redis ["HSET","h",<<"f{j}","v{i}",>>]"#),
    case("hash-read", 100).data(HASH).redis("HGETALL h").http("GET /v1/kv/default/h").cli("get h"),
    case("hash-fields", 100).data(HASH).redis("HMGET h <<f{j} >>"),
    case("hash-increment", 100).redis("<<HINCRBY h f{j} 1; HINCRBYFLOAT h g{j} 0.1;>>"),
    case("hash-ttl", 100).data(HASH).redis("HEXPIRE h 60{i} FIELDS {n} <<f{j} >> | HTTL h FIELDS {n} <<f{j} >>"),
    case("hash-scan", 1_000).data(HASH).redis("HSCAN h 0 MATCH f1* COUNT {n}"),
    case("hash-random", 1_000).data(HASH).redis("HRANDFIELD h 100 WITHVALUES"),
    case("list-queue", 100).redis("RPUSH l <<{value} >> | LPOP l {n}"),
    case("list-capped", 1_000).data(LIST).redis("LPUSH l v; LTRIM l 0 {n}"),
    case("list-read", 1_000).data(LIST).redis("LRANGE l 0 -1").http("GET /v1/kv/default/l"),
    case("list-search", 1_000).data(LIST).redis("LPOS l none"),
    case("list-edit", 1_000).data(LIST).redis("LINSERT l BEFORE m999 v; LREM l 0 v"),
    case("list-move", 10).data(LIST).redis("<<LMOVE l to LEFT RIGHT; LMOVE to l LEFT RIGHT;>>"),
    case("list-sort", 1_000).data(LIST).redis("SORT l ALPHA LIMIT 0 10"),
    case("set-write", 100).redis("SADD s <<m{j} >> | SREM s <<m{j} >>"),
    case("set-read", 1_000).data(SETS).redis("SMEMBERS a"),
    case("set-contains", 100).data(SETS).redis("SMISMEMBER a <<m{j} >>"),
    case("set-pop", 100).redis("SADD s <<m{j} >> | SPOP s {n}"),
    case("set-move", 10).data(SETS).redis("<<SMOVE a to m{j}; SMOVE to a m{j};>>"),
    case("set-intersect", 1_000).data(SETS).redis("SINTER a b"),
    case("set-intersect-small", 1_000).data("SADD a <<m{j} >>; SADD b m1 m2 none").redis("SINTER a b"),
    case("set-intersect-count", 1_000).data(SETS).redis("SINTERCARD 2 a b"),
    case("set-union", 1_000).data(SETS).redis("SUNION a b"),
    case("set-difference", 1_000).data(SETS).redis("SDIFF a b"),
    case("set-store", 1_000).data(SETS).redis("SUNIONSTORE to a b"),
    case("zset-write", 100).redis("ZADD z <<{i}.{j} m{j} >>"),
    case("zset-read", 100).data(SORTED_SETS).redis("ZRANGE a 0 -1 WITHSCORES").http("GET /v1/kv/default/a"),
    case("zset-rank", 1_000).data(SORTED_SETS).redis("ZINCRBY a 1 m5; ZREVRANK a m5; ZREVRANGE a 0 9 WITHSCORES"),
    case("zset-window", 100).redis("ZADD z <<{j} m{j} >> | ZREMRANGEBYSCORE z 0 {n}"),
    case("zset-pop", 100).redis("ZADD z <<{j} m{j} >> | ZPOPMIN z {n}"),
    case("zset-intersect", 1_000).data(SORTED_SETS).redis("ZINTER 2 a b"),
    case("zset-store", 1_000).data(SORTED_SETS).redis("ZUNIONSTORE to 2 a b"),
    case("zset-range-store", 1_000).data(SORTED_SETS).redis("ZRANGESTORE to a 0 -1"),
    case("geo-write", 100).redis("GEOADD g <<13.{j} 52.{i} m{j} >>"),
    case("geo-search", 1_000).data(PLACES).redis("GEOSEARCH g FROMLONLAT 13.5 52.5 BYRADIUS 10 km ASC COUNT 10 WITHDIST"),
    case("geo-position", 100).data(PLACES).redis("GEOPOS g <<m{j} >>"),
];

#[rustfmt::skip]
const STREAMS: &[Case] = &[
    case("stream-add", 100).redis("<<XADD x MAXLEN ~ 1000 * f {value};>>"),
    case("stream-range", 100).data(STREAM).redis("XRANGE x - +"),
    case("stream-read", 10).data("<<XADD x{j} 1-1 f {value};>>").redis("XREAD STREAMS <<x{j} >> <<0 >>"),
    case("stream-group", 100).data("<<XADD x 1-1{j} f {value};>>; XGROUP CREATE x g 0")
        .redis("XGROUP SETID x g 0; XREADGROUP GROUP g c STREAMS x > | XACK x g <<1-1{j} >>"),
    case("stream-claim", 100).data("<<XADD x 1-1{j} f {value};>>; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >")
        .redis("XPENDING x g - + {n} | XAUTOCLAIM x g c{i} 0 0 COUNT {n} JUSTID"),
];

#[rustfmt::skip]
const TRANSACTIONS: &[Case] = &[
    case("transaction-write", 10).redis("MULTI; <<SET k{j} {value};>>; EXEC")
        .http_write(r#"POST /v1/txn {"then":[<<{"op":"set","key":"k{j}","value":"{value}"},>>]}"#),
    case("transaction-read", 10).data(MANY_KEYS).redis("MULTI; <<GET k{j};>>; EXEC")
        .http(r#"POST /v1/txn {"then":[<<{"op":"get","key":"k{j}"},>>]}"#),
    case("transaction-watch", 10).data(MANY_KEYS).redis("WATCH <<k{j} >> | MULTI; SET k0 v; EXEC")
        .http_write(r#"POST /v1/txn {"compare":[<<{"key":"k{j}","present":true},>>],"then":[{"op":"set","key":"k0","value":"v"}]}"#),
    case("transaction-collection", 1_000).data(SORTED_SETS).redis("MULTI; ZINCRBY a 1 m1; ZCARD a; EXPIRE a 600; ZINCRBY b 1 m10; EXEC"),
    case("script-compute", 1_000).redis("EVAL 'local sum = 0 for i = 1, {n} do sum = sum + i end return sum' 0"),
    case("script-read", 10).data(MANY_KEYS)
        .redis(r#"EVAL 'for _, key in ipairs(KEYS) do redis.call("GET", key) end' {n} <<k{j} >>"#),
    case("script-write", 10).redis(r#"EVAL 'for _, key in ipairs(KEYS) do redis.call("INCR", key) end' {n} <<k{j} >>"#),
    case("script-collection", 100).data(HASH)
        .redis(r#"EVAL 'for i = 1, {n} do redis.call("HINCRBY", KEYS[1], i, 1) end return #redis.call("HGETALL", KEYS[1])' 1 h"#),
    case("script-json", 100).data(r#"SET k [<<{"id":{j},"name":"m{j}"},>>]"#)
        .redis(r#"EVAL 'return cjson.encode(cjson.decode(redis.call("GET", KEYS[1])))' 1 k"#),
    case("script-contended", 1).clients(16)
        .data(r#"SCRIPT LOAD 'redis.call("INCR", KEYS[1]) return redis.call("PEXPIRE", KEYS[1], 60000)'"#)
        .redis("<<EVALSHA {reply} 1 k{j};>>"),
    case("function", 10)
        .data("SET k v; FUNCTION LOAD '#!lua name=sweep\nredis.register_function(\"get\", function(keys) return redis.call(\"GET\", keys[1]) end)'")
        .redis("<<FCALL get 1 k;>>"),
];

#[rustfmt::skip]
const CACHE: &[Case] = &[
    case("lock", 1).extension("<<LOCK.ACQUIRE l{j} me 60000;>> | <<LOCK.RELEASE l{j} me;>>")
        .valkey("<<SET l{j} me NX PX 60000;>> | <<DELIFEQ l{j} me;>>"),
    case("lock-renew", 1).extension("<<LOCK.ACQUIRE r{j} me 60000|>>").valkey("<<SET r{j} me PX 60000|>>")
        .http_write(r#"<<PUT /v1/locks/default/r{j} {"owner":"me","ttl_ms":60000}|>>"#),
    case("lock-command", 1).cli("lock job -- true"),
    case("idempotent-write", 10).extension("<<CACHE.ONCE r{n}-{i}-{j} INCR k{j};>>"),
    case("fill-lease", 10).extension("<<CACHE.GET k{i}-{j} FILL 100;>>").valkey("<<GET k{i}-{j}; SET lease{i}-{j} me NX PX 100;>>")
        .http(r#"POST /v1/fills {"operations":[<<{"op":"acquire","key":"k{i}-{j}","ttl_ms":100},>>]}"#),
    case("fill-hit", 100).data(MANY_KEYS).extension("<<CACHE.GET k{j} FILL 100;>>").valkey("<<GET k{j};>>"),
    case("tagged-write", 10).extension("CACHE.SET k {value} TAGS {n} <<t{j} >>")
        .http_write(r#"PUT /v1/kv/default/k {"value":"{value}","tags":[<<"t{j}",>>]}"#),
    case("invalidate-tags", 10).data("CACHE.SET k v TAGS 1 kept").extension("CACHE.INVALIDATE TAG <<t{j} >>")
        .http(r#"POST /v1/invalidate {"tags":[<<"t{j}",>>]}"#).cli("invalidate <<--tag t{j} >>"),
    case("invalidate-prefix", 1_000).data(MANY_KEYS).extension("CACHE.INVALIDATE PREFIX k1")
        .http(r#"POST /v1/invalidate {"prefix":"k1"}"#).cli("invalidate --prefix k1"),
];

#[rustfmt::skip]
const MESSAGES: &[Case] = &[
    case("publish", 10).subscribers("SUBSCRIBE c").redis("PUBLISH c {value}"),
    case("publish-pattern", 10).subscribers("PSUBSCRIBE c*").redis("<<PUBLISH c{j} {value};>>"),
    case("publish-shard", 10).subscribers("SSUBSCRIBE c").redis("SPUBLISH c {value}"),
    case("subscribe", 10).redis("<<SUBSCRIBE c{j};>> | <<UNSUBSCRIBE c{j};>>"),
    case("key-events", 10).data("CONFIG SET notify-keyspace-events KA").subscribers("PSUBSCRIBE __keyspace@0__:*")
        .redis("SET k {value}").http_write(r#"PUT /v1/kv/default/k {"value":"{value}"}"#),
    case("tracking", 10).subscribers("HELLO 3; CLIENT TRACKING ON BCAST").redis("SET k {value}"),
    case("tracked-reads", 100).data(MANY_KEYS).redis("HELLO 3; CLIENT TRACKING ON; <<GET k{j};>>"),
    case("blocking-pop", 5).blocked("BRPOP q 0").redis("LPUSH q {value}"),
    case("blocking-pop-queues", 5).blocked("BRPOP critical default low 0").redis("LPUSH low {value}"),
    case("blocking-stream", 5).blocked("XREAD BLOCK 0 STREAMS x $").redis("XADD x MAXLEN 100 * f {value}"),
    case("blocking-stream-group", 5).data("XGROUP CREATE x g $ MKSTREAM").blocked("XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS x >")
        .redis("XADD x MAXLEN 100 * f {value}"),
];

#[rustfmt::skip]
const OPERATIONS: &[Case] = &[
    case("handshake", 1).redis("<<HELLO 3; CLIENT SETINFO LIB-NAME sweep; CLIENT SETNAME sweep; SELECT 0; PING;>>"),
    case("status", 1_000).data(MANY_KEYS).redis("INFO").http("GET /v1/cluster").cli("status"),
    case("metrics", 1_000).data(MANY_KEYS).valkey("INFO everything").http("GET /metrics"),
    case("command-table", 1).redis("<<COMMAND;>>"),
    case("config", 1).redis("<<CONFIG GET maxmemory*;>>"),
    case("client-list", 10).subscribers("PING").redis("CLIENT LIST"),
    case("big-keys", 1_000).data(MANY_KEYS).http("GET /v1/cluster/big-keys").cli("bigkeys"),
    case("hot-keys", 1_000).data(MANY_KEYS).http("GET /v1/cluster/hot-keys").cli("hotkeys"),
    case("export", 1_000).data(MANY_KEYS).valkey("SAVE").cli("export"),
    case("backup", 1_000).data(MANY_KEYS).valkey("SAVE").cli("backup create {dir}/{i}"),
    case("import", 1_000).data(MANY_KEYS).file("export --rdb {dir}/dump.rdb").valkey(MANY_KEYS).cli("import {dir}/dump.rdb --replace"),
];
