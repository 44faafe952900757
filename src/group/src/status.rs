//! Status of a replica and its group: leader, replication lag, health and failures.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use quorate_api::types::{GroupSummary, GroupView, ReplicaView};
use quorate_primitives::key::Key;
use quorate_primitives::limits::BATCH_BYTES_TARGET;
use quorate_primitives::{GroupId, NodeId};
use quorate_wal::SharedLog;
use raft_store::from_stored;
use raft_store::types::Payload;

use crate::catch_up::CatchUps;
use crate::leadership::divergence::Divergence;
use crate::leadership::{Leadership, QuorumLoss, led_by, voters_of};
use crate::limits::{HEALTHY_WITHIN, VOTER_ACKED_WITHIN};
use crate::manual_repair::pending_deletes;
use crate::replication::inbound::Inbound;
use crate::{GroupMetrics, metrics_of};

/// Reports the state of a replica and of its group.
pub struct ReplicaStatus {
    pub(crate) id: GroupId,
    pub(crate) node: NodeId,
    pub(crate) leadership: Leadership,
    pub(crate) log: SharedLog,
    pub(crate) inbound: Arc<Inbound>,
    /// Whether this replica, as the leader, has been unable to commit for a while.
    pub(crate) quorum_loss: Arc<QuorumLoss>,
    /// The progress of the replicas that are behind this leader.
    pub(crate) catch_ups: CatchUps,
    /// The keys that an operator has marked for removal in a manual repair.
    pub(crate) keys_to_remove: Vec<Key>,
}

impl ReplicaStatus {
    /// Returns the voters of the newest configuration.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.leadership.with_metrics(|metrics| voters_of(&metrics.membership_config).collect())
    }

    /// Returns openraft's metrics of the replica.
    pub fn metrics(&self) -> GroupMetrics {
        metrics_of(&self.leadership.raft)
    }

    /// Returns the known leader if this node has recently reached it in both directions, and it can commit.
    /// openraft itself remembers the last leader indefinitely. A deposed leader may be returned for up to
    /// [`HEALTHY_WITHIN`].
    pub fn leader(&self) -> Option<NodeId> {
        self.leadership.with_metrics(|metrics| self.leader_from(metrics))
    }

    /// Returns the current term and its leader, alive or not, if this replica knows one. The node counts
    /// leader changes with it.
    pub fn leadership_seen(&self) -> Option<(u64, NodeId)> {
        self.leadership.with_metrics(|metrics| Some((metrics.current_term, metrics.current_leader?)))
    }

    /// Returns the expiry lag: how far group time is behind the leader's clock, as this replica knows it.
    /// Returns zero if no key's expiry time has passed by the leader's clock.
    pub fn expiry_lag(&self) -> Duration {
        let now_ms = self.leadership.now_ms();
        let is_due = self.leadership.applied.expiry_time().is_some_and(|expiry_time| expiry_time <= now_ms);
        let behind = now_ms.ms_since(self.leadership.map.read().time_ms());
        Duration::from_millis(if is_due { behind } else { 0 })
    }

    /// Returns the leader that this replica last voted for or followed, even if it is unreachable.
    pub fn last_leader(&self) -> Option<NodeId> {
        self.leadership.with_metrics(led_by)
    }

    /// Waits until this replica knows a leader other than `other`. Never returns if the group has stopped.
    /// It wakes for every Raft message, so it suits only short waits.
    pub async fn await_other_leader(&self, other: Option<NodeId>) {
        // Use the same metrics as `last_leader`: openraft's other metrics still name a leader whose core has
        // failed.
        let mut raft_state = self.leadership.raft.metrics();
        loop {
            let leader = led_by(&raft_state.borrow_watched());
            if leader.is_some() && leader != other {
                return;
            }
            if raft_state.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns how many followers have the entry at `index`, as soon as that is `at_least` or `timeout` has
    /// passed. Learners do not count, because they cannot be elected. Returns `None` if this replica does not
    /// lead.
    pub async fn await_followers(&self, index: u64, at_least: usize, timeout: Duration) -> Option<usize> {
        let count = |metrics: &GroupMetrics| {
            let replication =
                metrics.replication.as_ref().filter(|_| metrics.state == ServerState::Leader)?;
            let followers = voters_of(&metrics.membership_config).filter(|&node| node != self.node);
            Some(followers.filter_map(|node| *replication.get(&node)?).filter(|id| id.index >= index).count())
        };
        let is_settled = |metrics: &GroupMetrics| count(metrics).is_none_or(|count| count >= at_least);
        // Whatever ends the wait, the latest count is the result.
        let _ = self.leadership.raft.wait(Some(timeout)).metrics(is_settled, "followers have an entry").await;
        self.leadership.with_metrics(count)
    }

    /// Returns [`Self::leader`] for the given metrics.
    fn leader_from(&self, metrics: &GroupMetrics) -> Option<NodeId> {
        let leader = if self.leadership.is_outdated(metrics) {
            self.inbound.last_append_sender()?
        } else {
            led_by(metrics)?
        };
        let silent = if leader == self.node {
            let age = self.quorum_ack_age(metrics)?;
            let has_lapsed =
                self.quorum_loss.affects(metrics.vote.leader_id) && age >= self.leadership.lease();
            (!has_lapsed).then_some(age)?
        } else {
            self.inbound.silence_of(leader)?.max(self.leadership.transport.unreachable_for(leader))
        };
        (silent < HEALTHY_WITHIN.max(3 * self.leadership.heartbeat())).then_some(leader)
    }

    /// Returns the time since this leader sent the newest append that a quorum has acknowledged.
    pub(crate) fn quorum_ack_age(&self, metrics: &GroupMetrics) -> Option<Duration> {
        if voters_of(&metrics.membership_config).nth(1).is_none() {
            return Some(Duration::ZERO);
        }
        metrics.last_quorum_acked.map(|acked| acked.elapsed())
    }

    /// Like [`Self::leader`], but without its tolerance: returns `false` as soon as the leader or half of the
    /// voters appear to be down.
    pub fn is_available(&self) -> bool {
        let is_up =
            |node: NodeId| self.leadership.transport.health(node).is_none_or(|health| !health.is_gone());
        let voters = self.voters();
        self.leader().is_some_and(is_up)
            && 2 * voters.iter().filter(|&&node| is_up(node)).count() > voters.len()
    }

    /// Returns whether the replica has no log entries and no snapshot. It may still have voted, in which
    /// case Raft refuses to initialize it, and the node must write the first membership directly.
    pub fn is_empty(&self) -> bool {
        self.leadership.with_metrics(|metrics| metrics.last_log_index.is_none() && metrics.snapshot.is_none())
    }

    /// Returns whether the replica has never taken part in the group: it has no vote and no log. Raft can
    /// initialize a new group only on such a replica.
    pub async fn is_pristine(&self) -> bool {
        matches!(self.leadership.raft.is_initialized().await, Ok(false))
    }

    /// Returns whether this node is in the replica's newest configuration, or `None` if there is no
    /// configuration yet.
    pub fn is_member(&self) -> Option<bool> {
        self.leadership.with_metrics(|metrics| {
            let mut nodes = metrics.membership_config.nodes().peekable();
            nodes.peek()?;
            Some(nodes.any(|(&node, _)| node == self.node))
        })
    }

    /// Returns why the replica has stopped for good, if it has: its disk failed, or openraft found a state
    /// that must not occur.
    pub fn failure(&self) -> Option<String> {
        self.leadership.with_metrics(|metrics| Some(metrics.running_state.as_ref().err()?.to_string()))
    }

    /// Returns whether this replica has applied everything that the leader last reported as committed,
    /// except for at most `lag` entries. It must also have applied an entry of that leadership. Before
    /// that, the leader itself need not know what is committed, and this replica may be almost empty. The
    /// keys that an operator has marked for removal must be gone.
    pub fn caught_up_within(&self, lag: u64) -> bool {
        let metrics = self.metrics();
        let reported = match self.leader_from(&metrics) {
            Some(leader) if leader == self.node => Some((metrics.vote.leader_id, metrics.local_committed)),
            Some(leader) => self.inbound.committed_by(leader),
            None => None,
        };
        let (Some((leader, Some(committed))), Some(applied)) = (reported, self.leadership.progress.last())
        else {
            return false;
        };
        applied.leader_id >= leader
            && committed.index.saturating_sub(applied.index) <= lag
            && (self.keys_to_remove.is_empty()
                || pending_deletes(&self.leadership.map.read(), &self.keys_to_remove).is_empty())
    }

    /// Returns the voters that acknowledged a heartbeat within `window`, including this leader.
    pub(crate) fn healthy_voters(&self, metrics: &GroupMetrics, window: Duration) -> BTreeSet<NodeId> {
        let healthy = |node: &NodeId| *node == self.node || self.acked_within(metrics, *node, window);
        voters_of(&metrics.membership_config).filter(healthy).collect()
    }

    /// Returns the group's number, leader, members and number of slots.
    pub fn summary(&self) -> GroupSummary {
        let metrics = self.metrics();
        // Report only the stored term and leader. openraft's current ones may not be on disk yet, so the
        // reported term could decrease after a restart.
        let stored = metrics.vote.leader_id;
        let is_stored = |leader: &NodeId| (metrics.current_term, *leader) == (stored.term, stored.node_id);
        GroupSummary {
            id: self.id,
            leader: self.leader_from(&metrics).filter(is_stored),
            term: Some(stored.term),
            voters: voters_of(&metrics.membership_config).collect(),
            learners: metrics.membership_config.membership().non_write_voter_ids().collect(),
            slots: self.leadership.map.read().owned().1.len() as u32,
            // The control plane adds what depends on the cluster metadata.
            ..GroupSummary::default()
        }
    }

    /// Returns everything about the group. With `digest` that includes a checksum of the whole state.
    pub fn view(&self, digest: bool) -> GroupView {
        let metrics = self.metrics();
        let log = self.log.group_stats(self.id);
        let (applied, frozen, time_ms, keys, bytes) = {
            // The applied index is published under the map's lock, so it matches the state read here.
            let map = self.leadership.map.read();
            let frozen = digest.then(|| map.freeze());
            let keys = map.keyspace().client_usage().keys;
            (self.leadership.progress.index(), frozen, map.time_ms(), keys, map.stats().bytes)
        };

        let sets = metrics.membership_config.membership().get_joint_config();
        GroupView {
            summary: self.summary(),
            joint: sets.iter().filter(|_| sets.len() > 1).map(|set| set.iter().copied().collect()).collect(),
            seen_by: self.node,
            locks_wait_for: self.locks_wait_for(),
            log_first: log.first_index,
            log_last: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied,
            snapshot: metrics.snapshot.map(|id| id.index),
            log_bytes: Some(log.bytes),
            replicas: self.replicas(&metrics),
            time_ms: Some(time_ms),
            keys: Some(keys),
            bytes: Some(bytes),
            digest: frozen.map(|frozen| format!("{:016x}", frozen.digest())),
        }
    }

    /// Returns the other groups of the transactions that were prepared here at least `HEALTHY_WITHIN` ago
    /// and are still undecided.
    fn locks_wait_for(&self) -> Vec<GroupId> {
        let stalled_ms = self.leadership.now_ms().minus_ms(HEALTHY_WITHIN.as_millis() as u64);
        let mut groups = BTreeSet::new();
        for (_, participants) in self.leadership.map.read().txns().prepared_by(stalled_ms) {
            groups.extend(participants.iter().copied().filter(|&group| group != self.id));
        }
        groups.into_iter().collect()
    }

    /// Returns the committed entries of this replica that its group has lost, if there are any. Such a
    /// replica accepts no more entries or snapshots, and must be closed.
    pub async fn divergence(&self) -> Option<Divergence> {
        let (first_index, last_index) = self.leadership.divergence.lost()?;

        // Only entries that were acknowledged before their sync can be lost in a power failure. If the log
        // cannot be read, assume that a synced one was lost.
        let has_synced_entry = !self.are_unsynced(first_index, last_index).await.unwrap_or(false);
        Some(Divergence {
            first_index,
            last_index,
            version: self.leadership.map.read().version(),
            has_synced_entry,
        })
    }

    /// Returns whether all entries in this range that the log still has were acknowledged before their sync.
    async fn are_unsynced(&self, mut index: u64, last_index: u64) -> anyhow::Result<bool> {
        while index <= last_index {
            let entries = self.log.fetch(self.id, index, last_index + 1, BATCH_BYTES_TARGET as u64).await?;
            let Some(last) = entries.last() else { break };
            index = last.id.index + 1;
            for entry in entries {
                if !matches!(from_stored(entry)?.payload, Payload::Normal(batch) if batch.defers_sync()) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn replicas(&self, metrics: &GroupMetrics) -> Vec<ReplicaView> {
        let last = metrics.last_log_index.unwrap_or(0);
        let Some(replication) = metrics.replication.as_ref().filter(|_| metrics.state == ServerState::Leader)
        else {
            return Vec::new();
        };
        let view = |&node: &NodeId| {
            let matched = self.stored_index(metrics, node);
            let healthy = node == self.node || self.acked_within(metrics, node, VOTER_ACKED_WITHIN);
            let acked_ms_ago = self.acked_ago(metrics, node).map(|ago| ago.as_millis() as u64);
            let caught_up = self.is_caught_up(metrics, node);
            let lag = last - matched.unwrap_or(0).min(last);
            let transfer = self.catch_ups.transfer_to(node);
            ReplicaView { node, matched, lag, healthy, acked_ms_ago, caught_up, transfer }
        };
        replication.keys().map(view).collect()
    }

    /// Returns whether a replica of the group that this node leads works: it responds, and has stored every
    /// entry that was applied two seconds ago. Health, membership changes and replacement all use this
    /// definition. Heartbeats alone prove little, because they continue while a disk is stuck.
    pub(crate) fn is_caught_up(&self, metrics: &GroupMetrics, node: NodeId) -> bool {
        let responds = node == self.node || self.acked_within(metrics, node, VOTER_ACKED_WITHIN);
        let required = self.catch_ups.caught_up_index(metrics.last_log_index.unwrap_or(0));
        responds && self.stored_index(metrics, node) >= Some(required)
    }

    /// Returns the index up to which a replica is known to have stored this leader's log.
    pub(crate) fn stored_index(&self, metrics: &GroupMetrics, node: NodeId) -> Option<u64> {
        let mut stored = metrics.replication.as_ref().and_then(|all| *all.get(&node)?);
        if node == self.node {
            // openraft updates the leader's own replication progress only when a write completes.
            let written = self.leadership.raft.watch_log_progress().get();
            stored = stored.max(written.and_then(|point| point.last_log_id));
        }
        stored.map(|id| id.index)
    }

    /// Returns whether a replica acknowledged a heartbeat of this leader within `window`, excluding
    /// the two round trips by which even a prompt replica's acknowledgement is old.
    pub(crate) fn acked_within(&self, metrics: &GroupMetrics, node: NodeId, window: Duration) -> bool {
        let transport = &self.leadership.transport;
        self.acked_ago(metrics, node)
            .is_some_and(|ago| ago < transport.scaled(window) + 2 * transport.round_trip(node))
    }

    /// Returns the time since this leader sent the newest heartbeat that a replica acknowledged.
    /// The result is at least as long as the replica's node has been silent.
    fn acked_ago(&self, metrics: &GroupMetrics, node: NodeId) -> Option<Duration> {
        let ago = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?.elapsed();
        let silent = self.leadership.transport.last_contact(node);
        Some(ago.max(silent.unwrap_or(ago)))
    }
}
