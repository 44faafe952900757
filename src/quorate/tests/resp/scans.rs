//! `SCAN` across groups: full pages, each key exactly once, and cursors that work on any node.

use std::collections::BTreeSet;

use quorate_primitives::limits::SCAN_KEYS_MAX;

use crate::support::{Cluster, Redis};

const KEYS: usize = 300;
const COUNT: usize = 10;

/// Parses a `SCAN` reply into the next cursor and the keys.
pub(super) fn page(reply: &str) -> (String, Vec<String>) {
    let (cursor, keys) = reply[1..reply.len() - 1].split_once(", ").unwrap();
    let keys = keys.trim_matches(['[', ']']).split(", ").filter(|key| !key.is_empty());
    (cursor.trim_matches('"').to_owned(), keys.map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: many keys or requests"]
async fn pages_have_count_keys_with_any_number_of_groups() {
    for groups in [1, 16] {
        let cluster = Cluster::of_with(3, |config| config.groups = groups).await;
        let mut clients = Vec::new();
        for server in &cluster.servers {
            clients.push(Redis::connect(server.resp).await);
        }
        for number in 0..KEYS {
            clients[0].send(format!("SET key:{number} v\r\n").as_bytes()).await;
        }
        for _ in 0..KEYS {
            assert_eq!(clients[0].read_reply().await, "+OK");
        }
        let mut cursor = "0".to_owned();
        let mut sizes = Vec::new();
        let mut seen = BTreeSet::new();
        loop {
            let client = &mut clients[sizes.len() % 3];
            let (next, keys) = page(&client.call(&format!("SCAN {cursor} COUNT {COUNT}")).await);
            sizes.push(keys.len());
            seen.extend(keys);
            if next == "0" {
                break;
            }
            cursor = next;
        }
        assert_eq!((seen.len(), sizes.iter().sum::<usize>()), (KEYS, KEYS), "every key comes once");
        let last = sizes.pop();
        assert!(sizes.iter().all(|size| *size == COUNT), "{groups} groups: {sizes:?}, {last:?}");
        cluster.stop().await;
    }
}

/// Without the prefix, the groups would return all keys, which fill more than one page.
#[tokio::test(flavor = "multi_thread")]
async fn groups_filter_by_the_prefix_of_the_pattern() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let others: String = (0..=SCAN_KEYS_MAX).map(|number| format!(" other:{number} v")).collect();
    assert_eq!(redis.call(&format!("MSET few:1 v few:22 v{others}")).await, "+OK");

    let pages = async || -> u64 {
        let metrics = cluster.client(0).get("/metrics").await;
        let text = String::from_utf8_lossy(&metrics.body);
        let scans = text.lines().filter(|line| line.starts_with("quorate_") && line.contains("\"scan\""));
        scans
            .filter(|line| line.contains("_total{"))
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    };
    let before = pages().await;
    assert_eq!(redis.call("KEYS few:?").await, "[\"few:1\"]");
    assert_eq!(pages().await - before, 1);

    let whole_scan = "[\"0\", [\"few:1\"]]";
    assert_eq!(redis.call("SCAN 0 MATCH few:?").await, whole_scan);
    assert_eq!(redis.exec(&["SCAN 0 MATCH few:?"]).await, format!("[{whole_scan}]"));
    cluster.stop().await;
}
