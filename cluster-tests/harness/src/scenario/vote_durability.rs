//! The vote durability scenario: a vote that a node has reported must be on disk.

use std::time::Duration;

use super::{RECOVERY_TIMEOUT, Setup};
use crate::cluster::Cluster;
use crate::crash::vote_monitor::Votes;
use crate::disk::PowerLoss;
use crate::{admin, wait};

/// The sync latency, long enough that a vote reported before its sync would almost certainly be lost.
const SYNC_SLOW: Duration = Duration::from_millis(150);
/// The number of repetitions.
const TIMES: u32 = 2;

/// Kills the leader and, as soon as another node reports a new term, cuts the power to the other two. Their
/// reported votes must survive the restart.
pub(super) async fn survive_power_loss(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let mut votes = Votes::default();
    for _ in 0..TIMES {
        setup.await_writes().await?;
        let leader = admin::leader(cluster, setup.group).await?;
        poll_votes(cluster, setup.group, &mut votes).await;
        let before = votes.highest_term();

        for id in cluster.ids() {
            cluster.disk(id)?.fault(|faults| faults.sync_min = SYNC_SLOW);
        }
        cluster.crash(&[leader], None)?;
        wait::until("a vote in a new term", RECOVERY_TIMEOUT, async || {
            poll_votes(cluster, setup.group, &mut votes).await;
            (votes.highest_term() > before).then_some(())
        })
        .await?;

        let others: Vec<u64> = cluster.endpoints().into_iter().map(|(id, _)| id).collect();
        cluster.crash(&others, Some(PowerLoss::Dropped))?;
        for id in cluster.ids() {
            cluster.disk(id)?.fault(|faults| faults.sync_min = Duration::ZERO);
            cluster.start(id)?;
        }

        wait::until("every node reports its vote", RECOVERY_TIMEOUT, async || {
            (poll_votes(cluster, setup.group, &mut votes).await == cluster.ids().len()).then_some(())
        })
        .await?;
        votes.verdict()?;
        cluster.ready().await?;
    }
    Ok(())
}

/// Records every running node's vote for the group. Returns how many nodes responded.
async fn poll_votes(cluster: &Cluster, group: u64, votes: &mut Votes) -> usize {
    let mut shown = 0;
    for (id, node) in cluster.endpoints() {
        if let Ok(view) = admin::vote(node, group).await {
            votes.observe(id, &view.summary);
            shown += 1;
        }
    }
    shown
}
