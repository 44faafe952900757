//! Reads the operands of `SINTER` and similar commands without sending large ones over the network.
//!
//! The leaders decide which versions are read. The elements of a large collection come from this node's replica if it
//! has exactly that version.

use quorate_base::key::Key;
use quorate_common::config::Consistency;
use quorate_common::error::Result;
use quorate_node::{Node, Read, ReadOk};
use quorate_redis::commands::spec::Spec;
use quorate_state::map::{Entry, ValuePart};
use tokio::time::{Instant, sleep};

use super::Executor;
use crate::limits::{SCRIPT_REPLICA_POLL, SCRIPT_REPLICA_WAIT_MAX};

impl Executor<'_> {
    /// Returns whether a command combines sets, and would fetch one from a leader although this node has a replica.
    pub(super) fn has_local_operand(&self, spec: &Spec, keys: &[Key], part: &ValuePart) -> bool {
        keys.len() > 1
            && *part == ValuePart::Full
            && matches!(spec.group, "set" | "sorted-set")
            && self.session.read_consistency() != Consistency::Local
            && keys.iter().any(|key| follows(self.node, key))
    }
}

/// Reads whole values as one consistent snapshot.
pub(super) async fn read(node: &Node, reads: &[Read], deadline: Instant) -> Vec<Result<ReadOk>> {
    let mut brief = reads.to_vec();
    for read in brief.iter_mut().filter(|read| follows(node, &read.key)) {
        read.part = ValuePart::UnlessLarge;
    }
    let mut found = node.read_consistent(brief, deadline).await;
    let until = Instant::now() + SCRIPT_REPLICA_WAIT_MAX;
    for (read, result) in reads.iter().zip(&mut found) {
        let Ok(ReadOk { entry: Some(entry), .. }) = result else { continue };
        if entry.is_omitted() {
            match read_replica(node, &read.key, entry.version, until, deadline).await {
                Some(full) => *entry = full,
                None => return node.read_consistent(reads.to_vec(), deadline).await,
            }
        }
    }
    found
}

/// Reads one version of a key from this node's replica, waiting for it to catch up until `until`.
async fn read_replica(
    node: &Node,
    key: &Key,
    version: u64,
    until: Instant,
    deadline: Instant,
) -> Option<Entry> {
    loop {
        let consistency = Consistency::Local;
        let read = Read { key: key.clone(), consistency, max_staleness: None, part: ValuePart::Full };
        let entry = node.read(read, deadline).await.ok()?.entry;
        if entry.as_ref().is_some_and(|entry| entry.version >= version) || Instant::now() >= until {
            return entry.filter(|entry| entry.version == version);
        }
        sleep(SCRIPT_REPLICA_POLL).await;
    }
}

fn follows(node: &Node, key: &Key) -> bool {
    node.group_of(key).is_ok_and(|group| node.has_replica(group) && !node.leads(group))
}
