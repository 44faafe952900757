//! The end of a nemesis round (one cluster under random faults): heals all faults, and checks that the
//! cluster recovers within a time limit and that its replicas agree.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use quorate_api::types::{ClusterView, GroupSummary};
use quorate_checker::history::{Consistency, Input, Outcome};
use serde_json::Value;
use tokio::time::Instant;

use super::scheduler::Injector;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::http::request;
use crate::{admin, wait, workload};

/// Every node must serve every group within this time after healing.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of writes that must be acknowledged after recovery.
const WRITES: u64 = 50;

impl Injector<'_> {
    /// Heals every fault and starts every stopped node, except those whose removal was requested
    /// (`leaving`) and removed ones that were restarted under their old ids (`zombies`).
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        self.end_all().await?;
        if let Ok(network) = self.cluster.network() {
            network.update_faults(crate::netns::conditions::NetworkFaults::clear);
        }
        for id in self.cluster.ids() {
            if !self.cluster.is_running(id) && !self.leaving.contains(&id) && !self.zombies.contains(&id) {
                self.cluster.start(id)?;
            }
        }
        Ok(())
    }

    async fn check_recovered(&mut self, keys: u64) -> anyhow::Result<()> {
        self.discard_removed_nodes().await?;
        check_serving(self.cluster, keys).await
    }

    /// Waits until every node serves every group and writes resume. Returns how long that took. `keys` is
    /// the number of workload keys that every node must be able to read.
    pub(super) async fn await_recovery(&mut self, keys: u64) -> anyhow::Result<Duration> {
        let started = Instant::now();
        while self.jobs.join_next().await.is_some() {}
        while let Err(error) = self.check_recovered(keys).await {
            self.check_no_unexpected_exit()?;
            let late = || {
                format!(
                    "the cluster did not recover within {RECOVERY_TIMEOUT:?} after all faults were healed"
                )
            };
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(error).with_context(late);
            }
            tokio::time::sleep(wait::POLL_INTERVAL).await;
        }
        self.check_no_unexpected_exit()?;
        self.running.await_writes(WRITES, RECOVERY_TIMEOUT).await.context("writes must resume")?;
        Ok(started.elapsed())
    }
}

/// Checks that every node is ready, sees a leader for every group, and serves linearizable reads of every
/// key.
async fn check_serving(cluster: &Cluster, keys: u64) -> anyhow::Result<()> {
    let mut client = Client::default();
    for (id, node) in cluster.endpoints() {
        let ready = client.send(node, request(Method::GET, "/readyz?verbose", &Value::Null)).await;
        let ready = ready.with_context(|| format!("node {id}, readyz"))?;
        ensure!(ready.status.is_success(), "node {id}: {}", String::from_utf8_lossy(&ready.body));
        let view = client.send(node, request(Method::GET, "/v1/cluster", &Value::Null)).await;
        let view: ClusterView = view.with_context(|| format!("node {id}, cluster"))?.parse()?;
        let leaderless: Vec<u32> = view.groups.iter().filter(|g| g.leader.is_none()).map(|g| g.id).collect();
        ensure!(leaderless.is_empty(), "node {id} sees no leader of groups {leaderless:?}");
        let reads: Vec<_> =
            (0..keys).map(|key| (workload::name(key), Input::Get(Consistency::Linearizable))).collect();
        for (key, read) in client.batch(node, &reads).await.into_iter().enumerate() {
            ensure!(read.outcome == Outcome::Ok, "node {id}, read of key {key}: {}", read.error);
        }
    }
    Ok(())
}

/// Waits until all replicas of every group hold the same state.
pub(super) async fn replicas_agree(cluster: &Cluster) -> Result<(), Disagreement> {
    let mut unchecked = groups(cluster).await?;
    while let Some((group, members)) = unchecked.pop() {
        let Err(error) = admin::converged(cluster, group, &members).await else { continue };
        let at_same_index = differ_at_same_index(cluster, group, &members).await;
        // The rebalancer may have moved a replica meanwhile, and a former member has no replica to compare.
        // In that case, check the group again with its current members.
        let current = groups(cluster).await?.into_iter().find(|(id, now)| *id == group && *now != members);
        match current {
            Some(current) if !at_same_index => unchecked.push(current),
            _ => return Err(Disagreement { at_same_index, error }),
        }
    }
    Ok(())
}

/// Replicas that do not hold the same state.
#[derive(Debug)]
pub(super) struct Disagreement {
    /// Whether two replicas have different state at the same applied index. Otherwise one is lagging or
    /// unreachable.
    pub(super) at_same_index: bool,
    /// The replicas' states, or the error from querying them.
    pub(super) error: anyhow::Error,
}

impl From<anyhow::Error> for Disagreement {
    fn from(error: anyhow::Error) -> Self {
        Self { at_same_index: false, error }
    }
}

/// Every group with its members.
async fn groups(cluster: &Cluster) -> anyhow::Result<Vec<(u64, Vec<u64>)>> {
    let (_, node) = *cluster.endpoints().first().context("no node runs")?;
    let view = admin::cluster(node).await?;
    let members = |group: &GroupSummary| group.voters.iter().chain(&group.learners).copied().collect();
    Ok(view.groups.iter().map(|group| (u64::from(group.id), members(group))).collect())
}

/// Whether two members have applied the same index but report different digests (hashes of their state).
async fn differ_at_same_index(cluster: &Cluster, group: u64, members: &[u64]) -> bool {
    let mut seen: BTreeMap<u64, String> = BTreeMap::new();
    for &id in members {
        let Ok(node) = cluster.http(id) else { continue };
        let Ok(view) = admin::replica(node, group).await else { continue };
        let (Some(applied), Some(digest)) = (view.applied, view.digest) else { continue };
        if seen.entry(applied).or_insert_with(|| digest.to_string()) != &digest.to_string() {
            return true;
        }
    }
    false
}
