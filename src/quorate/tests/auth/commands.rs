//! Runs every Redis command with no token, an invalid one, an insufficient one and a sufficient one. The list
//! is checked against `COMMAND LIST`, so new commands must be added here.

use std::collections::BTreeMap;

use super::report;
use crate::support::{AuthCluster, Redis};

/// The permission that a command requires.
#[derive(Debug, Clone, Copy)]
enum Permission {
    /// No token.
    Public,
    /// Only a rule for the command.
    Command,
    /// A rule for the command, which is in the category `@admin`.
    Admin,
    /// Write access to all keys.
    WriteAll,
    /// A rule for the channel `x`.
    Channel,
    /// Read access to its keys, which start with `k:`.
    Read,
    /// Write access to its keys.
    Write,
    /// Read and write access to its keys.
    ReadWrite,
    /// Write access to lock keys.
    Locks,
    /// Read access to all keys.
    ReadAll,
    /// Read and write access to all namespaces.
    AnyNamespace,
}

/// Example invocations, with the permission that each requires.
const COMMANDS: &[(Permission, &str)] = &[
    (Permission::Public, "auth"),
    (Permission::Public, "hello 3 AUTH default"),
    (Permission::Public, "quit"),
    (Permission::Public, "reset"),
    (Permission::Command, "acl whoami"),
    (Permission::Command, "acl cat"),
    (Permission::Command, "asking"),
    (Permission::Command, "client id"),
    (Permission::Command, "client setname x"),
    (Permission::Command, "client info"),
    (Permission::Command, "cluster info"),
    (Permission::Command, "command count"),
    (Permission::Admin, "config get maxclients"),
    (Permission::Command, "discard"),
    (Permission::Command, "echo x"),
    (Permission::Command, "eval return(1) 0"),
    (Permission::Command, "eval_ro return(1) 0"),
    (Permission::Command, "evalsha 0000000000000000000000000000000000000000 0"),
    (Permission::Command, "evalsha_ro 0000000000000000000000000000000000000000 0"),
    (Permission::Command, "exec"),
    (Permission::Command, "fcall f 0"),
    (Permission::Command, "fcall_ro f 0"),
    (Permission::Command, "function delete x"),
    (Permission::Command, "function flush"),
    (Permission::Command, "function load x"),
    (Permission::Command, "function restore x"),
    (Permission::Command, "info"),
    (Permission::Command, "multi"),
    (Permission::Command, "object help"),
    (Permission::Command, "ping"),
    (Permission::Command, "readonly"),
    (Permission::Command, "readwrite"),
    (Permission::Command, "script exists x"),
    (Permission::Command, "script flush"),
    (Permission::Admin, "client unblock 9999"),
    (Permission::Admin, "role"),
    (Permission::Command, "sentinel masters"),
    (Permission::Command, "select 0"),
    (Permission::Command, "time"),
    (Permission::Command, "unwatch"),
    (Permission::Command, "wait 0 0"),
    (Permission::Command, "waitaof 0 0 0"),
    (Permission::Admin, "acl list"),
    (Permission::Admin, "acl setuser x"),
    (Permission::Admin, "client list"),
    (Permission::Admin, "slowlog len"),
    (Permission::Admin, "monitor"),
    (Permission::Admin, "bgsave"),
    (Permission::Admin, "lastsave"),
    (Permission::Admin, "latency latest"),
    (Permission::Admin, "module list"),
    (Permission::Admin, "save"),
    (Permission::Admin, "shutdown abort"),
    (Permission::Admin, "client kill ID 9999"),
    (Permission::Admin, "config set hz 1"),
    (Permission::Admin, "config resetstat"),
    (Permission::Admin, "debug sleep 0"),
    (Permission::AnyNamespace, "flushall"),
    (Permission::WriteAll, "flushdb"),
    (Permission::Read, "bitcount k:1"),
    (Permission::Read, "bitpos k:1 1"),
    (Permission::Read, "exists k:1"),
    (Permission::Read, "exists k:1 k:2"),
    (Permission::Read, "expiretime k:1"),
    (Permission::Read, "get k:1"),
    (Permission::Read, "getbit k:1 0"),
    (Permission::Read, "getrange k:1 0 1"),
    (Permission::Read, "keys k:*"),
    (Permission::Read, "lcs k:1 k:2"),
    (Permission::Read, "mget k:1 k:2"),
    (Permission::Read, "object encoding k:1"),
    (Permission::Read, "object refcount k:1"),
    (Permission::Read, "pexpiretime k:1"),
    (Permission::Read, "pttl k:1"),
    (Permission::Read, "scan 0 MATCH k:*"),
    (Permission::Read, "strlen k:1"),
    (Permission::Read, "substr k:1 0 1"),
    (Permission::Read, "touch k:1"),
    (Permission::Read, "ttl k:1"),
    (Permission::Read, "type k:1"),
    (Permission::Read, "watch k:1"),
    (Permission::Read, "cache.get k:1"),
    (Permission::ReadWrite, "cache.get k:1 FILL 1"),
    (Permission::Locks, "lock.acquire x a 1000"),
    (Permission::Locks, "lock.acquire x a 1000 WAIT 1"),
    (Permission::Locks, "lock.release x a"),
    (Permission::Write, "cache.set k:1 x"),
    (Permission::Write, "cache.set k:1 x FILL 1"),
    (Permission::Write, "cache.absent k:1 PX 1"),
    (Permission::Write, "cache.renew k:1 1 1"),
    (Permission::Write, "cache.release k:1 1"),
    (Permission::Write, "cache.invalidate PREFIX k:"),
    (Permission::Write, "cache.once x append k:1 x"),
    (Permission::Write, "append k:1 x"),
    (Permission::Write, "del k:1"),
    (Permission::Write, "del k:1 k:2"),
    (Permission::Write, "expire k:1 100"),
    (Permission::Write, "expireat k:1 9999999999"),
    (Permission::Write, "mset k:1 x"),
    (Permission::Write, "mset k:{1}1 x k:{1}2 y"),
    (Permission::Write, "msetnx k:{1}1 x k:{1}2 y"),
    (Permission::Write, "msetex 2 k:{1}1 x k:{1}2 y EX 100"),
    (Permission::Write, "delex k:1"),
    (Permission::Write, "pexpire k:1 100000"),
    (Permission::Write, "pexpireat k:1 9999999999999"),
    (Permission::Write, "psetex k:1 100000 x"),
    (Permission::Write, "set k:1 x"),
    (Permission::Write, "set k:1 x NX EX 100"),
    (Permission::Write, "setex k:1 100 x"),
    (Permission::Write, "setnx k:1 x"),
    (Permission::Write, "setrange k:1 0 x"),
    (Permission::Write, "unlink k:1"),
    (Permission::Write, "restore k:b 0 x"),
    (Permission::ReadWrite, "copy k:{1}1 k:{1}2"),
    (Permission::ReadWrite, "decr k:9"),
    (Permission::ReadWrite, "decrby k:9 1"),
    (Permission::ReadWrite, "getdel k:1"),
    (Permission::ReadWrite, "getex k:1 EX 100"),
    (Permission::ReadWrite, "getset k:1 x"),
    (Permission::ReadWrite, "incr k:9"),
    (Permission::ReadWrite, "incrby k:9 1"),
    (Permission::ReadWrite, "incrbyfloat k:9 1"),
    // These read the current value first.
    (Permission::ReadWrite, "persist k:1"),
    (Permission::AnyNamespace, "move k:1 1"),
    (Permission::ReadWrite, "rename k:{1}1 k:{1}2"),
    (Permission::ReadWrite, "renamenx k:{1}1 k:{1}2"),
    (Permission::ReadWrite, "set k:1 x GET"),
    (Permission::ReadWrite, "set k:1 x IFEQ y"),
    (Permission::ReadWrite, "delex k:1 IFEQ y"),
    (Permission::ReadWrite, "delifeq k:1 y"),
    (Permission::ReadWrite, "xdelex k:t IDS 1 1-1"),
    (Permission::ReadWrite, "xackdel k:t g IDS 1 1-1"),
    (Permission::ReadWrite, "setbit k:1 0 1"),
    (Permission::ReadAll, "dbsize"),
    (Permission::ReadAll, "keys *"),
    (Permission::ReadAll, "keys [k]:*"),
    (Permission::ReadAll, "randomkey"),
    (Permission::ReadAll, "scan 0"),
    (Permission::ReadAll, "scan 0 MATCH k:* MATCH *"),
];

/// More examples, for collections and Pub/Sub, separated by `; `.
const MORE: [(Permission, &str); 4] = [
    (Permission::Command, "memory help; pubsub help; punsubscribe x; sunsubscribe x; unsubscribe x"),
    (Permission::Channel, "psubscribe x; publish x y; spublish x y; ssubscribe x; subscribe x"),
    (
        Permission::Read,
        "memory usage k:1; hexists k:h a; hget k:h a; hgetall k:h; hkeys k:h; hlen k:h; hmget k:h a; hrandfield k:h; \
         hscan k:h 0; hstrlen k:h a; hvals k:h; lindex k:l 0; llen k:l; lpos k:l a; lrange k:l 0 1; scard k:s; sdiff k:s; \
         sinter k:s; sintercard 1 k:s; sismember k:s a; smembers k:s; smismember k:s a; sort_ro k:l; srandmember k:s; \
         sscan k:s 0; sunion k:s; xinfo groups k:t; xlen k:t; xpending k:t g; xrange k:t - +; xread streams k:t 0; \
         xread streams k:t $; xrevrange k:t + -; zcard k:z; zcount k:z 0 1; zdiff 1 k:z; zinter 1 k:z; zintercard 1 k:z; \
         zlexcount k:z - +; zmscore k:z a; zrandmember k:z; zrange k:z 0 1; zrangebylex k:z - +; zrangebyscore k:z 0 1; \
         zrank k:z a; zrevrange k:z 0 1; zrevrangebylex k:z + -; zrevrangebyscore k:z 1 0; zrevrank k:z a; zscan k:z 0; \
         zscore k:z a; zunion 1 k:z; sort k:l; geodist k:g a b; geohash k:g a; geopos k:g a; \
         geosearch k:g frommember a byradius 1 m; georadius k:g 1 1 1 m; georadius_ro k:g 1 1 1 m; georadiusbymember k:g a 1 m; \
         georadiusbymember_ro k:g a 1 m; pfcount k:p; \
         httl k:h fields 1 a; hpttl k:h fields 1 a; hexpiretime k:h fields 1 a; hpexpiretime k:h fields 1 a; \
         bitfield k:b get u8 0; bitfield_ro k:b get u8 0; dump k:b",
    ),
    (
        Permission::ReadWrite,
        "rpush k:l a b c d; blmove k:l k:m left left 1; blmpop 1 1 k:l left; blpop k:l 1; brpop k:m 1; \
         lpush k:l a b c; brpoplpush k:l k:m 1; linsert k:l before a x; lmove k:l k:m left left; lmpop 1 k:m left; lpop k:l; \
         lpushx k:l a; lrem k:l 0 a; rpushx k:l a; lset k:l 0 b; ltrim k:l 0 9; rpop k:l; rpoplpush k:m k:l; \
         hset k:h a 1; hdel k:h b; hincrby k:h a 1; hincrbyfloat k:h a 1; hmset k:h a 1; hsetnx k:h a 1; \
         hexpire k:h 99 fields 1 b; hpexpire k:h 99 fields 1 b; hexpireat k:h 99 fields 1 b; hpexpireat k:h 99 fields 1 b; \
         hpersist k:h fields 1 b; hgetex k:h fields 1 b; hgetdel k:h fields 1 b; hsetex k:h fields 1 b 1; \
         sadd k:s a b; smove k:s k:r a; spop k:s; srem k:s a; sdiffstore k:r k:s; sinterstore k:r k:s; sunionstore k:r k:s; \
         zadd k:z 1 a 2 b 3 c 4 d; bzmpop 1 1 k:z min; bzpopmax k:z 1; bzpopmin k:z 1; zadd k:z 1 a 2 b; zincrby k:z 1 a; \
         zmpop 1 k:z min; zpopmax k:z; zpopmin k:z; zrem k:z a; zremrangebylex k:z - +; zremrangebyrank k:z 0 1; \
         zremrangebyscore k:z 0 1; zdiffstore k:y 1 k:z; zinterstore k:y 1 k:z; zunionstore k:y 1 k:z; zrangestore k:y k:z 0 1; \
         xadd k:t * a b; xgroup create k:t g 0; xreadgroup group g c streams k:t >; xack k:t g 1-1; xautoclaim k:t g c 0 0; \
         xclaim k:t g c 0 1-1; xdel k:t 1-1; xsetid k:t 9999999999999-0; xtrim k:t maxlen 9; \
         geoadd k:g 1 1 a; geosearchstore k:y k:g frommember a byradius 1 m; pfadd k:p a; pfmerge k:q k:p; bitop not k:b k:b",
    ),
];

/// Returns all examples of [`COMMANDS`] and [`MORE`].
fn commands() -> impl Iterator<Item = (Permission, &'static str)> {
    let more =
        MORE.into_iter().flat_map(|(permission, all)| all.split("; ").map(move |args| (permission, args)));
    COMMANDS.iter().copied().chain(more)
}

/// The commands that Redis allows with write access alone, because they reveal at most a length, a type or
/// whether something exists.
const WITHOUT_READ: &str = "exists geoadd hdel hexists hexpire hexpireat hlen hmset hpersist hpexpire hpexpireat \
    hset hsetex hsetnx hstrlen linsert llen lpush lpushx lrem lset ltrim memory object \
    persist pfadd rpush rpushx sadd scard sismember srem strlen touch type watch xack \
    xackdel xadd xdel xdelex xgroup xlen xsetid xtrim zadd zcard zrem zremrangebylex \
    zremrangebyrank zremrangebyscore";

/// Returns rules that grant a permission, and other rules that do not.
fn rules(permission: Permission, name: &str) -> (&'static str, Vec<String>) {
    let (right, wrong): (_, &[&str]) = match permission {
        Permission::Public => return ("metrics", Vec::new()),
        Permission::Command => ("+@all", &[]),
        Permission::Channel => ("&x +@all", &["&y* ~* +@all"]),
        Permission::Admin => ("+@admin", &["~* &* +@all -@admin admin"]),
        Permission::Read => ("%R~k:* +@all db=0", &["%W~* +@all", "~k:x* +@all", "~* +@all db=1"]),
        Permission::Write => ("%W~k:* +@all db=0", &["%R~* +@all", "~k:x* +@all", "~* +@all db=1"]),
        Permission::ReadWrite => {
            ("~k:* +@all db=0", &["%R~* +@all", "%W~* +@all", "~k:x* +@all", "~* +@all db=1"])
        }
        Permission::AnyNamespace => {
            ("~* +@all", &["~* +@all db=0", "%R~* +@all", "(~* +@all db=0) (~* +ping db=1)"])
        }
        Permission::Locks => ("%W~lock:* +@all db=0", &["%R~* +@all", "~x +@all", "~* +@all db=1"]),
        Permission::ReadAll => ("%R~* +@all db=0", &["~k:* +@all", "%W~* +@all", "~* +@all db=1"]),
        Permission::WriteAll => ("%W~* +@all db=0", &["~k:* +@all", "%R~* +@all", "~* +@all db=1"]),
    };
    let needs_read = !WITHOUT_READ.split(' ').any(|other| other == name);
    let wrong =
        wrong.iter().filter(|rules| needs_read || !rules.starts_with("%W")).map(|rules| (*rules).to_owned());

    // The last set of rules allows everything except the command itself.
    (right, wrong.chain([format!("~* &* +@all -{name} admin")]).collect())
}

/// Commands with at least one key outside the prefix `k:`.
const OUTSIDE_PREFIX: &[&str] = &[
    "mget k:1 z",
    "mget z k:1",
    "del k:1 z",
    "exists k:1 k:2 z",
    "mset k:{1}1 x z{1} y",
    "msetnx k:{1}1 x z{1} y",
    "msetex 2 k:{1}1 x z{1} y",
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
    "cache.once x append z x",
    "keys k*",
    "scan 0 MATCH k*",
];

/// Appends the token to commands that take one.
fn with_token(args: &str, token: &str) -> String {
    let takes_token = args == "auth" || args.ends_with("default");
    if takes_token { format!("{args} {token}") } else { args.to_owned() }
}

/// The commands that are served, without their subcommands.
async fn names(secured: &AuthCluster) -> Vec<String> {
    let list = secured.redis(AuthCluster::root()).await.call("COMMAND LIST").await;
    let names = list.trim_matches(['[', ']']).split(", ").map(|name| name.trim_matches('"'));
    names.filter(|name| !name.contains('|')).map(str::to_owned).collect()
}

async fn unauthenticated(secured: &AuthCluster) -> Redis {
    Redis::connect(secured.cluster.servers[0].resp).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn every_command_requires_its_permission() {
    let secured = AuthCluster::single().await;
    let known: BTreeMap<&str, ()> =
        commands().map(|(_, args)| (args.split(' ').next().unwrap(), ())).collect();
    let named = names(&secured).await;
    assert_eq!(known.into_keys().collect::<Vec<_>>(), named, "left: this test, right: the server");

    let mut calls = [0; 4];
    let mut wrongly_allowed = Vec::new();
    let mut root = secured.redis(AuthCluster::root()).await;
    let (mut tokens, (_, changing)) = (BTreeMap::new(), secured.token("changing", &["admin"]).await);
    for (permission, args) in commands() {
        let (right, wrong) = rules(permission, args.split(' ').next().unwrap());
        let open = matches!(permission, Permission::Public);
        // Without a token, then after a wrong one.
        let mut redis = unauthenticated(&secured).await;
        if !open {
            assert_eq!(redis.call(args).await, "-NOAUTH Authentication required.", "{args}");
            let refused = redis.call("AUTH qrt_1_wrong").await;
            assert!(refused.starts_with("-WRONGPASS ") || refused.starts_with("-ERR too many"), "{refused}");
            assert_eq!(redis.call(args).await, "-NOAUTH Authentication required.", "{args}");
        }
        calls[0] += 1;
        calls[1] += 1;
        for rule in wrong {
            let mut redis = if rule.ends_with(" admin") {
                // Hundreds of users would make each change of the registry slow.
                let change = format!("ACL SETUSER changing resetkeys resetchannels {rule}");
                assert_eq!(root.call(&change).await, "+OK");
                secured.redis(&changing).await
            } else {
                secured.redis(&token(&secured, &mut tokens, &[&rule]).await).await
            };
            if !redis.call(args).await.starts_with("-NOPERM ") {
                wrongly_allowed.push(format!("{args} with {rule}"));
            }
            calls[2] += 1;
        }
        let token = token(&secured, &mut tokens, &[right]).await;
        for token in [token.as_str(), AuthCluster::root()] {
            let mut redis = secured.redis(token).await;
            let reply = redis.call(&with_token(args, token)).await;
            let refused = ["-NOPERM", "-NOAUTH", "-WRONGPASS"].iter().any(|code| reply.starts_with(code));
            assert!(!refused, "{args} with {right:?}: {reply}");
            calls[3] += 1;
        }
    }
    assert!(wrongly_allowed.is_empty(), "{wrongly_allowed:#?}");
    let [none, wrong, other, allowed] = calls;
    report(&format!(
        "commands: {} of {}, {none} calls without a token, {wrong} after a wrong one, {other} with another scope, {allowed} allowed",
        commands().count(),
        named.len(),
    ));
    secured.stop().await;
}

/// Returns a token with these rules, creating it on first use.
async fn token(secured: &AuthCluster, cache: &mut BTreeMap<Vec<String>, String>, rules: &[&str]) -> String {
    let rules: Vec<String> = rules.iter().map(ToString::to_string).collect();
    if let Some(token) = cache.get(&rules) {
        return token.clone();
    }
    let allow: Vec<&str> = rules.iter().map(String::as_str).collect();
    let (_, token) = secured.token(&format!("t{}", cache.len()), &allow).await;
    cache.insert(rules, token.clone());
    token
}

#[tokio::test(flavor = "multi_thread")]
async fn every_key_of_a_command_is_authorised() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("k", &["~k:* +@all -@admin db=default"]).await;
    let mut redis = secured.redis(&token).await;
    for args in OUTSIDE_PREFIX {
        let reply = redis.call(args).await;
        assert!(reply.starts_with("-NOPERM "), "{args}: {reply}");
        redis.call("MULTI").await;
        let queued = redis.call(args).await;
        assert!(queued.starts_with("-"), "{args} in a transaction: {queued}");
        redis.call("DISCARD").await;
    }
    secured.stop().await;
}
