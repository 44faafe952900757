//! One user cannot exhaust the resources that all users share.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::backup::ImportChunk;
use quorate_state::command::{Content, TxnId};
use quorate_state::map::{CopiedKey, Entry};

use super::pipeline;
use crate::support::{AuthCluster, GROUP_COUNTS, ThreeNodes, eventually, request};

/// Returns the first chunk of a value, with a size that understates it.
fn unfinished_chunk(id: u128) -> Vec<u8> {
    let value = Bytes::from(vec![7; 1 << 20]);
    let len = value.len() as u64;
    let content = Content::Octets;
    let entry = Entry {
        value,
        len,
        content,
        version: 1,
        expiry_time: None,
        created_ms: GroupTime::ZERO,
        modified_ms: GroupTime::ZERO,
    };
    let key = CopiedKey { key: Key::new(1, b"k").unwrap(), entry: Some(entry), is_probable_lock: false };
    let chunk = ImportChunk::split(TxnId(id), key, 256 << 10).next().unwrap();
    ImportChunk { stored_bytes: 1, ..chunk }.encode()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn internal_formats_need_their_own_permission_and_count_towards_the_quota() {
    let root = AuthCluster::root();
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        cluster.http(root, "PATCH", "/v1/namespaces/1", r#"{"memory_max_bytes": 1048576}"#).await.json(200);
        let namespaces = async || {
            cluster.http(root, "GET", "/v1/namespaces", "").await.json(200)["namespaces"]
                .as_array()
                .unwrap()
                .len()
        };
        let count = namespaces().await;
        let tenant = cluster.token("tenant", &["~* +@all -@admin db=1"]).await;
        for path in ["/v1/import/1", "/v1/import/1/chunks", "/v1/mirror/1", "/v1/mirror/1/states"] {
            let refused =
                cluster.http(&tenant, "POST", path, r#"{"keys": []}"#).await.problem(403, "forbidden");
            assert!(refused["detail"].as_str().unwrap().contains("`replicate`"), "{refused}");
        }
        assert_eq!(namespaces().await, count);

        let importer = cluster.token("importer", &["%W~* +@all -@admin db=1 replicate"]).await;
        let mut statuses = Vec::new();
        for id in 0..16 {
            statuses.push(
                cluster.http(&importer, "POST", "/v1/import/1/chunks", unfinished_chunk(id)).await.status,
            );
        }

        // Each chunk has 256 KiB but claims 1 byte. The quota of 1 MiB must count the real size.
        let accepted = statuses.iter().take_while(|status| **status == 200).count();
        assert!(
            (3..=4).contains(&accepted) && statuses[accepted..].iter().all(|status| *status == 507),
            "{statuses:?}"
        );
        cluster.check_agreement_and_restart(&["EXISTS k"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn no_token_can_take_all_scripts_workers_or_idempotency_records() {
    for groups in GROUP_COUNTS {
        // Each group gets 16 MiB for its records, of which one user may take half.
        let budget = format!("--idempotency-memory={}MiB", 16 * groups);
        let cluster = ThreeNodes::start(groups, &["--request-timeout=5s", &budget]).await;
        let mut listener = cluster.redis_as(0, &cluster.token("listener", &["&* +@pubsub"]).await).await;
        for command in [&["SCRIPT", "LOAD", "return 1"][..], &["EVAL", "return 1", "0"], &["FCALL", "f", "0"]]
        {
            assert!(listener.call_args(command).await.starts_with("-NOPERM"), "{command:?}");
        }
        let greedy_token = cluster.token("greedy", &["~* +@all -@admin"]).await;
        let mut greedy = cluster.redis_as(0, &greedy_token).await;
        let mut other = cluster.redis_as(0, &cluster.token("other", &["~* +@all -@admin"]).await).await;

        // One user may load 8 MiB of scripts, so the ninth is refused.
        let padding = "x".repeat(1_000_000);
        let loads: Vec<_> = (0..9).map(|number| format!("SCRIPT LOAD --{number}{padding}")).collect();
        let replies = pipeline(&mut greedy, &loads).await;
        assert!(replies[7].starts_with('"') && replies[8].contains("this user's share"), "{replies:?}");
        assert_eq!(
            pipeline(&mut greedy, &loads[..1]).await,
            replies[..1],
            "a known script can be loaded again"
        );
        assert!(pipeline(&mut other, &loads[8..]).await[0].starts_with('"'));

        // Each idempotency record keeps the reply of its `GETSET`, which has 1 MB from the second call on.
        // The twelfth reply does not fit the user's share, so a copy of that command gets an error.
        let swap = |number| format!("CACHE.ONCE r{number} GETSET {{t}}big {padding}");
        for number in 0..12 {
            greedy.call(&swap(number)).await;
        }
        let copy = greedy.call(&swap(11)).await;
        assert!(copy.starts_with('-'), "{copy:.100}");
        assert_eq!(other.call("CACHE.ONCE r INCR {t}n").await, ":1");

        // Each of these runs for the time limit of 3 s. Queued behind them, a script would miss its deadline.
        let mut endless = Vec::new();
        for _ in 0..4 * std::thread::available_parallelism().unwrap().get() {
            let mut redis = cluster.redis_as(0, &greedy_token).await;

            // The Lua code uses a tab, because `request` splits its arguments at spaces.
            redis.send(&request("EVAL repeat\tuntil(nil) 0")).await;
            endless.push(redis);
        }
        eventually("the scripts have arrived", async || {
            let clients = cluster.redis(0).await.call("CLIENT LIST").await;
            (clients.matches("cmd=eval").count() >= endless.len()).then_some(())
        })
        .await;
        assert_eq!(other.call_args(&["EVAL", "return 1", "0"]).await, ":1");
        cluster.check_agreement_and_restart(&["GET {t}n"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn retry_is_recognised_by_the_arguments_that_the_client_sent() {
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut first = cluster.redis(0).await;
        let mut retry = cluster.redis(1).await;
        first.call("SADD set a b c d").await;
        let commands = [
            "XADD s * f v",
            "SPOP set",
            "SET k v EXAT 32503680000",
            "EXPIREAT k 32503690000",
            "XGROUP CREATE s g 0",
        ];
        for (number, command) in commands.into_iter().enumerate() {
            let command = format!("CACHE.ONCE r{number} {command}");
            let reply = first.call(&command).await;
            assert!(!reply.starts_with('-'), "{command}: {reply}");
            assert_eq!(retry.call(&command).await, reply, "{command}");
        }
        assert!(retry.call("CACHE.ONCE r0 XADD s * f w").await.contains("different request"));
        assert_eq!([retry.call("XLEN s").await, retry.call("SCARD set").await], [":1", ":3"]);

        // Reads that find nothing register their consumers.
        first.call("XREADGROUP GROUP g busy STREAMS s >").await;
        assert_eq!(first.call("XREADGROUP GROUP g polling STREAMS s >").await, "nil");
        assert_eq!(first.call("XREADGROUP GROUP g waiting BLOCK 1 STREAMS s >").await, "nil");
        let consumers = retry.call("XINFO CONSUMERS s g").await;

        // All three consumers are listed. `inactive` is -1 for the two that have never received an entry.
        assert_eq!(
            [consumers.matches("\"inactive\"").count(), consumers.matches("\"inactive\", :-1").count()],
            [3, 2]
        );
        cluster.check_agreement_and_restart(&["XRANGE s - +", "SCARD set", "XINFO STREAM s FULL"]).await;
    }
}
