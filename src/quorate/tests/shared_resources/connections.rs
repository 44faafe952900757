//! File descriptors, the listen backlog, and clients that leave without reading.

use std::net::SocketAddr;

use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, Signal, prlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{AuthCluster, Client, GROUP_COUNTS, Redis, ThreeNodes, eventually, request};

/// The nodes' limit of open files. Half is reserved for storage and peers, and HTTP gets an eighth of the
/// rest, which leaves 448 connections for the Redis port.
const OPEN_FILES: u64 = 1024;

async fn connect_many(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    join_all((0..count).map(|_| TcpStream::connect(address))).await.into_iter().map(Result::unwrap).collect()
}

/// Opens the 447 connections that the first node can still accept, and checks that it refuses another. The
/// connections authenticate, because a slow node would otherwise close them in favour of newer ones.
async fn check_connection_limit(cluster: &ThreeNodes) {
    let mut tokens = Vec::new();
    // No user may take all free connections.
    for (user, count) in [("a", 400), ("b", 40), ("c", 6), ("d", 1)] {
        tokens.push((cluster.token(user, &["~* +@all -@admin"]).await, count));
    }
    let mut connections = Vec::new();
    for (token, count) in tokens {
        for _ in 0..count {
            connections.push(cluster.redis_as(0, &token).await);
        }
    }
    let refusal = Redis::connect(cluster.nodes[0].resp).await.read_to_end().await;
    assert_eq!(refusal, b"-ERR max number of clients reached\r\n");
}

/// Writes 6 MiB, which is more than a log segment has in tests, so the nodes must move on to another
/// segment file. Returns the first reply that is an error. `None` stands for a closed connection.
async fn fill_segment(redis: &mut Redis) -> Result<(), Option<String>> {
    for index in 0..6 {
        redis.send(&request(&format!("SET k{index} {}", "v".repeat(1 << 20)))).await;
        match redis.try_read_reply().await {
            Some(reply) if reply == "+OK" => {}
            failure => return Err(failure),
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn idle_connections_leave_descriptors_for_storage_peers_and_clients_with_a_token() {
    for groups in GROUP_COUNTS {
        let mut cluster = ThreeNodes::with_open_files(groups, &[], Some(OPEN_FILES)).await;
        cluster.nodes[0].wait_for_log("lowered the connection limits").await;
        let mut redis = cluster.redis(0).await;
        assert_eq!(redis.call("CONFIG GET maxclients").await, "[\"maxclients\", \"448\"]");
        check_connection_limit(&cluster).await;
        let observer = tokio::sync::Mutex::new(&mut redis);
        eventually("those connections have ended", async || {
            (observer.lock().await.call("CLIENT LIST").await.matches("id=").count() == 1).then_some(())
        })
        .await;
        let mut idle = Vec::new();
        for (node, peer) in cluster.nodes.iter().zip(&cluster.peers) {
            idle.push(connect_many(node.resp, 1_100).await);
            idle.extend([connect_many(node.http, 200).await, connect_many(*peer, 500).await]);
        }

        assert_eq!(fill_segment(&mut redis).await, Ok(()));
        eventually("a request displaces an idle connection", async || {
            let mut stream = TcpStream::connect(cluster.nodes[0].http).await.unwrap();
            stream.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.ok()?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.ok()?;
            (status == *b"HTTP/1.1 200").then_some(())
        })
        .await;
        cluster.http(AuthCluster::root(), "POST", "/v1/cluster/groups/1/snapshot", "").await.json(200);
        cluster.nodes[2].restart();
        cluster.nodes[2].ready().await;
        // Connections without a token are closed, and the first one has had the longest time.
        assert_eq!(idle[0][0].read(&mut [0]).await.unwrap(), 0);
        drop(idle);
        cluster.check_agreement_and_restart(&["STRLEN k0", "STRLEN k5"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn node_without_free_descriptors_continues_when_it_has_some_again() {
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::with_open_files(
            groups,
            &["--snapshot-log=1MiB", "--request-timeout=5s"],
            Some(OPEN_FILES),
        )
        .await;
        let mut redis = cluster.redis(0).await;
        let set_limit = |current| {
            for node in &cluster.nodes {
                let limit = Rlimit { current: Some(current), maximum: Some(OPEN_FILES) };
                prlimit(Some(node.pid()), Resource::Nofile, limit).unwrap();
            }
        };

        // With a limit of 3, the nodes keep their open files but can open no new one.
        set_limit(3);
        let failure = loop {
            if let Err(failure) = fill_segment(&mut redis).await {
                break failure;
            }
        };
        // A write that is already waiting for a new segment has an unknown outcome, which closes its
        // connection.
        assert!(failure.as_ref().is_none_or(|reply| reply.starts_with("-OOM")), "{failure:?}");
        cluster.nodes[0].wait_for_log("the disk is full").await;
        set_limit(OPEN_FILES);
        eventually("writes resume", async || fill_segment(&mut cluster.redis(0).await).await.ok()).await;
        cluster.check_agreement_and_restart(&["STRLEN k0", "STRLEN k5"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn commands_are_executed_although_their_client_has_left() {
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut redis = cluster.redis(1).await;
        redis.call("RPUSH jobs one").await;
        let login = format!("AUTH {}", AuthCluster::root());
        let commands =
            [&login, "SET k v", "PUBLISH c m", "INCR n", "PUBLISH c m", "BLPOP jobs 0", "INCR after"];
        for _ in 0..100 {
            let mut stream = TcpStream::connect(cluster.nodes[0].resp).await.unwrap();
            stream.write_all(&commands.map(request).concat()).await.unwrap();
        }
        eventually("all connections have ended", async || {
            let mut redis = cluster.redis(0).await;
            let is_done = redis.call("GET n").await == "\"100\"";
            (is_done && redis.call("CLIENT LIST").await.matches("id=").count() == 1).then_some(())
        })
        .await;

        // A blocking pop takes nothing for a client that has left, and the commands after it are not
        // executed.
        assert_eq!([redis.call("LLEN jobs").await, redis.call("EXISTS after").await], [":1", ":0"]);
        cluster.check_agreement_and_restart(&["GET n"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn burst_of_connections_fits_into_the_listen_backlog() {
    let somaxconn = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    let count = somaxconn.trim().parse::<usize>().unwrap().min(500);
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let node = &cluster.nodes[0];
        // A paused process accepts nothing, so these connections succeed only if the backlog has them all.
        node.signal(Signal::STOP);
        let all =
            join_all([node.resp, node.http, cluster.peers[0]].map(|address| connect_many(address, count)));
        let connected = tokio::time::timeout(std::time::Duration::from_secs(10), all).await;
        node.signal(Signal::CONT);
        drop(connected.expect("a connection is waiting for its SYN to be accepted"));
        assert_eq!(Client::new(node.http).get("/livez").await.status, 200);
        cluster.check_agreement_and_restart(&[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn no_token_can_take_all_connections() {
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &["--resp-connections=40"]).await;
        let greedy = cluster.token("greedy", &["&* +@all -@admin"]).await;
        let other = cluster.token("other", &["~* +@all -@admin"]).await;
        let mut connections = vec![cluster.redis_as(1, &greedy).await];
        let refusal = loop {
            let mut redis = Redis::connect(cluster.nodes[1].resp).await;
            match redis.call_args(&["AUTH", &greedy]).await {
                reply if reply == "+OK" => connections.push(redis),
                refusal => break refusal,
            }
        };

        // A user may have at most 16/17 of the port's 40 connections.
        assert!(refusal.contains("this user has 37 connections"), "{refusal}");
        assert_eq!(cluster.redis_as(1, &other).await.call("INCR n").await, ":1");
        cluster.check_agreement_and_restart(&["GET n"]).await;
    }
}
