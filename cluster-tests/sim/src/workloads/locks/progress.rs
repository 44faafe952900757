//! Checks that a free lock is granted to a live waiter, whatever the other waiters do.
//!
//! *Probes* read the lock several times a second. The check fails if they find it free for too long while
//! the live waiter wants it and the cluster is healthy. A new leader or a slot migration loses the queue and
//! may begin another reservation, so the time is then counted again.

use quorate_cluster::ClusterNode;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, RequestContext};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Delete, LockValue, Reply};
use quorate_state::map::ValuePart;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};
use tokio::time::Instant;

use super::history::History;
use super::request::REQUEST_TIMEOUT;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::world::clock::MS;

/// How long a lock may stay free, in ns: its reservation of two seconds, and the time for some attempts. It
/// is shorter than two reservations.
const FREE_NS_MAX: u64 = 3000 * MS;
/// The shortest time between the beginnings of two probes, in ns.
const PROBE_INTERVAL_NS: u64 = 100 * MS;
/// The cluster does not count as healthy if a probe takes longer than this, in ns.
const PROBE_NS_MAX: u64 = 400 * MS;

pub(super) struct Progress {
    lock: Key,
    /// A key in the lock's slot, which never exists.
    neighbour: Key,
    probe: Option<Receiver<Option<Probed>>>,
    /// When the last probe was sent, in ns.
    probed_ns: u64,
    /// The lock's group and its leader, according to the last probe.
    served_by: Option<(GroupId, Option<u64>)>,
    /// The time before which the check counts nothing, in ns.
    counts_from_ns: u64,
}

/// The result of a probe.
struct Probed {
    group: GroupId,
    owner: Option<String>,
}

impl Progress {
    /// `name` is the lock's name, which must be a hash tag.
    pub(super) fn new(lock: Key, name: &str) -> Self {
        let neighbour = Key::new(lock.namespace(), name.as_bytes()).expect("keys of a simulation are short");
        Self { lock, neighbour, probe: None, probed_ns: 0, served_by: None, counts_from_ns: 0 }
    }

    /// Disregards the time up to `until_ns`.
    pub(super) fn suspend(&mut self, until_ns: u64) {
        self.counts_from_ns = self.counts_from_ns.max(until_ns);
    }

    /// Evaluates or sends a probe. `waiting_since_ns` is `None` unless the live waiter wants the lock.
    pub(super) fn check(
        &mut self,
        cluster: &Cluster,
        history: &mut History,
        waiting_since_ns: Option<u64>,
        random: &mut StdRng,
    ) -> Result<(), Violation> {
        let now_ns = cluster.now_ns;
        let has_disk_fault =
            cluster.machines.values().any(|machine| machine.has_disk_fault(cluster.plan.sync_ns));
        if has_disk_fault || cluster.failover.is_impaired() {
            self.suspend(now_ns + cluster.failover.timeline.recovery_ns);
        }

        let probed = match self.probe.as_mut().map(Receiver::try_recv) {
            None => {
                self.send_probe(cluster, random);
                return Ok(());
            }
            Some(Err(TryRecvError::Empty)) => return Ok(()),
            Some(response) => response.ok().flatten(),
        };
        self.probe = None;

        let served_by = probed.as_ref().map(|probed| (probed.group, cluster.leader_of(probed.group)));
        if served_by.is_none() || served_by != self.served_by || now_ns - self.probed_ns > PROBE_NS_MAX {
            self.suspend(now_ns);
        }
        self.served_by = served_by;

        if let Some(Probed { owner: Some(owner), .. }) = probed {
            history.record_owner(&owner);
            history.held_ns = now_ns;
        }

        let since_ns = waiting_since_ns.unwrap_or(now_ns).max(history.held_ns).max(self.counts_from_ns);
        if self.probed_ns > since_ns + FREE_NS_MAX {
            let (name, since_ms) = (&history.name, since_ns / MS);
            let detail =
                format!("lock {name} has been free since {since_ms} ms, although a client waits for it");
            return Err(Violation::new("lock-progress", detail));
        }
        Ok(())
    }

    fn send_probe(&mut self, cluster: &Cluster, random: &mut StdRng) {
        if cluster.now_ns < self.probed_ns + PROBE_INTERVAL_NS {
            return;
        }
        let Some(&machine) = cluster.reachable().choose(random) else {
            return;
        };
        let (sender, response) = oneshot::channel();
        (self.probe, self.probed_ns) = (Some(response), cluster.now_ns);

        // A migration or a leadership transfer may block only writes, so a probe also writes while there are
        // faults. Afterwards it only reads, because a log entry could hide that the queue has missed a timer.
        let neighbour = cluster.clients_active.then(|| self.neighbour.clone());
        let lock = self.lock.clone();
        machine.spawn(move |node| async move {
            // The receiver is gone only at the end of the simulation.
            let _ = sender.send(probe(&node, lock, neighbour).await);
        });
    }
}

/// Deletes `neighbour`, and reads the lock. Returns `None` after an error.
async fn probe(node: &ClusterNode, lock: Key, neighbour: Option<Key>) -> Option<Probed> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    if let Some(key) = neighbour {
        let written = node
            .write(
                Command::Delete(Delete { key, condition: Condition::None }),
                RequestContext::internal(deadline),
            )
            .await;
        written.ok().filter(|written| matches!(written.reply, Reply::Deleted { .. }))?;
    }

    let read = Read {
        key: lock,
        consistency: Consistency::Linearizable,
        max_staleness: None,
        part: ValuePart::Full,
    };
    let found = node.read_many(vec![read], RequestContext::internal(deadline)).await.pop()?.ok()?;
    let lock = found.entry.map(|entry| LockValue::parse(&entry.value)).transpose().ok()?;
    Some(Probed { group: found.group, owner: lock.map(|lock| lock.owner) })
}
