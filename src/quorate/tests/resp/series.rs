//! Pipelines of `SMOVE`, `CACHE.GET` or `PUBLISH`, whose commands share their round trips.

use crate::support::{AuthCluster, Cluster, Redis, request};

const COMMANDS: usize = 100;

async fn pipeline(redis: &mut Redis, commands: &[String]) -> Vec<String> {
    redis.send(&commands.iter().flat_map(|command| request(command)).collect::<Vec<u8>>()).await;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(redis.read_reply().await);
    }
    replies
}

fn numbered(command: impl Fn(usize) -> String) -> Vec<String> {
    (0..COMMANDS).map(command).collect()
}

/// Returns the sum of a metric's series on the first node.
async fn total(cluster: &Cluster, metric: &str) -> f64 {
    let metrics = cluster.client(0).get("/metrics").await;
    let series = std::str::from_utf8(&metrics.body).unwrap().lines().filter(|line| line.starts_with(metric));
    series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
}

async fn entries(cluster: &Cluster) -> f64 {
    total(cluster, "quorate_group_applied_index").await
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_between_groups_share_transactions_in_their_order() {
    let cluster = Cluster::single_with(|config| config.groups = 4).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(pipeline(&mut redis, &["SADD s0 m".into(), "SET text v".into()]).await, [":1", "+OK"]);

    // Each move depends on the previous one.
    let before = entries(&cluster).await;
    let replies = pipeline(&mut redis, &numbered(|at| format!("SMOVE s{at} s{} m", at + 1))).await;
    let count = entries(&cluster).await - before;
    assert_eq!(replies, [":1"; COMMANDS]);
    assert!(count < 50.0, "{count} log entries");

    // A move that fails or finds nothing does not affect its neighbours.
    let moves = ["s100 a m", "a text m", "a b none", "a", "a b m"].map(|keys| format!("SMOVE {keys}"));
    let replies = pipeline(&mut redis, &moves).await;
    let kinds: Vec<_> = replies.iter().map(|reply| reply.split(' ').next().unwrap()).collect();
    assert_eq!(kinds, [":1", "-WRONGTYPE", ":0", "-ERR", ":1"]);
    assert_eq!(
        pipeline(&mut redis, &["EXISTS s0 s100 a".into(), "SMEMBERS b".into()]).await,
        [":0", r#"["m"]"#]
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misses_share_the_entries_that_grant_their_fill_leases() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("SET k97 v").await, "+OK");
    assert_eq!(redis.call("CACHE.ABSENT k98 PX 60000").await, "+OK");
    redis.call("CACHE.GET k99 FILL 60000").await;

    // The last command repeats a key, whose lease the first one already has.
    let mut gets = numbered(|at| format!("CACHE.GET k{at} FILL 60000"));
    gets.push(gets[0].clone());
    let before = entries(&cluster).await;
    let replies = pipeline(&mut redis, &gets).await;
    let count = entries(&cluster).await - before;
    assert!(count < 50.0, "{count} log entries");
    assert_eq!(replies[97..], [r#"["v", :0]"#, "[nil, :0]", "[nil, nil]", "[nil, nil]"]);

    // Each token belongs to the key of its own command.
    let token = |at: usize| replies[at].strip_prefix("[nil, :").unwrap().trim_end_matches(']');
    let fills: Vec<_> = (0..97).map(|at| format!("CACHE.SET k{at} v FILL {}", token(at))).collect();
    assert_eq!(pipeline(&mut redis, &fills).await, ["+OK"; 97]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn messages_share_their_broadcasts_in_their_order() {
    let cluster = Cluster::with_groups(3, 1).await;
    let mut subscriber = Redis::connect(cluster.servers[1].resp).await;
    subscriber.call("SUBSCRIBE c").await;
    let mut publisher = Redis::connect(cluster.servers[0].resp).await;

    // One after the other, the messages would need a frame for each of the two peers.
    let before = total(&cluster, "quorate_peer_frames_out_total").await;
    assert_eq!(pipeline(&mut publisher, &numbered(|at| format!("PUBLISH c {at}"))).await, [":1"; COMMANDS]);
    let count = total(&cluster, "quorate_peer_frames_out_total").await - before;
    assert!(count < COMMANDS as f64, "{count} frames");

    for at in 0..COMMANDS {
        assert_eq!(subscriber.read_reply().await, format!(r#"["message", "c", "{at}"]"#));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_of_a_series_needs_its_own_permission() {
    let cluster = AuthCluster::single_with(|config| config.groups = 4).await;
    let mut root = cluster.redis(AuthCluster::root()).await;
    assert_eq!(root.call("ACL SETUSER app on >password +@all ~own* &own*").await, "+OK");
    let mut redis = cluster.redis(AuthCluster::root()).await;
    assert_eq!(redis.call("AUTH app password").await, "+OK");

    for command in ["SMOVE own NAME m", "CACHE.GET NAME FILL 1000", "PUBLISH NAME m"] {
        let names = ["own1", "own2", "own3", "own4", "other", "own5"];
        let replies = pipeline(&mut redis, &names.map(|name| command.replace("NAME", name))).await;
        let refused: Vec<_> = replies.iter().map(|reply| reply.starts_with("-NOPERM")).collect();
        assert_eq!(refused, names.map(|name| name == "other"), "{command}: {replies:?}");
    }
    cluster.stop().await;
}
