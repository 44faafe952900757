//! A scripted fault that makes a node retry writes that have already been applied.
//!
//! One node, the sender, first receives nothing, while the writes that it forwards are committed. Its
//! connections are then reset, which discards the replies. A group stores the result of each forwarded
//! write, so that it can recognise a retry. The sender stays isolated while those results move to a new
//! leader, through a snapshot, or to another group.

use quorate_primitives::slot::SLOTS;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::{Duration, Instant};

use super::admin::cancel_operations;
use super::partition::links_of;
use super::{Nemesis, Undo};
use crate::cluster::Cluster;
use crate::world::clock::MS;
use crate::world::net::Link;

/// How long the sender forwards writes without receiving replies, in ns. It is too short for an election.
const DEAF_NS: u64 = 60 * MS;
/// How long the sender stays isolated, in ns. Most client timeouts are longer.
const ISOLATION_NS: u64 = 1000 * MS;
/// The time that the other nodes get to take their snapshots before they are restarted, in ns.
const SNAPSHOT_NS: u64 = 300 * MS;
/// The time without faults in which the sender retries and clients read the result, in ns.
const RETRY_NS: u64 = 700 * MS;
/// The maximum downtime of a killed node, in ns.
const DOWNTIME_NS: u64 = 40 * MS;

/// A later step of the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Resets the connections of this sender and isolates it.
    Isolate(u64),
    /// Restarts all nodes except this sender.
    RestartOthers(u64),
}

impl Nemesis {
    /// Starts the fault. No other fault starts until it has ended.
    pub(super) fn lose_replies(&mut self, cluster: &mut Cluster, sender: u64) {
        let cut = Link { cut: true, ..cluster.plan.link };
        for other in cluster.numbers(|machine| machine.number != sender) {
            cluster.network.set_link(other, sender, cut);
        }
        self.schedule(cluster, DEAF_NS, Undo::LoseReplies(Step::Isolate(sender)));
        self.next_ns += DEAF_NS + ISOLATION_NS + RETRY_NS;
    }

    pub(super) fn continue_losing_replies(&mut self, cluster: &mut Cluster, step: Step) {
        match step {
            Step::Isolate(sender) => self.isolate_sender(cluster, sender),
            Step::RestartOthers(sender) => {
                let others = cluster.numbers(|machine| machine.number != sender && machine.is_up());
                self.crash(cluster, &others, false, DOWNTIME_NS);
            }
        }
    }

    /// Isolates the sender. Its retries will reach a new leader, a leader that has restarted from a snapshot,
    /// or another group.
    fn isolate_sender(&mut self, cluster: &mut Cluster, sender: u64) {
        let others = cluster.numbers(|machine| machine.number != sender);
        let refuses = Link { refuses: true, ..cluster.plan.link };
        self.degrade_links(cluster, links_of(&others, sender), refuses, ISOLATION_NS);

        let groups = cluster.plan.groups;
        match self.random.random_range(0..3) {
            0 => {
                if let Some(leader) = self.some_leader(cluster).filter(|leader| *leader != sender) {
                    self.crash(cluster, &[leader], false, ISOLATION_NS);
                }
            }
            1 => {
                for number in &others {
                    for group in 1..=groups {
                        cluster.machines[number].spawn(move |node| async move {
                            let _ = node
                                .snapshot(group, Instant::now() + Duration::from_nanos(SNAPSHOT_NS))
                                .await;
                        });
                    }
                }
                self.schedule(cluster, SNAPSHOT_NS, Undo::LoseReplies(Step::RestartOthers(sender)));
            }
            _ => {
                let to = self.random.random_range(1..=groups);
                cluster.trace.event(format!("all slots to group {to}"));
                let Some(number) = others.choose(&mut self.random) else { return };
                cluster.machines[number].spawn(move |node| async move {
                    if node.migration().move_slots((0, SLOTS - 1), to).await.is_err() {
                        cancel_operations(&node).await;
                        let _ = node.migration().move_slots((0, SLOTS - 1), to).await;
                    }
                });
            }
        }
    }
}
