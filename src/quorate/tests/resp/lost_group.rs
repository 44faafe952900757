//! Pipelines while one group is down, and another one has its quorum. Some client libraries repeat a whole
//! pipeline if one command fails. A pipeline that writes and needs the lost group is therefore refused with
//! `LOADING` before any of its writes is applied.

use quorate_primitives::key::Key;

use crate::support::{Cluster, Redis, default_request_timeout, eventually, request};

/// A connection that replaces the arguments `lost` and `healthy` with keys of these two groups.
struct Client {
    redis: Redis,
    lost: String,
    healthy: String,
}

impl Client {
    /// Sends the commands, which semicolons separate, in one write. Returns the first word of each reply.
    async fn pipeline(&mut self, commands: &str) -> String {
        let commands = commands.replace("lost", &self.lost).replace("healthy", &self.healthy);
        self.redis.send(&commands.split("; ").flat_map(request).collect::<Vec<u8>>()).await;
        let mut replies = Vec::new();
        for _ in commands.split("; ") {
            replies.push(self.redis.read_reply().await.split(' ').next().unwrap().to_owned());
        }
        replies.join(" ")
    }
}

/// Kills the nodes 1 and 3, so that only group 1 loses its quorum: it has the voters 1, 2 and 3, and group
/// 2 has 2, 3 and 4. The client uses node 2.
async fn without_first_group() -> (Cluster, Client) {
    let mut cluster = Cluster::of_with(5, |config| {
        config.groups = 2;
        default_request_timeout(config);
    })
    .await;
    let node = cluster.servers[1].node.clone();
    let [lost, healthy] = [1, 2].map(|group| {
        let is_in_group = |name: &String| node.group_of(&Key::new(0, name.as_bytes()).unwrap()) == Ok(group);
        (0..1000).map(|number| format!("{{{number}}}")).find(is_in_group).unwrap()
    });
    cluster.servers.remove(2).kill();
    cluster.servers.remove(0).kill();
    let router = &node.requests().router;
    let is_settled = async || (router.is_down(1) && router.groups_without_quorum() == [1]).then_some(());
    eventually("only group 1 is down", is_settled).await;
    let redis = Redis::connect(cluster.servers[0].resp).await;
    (cluster, Client { redis, lost, healthy })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn batch_that_needs_a_lost_group_applies_no_write() {
    let (_cluster, mut client) = without_first_group().await;
    refuses_every_kind_of_command(&mut client).await;
    refuses_long_batches(&mut client).await;
    keeps_the_state_of_the_connection(&mut client).await;
    assert_eq!(client.pipeline("GET healthy").await, "nil");
    executes_other_batches(&mut client).await;
}

async fn refuses_every_kind_of_command(client: &mut Client) {
    let needing = [
        "GET lost",
        "INCR lost",
        "MGET healthy lost",
        "MSET healthy 1 lost 1",
        "SORT healthy:list STORE lost",
        "ZUNIONSTORE healthy:set 1 lost",
        "EVAL return(1) 1 lost",
        "BLPOP lost 0",
        "XREAD BLOCK 0 STREAMS lost 0",
        "LOCK.ACQUIRE lost owner 1000",
        "CACHE.ONCE id INCR lost",
        "DBSIZE",
        "SCAN 0",
        "FLUSHALL",
        "CACHE.INVALIDATE TAG t",
    ];
    let writing = [
        "PUBLISH channel text",
        "EVAL return(redis.call('incr',KEYS[1])) 1 healthy",
        "BLPOP healthy 0",
        "SCRIPT LOAD return(1)",
    ];
    let pairs = needing.map(|command| ["INCR healthy", command]);
    for [write, failing] in pairs.into_iter().chain(writing.map(|command| [command, "GET lost"])) {
        for commands in [format!("{write}; {failing}"), format!("{failing}; {write}")] {
            assert_eq!(client.pipeline(&commands).await, "-LOADING -LOADING", "{commands}");
        }
    }
}

async fn refuses_long_batches(client: &mut Client) {
    // The connection parses only 4,096 commands at a time.
    let many = format!("INCR healthy; {}GET lost", "PING; ".repeat(4100));
    assert!(client.pipeline(&many).await.starts_with("-LOADING +PONG"));
    // The refusal continues into a command of which only the start has arrived.
    let increment = request(&format!("INCR {}", client.healthy));
    let (start, rest) = increment.split_at(5);
    client.redis.send(&[&request(&format!("GET {}", client.lost)), start].concat()).await;
    assert!(client.redis.read_reply().await.starts_with("-LOADING "));
    client.redis.send(rest).await;
    assert!(client.redis.read_reply().await.contains("pipeline was refused, because group 1 "));
}

async fn keeps_the_state_of_the_connection(client: &mut Client) {
    for (commands, replies) in [
        ("MULTI; INCR healthy; EXEC; GET lost; PING", "+OK +QUEUED -LOADING -LOADING +PONG"),
        ("INCR healthy; MULTI; GET lost; EXEC; EXEC", "-LOADING +OK +QUEUED -LOADING -ERR"),
        ("MULTI; GET lost", "+OK +QUEUED"),
        ("EXEC; INCR healthy", "-LOADING -LOADING"),
        ("INCR healthy; WATCH lost", "-LOADING -LOADING"),
        ("INCR healthy; MULTI; PING; EXEC", "-LOADING +OK +QUEUED -LOADING"),
        ("INCR healthy; SELECT 1; GET lost", "-LOADING +OK -LOADING"),
        ("INCR healthy; SELECT 0", ":1 +OK"),
    ] {
        assert_eq!(client.pipeline(commands).await, replies, "{commands}");
    }
}

async fn executes_other_batches(client: &mut Client) {
    for (commands, replies) in [
        ("GET healthy; GET lost; GET healthy", "nil -LOADING nil"),
        ("INCR healthy; PUBLISH lost text", ":1 :0"),
        ("INCR healthy; MULTI; GET lost; DISCARD", ":2 +OK +QUEUED +OK"),
        ("PING; BLPOP lost 0.01", "+PONG nil"),
        ("CLIENT CONSISTENCY local; INCR healthy; GET lost", "+OK :3 nil"),
    ] {
        assert_eq!(client.pipeline(commands).await, replies, "{commands}");
    }
}
