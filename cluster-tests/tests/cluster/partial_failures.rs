//! The cluster stays available while a node is slow or partly cut off, and health checks report a node that
//! cannot serve.
//!
//! The faults are never healed. Each test prints its errors and its longest pause.

use std::io::{Write, stderr};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::{join, try_join_all};
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::nemesis::readiness;
use quorate_harness::netns::conditions::Links;
use quorate_harness::netns::link::{Conditions, Cut};
use quorate_harness::netns::partition::pairs;
use quorate_harness::workload::Protocol;
use quorate_harness::{admin, short_or_full, wait};
use quorate_test_resp::Value;

use crate::support::{FAILOVER_MAX, is_ready, quorate, redis, resp_address, with_cluster, with_network};

/// How long the cluster may take to adapt to a fault.
const ADAPTED_WITHIN: Duration = Duration::from_secs(10);
/// The pause between two series of requests. It outlasts a lease, which steady writes would renew.
const IDLE: Duration = Duration::from_secs(1);
/// With three groups, these keys are in different ones.
const COMMANDS: [&str; 5] = ["GET a", "INCR b", "INCR c", "MSET a 1 b 1 c 1", "MGET a b c"];
const NODES: [u64; 3] = [1, 2, 3];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn supported_round_trips_cause_no_error_and_no_election() -> anyhow::Result<()> {
    with_network(3, Options::default(), async |cluster| {
        let leader = admin::leader(cluster, 1).await?;
        let terms_before = terms(cluster).await?;
        for (links, round_trip_ms) in
            [(links_of(leader), 70), (pairs(&NODES).collect(), 55), (pairs(&NODES).collect(), 200)]
        {
            let one_way = Duration::from_millis(round_trip_ms / 2);
            inject(
                cluster,
                links,
                Conditions { delay: one_way * 4 / 5, jitter: one_way / 5, ..Conditions::default() },
            )?;
            let errors = serve(cluster, 2, &format!("a round trip of {round_trip_ms} ms")).await?;
            ensure!(errors.is_empty(), "{round_trip_ms} ms: {errors:?}");
        }
        assert_eq!(terms(cluster).await?, terms_before);
        admin::transfer_leader(cluster.http(leader)?, 1, leader % 3 + 1).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn node_with_slow_links_loses_its_leaderships_and_the_sentinel_role_for_good() -> anyhow::Result<()> {
    // The rebalancer runs, and must not return leaderships to the slow node.
    with_network(3, Options { replace_after: Some(600_000), ..Options::default() }, async |cluster| {
        let slow = lead_from_sentinel_master(cluster).await?;
        inject(
            cluster,
            links_of(slow),
            Conditions { delay: Duration::from_millis(300), ..Conditions::default() },
        )?;
        let other = slow % 3 + 1;
        // The leaders of all groups, and then the Sentinel master.
        let mut roles = Vec::new();
        let replaced = wait::until("the slow node is replaced", ADAPTED_WITHIN, async || {
            let groups = admin::cluster(cluster.http(other).ok()?).await.ok()?.groups;
            roles = groups.iter().map(|group| group.leader).collect();
            roles.push(sentinel_master(cluster, other).await.ok());
            roles.iter().all(|node| node.is_some_and(|node| node != slow)).then_some(())
        });
        let (replaced, served) = join(replaced, serve(cluster, 1, "a slow leader")).await;
        replaced.with_context(|| format!("node {other} reports the leaders and the master {roles:?}"))?;
        served?;
        serves_steadily(cluster).await?;
        assert_doctor_reports(
            cluster,
            other,
            &format!("from node {other} to node {slow} has a round trip of"),
        )
        .await?;
        ensure!(
            admin::transfer_leader(cluster.http(other)?, 1, slow).await.is_err(),
            "it would step down again"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn follower_serves_although_its_link_to_the_leader_is_cut() -> anyhow::Result<()> {
    for directions in [[true, true], [true, false], [false, true]].into_iter().take(short_or_full(1, 3)) {
        with_network(3, Options::default(), async |cluster| {
            let leader = admin::leader(cluster, 1).await?;
            let follower = leader % 3 + 1;
            let relay = (leader + 1) % 3 + 1;
            let links = [(leader, follower), (follower, leader)].into_iter().zip(directions);
            inject(
                cluster,
                links.filter_map(|(link, is_cut)| is_cut.then_some(link)).collect(),
                Conditions::cut(Cut::Silent),
            )?;
            adapts(cluster, "a cut link").await?;
            let expected = format!("from node {follower} to node {leader} is broken; node {relay} relays");
            assert_doctor_reports(cluster, follower, &expected).await
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn every_node_serves_although_the_leader_accepts_no_connections() -> anyhow::Result<()> {
    with_network(3, Options::default(), async |cluster| {
        let leader = lead_from_sentinel_master(cluster).await?;
        let firewall =
            Conditions { blocked_port: Some(cluster.peer(leader)?.port()), ..Conditions::default() };
        inject(cluster, pairs(&NODES).filter(|(_, to)| *to == leader).collect(), firewall)?;
        adapts(cluster, "a firewall").await?;
        let other = leader % 3 + 1;
        cluster.kill(other)?;
        cluster.restart(other).await?;
        adapts(cluster, "a firewall and a restart").await?;
        assert_doctor_reports(cluster, other, &format!("from node {other} to node {leader} is broken")).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn five_nodes_serve_although_each_reaches_only_its_neighbours() -> anyhow::Result<()> {
    with_network(5, Options::default(), async |cluster| {
        // The nodes form a ring, in which ids that differ by 2 or 3 are not neighbours.
        let cut = pairs(&[1, 2, 3, 4, 5]).filter(|(from, to)| [2, 3].contains(&from.abs_diff(*to)));
        inject(cluster, cut.collect(), Conditions::cut(Cut::Silent))?;
        adapts(cluster, "a ring").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/net/tun and ip"]
async fn node_that_serves_fewer_groups_than_its_neighbour_is_unready() -> anyhow::Result<()> {
    with_network(5, Options::default(), async |cluster| {
        // Node 5 will reach only node 2, which will need a relay to reach node 1.
        for (group, leader) in [(1, 1), (2, 2), (3, 3)] {
            admin::transfer_leader(cluster.http(leader)?, group, leader).await?;
        }
        assert_eq!(readiness::check_partial_partition(cluster).await?, [5]);
        cluster.ready().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn ping_and_info_report_a_node_without_a_majority() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let node = resp_address(cluster, 3)?;
        let pong = Value::Simple("PONG".to_owned());
        let is_loading = async || {
            let info = redis(node, &["INFO persistence"]).await?;
            anyhow::Ok(info.bulk_text().context("INFO has failed")?.contains("loading:1"))
        };
        // Let the node serve for a while. It samples its availability, and would not notice if it had
        // served for only a moment since its start.
        redis(node, &["SET served yes PX 600"]).await?;
        wait::until("the node has served for a while", FAILOVER_MAX, async || {
            redis(node, &["GET served"]).await.ok().filter(|reply| *reply == Value::Null)
        })
        .await?;
        cluster.kill(1)?;
        let killed = Instant::now();
        cluster.kill(2)?;
        let error = wait::until("PING fails", 2 * FAILOVER_MAX, async || {
            redis(node, &["PING"]).await.ok().filter(|reply| *reply != pong)
        });
        let error = error.await?;
        assert!(matches!(&error, Value::Error(text) if text.starts_with("LOADING ")), "{error:?}");
        assert!(killed.elapsed() >= Duration::from_secs(5), "a failover must not fail health checks");
        assert!(is_loading().await? && !is_ready(cluster.http(3)?).await?);

        // `PING` still succeeds on connections that use local reads or have subscribed.
        assert_eq!(redis(node, &["CLIENT CONSISTENCY local", "PING"]).await?, pong);
        assert_eq!(redis(node, &["HELLO 3", "SUBSCRIBE jobs", "PING"]).await?, pong);
        assert!(matches!(redis(node, &["SUBSCRIBE jobs", "PING"]).await?, Value::Array(_)));

        cluster.restart(1).await?;
        wait::until("PING succeeds", FAILOVER_MAX, async || {
            redis(node, &["PING"]).await.ok().filter(|reply| *reply == pong)
        })
        .await?;
        assert!(!is_loading().await?);
        Ok(())
    })
    .await
}

fn links_of(node: u64) -> Links {
    pairs(&NODES).filter(|&(from, to)| from == node || to == node).collect()
}

/// Replaces the previous fault.
pub(crate) fn inject(cluster: &Cluster, links: Links, conditions: Conditions) -> anyhow::Result<()> {
    cluster.network()?.update_faults(|faults| faults.add(0, links, conditions));
    Ok(())
}

/// Sends several series of requests through all nodes at the same time, and returns the errors.
async fn serve(cluster: &Cluster, rounds: u32, fault: &str) -> anyhow::Result<Vec<String>> {
    let clients = cluster.endpoints_for(Protocol::Resp).into_iter().map(async |(id, node)| {
        let mut errors = Vec::new();
        let mut longest = Duration::ZERO;
        for round in 0..rounds {
            if round > 0 {
                tokio::time::sleep(IDLE).await;
            }
            // Each node has its own keys, so that no transaction waits for another.
            for command in COMMANDS.map(|command| own_keys(command, id)) {
                let started = Instant::now();
                match redis(node, &[&command]).await {
                    Ok(Value::Error(error)) => errors.push(format!("{command} at node {id}: {error}")),
                    Err(error) => errors.push(format!("{command} at node {id}: {error}")),
                    Ok(_) => {}
                }
                longest = longest.max(started.elapsed());
            }
        }
        anyhow::Ok((errors, longest))
    });
    let (errors, pauses): (Vec<_>, Vec<_>) = try_join_all(clients).await?.into_iter().unzip();
    let errors = errors.concat();
    writeln!(stderr(), "{fault}: {} errors, longest pause of each node {pauses:.2?}", errors.len())?;
    Ok(errors)
}

/// Replaces each key of a command with one in the same slot that only this node uses.
fn own_keys(command: &str, node: u64) -> String {
    let own = |word: &str| {
        if ["a", "b", "c"].contains(&word) { format!("{{{word}}}{node}") } else { word.to_owned() }
    };
    command.split(' ').map(own).collect::<Vec<_>>().join(" ")
}

/// Requires that every node serves within [`ADAPTED_WITHIN`], and keeps doing so.
async fn adapts(cluster: &Cluster, fault: &str) -> anyhow::Result<()> {
    wait::until("every node serves", ADAPTED_WITHIN, async || {
        serve(cluster, 1, fault).await.ok().filter(Vec::is_empty)
    })
    .await?;
    serves_steadily(cluster).await
}

/// Requires that every node serves and is ready, and that there is no election meanwhile.
async fn serves_steadily(cluster: &Cluster) -> anyhow::Result<()> {
    let terms_before = terms(cluster).await?;
    let errors = serve(cluster, 2, "afterwards").await?;
    ensure!(errors.is_empty(), "{errors:?}");
    for (id, node) in cluster.endpoints() {
        ensure!(is_ready(node).await?, "node {id} is not ready");
    }
    assert_eq!(terms(cluster).await?, terms_before);
    Ok(())
}

async fn terms(cluster: &Cluster) -> anyhow::Result<Vec<Option<u64>>> {
    Ok(admin::cluster(cluster.http(1)?).await?.groups.iter().map(|group| group.term).collect())
}

/// Returns the Sentinel master that a node reports: the node to which Redis Sentinel clients are directed.
pub(crate) async fn sentinel_master(cluster: &Cluster, id: u64) -> anyhow::Result<u64> {
    let reply = redis(resp_address(cluster, id)?, &["SENTINEL GET-MASTER-ADDR-BY-NAME quorate"]).await?;
    let Value::Array(parts) = &reply else { anyhow::bail!("no master: {reply:?}") };
    let address: SocketAddr =
        parts.iter().filter_map(Value::bulk_text).collect::<Vec<_>>().join(":").parse()?;
    let mut nodes = cluster.endpoints_for(Protocol::Resp).into_iter();
    nodes.find(|(_, node)| *node == address).map(|(id, _)| id).context("the master is not a node")
}

/// Makes the Sentinel master the leader of the first data group and of the meta group, and returns it.
async fn lead_from_sentinel_master(cluster: &Cluster) -> anyhow::Result<u64> {
    let master =
        wait::until("there is a master", FAILOVER_MAX, async || sentinel_master(cluster, 1).await.ok())
            .await?;
    for group in [0, 1] {
        admin::transfer_leader(cluster.http(master)?, group, master).await?;
    }
    Ok(master)
}

pub(crate) async fn assert_doctor_reports(cluster: &Cluster, id: u64, expected: &str) -> anyhow::Result<()> {
    let (code, report) = quorate(cluster.http(id)?, &["doctor"]).await?;
    ensure!(code != 0 && report.contains(expected), "{code}: no `{expected}` in {report}");
    Ok(())
}
