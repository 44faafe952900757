//! Tests the number of network round trips of a cross-group commit, and that contention only makes such a
//! commit wait.
//!
//! The number of its log entries is checked in the simulator instead, because it depends on how soon the
//! next request arrives.

use std::io::{Write, stderr};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::future::try_join_all;
use quorate_harness::admin;
use quorate_harness::cluster::Options;
use quorate_harness::netns::link::Conditions;
use quorate_harness::netns::partition::pairs;
use quorate_harness::workload::Protocol;
use quorate_test_resp::{Connection, Value, push_command};
use rand::seq::IndexedRandom;

use crate::support::{redis, resp_address, with_cluster, with_network, without_timeouts};

const GROUPS: u64 = 3;
/// These hash tags are in different groups.
const TAGS: [&str; GROUPS as usize] = ["{a}", "{b}", "{c}"];
const INCREMENT_KEYS: &str = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return 1";
const INCREMENT_ARGUMENTS: &str = "for _, key in ipairs(ARGV) do redis.call('INCR', key) end return 1";

/// The commands that a client sends at once.
type Request<'a> = Vec<Vec<&'a str>>;

/// The links are so slow that the duration of a request shows its number of round trips. Each request uses
/// the same keys as its predecessor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn commit_takes_three_round_trips_and_a_script_four() -> anyhow::Result<()> {
    const ROUND_TRIP: Duration = Duration::from_millis(80);
    const REPEATS: usize = 5;
    with_network(3, Options::default(), async |cluster| {
        let [a, b, c] = TAGS;
        for (tag, node) in TAGS.into_iter().zip(1..) {
            admin::transfer_leader(cluster.http(node)?, admin::group_of(cluster, tag).await?, node).await?;
        }
        let slow = Conditions { delay: ROUND_TRIP / 2, ..Conditions::default() };
        cluster.network()?.update_faults(|faults| faults.add(0, pairs(&[1, 2, 3]).collect(), slow));
        let workloads: [(&str, Request<'_>, u32); 4] = [
            ("MSET", vec![vec!["MSET", a, "1", b, "1", c, "1"]], 3),
            ("MULTI", multi(&TAGS), 3),
            ("pipeline", vec![vec!["INCR", a], vec!["GET", b], vec!["SET", c, "1"], vec!["GET", a]], 3),
            ("script", vec![vec!["EVAL", INCREMENT_KEYS, "3", a, b, c]], 4),
        ];
        // Send the requests through every node. Only node 1 leads the script's first key, so the other
        // nodes cover the case with more round trips.
        for (node, address) in cluster.endpoints_for(Protocol::Resp) {
            let mut connection = Connection::connect(address).await?;
            for (name, request, limit) in &workloads {
                let mut counts = Vec::new();
                for _ in 0..REPEATS {
                    let started = Instant::now();
                    execute(&mut connection, request).await?;
                    counts.push(started.elapsed().div_duration_f64(ROUND_TRIP) as u32);
                }
                writeln!(stderr(), "{name} at node {node}: {counts:?} round trips")?;
                // The first request may have to send a script's text, and a busy machine delays others.
                counts.sort_unstable();
                ensure!(counts[REPEATS / 2] <= *limit, "{name} at node {node}: {counts:?}");
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn contention_on_a_busy_machine_causes_no_error() -> anyhow::Result<()> {
    const CLIENTS: usize = 24;
    const REQUESTS: usize = 8;
    with_cluster(
        3,
        without_timeouts(Options { groups: Some(GROUPS as u32), runs_alone: true, ..Options::default() }),
        async |cluster| {
            let _busy = keep_a_core_busy();
            let keys = ["{a}1", "{a}2", "{b}1", "{b}2", "{c}1", "{c}2"];
            let increment = async |address: SocketAddr, uses_script: bool| {
                let mut connection = Connection::connect(address).await?;
                for _ in 0..REQUESTS {
                    let own: Vec<&str> = keys.sample(&mut rand::rng(), 3).copied().collect();
                    let script = vec![[&["EVAL", INCREMENT_ARGUMENTS, "0"][..], &own].concat()];
                    execute(&mut connection, &if uses_script { script } else { multi(&own) }).await?;
                }
                anyhow::Ok(())
            };
            let nodes = cluster.endpoints_for(Protocol::Resp);
            for script_clients in [0, CLIENTS, CLIENTS / 2] {
                let clients =
                    (0..CLIENTS).map(|client| increment(nodes[client % 3].1, client < script_clients));
                try_join_all(clients).await?;
            }
            let mut sum = 0;
            for key in keys {
                let count = redis(resp_address(cluster, 1)?, &[&format!("GET {key}")]).await?;
                sum += count.bulk_text().unwrap_or("0").parse::<usize>()?;
            }

            // There were three passes, and each request incremented three keys.
            assert_eq!(sum, 3 * CLIENTS * REQUESTS * 3);
            Ok(())
        },
    )
    .await
}

/// Spins on a thread of this process, which is none of the nodes, until the result is dropped.
fn keep_a_core_busy() -> Arc<()> {
    let guard = Arc::new(());
    let weak = Arc::downgrade(&guard);
    std::thread::spawn(move || {
        while weak.strong_count() > 0 {
            std::hint::spin_loop();
        }
    });
    guard
}

fn multi<'a>(keys: &[&'a str]) -> Request<'a> {
    let increments = keys.iter().map(|key| vec!["INCR", key]);
    [vec!["MULTI"]].into_iter().chain(increments).chain([vec!["EXEC"]]).collect()
}

/// Sends commands at once. Fails if one of them does.
async fn execute(connection: &mut Connection, request: &Request<'_>) -> anyhow::Result<()> {
    let mut bytes = Vec::new();
    for command in request.iter() {
        push_command(command, &mut bytes);
    }
    connection.send(&bytes).await?;
    for command in request {
        let reply = connection.read_reply().await?;
        ensure!(!matches!(reply, Value::Error(_)), "{command:?}: {reply}");
    }
    Ok(())
}
