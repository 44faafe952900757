//! The metrics of this node's groups: their state and, for groups led here, the progress of the other
//! replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::GroupView;
use quorate_group::{AppendTimes, Group, ReplicaProgress, ReplicationStatus};
use quorate_state::map::MapStats;
use quorate_wal::Histogram;

use super::{Exposition, Labelled};

/// The number of buckets in a size histogram. Only every second bucket is exported: 1, 4, 16 … 16,384.
const SIZE_BOUNDS: usize = 8;

/// Writes the metrics of all groups on this node.
pub(super) fn metrics(groups: &[Arc<Group>], text: &mut Exposition) {
    states(groups, text);
    replication(groups, text);
    timing(groups, text);
    losses(groups, text);
}

/// Writes the metrics on possible data loss under `semi-sync` and `async` replication.
fn losses(groups: &[Arc<Group>], text: &mut Exposition) {
    let sum = |value: fn(&Arc<Group>) -> u64| groups.iter().map(value).sum::<u64>();
    let help = "Local replicas that are recovering from a power loss and vote under restrictions.";
    text.one(
        "quorate_replicas_recovering",
        "gauge",
        help,
        sum(|group| group.recovery().is_in_progress().into()),
    );
    let help = "Times that this node became leader after a majority lost power; the last semi-sync writes may be \
         lost.";
    text.one("quorate_majority_power_losses_total", "counter", help, sum(|group| group.recovery().losses()));
    let help = "Async writes that this node acknowledged but could not commit.";
    text.one("quorate_async_writes_failed_total", "counter", help, sum(|group| group.async_writes_failed()));
}

/// Writes the metrics that every replica knows about itself.
fn states(groups: &[Arc<Group>], text: &mut Exposition) {
    let views: Vec<(u32, GroupView)> = groups.iter().map(|group| (group.id(), group.view(false))).collect();
    let of = |value: &dyn Fn(&GroupView) -> u64| -> Vec<(u32, u64)> {
        views.iter().map(|(group, view)| (*group, value(view))).collect()
    };
    let leads = groups.iter().map(|group| (group.id(), u8::from(group.leads())));
    text.each("quorate_group_leads", "gauge", "1 if this node leads the group.", "group", leads);
    let quiesced = groups.iter().map(|group| (group.id(), u8::from(group.is_quiesced())));
    text.each(
        "quorate_group_quiesced",
        "gauge",
        "1 while the group is idle and quiesced.",
        "group",
        quiesced,
    );
    text.each(
        "quorate_group_term",
        "gauge",
        "Raft term.",
        "group",
        of(&|view| view.summary.term.unwrap_or(0)),
    );
    text.each(
        "quorate_group_items",
        "gauge",
        "Keys stored in the group.",
        "group",
        of(&|view| view.items.unwrap_or(0)),
    );
    text.each(
        "quorate_group_bytes",
        "gauge",
        "Bytes stored in the group.",
        "group",
        of(&|view| view.bytes.unwrap_or(0)),
    );
    let applied = of(&|view| view.applied.unwrap_or(0));
    text.each("quorate_group_applied_index", "gauge", "Last log index applied.", "group", applied);
    let committed = of(&|view| view.committed.unwrap_or(0));
    text.each("quorate_group_committed_index", "gauge", "Last log index committed.", "group", committed);
    let snapshot = of(&|view| view.snapshot.unwrap_or(0));
    text.each("quorate_group_snapshot_index", "gauge", "Last log index in the snapshot.", "group", snapshot);
    text.each(
        "quorate_group_log_bytes",
        "gauge",
        "Bytes of log retained for the group.",
        "group",
        of(&|view| view.log_bytes.unwrap_or(0)),
    );
    expiry(groups, text);
    let queued = groups.iter().map(|group| (group.id(), group.proposals_queued()));
    text.each("quorate_group_proposals_queued", "gauge", "Commands waiting to be proposed.", "group", queued);
}

/// Writes the expiry and eviction counters.
fn expiry(groups: &[Arc<Group>], text: &mut Exposition) {
    let stats: Vec<_> = groups.iter().map(|group| (group.id(), group.map().read().stats())).collect();
    let of = |value: fn(&MapStats) -> u64| stats.iter().map(move |(group, stats)| (*group, value(stats)));
    let pending = of(|stats| stats.expired_pending);
    text.each("quorate_expired_pending", "gauge", "Expired keys not removed yet.", "group", pending);
    let bytes = of(|stats| stats.expired_pending_bytes);
    text.each(
        "quorate_expired_pending_bytes",
        "gauge",
        "Bytes used by expired keys that are not removed yet.",
        "group",
        bytes,
    );
    let total = of(|stats| stats.expired_total);
    text.each("quorate_expired_total", "counter", "Keys that expired.", "group", total);
    let total = of(|stats| stats.evicted_total);
    text.each("quorate_evicted_total", "counter", "Keys evicted.", "group", total);
}

/// Writes the progress of the replicas of groups led here. Only a leader knows it, so only its node reports
/// it.
fn replication(groups: &[Arc<Group>], text: &mut Exposition) {
    let led: Vec<(u32, ReplicationStatus)> =
        groups.iter().filter_map(|group| Some((group.id(), group.replication_status()?))).collect();
    let of = |value: fn(&ReplicationStatus) -> usize| {
        led.iter().map(move |(group, standing)| (*group, value(standing)))
    };
    let voters = of(|standing| standing.voters);
    text.each("quorate_group_voters", "gauge", "Number of voters, reported by the leader.", "group", voters);
    let healthy = of(|standing| standing.healthy);
    let help = "Voters that recently acknowledged a heartbeat, reported by the leader.";
    text.each("quorate_group_voters_healthy", "gauge", help, "group", healthy);
    let lag = each_replica(&led, |replica| Some(replica.lag));
    text.labelled(
        "quorate_group_replica_lag_entries",
        "gauge",
        "Entries a replica is behind its leader's log.",
        lag,
    );
    let silence = each_replica(&led, |replica| Some(replica.acked_ago?.as_secs_f64()));
    let help = "Time since the leader sent the newest heartbeat that the replica acknowledged.";
    text.labelled("quorate_group_replica_ack_age_seconds", "gauge", help, silence);
}

fn each_replica<V>(
    led: &[(u32, ReplicationStatus)],
    value: impl Fn(&ReplicaProgress) -> Option<V>,
) -> Vec<(String, V)> {
    let of = |(group, standing): &(u32, ReplicationStatus)| {
        let labels = |node| format!("group=\"{group}\",peer=\"{node}\"");
        let named = |replica: &ReplicaProgress| Some((labels(replica.node), value(replica)?));
        standing.replicas.iter().filter_map(named).collect::<Vec<_>>()
    };
    led.iter().flat_map(of).collect()
}

/// Writes how large entries are, and how late keys expire.
fn timing(groups: &[Arc<Group>], text: &mut Exposition) {
    let sizes = groups.iter().map(|group| (group.id(), group.entry_sizes()));
    // A replica that never led has no sizes.
    let led = sizes.filter(|(_, sizes)| sizes.count() > 0);
    let series: Vec<Labelled> = led
        .map(|(group, sizes)| labelled(format!("group=\"{group}\""), &sizes, 2, SIZE_BOUNDS, 1.0))
        .collect();
    let help = "Commands per log entry, reported by current and former leaders.";
    text.histograms("quorate_group_entry_commands", help, &series);
    let late = groups.iter().map(|group| (group.id(), group.expiry_lag().as_secs_f64()));
    let help = "Maximum current expiry delay: how far group time lags while a key is due to expire.";
    text.each("quorate_group_time_late_seconds", "gauge", help, "group", late);
}

/// Writes the metrics of the followers of groups led here.
pub(super) fn followers(times: &AppendTimes, text: &mut Exposition) {
    let all = times.all();
    let series: Vec<Labelled> = all
        .iter()
        .map(|(peer, appends)| labelled(format!("peer=\"{peer}\""), &appends.times, 1, usize::MAX, 1e-9))
        .collect();
    let help = "Time from sending entries to a follower until it reports them durable.";
    text.histograms("quorate_peer_append_seconds", help, &series);
    let failed = all.iter().map(|(peer, appends)| (*peer, appends.failed));
    let help = "Appends to a follower that got no response.";
    text.each("quorate_peer_append_failures_total", "counter", help, "peer", failed);
}

fn labelled<const FIRST: u32>(
    labels: String,
    of: &Histogram<FIRST>,
    step: usize,
    bounds: usize,
    unit: f64,
) -> Labelled {
    let series = of.cumulative().step_by(step).take(bounds);
    let buckets = series.map(|(bound, below)| (bound as f64 * unit, below)).collect();
    Labelled { labels, buckets, count: of.count(), sum: of.sum() as f64 * unit }
}

/// The last known leadership of each group, and the number of changes since the first one.
#[derive(Debug, Default)]
pub(crate) struct LeaderChanges(Mutex<BTreeMap<GroupId, SeenLeader>>);

#[derive(Debug, Default)]
struct SeenLeader {
    last: Option<(u64, NodeId)>,
    changes: u64,
}

impl LeaderChanges {
    /// Records a group's term and leader. The same leader in a later term counts as a change.
    pub(crate) fn see(&self, group: GroupId, leadership: (u64, NodeId)) {
        let mut all = self.0.lock();
        let seen = all.entry(group).or_default();
        let changed = seen.last.is_some_and(|last| last != leadership);
        seen.changes += u64::from(changed);
        seen.last = Some(leadership);
    }

    /// Writes the number of changes for each group.
    pub(super) fn metrics(&self, text: &mut Exposition) {
        let all = self.0.lock();
        let changes = all.iter().map(|(group, seen)| (*group, seen.changes));
        let help = "Changes of leadership this node saw.";
        text.each("quorate_group_leader_changes_total", "counter", help, "group", changes);
    }
}

#[cfg(test)]
mod tests {
    use quorate_wal::Numbers;

    use super::*;

    #[test]
    fn skipped_buckets_lose_no_values() {
        let mut sizes = Numbers::default();
        for size in [1, 2, 3, 17, 1 << 20] {
            sizes.record(size);
        }
        let series = labelled("group=\"1\"".into(), &sizes, 2, SIZE_BOUNDS, 1.0);
        let expected =
            [(1.0, 1), (4.0, 3), (16.0, 3), (64.0, 4), (256.0, 4), (1024.0, 4), (4096.0, 4), (16384.0, 4)];
        assert_eq!((series.buckets.as_slice(), series.count), (&expected[..], 5));
    }

    #[test]
    fn new_term_counts_as_a_change_but_first_leader_does_not() {
        let leaders = LeaderChanges::default();
        for leadership in [(1, 2), (1, 2), (3, 2), (4, 1)] {
            leaders.see(7, leadership);
        }
        leaders.see(8, (1, 1));
        let mut text = Exposition::default();
        leaders.metrics(&mut text);
        assert!(text.0.contains("changes_total{group=\"7\"} 2\n"), "{}", text.0);
        assert!(text.0.contains("changes_total{group=\"8\"} 0\n"), "{}", text.0);
    }
}
