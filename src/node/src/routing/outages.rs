//! Tracks the groups that have no quorum, so that requests fail quickly instead of waiting for them
//! (`docs/design/recovery.md`). That includes a request for a key in a healthy group, if the key is locked
//! by a transaction that waits for a group without a quorum.
//!
//! The control plane reports the outages. A wrong report costs only availability. A cross-group transaction
//! locks its keys from its *prepare* in each of its groups until its decision arrives there.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::RwLock;
use quorate_api::error::{Error, ErrorKind};
use quorate_group::{Batch, Group, GroupQuery};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_state::command::{TxnId, decode_commands};
use quorate_state::map::TtlMap;

use super::Router;
use crate::limits::{LONG_OUTAGE_MIN, OUTAGE_RETRY_AFTER_MS};
use crate::rpc::{Declined, Forwarded};

/// The state of a group in which this node reaches no leader with a quorum.
#[derive(Debug, Clone, Copy)]
pub struct Outage {
    /// For how long the outage has lasted.
    pub duration: Duration,
    /// Whether the cause may be this node's links: another node serves the group, or all nodes are silent.
    pub is_cut_off: bool,
}

/// The outage of each unavailable group.
#[derive(Debug, Default)]
pub(super) struct Outages(RwLock<BTreeMap<GroupId, Outage>>);

impl Router {
    /// Records the groups in which this node reaches no leader with a quorum.
    pub fn set_outages(&self, outages: BTreeMap<GroupId, Outage>) {
        // An outage that ends here counts once more, because a client may have left since the last report.
        let mut known = self.outages.0.write();
        if known.values().chain(outages.values()).any(|outage| outage.duration >= LONG_OUTAGE_MIN) {
            self.record_interruption();
        }
        *known = outages;
    }

    /// Returns whether the last report has an outage of this group that counts as an interruption.
    pub(super) fn has_long_outage(&self, group: GroupId) -> bool {
        self.outages.0.read().get(&group).is_some_and(|outage| outage.duration >= LONG_OUTAGE_MIN)
    }

    /// Returns whether a group has had no quorum for the request timeout. Requests do not wait for such a
    /// group.
    pub fn is_down(&self, group: GroupId) -> bool {
        self.outage_of(group).is_some_and(|outage| outage >= self.request_timeout())
    }

    /// Returns the groups that are known to have no quorum, even if they are only electing a leader.
    pub fn groups_without_quorum(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.outages.0.read().keys().copied().collect();
        groups.retain(|&group| self.outage_of(group).is_some());
        groups
    }

    /// Returns for how long a group has had no quorum, if it has none.
    pub(crate) fn outage_of(&self, group: GroupId) -> Option<Duration> {
        let outage = self.outages.0.read().get(&group)?.duration;
        // A local replica learns of a new leader before the next report.
        let has_ended =
            self.storage.replicas.get(group).is_some_and(|replica| replica.status().is_available());
        (!has_ended).then_some(outage)
    }

    /// Returns the node's `--request-timeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.storage.own_config.request_timeout)
    }

    /// Refuses a batch that needs a key which is locked by a cross-group transaction, if that transaction
    /// cannot finish until the outage of another group ends.
    pub(crate) fn check_write_locks(&self, replica: &Group, batch: &Batch) -> Forwarded<()> {
        self.check_locks(replica, |map, stalled| {
            let commands = decode_commands(batch.commands.clone(), batch.count as usize).unwrap_or_default();

            // The last argument selects the transactions whose locks are ignored: all but the stalled one.
            commands
                .iter()
                .any(|command| map.view().stays_blocked(command, map.time_ms(), |id| id != stalled))
        })
    }

    /// Like [`Self::check_write_locks`], for a request to latch keys, which makes other writes to them
    /// wait.
    pub(crate) fn check_latch_locks(&self, replica: &Group, keys: &[Key]) -> Forwarded<()> {
        self.check_locks(replica, |map, stalled| keys.iter().any(|key| map.txns().is_locked_by(key, stalled)))
    }

    /// Like [`Self::check_write_locks`], for a linearizable read.
    pub(crate) fn check_read_locks(
        &self,
        replica: &Group,
        query: &GroupQuery<impl Borrow<Key>>,
    ) -> Forwarded<()> {
        self.check_locks(replica, |map, stalled| {
            // A lock delays a read only if its transaction writes the key, or keeps it from expiring.
            let is_hidden = |key: &Key| {
                map.txns().is_locked_by(key, stalled)
                    && map.view().undecided_since(key, map.time_ms()).is_some()
            };
            match query {
                GroupQuery::Keys(keys) => keys.iter().any(|(key, _)| is_hidden(key.borrow())),
                GroupQuery::Compare(keys) => keys.iter().any(|(key, _)| is_hidden(key.borrow())),
                GroupQuery::Changes(request) if let Some(key) = request.key() => is_hidden(&key),
                GroupQuery::Page(_) | GroupQuery::Count(_) | GroupQuery::Changes(_) => {
                    map.txns().keys_of(stalled).any(is_hidden)
                }
            }
        })
    }

    /// Refuses a request if `waits_for` says that it needs a key of a stalled transaction, and another
    /// group of that transaction has had no quorum for half the stall timeout.
    fn check_locks(&self, replica: &Group, waits_for: impl Fn(&TtlMap, TxnId) -> bool) -> Forwarded<()> {
        if self.outages.0.read().is_empty() {
            return Ok(());
        }
        // A transaction counts as stalled after half the request timeout. If its coordinator is alive, it
        // has aborted the transaction by then. The first requests that met the lock have not timed out yet,
        // so they too get the error that names the cause.
        let stall_timeout = self.with_round_trips(self.request_timeout() / 2);
        let stalled_ms = replica.now_ms().minus_ms(stall_timeout.as_millis() as u64);
        let map = replica.map().read();
        for (id, participants) in map.txns().prepared_by(stalled_ms) {
            let is_lost = |&&group: &&GroupId| {
                group != replica.id() && self.outage_of(group) >= Some(stall_timeout / 2)
            };
            if let Some(&lost) = participants.iter().find(is_lost)
                && waits_for(&map, id)
            {
                let mut error = self.outage_error(lost);
                error.detail = format!(
                    "a key is locked by an undecided transaction that waits for group {lost}: {}",
                    error.detail
                );
                return Err(Declined::Error(error));
            }
        }
        Ok(())
    }

    /// Returns the error for a request that does not wait for the end of a group's outage.
    pub(super) fn outage_error(&self, group: GroupId) -> Error {
        let is_cut_off = self.outages.0.read().get(&group).is_some_and(|outage| outage.is_cut_off);
        let detail = if is_cut_off {
            format!(
                "node {} cannot reach group {group}; use another node, and run `quorate doctor` to find the \
                 links or nodes that have failed",
                self.id
            )
        } else {
            format!(
                "group {group} has no reachable leader: it has lost its quorum; GET /v1/cluster/groups/{group} \
                 (`quorate doctor`) names the nodes that it needs"
            )
        };

        Error::not_applied(ErrorKind::NoLeader, detail).group(group).retry_after_ms(OUTAGE_RETRY_AFTER_MS)
    }
}
