//! Every command of the Redis protocol, without a token, with a wrong one, with one for something else, and with the right
//! one. The list is the server's own (`COMMAND LIST`): a new command has to be added here.

use std::collections::BTreeMap;

use super::tell;
use crate::support::{Guarded, Redis};

/// What a command needs.
#[derive(Debug, Clone, Copy)]
enum Needs {
    /// No token.
    Nothing,
    /// Any.
    Token,
    Admin,
    /// A rule for some key or channel.
    Scripting,
    /// A rule for the channel `x`.
    Channel,
    /// To read its keys, which begin with `k:`.
    Read,
    /// To write them.
    Write,
    /// Both.
    Both,
    /// To write the keys of locks.
    Locks,
    /// To read every key.
    ReadAll,
    /// To read and write keys of any namespace.
    AnyNamespace,
}

/// Commands with words they may be called with.
const COMMANDS: &[(Needs, &str)] = &[
    (Needs::Nothing, "auth"),
    (Needs::Nothing, "hello 3 AUTH default"),
    (Needs::Nothing, "quit"),
    (Needs::Nothing, "reset"),
    (Needs::Token, "acl whoami"),
    (Needs::Token, "acl cat"),
    (Needs::Token, "asking"),
    (Needs::Token, "client id"),
    (Needs::Token, "client setname x"),
    (Needs::Token, "client info"),
    (Needs::Token, "cluster info"),
    (Needs::Token, "command count"),
    (Needs::Token, "config get maxclients"),
    (Needs::Token, "discard"),
    (Needs::Token, "echo x"),
    (Needs::Scripting, "eval return(1) 0"),
    (Needs::Scripting, "eval_ro return(1) 0"),
    (Needs::Scripting, "evalsha 0000000000000000000000000000000000000000 0"),
    (Needs::Scripting, "evalsha_ro 0000000000000000000000000000000000000000 0"),
    (Needs::Token, "exec"),
    (Needs::Admin, "function flush"),
    (Needs::Token, "info"),
    (Needs::Token, "multi"),
    (Needs::Token, "object help"),
    (Needs::Token, "ping"),
    (Needs::Token, "readonly"),
    (Needs::Token, "readwrite"),
    (Needs::Scripting, "script exists x"),
    (Needs::Admin, "script flush"),
    (Needs::Admin, "client unblock 9999"),
    (Needs::Token, "select 0"),
    (Needs::Token, "time"),
    (Needs::Token, "unwatch"),
    (Needs::Token, "wait 0 0"),
    (Needs::Admin, "client list"),
    (Needs::Admin, "slowlog len"),
    (Needs::Admin, "client kill ID 9999"),
    (Needs::Admin, "config set hz 1"),
    (Needs::Admin, "config resetstat"),
    (Needs::Admin, "debug sleep 0"),
    (Needs::Admin, "flushall"),
    (Needs::Admin, "flushdb"),
    (Needs::Read, "bitcount k:1"),
    (Needs::Read, "bitpos k:1 1"),
    (Needs::Read, "exists k:1"),
    (Needs::Read, "exists k:1 k:2"),
    (Needs::Read, "expiretime k:1"),
    (Needs::Read, "get k:1"),
    (Needs::Read, "getbit k:1 0"),
    (Needs::Read, "getrange k:1 0 1"),
    (Needs::Read, "keys k:*"),
    (Needs::Read, "lcs k:1 k:2"),
    (Needs::Read, "mget k:1 k:2"),
    (Needs::Read, "object encoding k:1"),
    (Needs::Read, "object refcount k:1"),
    (Needs::Read, "pexpiretime k:1"),
    (Needs::Read, "pttl k:1"),
    (Needs::Read, "scan 0 MATCH k:*"),
    (Needs::Read, "strlen k:1"),
    (Needs::Read, "substr k:1 0 1"),
    (Needs::Read, "touch k:1"),
    (Needs::Read, "ttl k:1"),
    (Needs::Read, "type k:1"),
    (Needs::Read, "watch k:1"),
    (Needs::Read, "cache.get k:1"),
    (Needs::Both, "cache.get k:1 FILL 1"),
    (Needs::Locks, "lock.acquire x a 1000"),
    (Needs::Locks, "lock.release x a"),
    (Needs::Write, "cache.set k:1 x"),
    (Needs::Write, "cache.absent k:1 PX 1"),
    (Needs::Write, "cache.invalidate PREFIX k:"),
    (Needs::Write, "cache.once x append k:1 x"),
    (Needs::Write, "append k:1 x"),
    (Needs::Write, "del k:1"),
    (Needs::Write, "del k:1 k:2"),
    (Needs::Write, "expire k:1 100"),
    (Needs::Write, "expireat k:1 9999999999"),
    (Needs::Write, "mset k:1 x"),
    (Needs::Write, "mset k:{1}1 x k:{1}2 y"),
    (Needs::Write, "msetnx k:{1}1 x k:{1}2 y"),
    (Needs::Write, "pexpire k:1 100000"),
    (Needs::Write, "pexpireat k:1 9999999999999"),
    (Needs::Write, "psetex k:1 100000 x"),
    (Needs::Write, "set k:1 x"),
    (Needs::Write, "set k:1 x NX EX 100"),
    (Needs::Write, "setex k:1 100 x"),
    (Needs::Write, "setnx k:1 x"),
    (Needs::Write, "setrange k:1 0 x"),
    (Needs::Write, "unlink k:1"),
    (Needs::Both, "copy k:{1}1 k:{1}2"),
    (Needs::Both, "decr k:9"),
    (Needs::Both, "decrby k:9 1"),
    (Needs::Both, "getdel k:1"),
    (Needs::Both, "getex k:1 EX 100"),
    (Needs::Both, "getset k:1 x"),
    (Needs::Both, "incr k:9"),
    (Needs::Both, "incrby k:9 1"),
    (Needs::Both, "incrbyfloat k:9 1"),
    // These look at what is there first.
    (Needs::Both, "persist k:1"),
    (Needs::AnyNamespace, "move k:1 1"),
    (Needs::Both, "rename k:{1}1 k:{1}2"),
    (Needs::Both, "renamenx k:{1}1 k:{1}2"),
    (Needs::Both, "set k:1 x GET"),
    (Needs::Both, "setbit k:1 0 1"),
    (Needs::ReadAll, "dbsize"),
    (Needs::ReadAll, "keys *"),
    (Needs::ReadAll, "keys [k]:*"),
    (Needs::ReadAll, "randomkey"),
    (Needs::ReadAll, "scan 0"),
    (Needs::ReadAll, "scan 0 MATCH k:* MATCH *"),
];

/// The same for the commands of collections and channels, with `; ` between them.
const MORE: [(Needs, &str); 4] = [
    (Needs::Token, "memory help; pubsub help; punsubscribe x; sunsubscribe x; unsubscribe x"),
    (Needs::Channel, "psubscribe x; publish x y; spublish x y; ssubscribe x; subscribe x"),
    (
        Needs::Read,
        "memory usage k:1; hexists k:h a; hget k:h a; hgetall k:h; hkeys k:h; hlen k:h; hmget k:h a; hrandfield k:h; \
         hscan k:h 0; hstrlen k:h a; hvals k:h; lindex k:l 0; llen k:l; lpos k:l a; lrange k:l 0 1; scard k:s; sdiff k:s; \
         sinter k:s; sintercard 1 k:s; sismember k:s a; smembers k:s; smismember k:s a; sort_ro k:l; srandmember k:s; \
         sscan k:s 0; sunion k:s; xinfo groups k:t; xlen k:t; xpending k:t g; xrange k:t - +; xread streams k:t 0; \
         xread streams k:t $; xrevrange k:t + -; zcard k:z; zcount k:z 0 1; zdiff 1 k:z; zinter 1 k:z; zintercard 1 k:z; \
         zlexcount k:z - +; zmscore k:z a; zrandmember k:z; zrange k:z 0 1; zrangebylex k:z - +; zrangebyscore k:z 0 1; \
         zrank k:z a; zrevrange k:z 0 1; zrevrangebylex k:z + -; zrevrangebyscore k:z 1 0; zrevrank k:z a; zscan k:z 0; \
         zscore k:z a; zunion 1 k:z; sort k:l; geodist k:g a b; geohash k:g a; geopos k:g a; \
         geosearch k:g frommember a byradius 1 m; georadius k:g 1 1 1 m; georadius_ro k:g 1 1 1 m; georadiusbymember k:g a 1 m; \
         georadiusbymember_ro k:g a 1 m; pfcount k:p; bitfield k:b get u8 0; bitfield_ro k:b get u8 0; dump k:b; restore k:b 0 x",
    ),
    (
        Needs::Both,
        "rpush k:l a b c d; blmove k:l k:m left left 1; blmpop 1 1 k:l left; blpop k:l 1; brpop k:m 1; \
         lpush k:l a b c; brpoplpush k:l k:m 1; linsert k:l before a x; lmove k:l k:m left left; lmpop 1 k:m left; lpop k:l; \
         lpushx k:l a; lrem k:l 0 a; rpushx k:l a; lset k:l 0 b; ltrim k:l 0 9; rpop k:l; rpoplpush k:m k:l; \
         hset k:h a 1; hdel k:h b; hincrby k:h a 1; hincrbyfloat k:h a 1; hmset k:h a 1; hsetnx k:h a 1; \
         sadd k:s a b; smove k:s k:r a; spop k:s; srem k:s a; sdiffstore k:r k:s; sinterstore k:r k:s; sunionstore k:r k:s; \
         zadd k:z 1 a 2 b 3 c 4 d; bzmpop 1 1 k:z min; bzpopmax k:z 1; bzpopmin k:z 1; zadd k:z 1 a 2 b; zincrby k:z 1 a; \
         zmpop 1 k:z min; zpopmax k:z; zpopmin k:z; zrem k:z a; zremrangebylex k:z - +; zremrangebyrank k:z 0 1; \
         zremrangebyscore k:z 0 1; zdiffstore k:y 1 k:z; zinterstore k:y 1 k:z; zunionstore k:y 1 k:z; zrangestore k:y k:z 0 1; \
         xadd k:t * a b; xgroup create k:t g 0; xreadgroup group g c streams k:t >; xack k:t g 1-1; xautoclaim k:t g c 0 0; \
         xclaim k:t g c 0 1-1; xdel k:t 1-1; xsetid k:t 9999999999999-0; xtrim k:t maxlen 9; \
         geoadd k:g 1 1 a; geosearchstore k:y k:g frommember a byradius 1 m; pfadd k:p a; pfmerge k:q k:p; bitop not k:b k:b",
    ),
];

/// Returns what [`COMMANDS`] and [`MORE`] have.
fn commands() -> impl Iterator<Item = (Needs, &'static str)> {
    let more = MORE.into_iter().flat_map(|(needs, all)| all.split("; ").map(move |words| (needs, words)));
    COMMANDS.iter().copied().chain(more)
}

/// Rules that allow a command, and such that do not.
fn rules(needs: Needs) -> (&'static [&'static str], &'static [&'static str]) {
    match needs {
        Needs::Nothing | Needs::Token => (&["metrics"], &[]),
        Needs::Scripting => (&["read on default prefix k:"], &["metrics", "admin"]),
        Needs::Channel => (
            &["publish,subscribe on channels x"],
            &["publish,subscribe on channels y*", "read,write on *", "admin"],
        ),
        Needs::Admin => (&["admin"], &["read,write on *", "metrics"]),
        Needs::Read => {
            (&["read on default prefix k:"], &["write on *", "read on default prefix k:x", "admin"])
        }
        Needs::Write => {
            (&["write on default prefix k:"], &["read on *", "write on default prefix k:x", "admin"])
        }
        Needs::Both => (
            &["read on default prefix k:", "write on default prefix k:"],
            &["read on *", "write on *", "read,write on default prefix k:x", "admin"],
        ),
        Needs::AnyNamespace => {
            (&["read,write on *"], &["read,write on default", "read on *", "write on *", "admin"])
        }
        Needs::Locks => {
            (&["write on default prefix lock:"], &["read on *", "write on default prefix k:", "admin"])
        }
        Needs::ReadAll => (&["read on default"], &["read,write on default prefix k:", "write on *", "admin"]),
    }
}

/// Commands some of whose keys are out of reach of a token for `k:`.
const STRAYING: &[&str] = &[
    "mget k:1 z",
    "mget z k:1",
    "del k:1 z",
    "exists k:1 k:2 z",
    "mset k:{1}1 x z{1} y",
    "msetnx k:{1}1 x z{1} y",
    "rename k:{1}1 z{1}",
    "rename z{1} k:{1}1",
    "renamenx k:{1}1 z{1}",
    "copy k:{1}1 z{1}",
    "copy z{1} k:{1}1",
    "lcs k:1 z",
    "watch k:1 z",
    "touch k:1 z",
    "unlink k:1 z",
    "object encoding z",
    "set z x GET",
    "keys k*",
    "scan 0 MATCH k*",
];

/// Words of a command that show the token at their end.
fn with_token(words: &str, token: &str) -> String {
    let shows = words == "auth" || words.ends_with("default");
    if shows { format!("{words} {token}") } else { words.to_owned() }
}

/// The commands that are served, without their subcommands.
async fn names(guarded: &Guarded) -> Vec<String> {
    let list = guarded.redis(Guarded::root()).await.ask("COMMAND LIST").await;
    let names = list.trim_matches(['[', ']']).split(", ").map(|name| name.trim_matches('"'));
    names.filter(|name| !name.contains('|')).map(str::to_owned).collect()
}

async fn unauthenticated(guarded: &Guarded) -> Redis {
    Redis::connect(guarded.cluster.servers[0].resp).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_asks_for_the_right_token() {
    let guarded = Guarded::single().await;
    let known: BTreeMap<&str, ()> =
        commands().map(|(_, words)| (words.split(' ').next().unwrap(), ())).collect();
    let named = names(&guarded).await;
    assert_eq!(known.into_keys().collect::<Vec<_>>(), named, "left: this test, right: the server");

    let (mut calls, mut tokens) = ([0; 4], BTreeMap::new());
    for (needs, words) in commands() {
        let (right, wrong) = rules(needs);
        let open = matches!(needs, Needs::Nothing);
        // Without a token, then after a wrong one.
        let mut redis = unauthenticated(&guarded).await;
        if !open {
            assert_eq!(redis.ask(words).await, "-NOAUTH Authentication required.", "{words}");
            let refused = redis.ask("AUTH qrt_1_wrong").await;
            assert!(refused.starts_with("-WRONGPASS ") || refused.starts_with("-ERR too many"), "{refused}");
            assert_eq!(redis.ask(words).await, "-NOAUTH Authentication required.", "{words}");
        }
        calls[0] += 1;
        calls[1] += 1;
        for rule in wrong {
            let mut redis = guarded.redis(&token(&guarded, &mut tokens, &[rule]).await).await;
            let answer = redis.ask(words).await;
            assert!(answer.starts_with("-NOPERM "), "{words} with {rule}: {answer}");
            calls[2] += 1;
        }
        let token = token(&guarded, &mut tokens, right).await;
        for token in [token.as_str(), Guarded::root()] {
            let mut redis = guarded.redis(token).await;
            let answer = redis.ask(&with_token(words, token)).await;
            let refused = ["-NOPERM", "-NOAUTH", "-WRONGPASS"].iter().any(|code| answer.starts_with(code));
            assert!(!refused, "{words} with {right:?}: {answer}");
            calls[3] += 1;
        }
    }
    let [none, wrong, other, allowed] = calls;
    tell(&format!(
        "commands: {} of {}, {none} calls without a token, {wrong} after a wrong one, {other} with another scope, {allowed} allowed",
        commands().count(),
        named.len(),
    ));
    guarded.stop().await;
}

/// A token with these rules, made once.
async fn token(guarded: &Guarded, made: &mut BTreeMap<Vec<String>, String>, rules: &[&str]) -> String {
    let rules: Vec<String> = rules.iter().map(ToString::to_string).collect();
    if let Some(token) = made.get(&rules) {
        return token.clone();
    }
    let allow: Vec<&str> = rules.iter().map(String::as_str).collect();
    let (_, token) = guarded.token(&format!("t{}", made.len()), &allow).await;
    made.insert(rules, token.clone());
    token
}

#[tokio::test(flavor = "multi_thread")]
async fn every_key_of_a_command_is_looked_at() {
    let guarded = Guarded::single().await;
    let (_, token) = guarded.token("k", &["read,write on default prefix k:"]).await;
    let mut redis = guarded.redis(&token).await;
    for words in STRAYING {
        let answer = redis.ask(words).await;
        assert!(answer.starts_with("-NOPERM "), "{words}: {answer}");
        redis.ask("MULTI").await;
        let queued = redis.ask(words).await;
        assert!(queued.starts_with("-"), "{words} in a transaction: {queued}");
        redis.ask("DISCARD").await;
    }
    guarded.stop().await;
}
