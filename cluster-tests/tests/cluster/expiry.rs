//! Key expiry is unaffected by leader failure and by a full cluster restart.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_harness::client::Client;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::{admin, wait};

use crate::support::{FAILOVER_MAX, get, set, set_eventually, with_cluster};

/// TTL of the test keys. Longer than the injected faults last.
const TTL: Duration = Duration::from_secs(6);
/// Maximum expiry delay: the tick interval (1 s) plus a failover, on a busy machine.
const LATE_MAX: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_time_survives_leader_failure() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let expiring = ExpiringKey::create(cluster.http(1)?).await?;
        let group = admin::group_of(cluster, "probe").await?;
        let leader = admin::leader(cluster, group).await?;
        cluster.kill(leader)?;
        let node = cluster.endpoints()[0].1;
        expiring.expires_on_time(node).await?;
        cluster.restart(leader).await?;
        expiring.stays_expired(cluster).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn expiry_time_survives_full_restart() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let expiring = ExpiringKey::create(cluster.http(1)?).await?;
        cluster.kill_all()?;
        cluster.ids().into_iter().try_for_each(|id| cluster.start(id))?;
        cluster.ready().await?;
        expiring.expires_on_time(cluster.http(2)?).await?;
        cluster.kill_all()?;
        cluster.ids().into_iter().try_for_each(|id| cluster.start(id))?;
        cluster.ready().await?;
        expiring.stays_expired(cluster).await
    })
    .await
}

/// Group time does not advance during the outage, so the elapsed wall-clock time is added once at restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn expiry_time_passes_while_every_node_is_down() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        // One key in each of several groups, so that every node leads one of them after the restart.
        let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
        for key in keys {
            let input = Input::Set { value: "goes".into(), ttl_ms: Some(TTL.as_millis() as u64) };
            let set = Client::default().execute(cluster.http(1)?, key, &input).await;
            ensure!(set.outcome == Outcome::Ok, "{set:?}");
        }
        cluster.kill_all()?;
        tokio::time::sleep(TTL).await;
        cluster.ids().into_iter().try_for_each(|id| cluster.start(id))?;
        cluster.ready().await?;
        for key in keys {
            let left = get(cluster.http(1)?, key, Consistency::Linearizable).await?;
            ensure!(left.is_none(), "{key} survived an outage longer than its TTL: {left:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_increase_across_delete_expiry_and_restart() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let node = cluster.http(1)?;
        let mut versions = vec![set(node, "probe", "a").await?];
        let deleted = Client::default().execute(node, "probe", &Input::Delete).await;
        versions.push(deleted.output.and_then(|o| o.version()).context("a delete without version")?);
        let expiring = Input::Set { value: "b".into(), ttl_ms: Some(1) };
        let written = Client::default().execute(node, "probe", &expiring).await;
        versions.push(written.output.and_then(|o| o.version()).context("a write without version")?);
        wait::until("the key expires", FAILOVER_MAX, async || {
            get(node, "probe", Consistency::Linearizable).await.ok()?.is_none().then_some(())
        })
        .await?;
        let group = admin::group_of(cluster, "probe").await?;
        versions.push(set(node, "probe", "c").await?);
        admin::snapshot(node, group).await?;
        cluster.kill_all()?;
        cluster.ids().into_iter().try_for_each(|id| cluster.start(id))?;
        cluster.ready().await?;
        versions.push(set_eventually(cluster.http(2)?, "probe", "d").await?);
        assert!(versions.is_sorted_by(|a, b| a < b), "{versions:?}");
        Ok(())
    })
    .await
}

/// A key with a TTL and one without, both in the group of `probe`.
struct ExpiringKey {
    called: Instant,
    acknowledged: Instant,
}

const EXPIRING_KEY: &str = "{probe}-mortal";
const PERSISTENT_KEY: &str = "{probe}-immortal";

/// Percent-encodes the braces of a key for use in a URL path.
fn path(key: &str) -> String {
    key.replace('{', "%7B").replace('}', "%7D")
}

impl ExpiringKey {
    async fn create(node: SocketAddr) -> anyhow::Result<Self> {
        set(node, &path(PERSISTENT_KEY), "stays").await?;
        let called = Instant::now();
        let input = Input::Set { value: "goes".into(), ttl_ms: Some(TTL.as_millis() as u64) };
        let result = Client::default().execute(node, &path(EXPIRING_KEY), &input).await;
        ensure!(result.outcome == Outcome::Ok, "{}", result.error);
        Ok(Self { called, acknowledged: Instant::now() })
    }

    /// Polls until the key is gone, and checks that it expired neither early nor much too late.
    async fn expires_on_time(&self, node: SocketAddr) -> anyhow::Result<()> {
        let left = (self.acknowledged + TTL).saturating_duration_since(Instant::now());
        wait::until("a read succeeds", FAILOVER_MAX, async || {
            get(node, &path(EXPIRING_KEY), Consistency::Linearizable).await.ok()
        })
        .await?;
        wait::until("the key expires", left + LATE_MAX, async || {
            let seen = get(node, &path(EXPIRING_KEY), Consistency::Linearizable).await.ok()?;
            seen.is_none().then_some(())
        })
        .await?;
        let age = self.called.elapsed();
        ensure!(age >= TTL, "gone after {age:?}, {:?} early", TTL - age);
        Ok(())
    }

    /// Checks on every node that the key stays expired and the persistent key still exists.
    async fn stays_expired(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for (id, node) in cluster.endpoints() {
            for consistency in [Consistency::Linearizable, Consistency::Lease] {
                let seen = get(node, &path(EXPIRING_KEY), consistency).await?;
                ensure!(seen.is_none(), "node {id} shows {seen:?} again by a {consistency:?} read");
                let seen = get(node, &path(PERSISTENT_KEY), consistency).await?;
                ensure!(seen.is_some_and(|seen| seen.value == "stays"), "node {id} lost the other key");
            }
        }
        Ok(())
    }
}
