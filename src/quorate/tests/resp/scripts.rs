//! Lua scripts over real connections: replies, atomicity and sandboxing.

use std::time::Duration;

use quorate_primitives::key::Key;

use crate::support::{Cluster, Namespace, Redis, eventually};

/// Runs a script with these keys and arguments.
async fn eval(redis: &mut Redis, script: &str, keys: &[&str], arguments: &[&str]) -> String {
    let count = keys.len().to_string();
    redis.call_args(&[&["EVAL", script, &count], keys, arguments].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn script_replies_match_redis() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let cases = [
        ("return 1", ":1"),
        ("return 3.99", ":3"),
        ("return 'x'", "\"x\""),
        ("return true", ":1"),
        ("return false", "nil"),
        ("return nil", "nil"),
        ("return {1, 'two', {3}, nil, 5}", "[:1, \"two\", [:3]]"),
        ("return {ok = 'fine'}", "+fine"),
        ("return redis.status_reply('fine')", "+fine"),
        ("return redis.error_reply('MY error')", "-MY error"),
        ("return redis.error_reply('short')", "-ERR short"),
        ("return {KEYS[1], KEYS[2], ARGV[1], ARGV[2], #ARGV}", "[\"a\", \"b\", \"c\", \"d\", :2]"),
        ("return redis.call('SET', KEYS[1], 5)", "+OK"),
        ("return redis.call('INCRBY', KEYS[1], 2)", ":7"),
        ("return redis.call('GET', KEYS[1]) + 1", ":8"),
        ("return redis.call('GET', 'none')", "nil"),
        ("return redis.call('GET', 'none') == false", ":1"),
        ("return redis.call('MGET', KEYS[1], 'none')", "[\"7\", nil]"),
        ("return redis.pcall('INCRBY', KEYS[1], 'x').err", "\"ERR value is not an integer or out of range\""),
        ("return redis.sha1hex('')", "\"da39a3ee5e6b4b0d3255bfef95601890afd80709\""),
        ("return cjson.encode({1, 'two'})", "\"[1,\\\"two\\\"]\""),
        ("return cjson.decode('{\"a\": [5]}').a[1]", ":5"),
        ("return bit.band(12, 10)", ":8"),
        ("return cmsgpack.unpack(cmsgpack.pack('x'))", "\"x\""),
        ("return struct.unpack('>I2', struct.pack('>I2', 513))", ":513"),
        ("return type(redis.call('TIME')[1])", "\"string\""),
        ("return string.format('%05.1f|%s', 3.14159, 'x'):gsub('|', '/')", "\"003.1/x\""),
    ];
    for (script, expected) in cases {
        assert_eq!(eval(&mut redis, script, &["a", "b"], &["c", "d"]).await, expected, "{script}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_scripts_report_the_error_and_change_nothing() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET k before").await;
    let cases = [
        ("return redis.call('CLUSTER', 'RESET')", "-ERR This Redis command is not allowed from script"),
        ("return redis.call('NOSUCH')", "-ERR Unknown Redis command called from script script: "),
        ("return redis.call('GET')", "-ERR Wrong number of args calling Redis command from script script: "),
        (
            "return redis.call('EVAL', 'return 1', 0)",
            "-ERR This Redis command is not allowed from script script: ",
        ),
        ("return redis.call()", "-ERR Please specify at least one argument for this redis lib call script: "),
        ("redis.call('INCR', 'k')", "-ERR value is not an integer or out of range script: "),
        ("error('mine')", "-ERR user_script:1: mine script: "),
        ("error({err = 'MY own'})", "-MY own script: "),
        (
            "return x",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'x' script: ",
        ),
        ("x = 1", "-ERR user_script:1: Attempt to modify a readonly table script: "),
        ("redis.call = nil", "-ERR user_script:1: Attempt to modify a readonly table script: "),
        ("redis = nil", "-ERR user_script:1: Attempt to modify a readonly table script: "),
        ("setmetatable(_G, {})", "-ERR user_script:1: Attempt to modify a readonly table script: "),
        ("getmetatable(_G).__index = {}", "-ERR user_script:1: Attempt to modify a readonly table script: "),
        ("getmetatable('').__index = nil", "-ERR user_script:1: Attempt to modify a readonly table script: "),
        ("return {", "-ERR Error compiling script (new function): user_script:1: "),
    ];
    for (script, expected) in cases {
        let script = format!("redis.call('SET', KEYS[1], 'changed') {script}");
        let reply = eval(&mut redis, &script, &["k"], &[]).await;
        assert!(reply.starts_with(expected), "{script}: {reply}");
        assert_eq!(redis.call("GET k").await, "\"before\"", "{script}");
    }
    let returned = "redis.call('SET', KEYS[1], 'changed') return redis.error_reply('MY reply')";
    assert_eq!(eval(&mut redis, returned, &["k"], &[]).await, "-MY reply");
    assert_eq!(
        redis.call("GET k").await,
        "\"changed\"",
        "a returned error is a normal reply and does not roll back"
    );
    let refused = redis.call_args(&["EVAL_RO", "return redis.call('SET', 'k', 1)", "0"]).await;
    assert!(refused.starts_with("-ERR Write commands are not allowed from read-only scripts."), "{refused}");
    for (command, expected) in [
        ("EVAL x", "-ERR wrong number of arguments for 'eval' command"),
        ("EVAL x y", "-ERR value is not an integer or out of range"),
        ("EVAL x -1", "-ERR Number of keys can't be negative"),
        ("EVAL x 1", "-ERR Number of keys can't be greater than number of args"),
        ("EVALSHA x 0", "-NOSCRIPT No matching script. Please use EVAL."),
        ("SCRIPT KILL", "-NOTBUSY No scripts in execution right now."),
    ] {
        assert_eq!(redis.call(command).await, expected, "{command}");
    }
    cluster.stop().await;
}

/// Mimics redis-py's lock: acquired on one node and released by a script on another.
#[tokio::test(flavor = "multi_thread")]
async fn loaded_script_is_available_on_every_node() {
    let cluster = Cluster::of(3).await;
    let mut nodes = Vec::new();
    for server in &cluster.servers {
        nodes.push(Redis::connect(server.resp).await);
    }
    let release =
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";
    let sha = nodes[0].call_args(&["SCRIPT", "LOAD", release]).await.replace('"', "");
    let call = |token: &str| format!("EVALSHA {sha} 1 lock {token}");
    for at in 0..3 {
        assert_eq!(nodes[at].call("SET lock mine NX PX 60000").await, "+OK");
        let other = &mut nodes[(at + 1) % 3];
        assert_eq!(other.call(&call("theirs")).await, ":0");
        assert_eq!(other.call(&call("mine")).await, ":1");
        assert_eq!(other.call(&format!("SCRIPT EXISTS {sha} {}", "0".repeat(40))).await, "[:1, :0]");
    }
    assert_eq!(nodes[0].call("SCRIPT FLUSH").await, "+OK");
    assert!(nodes[0].call(&call("mine")).await.starts_with("-NOSCRIPT"));
    cluster.stop().await;
}

/// Clients on all nodes share one counter, like a rate limiter. No increment is lost, and the counter expires
/// on time despite frequent updates.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn contended_script_counter_loses_no_increment_and_expires() {
    let cluster = Cluster::of(3).await;
    let limiter = "local n = redis.call('INCR', KEYS[1]) redis.call('INCR', '{limit}' .. ARGV[1]) \
                   if n == 1 then redis.call('PEXPIRE', KEYS[1], 300) end return n";
    let clients = (0..12).map(|client| {
        let addr = cluster.servers[client % 3].resp;
        tokio::spawn(async move {
            let mut redis = Redis::connect(addr).await;
            let mut firsts = 0;
            for _ in 0..60 {
                let reply = eval(&mut redis, limiter, &["limit"], &[&(client % 5).to_string()]).await;
                firsts += usize::from(reply == ":1");
                assert!(reply.starts_with(':'), "{reply}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            firsts
        })
    });
    let clients: Vec<_> = clients.collect();
    let mut windows = 0;
    for client in clients {
        windows += client.await.unwrap();
    }
    assert!(windows >= 2, "the counter started only {windows} times, although its TTL is 300 ms");
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let sum = "local n = 0 for i = 0, 4 do n = n + redis.call('GET', '{limit}' .. i) end return n";
    assert_eq!(eval(&mut redis, sum, &[], &[]).await, ":720");
    cluster.stop().await;
}

/// Half of the clients write to two groups, so that the commit that is lost may be a cross-group commit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn forwarded_scripts_execute_exactly_once_when_the_leader_is_killed() {
    const CLIENTS: usize = 8;
    const CALLS: usize = 30;
    let mut cluster = Cluster::of_with(3, |config| config.groups = 2).await;
    let node = cluster.servers[0].node.clone();
    let group_of = |name: &str| node.group_of(&Key::new(0, name.as_bytes()).unwrap()).unwrap();
    let group = group_of("counter");
    let other = (0..100).map(|number| format!("other{number}")).find(|name| group_of(name) != group).unwrap();
    drop(node);
    let leader = eventually("the group has a leader", async || {
        cluster.servers.iter().position(|server| server.node.storage().leads(group))
    })
    .await;
    let leader = cluster.servers.remove(leader);
    let script = "if KEYS[2] then redis.call('INCR', KEYS[2]) end return redis.call('INCR', KEYS[1])";
    let (replies_tx, mut replies_rx) = tokio::sync::mpsc::channel(CLIENTS * CALLS);
    for client in 0..CLIENTS {
        let addr = cluster.servers[client % 2].resp;
        let other = other.clone();
        let replies_tx = replies_tx.clone();
        tokio::spawn(async move {
            let mut redis = Redis::connect(addr).await;
            let keys = ["counter", other.as_str()];
            for _ in 0..CALLS {
                let reply = eval(&mut redis, script, &keys[..1 + client * 2 / CLIENTS], &[]).await;
                replies_tx.send(reply).await.unwrap();
            }
        });
    }
    drop(replies_tx);
    let mut leader = Some(leader);
    let mut counts = Vec::new();
    while let Some(reply) = replies_rx.recv().await {
        let count = reply.strip_prefix(':').and_then(|count| count.parse::<usize>().ok());
        counts.push(count.unwrap_or_else(|| panic!("a script got {reply}")));
        if let Some(leader) = leader.take_if(|_| counts.len() == CALLS) {
            leader.kill();
        }
    }
    counts.sort_unstable();
    assert_eq!(counts, (1..=CLIENTS * CALLS).collect::<Vec<_>>());
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call(&format!("GET {other}")).await, format!("\"{}\"", CLIENTS / 2 * CALLS));
}

/// There are no writes during the test, so the timestamp of the last log entry falls further and further
/// behind.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn script_sees_the_current_ttl() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET k v PX 60000").await;
    let left = |reply: String| reply[1..].parse::<i64>().unwrap();
    for _ in 0..200 {
        let before = left(redis.call("PTTL k").await);
        let in_script = left(eval(&mut redis, "return redis.call('PTTL', KEYS[1])", &["k"], &[]).await);
        assert!(in_script <= before, "{in_script} ms after {before} ms");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_can_contain_scripts() {
    let cluster = Cluster::of(3).await;
    let mut one = Redis::connect(cluster.servers[0].resp).await;
    let mut two = Redis::connect(cluster.servers[1].resp).await;
    let add = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
    for (is_disturbed, expected) in [(false, "[+OK, :3, +PONG, :4, +OK, nil]"), (true, "nil")] {
        one.call("WATCH w").await;
        if is_disturbed {
            two.call("SET w 1").await;
        }
        one.call("MULTI").await;
        one.call("SET a 1").await;
        assert_eq!(one.call_args(&["EVAL", add, "1", "a", "2"]).await, "+QUEUED");
        for command in ["PING", "INCR a", "SELECT 1", "GET a"] {
            assert_eq!(one.call(command).await, "+QUEUED");
        }
        assert_eq!(one.call("EXEC").await, expected);
        one.call("SELECT 0").await;
        assert_eq!(two.call("GET a").await, "\"4\"");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn hostile_scripts_fail_without_affecting_the_node() {
    // Test clusters raise the time limit of scripts. `None` restores the real one of 3 s.
    let cluster = Cluster::single_with(|config| config.script_timeout = None).await;
    let addr = cluster.servers[0].resp;
    let endless = eval(&mut Redis::connect(addr).await, "local t = {} t[1] = t return t", &[], &[]).await;
    assert!(endless.contains("[[[-ERR reached lua stack limit]]]"), "{endless}");
    let scripts = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local co = coroutine.wrap(function() while true do end end) while true do pcall(co) end",
        "local function f() return f() + 1 end return f()",
        "local s = 'x' while true do s = s .. s end",
        "return string.rep('x', 10000000000)",
        "local t = {} while true do t[#t + 1] = {} end",
        "return string.rep('a', 30):find(string.rep('a?', 30) .. string.rep('a', 30) .. 'b')",
        "return (string.rep('a', 200000)):find('.-.-.-.-b')",
        "for i = 1, 1000000 do redis.call('SET', 'many:' .. i, i) end",
        "for i = 1, 1000 do redis.call('SETBIT', 'large:' .. i, 60000000, 1) end",
        "local t = {} t[1] = t return cjson.encode(t)",
        "return setmetatable({}, {__index = function(t, k) return t[k] end}).x",
        "return table.concat({}, 'x', 1, 1000000000)",
        "return ('x'):rep(1000000):gsub('x', ('y'):rep(100000))",
        "return {unpack({1, 2, 3}, -2, 2147483647)}",
        "return {unpack({1, 2, 3}, -2147483648)}",
        "return {unpack({1, 2, 3}, 2147483648, 0 / 0)}",
        "table.insert({}, -2147483648, 1)",
        "local s = ('x'):rep(30000000) while true do s:reverse() end",
        "while true do (''):rep(2147483647) end",
    ];
    let hostile = scripts.map(|script| {
        tokio::spawn(async move {
            let mut redis = Redis::connect(addr).await;
            // Each script uses its own key, so that they run concurrently.
            let reply = eval(&mut redis, script, &[script], &[]).await;
            assert!(reply.starts_with('-'), "{script}: {reply:.200}");
        })
    });
    let mut redis = Redis::connect(addr).await;
    for n in 0..200 {
        assert_eq!(redis.call(&format!("SET plain {n}")).await, "+OK");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for script in hostile {
        script.await.unwrap();
    }

    // Only `plain` exists, so no hostile script has left a write behind.
    assert_eq!(redis.call("DBSIZE").await, ":1");
    for out in ["io", "debug", "package", "require", "loadfile", "dofile", "module", "newproxy", "print"] {
        let reply = eval(&mut redis, &format!("return {out}"), &[], &[]).await;
        assert!(reply.contains("nonexistent global"), "{out}: {reply}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resp3_set_reply_becomes_a_set_table() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let script =
        "redis.call('sadd', KEYS[1], 'a') redis.setresp(3) return redis.call('smembers', KEYS[1]).set.a";
    assert_eq!(eval(&mut redis, script, &["s"], &[]).await, ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_change_large_collections_that_have_no_replica_on_their_node() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let fill = "for i = 1, 100 do redis.call('ZADD', KEYS[1], i, i .. string.rep('x', 1000)) end";
    let pop = "local function pop() return redis.call('ZPOPMIN', KEYS[2])[2] + 0 end
        return {pop(), redis.call('EXPIRE', KEYS[2], 1000), pop(), redis.call('ZCARD', KEYS[2])}";
    let copy = "redis.call('ZPOPMIN', KEYS[2]) return redis.call('ZUNIONSTORE', KEYS[1], 1, KEYS[2])";
    for key in ["a", "b", "c", "d", "e", "f"] {
        eval(&mut redis, fill, &[key], &[]).await;
        assert_eq!(eval(&mut redis, pop, &["first", key], &[]).await, "[:1, :1, :2, :98]");
        assert_eq!(eval(&mut redis, copy, &["first", key], &[]).await, ":97");
        assert_eq!(redis.call_args(&["ZCARD", key]).await, ":97");
        assert_eq!(redis.call_args(&["PERSIST", key]).await, ":1");
    }
    cluster.stop().await;
}

/// Regression test for a failure of the fault injection test (nemesis round 5235130360069173865). A script
/// read the write intent of a transaction that had yet to prepare in another group, and each group
/// confirmed the script's reads at a different time.
#[tokio::test(flavor = "multi_thread")]
async fn script_that_writes_nothing_sees_no_part_of_a_transaction() {
    /// Long enough for a request to get as far as it can. The assertion holds for any timing.
    const WHILE: Duration = Duration::from_millis(200);
    let cluster = Cluster::of_with(1, |config| config.groups = 3).await;
    let node = &cluster.servers[0].node;
    let address = cluster.servers[0].resp;
    let mut writer = Redis::connect(address).await;
    let mut reader = Redis::connect(address).await;
    writer.call("MSET a old c old").await;
    // A latch is a claim on a key that makes other writes to it wait. The transaction prepares its groups
    // in ascending order, so latching the key of the last group stops it with a write intent in the first.
    let keys = ["a", "c"].map(|name| Key::new(0, name.as_bytes()).unwrap());
    let last = keys.into_iter().max_by_key(|key| node.group_of(key).unwrap()).unwrap();
    let latches = node.latch(&[last], tokio::time::Instant::now() + Duration::from_secs(60)).await.unwrap();
    let is_torn = "return redis.call('GET', KEYS[1]) ~= redis.call('GET', KEYS[2]) and 1 or 0";
    let write = async {
        for command in ["MULTI", "SET a new", "SET c new", "EXEC"] {
            writer.call(command).await;
        }
    };
    let read = async {
        tokio::time::sleep(WHILE).await;
        eval(&mut reader, is_torn, &["a", "c"], &[]).await
    };
    let release = async {
        tokio::time::sleep(2 * WHILE).await;
        drop(latches);
    };
    let ((), torn, ()) = tokio::join!(write, read, release);
    assert_eq!(torn, ":0");
    cluster.stop().await;
}
