//! The metrics of this node's groups: their state and, for groups led here, the progress of the other
//! replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::types::{GroupView, ReplicaView};
use quorate_group::{AppendTimes, Group};
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::wall_ms;
use quorate_state::map::MapStats;
use quorate_telemetry::metrics::Scrape;

pub(super) fn metrics(groups: &[Arc<Group>], scrape: &mut Scrape) {
    states(groups, scrape);
    expiry(groups, scrape);
    invalidations(groups, scrape);
    clocks(groups, scrape);
    replication(groups, scrape);
    losses(groups, scrape);
    lock_queues(groups, scrape);
}

/// Reports the waiters of locks, which only a group's leader knows.
fn lock_queues(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let waiters = groups.iter().map(|group| (group.id(), group.lock_queues().waiters()));
    let help = "Owners that have a place in the queue of a lock, reported by the leader.";
    scrape.gauge("quorate_lock_waiters", help).by("group", waiters);

    let times = groups.iter().map(|group| (group.id(), group.lock_queues().wait_times()));
    let times = times.filter(|(_, times)| times.get_sample_count() > 0);
    let help = "Time from taking a place in a lock's queue to acquiring the lock.";
    scrape.histogram("quorate_lock_wait_seconds", help).by("group", times);
}

/// Reports possible data loss under `semi-sync` and `async` replication.
fn losses(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let recovering = groups.iter().filter(|group| group.recovery().is_in_progress()).count();
    let help = "Local replicas that are recovering from a power loss and vote under restrictions.";
    scrape.gauge("quorate_replicas_recovering", help).value(recovering);
    let losses: u64 = groups.iter().map(|group| group.recovery().losses()).sum();
    let help = "Times that this node became leader after a majority lost power; the last semi-sync writes may be \
         lost.";
    scrape.counter("quorate_majority_power_losses_total", help).value(losses);
    let failed: u64 = groups.iter().map(|group| group.async_writes_failed()).sum();
    let help = "Async writes that this node acknowledged but could not commit.";
    scrape.counter("quorate_async_writes_failed_total", help).value(failed);
}

fn states(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let leads = groups.iter().map(|group| (group.id(), group.leads()));
    scrape.gauge("quorate_group_leads", "1 if this node leads the group.").by("group", leads);
    let queued = groups.iter().map(|group| (group.id(), group.proposals_queued()));
    scrape.gauge("quorate_group_proposals_queued", "Commands waiting to be proposed.").by("group", queued);
    let stored = groups.iter().map(|group| (group.id(), group.map().read().session_bytes()));
    let help = "Bytes of replies that are stored until their senders acknowledge them.";
    scrape.gauge("quorate_group_session_bytes", help).by("group", stored);

    let views: Vec<(GroupId, GroupView)> =
        groups.iter().map(|group| (group.id(), group.status().view(false))).collect();
    let mut gauge = |name, help, value: fn(&GroupView) -> Option<u64>| {
        let values = views.iter().map(|(group, view)| (group, value(view).unwrap_or(0)));
        scrape.gauge(name, help).by("group", values);
    };
    gauge("quorate_group_term", "Raft term.", |view| view.summary.term);
    gauge("quorate_group_keys", "Keys stored in the group.", |view| view.keys);
    gauge("quorate_group_bytes", "Bytes stored in the group.", |view| view.bytes);
    gauge("quorate_group_applied_index", "Last log index applied.", |view| view.applied);
    gauge("quorate_group_committed_index", "Last log index committed.", |view| view.committed);
    gauge("quorate_group_snapshot_index", "Last log index in the snapshot.", |view| view.snapshot);
    gauge("quorate_group_log_bytes", "Bytes of log retained for the group.", |view| view.log_bytes);

    let sizes = groups.iter().map(|group| (group.id(), group.entry_sizes()));
    // A replica that has never been leader has no samples of log entry sizes.
    let sizes = sizes.filter(|(_, sizes)| sizes.get_sample_count() > 0);
    let help = "Commands per log entry, reported by current and former leaders.";
    scrape.histogram("quorate_group_entry_commands", help).by("group", sizes);
}

fn invalidations(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let counts = groups.iter().map(|group| (group.id(), group.map().read().invalidations().usage().0 as u64));
    let help = "Invalidated tags and prefixes that are not purged yet.";
    scrape.gauge("quorate_invalidations_pending", help).by("group", counts);
    let ratios = groups.iter().map(|group| (group.id(), group.map().read().invalidations().used_ratio()));
    let help = "How full the table of pending invalidations is. At 1, new ones are refused.";
    scrape.gauge("quorate_invalidations_used_ratio", help).by("group", ratios);
}

fn expiry(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let stats: Vec<_> = groups.iter().map(|group| (group.id(), group.map().read().stats())).collect();
    let of = |value: fn(&MapStats) -> u64| stats.iter().map(move |(group, stats)| (group, value(stats)));
    let help = "Expired keys that are not removed yet.";
    scrape.gauge("quorate_expired_pending", help).by("group", of(|stats| stats.expired_pending));
    let help = "Bytes used by expired keys that are not removed yet.";
    scrape.gauge("quorate_expired_pending_bytes", help).by("group", of(|stats| stats.expired_pending_bytes));
    scrape.counter("quorate_expired_total", "Keys expired.").by("group", of(|stats| stats.expired_total));
    scrape.counter("quorate_evicted_total", "Keys evicted.").by("group", of(|stats| stats.evicted_total));
    let lags = groups.iter().map(|group| (group.id(), group.status().expiry_lag()));
    let help = "Maximum current expiry delay: how far group time lags while a key is due to expire.";
    scrape.gauge("quorate_group_expiry_lag_seconds", help).by("group", lags);
}

/// Compares this node's wall clock with the clocks of each group from which it has received a time.
fn clocks(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let skews = groups.iter().filter_map(|group| Some((group.id(), group.clock_skew_ms()? as f64 / 1e3)));
    let help = "How far this node's wall clock is ahead of that of the group's leader; negative if behind.";
    scrape.gauge("quorate_group_clock_skew_seconds", help).by("group", skews);

    let offset_s = |time_ms: GroupTime| -wall_ms().offset_from(time_ms) as f64 / 1e3;
    let offsets = groups.iter().filter_map(|group| Some((group.id(), offset_s(group.synchronized_ms()?))));
    let help = "How far group time is ahead of this node's wall clock; negative if behind.";
    scrape.gauge("quorate_group_time_offset_seconds", help).by("group", offsets);
}

/// Reports the progress of the replicas of groups led here. Only a leader knows it.
fn replication(groups: &[Arc<Group>], scrape: &mut Scrape) {
    let led: Vec<GroupView> =
        groups.iter().filter(|group| group.leads()).map(|group| group.status().view(false)).collect();
    let voters = led.iter().map(|view| (view.summary.id, view.summary.voters.len()));
    scrape.gauge("quorate_group_voters", "Number of voters, reported by the leader.").by("group", voters);

    let mut gauge = |name, help, value: fn(&ReplicaView) -> Option<f64>| {
        let mut family = scrape.gauge(name, help);
        for view in &led {
            for replica in view.replicas.iter().filter(|replica| replica.node != view.seen_by) {
                if let Some(value) = value(replica) {
                    family.sample(&[("group", &view.summary.id), ("peer", &replica.node)], value);
                }
            }
        }
    };
    let help = "Entries by which a replica lags behind its leader's log.";
    gauge("quorate_group_replica_lag_entries", help, |replica| Some(replica.lag as f64));
    let help = "Time since the leader sent the newest heartbeat that the replica acknowledged.";
    gauge("quorate_group_replica_ack_age_seconds", help, |replica| Some(replica.acked_ms_ago? as f64 / 1e3));
}

pub(super) fn followers(times: &AppendTimes, scrape: &mut Scrape) {
    let all = times.all();
    let latency = all.iter().map(|(peer, appends)| (peer, &appends.times));
    let help = "Time from sending entries to a follower until it reports them durable.";
    scrape.histogram("quorate_peer_append_seconds", help).by("peer", latency);
    let failed = all.iter().map(|(peer, appends)| (peer, appends.failed));
    let help = "Appends to a follower that got no response.";
    scrape.counter("quorate_peer_append_failures_total", help).by("peer", failed);
}

/// The last known leadership of each group, and the number of changes since the first one.
#[derive(Debug, Default)]
pub(crate) struct LeaderChanges(Mutex<BTreeMap<GroupId, SeenLeader>>);

#[derive(Debug, Default)]
struct SeenLeader {
    /// The term and its leader.
    last: Option<(u64, NodeId)>,
    changes: u64,
}

impl LeaderChanges {
    /// Records a group's term and leader. The same leader in a later term counts as a change.
    pub(crate) fn see(&self, group: GroupId, term: u64, leader: NodeId) {
        let leadership = (term, leader);
        let mut all = self.0.lock();
        let seen = all.entry(group).or_default();
        let changed = seen.last.is_some_and(|last| last != leadership);
        seen.changes += u64::from(changed);
        seen.last = Some(leadership);
    }

    pub(super) fn metrics(&self, scrape: &mut Scrape) {
        let all = self.0.lock();
        let changes = all.iter().map(|(group, seen)| (*group, seen.changes));
        let help = "Leader changes seen by this node.";
        scrape.counter("quorate_group_leader_changes_total", help).by("group", changes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_term_counts_as_a_change_but_first_leader_does_not() {
        let leaders = LeaderChanges::default();
        for (term, leader) in [(1, 2), (1, 2), (3, 2), (4, 1)] {
            leaders.see(7, term, leader);
        }
        leaders.see(8, 1, 1);
        let mut scrape = Scrape::default();
        leaders.metrics(&mut scrape);
        let text = scrape.encode();
        assert!(text.contains("changes_total{group=\"7\"} 2\n"), "{text}");
        assert!(text.contains("changes_total{group=\"8\"} 0\n"), "{text}");
    }
}
