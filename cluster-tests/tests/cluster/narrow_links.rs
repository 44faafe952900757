//! The cluster stays available while links are *narrow*: they pass the nodes' small probes, but drop large
//! packets or have very little bandwidth.
//!
//! A client at every node writes a value of 2 kB ten times a second, and reads it back. Each test prints
//! its errors and its longest pause.

use std::io::{Write, stderr};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use hyper::Method;
use quorate_api::types::SlotRange;
use quorate_harness::cluster::{Cluster, NetworkMode, Options};
use quorate_harness::netns::conditions::Links;
use quorate_harness::netns::link::Conditions;
use quorate_harness::workload::Protocol;
use quorate_harness::{admin, netns, wait};
use quorate_primitives::slot::slot_of;
use quorate_test_resp::{Connection, Value};
use tokio::time::{MissedTickBehavior, interval};

use crate::partial_failures::{assert_doctor_reports, inject, sentinel_master};
use crate::support::{FAILOVER_MAX, is_ready, with_cluster};

const VALUE_BYTES: usize = 2000;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// How long the clients run before a fault, so that it hits connections that are in use.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long the clients run with a fault. That outlasts a request timeout, and two tests of each bad link.
const FAULT_DURATION: Duration = Duration::from_secs(8);
/// The longest time for which a fault may delay a request.
const PAUSE_MAX: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn master_serves_although_its_link_to_a_leader_drops_large_packets() -> anyhow::Result<()> {
    drop_large_packets(Options::default(), both_ways).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn master_serves_although_large_tls_packets_are_dropped() -> anyhow::Result<()> {
    drop_large_packets(Options { peer_tls: true, ..Options::default() }, both_ways).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn master_serves_although_large_packets_are_dropped_in_one_direction() -> anyhow::Result<()> {
    drop_large_packets(Options::default(), |master, leader| Links::from([(master, leader)])).await?;
    drop_large_packets(Options::default(), |master, leader| Links::from([(leader, master)])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun, ip and ss"]
async fn connection_that_a_firewall_has_forgotten_is_reopened() -> anyhow::Result<()> {
    with_groups(3, 1, Options::default(), async |cluster| {
        let leader = admin::leader(cluster, 1).await?;
        let follower = leader % 3 + 1;

        // The first connection carries forwarded requests, and the second the log.
        for (from, to) in [(follower, leader), (leader, follower)] {
            let port = cluster.network()?.busiest_connection(from, to)?;
            let firewall = Conditions { forgotten_port: Some(port), ..Conditions::default() };
            assert_serves_despite(cluster, both_ways(from, to), firewall).await?;
        }

        for id in cluster.ids() {
            let log = std::fs::read_to_string(cluster.log(id))?;
            ensure!(!log.contains("relayed by node"), "node {id} has avoided a link that works");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn majority_serves_although_all_links_of_the_leader_lack_bandwidth() -> anyhow::Result<()> {
    for bytes_per_s in [5_000, 20_000, 50_000] {
        with_groups(3, 1, Options::default(), async |cluster| {
            let leader = admin::leader(cluster, 1).await?;
            let majority: Vec<u64> = cluster.ids().into_iter().filter(|&id| id != leader).collect();
            let links = majority.iter().flat_map(|&id| both_ways(leader, id)).collect();

            inject(cluster, links, throttled(bytes_per_s))?;
            assert_serve(cluster, &majority, FAULT_DURATION, &format!("{bytes_per_s} B/s")).await?;

            // These clients wait for each reply. With the higher bandwidths, they may therefore slow down
            // so much that the nodes never find a link too slow, and the leader stays.
            let successor = admin::group(cluster.http(majority[0])?, 1).await?.summary.leader;
            ensure!(bytes_per_s > 5_000 || successor.is_some_and(|id| id != leader), "{successor:?} leads");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn two_nodes_serve_although_their_links_to_the_leader_lack_bandwidth() -> anyhow::Result<()> {
    with_groups(5, 1, Options::default(), async |cluster| {
        // One peer is a voter, and the other only forwards requests.
        let leader = admin::leader(cluster, 1).await?;
        let voters = admin::group(cluster.http(leader)?, 1).await?.summary.voters;
        let voter = voters.iter().copied().find(|&id| id != leader).context("there is no follower")?;
        let other = cluster.ids().into_iter().find(|id| !voters.contains(id)).context("all nodes vote")?;

        let links = [voter, other].into_iter().flat_map(|id| both_ways(leader, id)).collect();
        assert_serves_despite(cluster, links, throttled(5_000)).await
    })
    .await
}

/// Gives a wrong MTU to the link between the Sentinel master (the node to which Sentinel clients are
/// directed) and the leader of a group of which the master has no replica. `links` gets these two nodes,
/// and selects the directions.
async fn drop_large_packets(options: Options, links: fn(u64, u64) -> Links) -> anyhow::Result<()> {
    with_groups(6, 2, options, async |cluster| {
        let master =
            wait::until("there is a master", FAILOVER_MAX, async || sentinel_master(cluster, 1).await.ok())
                .await?;
        let voters_of =
            async |group| anyhow::Ok(admin::group(cluster.http(master)?, group).await?.summary.voters);
        let other = if voters_of(1).await?.contains(&master) { 2 } else { 1 };
        ensure!(!voters_of(other).await?.contains(&master), "the master is in both groups");
        let leader = admin::leader(cluster, other).await?;

        let wrong_mtu = Conditions { packet_bytes_max: Some(1400), ..Conditions::default() };
        assert_serves_despite(cluster, links(master, leader), wrong_mtu).await?;

        let expected = format!("from node {master} to node {leader} carries probes but not data; node ");
        assert_doctor_reports(cluster, master, &expected).await
    })
    .await
}

/// Runs a test with each node in its own network namespace, after the clients have warmed up.
async fn with_groups(
    nodes: u64,
    groups: u32,
    options: Options,
    test: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    netns::available()?;
    let network = NetworkMode::Namespaces { seed: rand::random() };
    with_cluster(nodes, Options { groups: Some(groups), network, ..options }, async |cluster| {
        assert_serve(cluster, &cluster.ids(), WARM_UP, "no fault").await?;
        test(cluster).await
    })
    .await
}

fn both_ways(one: u64, other: u64) -> Links {
    Links::from([(one, other), (other, one)])
}

fn throttled(bytes_per_s: u64) -> Conditions {
    Conditions { bytes_per_s: Some(bytes_per_s), favours_small_packets: true, ..Conditions::default() }
}

async fn assert_serves_despite(
    cluster: &Cluster,
    links: Links,
    conditions: Conditions,
) -> anyhow::Result<()> {
    inject(cluster, links, conditions)?;
    assert_serve(cluster, &cluster.ids(), FAULT_DURATION, &conditions.to_string()).await
}

/// Runs a client for each group at every node. Requires that those at `nodes` get no error and no long
/// pause, and that these nodes are ready afterwards.
async fn assert_serve(
    cluster: &Cluster,
    nodes: &[u64],
    duration: Duration,
    fault: &str,
) -> anyhow::Result<()> {
    let view =
        admin::call(cluster.http(nodes[0])?, Method::GET, "/v1/cluster", serde_json::Value::Null).await?;
    let ranges: Vec<SlotRange> = serde_json::from_value(view.parse::<serde_json::Value>()?["slots"].take())?;
    let mut clients = Vec::new();
    for (id, address) in cluster.endpoints_for(Protocol::Resp) {
        for range in &ranges {
            let mut keys = (0..u32::MAX).map(|number| format!("node-{id}-{number}"));
            let key = keys.find(|key| (range.first..=range.last).contains(&slot_of(key.as_bytes())));
            clients.push(run_client(id, address, key.context("no key has these slots")?, duration));
        }
    }

    let mut results = try_join_all(clients).await?;
    results.retain(|result| nodes.contains(&result.node));
    let errors: Vec<&String> = results.iter().flat_map(|result| &result.errors).collect();
    let pause = results.iter().map(|result| result.longest_pause).max().unwrap_or_default();
    let writes = results.iter().map(|result| result.writes).min().unwrap_or_default();
    let summary =
        format!("{} errors, longest pause {pause:.2?}, at least {writes} writes each", errors.len());
    writeln!(stderr(), "{fault}: {summary}")?;

    ensure!(errors.is_empty() && pause <= PAUSE_MAX, "{fault}: {summary}; first error: {:?}", errors.first());
    for &id in nodes {
        ensure!(is_ready(cluster.http(id)?).await?, "{fault}: node {id} is not ready");
    }
    Ok(())
}

/// The results of one client.
#[derive(Debug, Default)]
struct ClientResult {
    node: u64,
    /// The number of acknowledged writes.
    writes: u32,
    errors: Vec<String>,
    longest_pause: Duration,
}

async fn run_client(
    node: u64,
    address: SocketAddr,
    key: String,
    duration: Duration,
) -> anyhow::Result<ClientResult> {
    let mut connection = Connection::connect(address).await?;
    let mut result = ClientResult { node, ..ClientResult::default() };
    let value = "v".repeat(VALUE_BYTES);
    let mut ticks = interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let end = Instant::now() + duration;
    while Instant::now() < end {
        ticks.tick().await;
        for command in [["SET", &key, &value].as_slice(), ["GET", &key].as_slice()] {
            let started = Instant::now();
            match connection.request(command).await {
                Ok(Value::Error(error)) => result.errors.push(format!("node {node}: {error}")),
                Ok(_) => result.writes += u32::from(command[0] == "SET"),
                // A node closes the connection if the outcome of a write is unknown.
                Err(error) => {
                    result.errors.push(format!("node {node}: {error}"));
                    connection = Connection::connect(address).await?;
                }
            }
            result.longest_pause = result.longest_pause.max(started.elapsed());
        }
    }
    Ok(result)
}
