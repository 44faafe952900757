//! Power-loss recovery for a replica that acknowledged entries before syncing them (`semi-sync`).
//!
//! Raft relies on a voter to reject candidates that lack entries it has acknowledged, and this replica no
//! longer knows which those are. So it accepts entries as usual, but neither votes nor campaigns until it
//! has recovered (Liskov and Cowling, "Viewstamped Replication Revisited", section 4.3). It polls all
//! voters repeatedly, until one of these cases applies:
//!
//! - A leader has committed a synced entry since the request: all earlier entries are durable on a
//!   majority, so the replica has recovered.
//! - All voters respond, and too few of them may vote: the replica votes for the longest of their logs,
//!   which preserves every surviving entry.
//! - A majority is recovering, and the rest is silent for [`RECOVERY_WAIT_MAX`]: the replica votes for the
//!   longest log among the respondents.
//!
//! Votes are always synced, so terms need no recovery. Committed entries can be lost only if a majority is
//! recovering. The votes of such a majority carry a flag. The leader that they elect first skips a range of
//! key versions, so that it reuses none that a lost entry had assigned. A replica that was offline may have
//! applied the lost entries. It detects that from the new leader's log ([`crate::leadership::divergence`]),
//! and is rebuilt.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_primitives::codec::{DecodeError, Decoder, put_option};
use quorate_primitives::{NodeId, task};
use quorate_transport::peer::{Lane, Responder};
use quorate_wal::SharedLog;
use raft_store::messages;
use raft_store::types::LogId;
use tokio::time::{Instant, sleep, timeout};

use super::Election;
use crate::leadership::is_majority;
use crate::leadership::recovery::Voting;
use crate::limits::{RECOVERY_POLL_INTERVAL, RECOVERY_POLL_TIMEOUT, RECOVERY_WAIT_MAX};
use crate::propose::{Batch, Batcher};
use crate::{metrics_of, wire};

/// A voter's response to a recovering replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VoterReport {
    /// Whether the voter is the leader and has committed a synced entry since it received the request.
    pub(crate) has_synced: bool,
    pub(crate) is_recovering: bool,
    pub(crate) last: Option<LogId>,
}

impl VoterReport {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.extend([u8::from(self.has_synced), u8::from(self.is_recovering)]);
        put_option(out, self.last.as_ref(), messages::put_log_id);
    }

    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self {
            has_synced: input.bool()?,
            is_recovering: input.bool()?,
            last: input.option(messages::log_id)?,
        })
    }
}

impl Election {
    /// Responds to a recovering replica. This proposes a tick, which is a synced entry without commands. If
    /// this replica is the leader and commits the tick in time, it reports `has_synced`.
    pub(crate) fn handle_recovery_poll(&self, batcher: Batcher, leads: bool, responder: Responder) {
        let election = self.clone();
        task::spawn(async move {
            let tick = timeout(RECOVERY_POLL_TIMEOUT / 2, batcher.propose(Batch::tick()));
            let has_synced = leads && matches!(tick.await, Ok(Ok(_)));
            let Ok(last) = election.last_log().await else { return };
            let report = VoterReport { has_synced, is_recovering: election.recovery.is_in_progress(), last };
            responder.send(wire::encode(|out| report.put(out)));
        });
    }

    /// Polls the voters, and adjusts how this replica votes, until it has recovered.
    pub(crate) async fn recover(self, log: SharedLog) {
        let group = self.group;

        // Since when a majority has been recovering without interruption.
        let mut majority_since = None;
        tracing::warn!(
            group,
            "semi-sync writes may be missing here: this replica votes again once it has recovered"
        );

        loop {
            let metrics = metrics_of(&self.raft);
            let members = metrics.membership_config.membership();
            let reports = self.poll_voters(members.voter_ids().chain(metrics.current_leader).collect()).await;

            // The leader's synced entry makes every earlier entry durable on a majority, so elections no
            // longer depend on what this replica acknowledged before the power loss.
            if reports.values().any(|report| report.has_synced) {
                break;
            }

            let voters = members.get_joint_config();
            majority_since =
                is_majority_recovering(voters, &reports).then(|| majority_since.unwrap_or_else(Instant::now));
            let has_waited = majority_since.is_some_and(|since| since.elapsed() >= RECOVERY_WAIT_MAX);
            if let Some(voting) = decide_voting(self.node, voters, &reports, has_waited)
                .filter(|_| !self.recovery.may_campaign())
            {
                self.recovery.set_voting(voting);
            }

            sleep(RECOVERY_POLL_INTERVAL).await;
        }

        // An error needs no handling here, because a log failure stops the node.
        if log.mark_recovered(group).await.is_ok() {
            self.recovery.set_voting(Voting::Normal);
            tracing::info!(group, "this replica has recovered");
        }
    }

    async fn poll_voters(&self, nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, VoterReport> {
        let request = |node| async move {
            let body = wire::body(self.group, |_| ());
            let response =
                self.transport.call(node, Lane::Control, wire::RECOVER, body, RECOVERY_POLL_TIMEOUT);
            Some((node, wire::decode(response.await.ok()?, VoterReport::read).ok()?))
        };
        let mut pending = FuturesUnordered::from_iter(nodes.into_iter().map(request));
        let mut reports = BTreeMap::new();
        while let Some(response) = pending.next().await {
            reports.extend(response);
            if response.is_some_and(|(_, report)| report.has_synced) {
                break;
            }
        }
        reports
    }
}

/// Returns the nodes whose reported `is_recovering` flag equals `recover`.
fn nodes_that(recover: bool, reports: &BTreeMap<NodeId, VoterReport>) -> BTreeSet<NodeId> {
    reports.iter().filter(|(_, report)| report.is_recovering == recover).map(|(node, _)| *node).collect()
}

/// Returns whether a majority of any one configuration is recovering. A joint configuration has two.
fn is_majority_recovering(voters: &[BTreeSet<NodeId>], reports: &BTreeMap<NodeId, VoterReport>) -> bool {
    voters.chunks(1).any(|voters| is_majority(&nodes_that(true, reports), voters))
}

/// Decides from the voters' reports how the recovering `node` may vote. `None`: it keeps abstaining.
fn decide_voting(
    node: NodeId,
    voters: &[BTreeSet<NodeId>],
    reports: &BTreeMap<NodeId, VoterReport>,
    has_waited: bool,
) -> Option<Voting> {
    let all_responded = voters.iter().flatten().all(|voter| reports.contains_key(voter));
    let majority_lost_entries = is_majority_recovering(voters, reports);
    // Keep abstaining if the intact voters can elect a leader alone, or if a silent voter may have a longer
    // log. Only a recovering majority stops waiting for silent voters.
    if is_majority(&nodes_that(false, reports), voters)
        || !(all_responded || majority_lost_entries && has_waited)
    {
        return None;
    }
    let longest = voters.iter().flatten().filter_map(|voter| reports.get(voter)?.last).max();
    Some(Voting::ForLongest { longest, is_own: reports.get(&node)?.last >= longest, majority_lost_entries })
}

#[cfg(test)]
mod tests {
    use raft_store::types::LeaderId;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    /// Decides for node 1 of `count` voters. `responses` has, for the first voters, whether each is
    /// recovering (it may have lost entries in a power loss) and its last index. A result of `None` means
    /// that the node keeps waiting.
    fn decide(count: u64, responses: &[(bool, u64)], has_waited: bool) -> Option<Voting> {
        let report = |&(is_recovering, index)| VoterReport {
            has_synced: false,
            is_recovering,
            last: Some(id(1, index)),
        };
        decide_voting(
            1,
            &[(1..=count).collect()],
            &(1..).zip(responses.iter().map(report)).collect(),
            has_waited,
        )
    }

    fn longest(index: u64, is_own: bool, majority_lost_entries: bool) -> Option<Voting> {
        Some(Voting::ForLongest { longest: Some(id(1, index)), is_own, majority_lost_entries })
    }

    #[test]
    fn recovering_minority_waits_indefinitely() {
        assert_eq!(decide(3, &[(true, 5), (false, 5)], true), None, "the third may have more");
        assert_eq!(decide(3, &[(true, 5), (false, 5), (false, 9)], true), None, "the others elect");
        assert_eq!(
            decide(2, &[(true, 5), (false, 9)], false),
            longest(9, false, false),
            "the other needs this vote"
        );
    }

    #[test]
    fn recovering_majority_waits_then_picks_longest_log() {
        assert_eq!(decide(3, &[(true, 6), (true, 5)], false), None);
        assert_eq!(decide(3, &[(true, 6), (true, 5)], true), longest(6, true, true));
        assert_eq!(decide(3, &[(true, 6), (true, 5), (false, 9)], false), longest(9, false, true));
        assert_eq!(decide(1, &[(true, 6)], false), longest(6, true, true));
    }
}
