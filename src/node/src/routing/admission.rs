//! Decides whether this node takes a request at its own replica. The leader of the group decides this before
//! anything is proposed. The limits are those of one node, so replicas that checked them while they apply
//! entries could reach different results.
//!
//! A write goes into every voter's log. If the disks of most voters were full, a leader with room could go on
//! only by using up their reserve, and then no quorum could confirm a read either. So the leader refuses
//! clients' writes (`disk-full`, not applied) as if its own disk were full, until a majority has room again.
//! A voter that does not answer counts as one with room: a node that is down is no reason to refuse what the
//! others can do.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_state::command::{Command, Growth, decode_commands};
use quorate_base::{GroupId, NodeId};

use super::Requests;
use quorate_common::error::{Error, ErrorKind};
use quorate_group::{Batch, Group};
use quorate_common::limits::{MEMORY_REMEASURE_BYTES, MEMORY_RESERVE_PARTS, PEER_DISKS_INTERVAL};
use crate::cluster::META_GROUP;
use crate::rpc::Declined;

/// The other nodes whose disks were full when they were last asked, at most about two [`PEER_DISKS_INTERVAL`]s ago.
#[derive(Debug, Default)]
pub(crate) struct FullPeers(Mutex<BTreeSet<NodeId>>);

impl FullPeers {
    /// Counts the `voters` that are not known to be full.
    fn with_room(&self, voters: &BTreeSet<NodeId>) -> usize {
        voters.difference(&self.0.lock()).count()
    }

    /// Replaces the set of nodes with full disks.
    pub(crate) fn learn(&self, full: BTreeSet<NodeId>) {
        *self.0.lock() = full;
    }
}

impl Requests {
    /// Refuses a write that this node cannot take: its disk failed or is full, the disks of most voters are full, or its
    /// memory bound is reached. Writes to the cluster's own document are always taken, so that nodes can be added and
    /// removed.
    pub(super) fn admit_write(&self, replica: &Group, batch: &Batch) -> Result<(), Declined> {
        self.admit_leading(replica)?;
        let group = replica.id();
        if group == META_GROUP || batch.count == 0 {
            return Ok(());
        }
        let checked = self.storage.disk.check(self.id, group);
        let checked = checked.and_then(|()| self.check_voters_room(replica));
        let checked = checked.and_then(|()| self.check_quota(replica, batch));
        // Keys that a transaction holds must become free, however little room there is.
        checked.or_else(|refused| if ends_txns(batch) { Ok(()) } else { Err(refused) })
    }

    /// Refuses a request that only a leader takes, if this node does not lead or its log has failed. If
    /// another node leads, the request goes there, whatever the state of this node's disk and memory.
    pub(super) fn admit_leading(&self, replica: &Group) -> Result<(), Declined> {
        if !replica.leads() {
            return Err(Declined::NotLeader(replica.leader().filter(|&leader| leader != self.id)));
        }
        self.check_log(replica.id())
    }

    /// Refuses everything once the log has failed: the node steps down and stops.
    pub(super) fn check_log(&self, group: GroupId) -> Result<(), Declined> {
        if !self.storage.log_failed.load(Ordering::Acquire) {
            return Ok(());
        }
        let detail = format!("node {} cannot write its log any more and is stopping", self.id);
        Err(Declined::Error(Error::not_applied(ErrorKind::NotReady, detail).group(group)))
    }

    /// Refuses commands that take more memory, if this node has reached its memory bound and no keys make room.
    fn check_quota(&self, replica: &Group, batch: &Batch) -> Result<(), Declined> {
        // The periodic measurement is too late for short commands that store a lot, such as `SETRANGE` or `COPY`.
        if replica.take_growth(MEMORY_REMEASURE_BYTES) {
            self.storage.measure_memory();
        }
        let (used, limit) = (self.storage.memory_bytes(), self.config.memory_max);
        if used < limit || replica.makes_room() {
            return Ok(());
        }
        let allowed =
            if used - limit < limit / MEMORY_RESERVE_PARTS { Growth::Metadata } else { Growth::None };
        let commands = decode_commands(batch.commands.clone(), batch.count as usize);
        if commands.is_ok_and(|commands| commands.iter().all(|command| command.growth() <= allowed)) {
            return Ok(());
        }
        if !replica.is_bounded() {
            // Nobody knows yet whether keys make room. It takes a moment, so the request comes back.
            return Err(Declined::NotLeader(None));
        }
        let detail = format!("node {} holds its bound of {} bytes", self.id, self.config.memory_max);
        Err(Declined::Error(Error::not_applied(ErrorKind::QuotaExceeded, detail).group(replica.id())))
    }

    /// Refuses a client's write to a group most of whose voters have no room for it.
    pub(crate) fn check_voters_room(&self, replica: &Group) -> Result<(), Declined> {
        if self.full_peers.0.lock().is_empty() {
            return Ok(());
        }
        let voters = replica.voters();
        if is_majority(self.full_peers.with_room(&voters), &voters) {
            return Ok(());
        }
        let full = self.full_peers.0.lock();
        let full: Vec<String> = full.intersection(&voters).map(|node| format!("node {node}")).collect();
        let detail = format!(
            "the disks of most voters of group {} are full ({}); free space in their data folders or give them \
             more, and writes resume by themselves",
            replica.id(),
            full.join(", "),
        );
        let error = Error::not_applied(ErrorKind::DiskFull, detail).group(replica.id());
        Err(Declined::Error(error.retry_after_ms(PEER_DISKS_INTERVAL.as_millis() as u64)))
    }

    /// Returns whether another leader than this node, whose disk is full, could take writes.
    pub(crate) fn others_have_room(&self, replica: &Group) -> bool {
        let voters = replica.voters();
        let others = voters.iter().copied().filter(|&node| node != self.id).collect();
        is_majority(self.full_peers.with_room(&others), &voters)
    }
}

fn ends_txns(batch: &Batch) -> bool {
    let commands = decode_commands(batch.commands.clone(), batch.count as usize);
    commands.is_ok_and(|commands| commands.iter().all(Command::ends_txn))
}

fn is_majority(count: usize, voters: &BTreeSet<NodeId>) -> bool {
    count > voters.len() / 2
}
