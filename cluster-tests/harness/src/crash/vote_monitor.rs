//! Checks through the HTTP API that no node forgets a Raft vote when it crashes.
//!
//! The visible part of a vote is a replica's term and the leader it follows. openraft orders votes by term
//! and then by node, and a replica persists a vote before reporting it. A replica's reported vote must
//! therefore never go backwards, even across crashes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use hyper::Method;
use quorate_api::types::{GroupSummary, GroupView};
use serde_json::Value;
use tokio::task::AbortHandle;
use tokio::time::{interval, timeout};

use crate::admin;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::http::request;

/// How often every replica is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The visible part of a vote: the term, and the leader if there is one.
type Vote = (u64, Option<u64>);

/// The highest vote that each replica has reported.
#[derive(Debug, Default)]
pub struct Votes {
    /// By node and group.
    largest: BTreeMap<(u64, u64), Vote>,
    seen: u64,
    regressions: Vec<String>,
}

impl Votes {
    /// Records a node's view of a group.
    pub fn observe(&mut self, node: u64, group: &GroupSummary) {
        let Some(term) = group.term else { return };
        let now = (term, group.leader);
        let key = (node, u64::from(group.id));
        let largest = self.largest.entry(key).or_insert(now);
        // Without a leader only the term is known.
        let back = now.0 < largest.0 || (now.0 == largest.0 && now.1.is_some() && now.1 < largest.1);
        if back {
            self.regressions.push(format!(
                "node {node}, group {}: term and leader went back from {largest:?} to {now:?}",
                group.id
            ));
        }
        *largest = now.max(*largest);
        self.seen += 1;
    }

    /// The highest term that any replica has reported.
    pub fn highest_term(&self) -> u64 {
        self.largest.values().map(|(term, _)| *term).max().unwrap_or(0)
    }

    /// Returns an error if any vote went backwards.
    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        ensure!(self.regressions.is_empty(), "a vote was forgotten: {}", self.regressions.join("; "));
        Ok(())
    }
}

/// A background task that monitors votes. It stops when dropped.
#[derive(Debug)]
pub struct VoteMonitor {
    votes: Arc<Mutex<Votes>>,
    task: AbortHandle,
}

impl VoteMonitor {
    /// Starts monitoring every replica of every group on all running nodes.
    pub(crate) async fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut groups = admin::data_groups(cluster).await?;

        // Group 0 stores the cluster's metadata; the data groups store keys.
        groups.push(0);
        let votes = Arc::new(Mutex::new(Votes::default()));
        let task = tokio::spawn(poll_votes(cluster.endpoints(), groups, votes.clone())).abort_handle();
        Ok(Self { votes, task })
    }

    /// The last reported leader of each data group.
    pub fn leaders(&self) -> Vec<u64> {
        let votes = self.votes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut newest: BTreeMap<u64, Vote> = BTreeMap::new();
        for (&(_, group), &vote) in votes.largest.iter().filter(|((_, group), _)| *group != 0) {
            let known = newest.entry(group).or_insert(vote);
            *known = vote.max(*known);
        }
        newest.into_values().filter_map(|(_, leader)| leader).collect()
    }

    /// Returns an error if any vote went backwards.
    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        self.votes.lock().unwrap_or_else(PoisonError::into_inner).verdict()
    }

    /// The number of votes observed so far.
    pub fn seen(&self) -> u64 {
        self.votes.lock().unwrap_or_else(PoisonError::into_inner).seen
    }
}

impl Drop for VoteMonitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn poll_votes(nodes: Vec<(u64, SocketAddr)>, groups: Vec<u64>, votes: Arc<Mutex<Votes>>) {
    let mut client = Client::default();
    let mut ticks = interval(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        for (id, node) in &nodes {
            for group in &groups {
                let path = format!("/v1/cluster/groups/{group}?local=true");
                let pending = client.send(*node, request(Method::GET, &path, &Value::Null));
                // Skip a node that is down.
                let Ok(Ok(response)) = timeout(POLL_TIMEOUT, pending).await else { break };
                let Ok(view) = response.parse::<GroupView>() else { continue };
                votes.lock().unwrap_or_else(PoisonError::into_inner).observe(*id, &view.summary);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the regressions in a series of observations, each of which is a node, its term and its
    /// leader.
    fn regressions(shown: &[(u64, u64, Option<u64>)]) -> usize {
        let mut votes = Votes::default();
        for &(node, term, leader) in shown {
            let voters = vec![];
            let learners = vec![];
            votes.observe(
                node,
                &GroupSummary {
                    id: 1,
                    leader,
                    term: Some(term),
                    voters,
                    learners,
                    ..GroupSummary::default()
                },
            );
        }
        votes.regressions.len()
    }

    #[test]
    fn vote_regressions_are_detected() {
        // Within a term, the leader may be unknown, or change to a node with a higher id.
        assert_eq!(
            regressions(&[(1, 1, None), (1, 1, Some(2)), (1, 1, None), (1, 1, Some(3)), (1, 2, None)]),
            0
        );
        assert_eq!(regressions(&[(1, 2, None), (2, 1, None)]), 0, "other replicas may be behind");
        assert_eq!(regressions(&[(1, 2, None), (1, 1, Some(3))]), 1);
        assert_eq!(regressions(&[(1, 2, Some(3)), (1, 2, None), (1, 2, Some(2))]), 1);
    }
}
