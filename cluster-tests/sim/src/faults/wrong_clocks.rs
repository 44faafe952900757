//! Outages of all nodes, after which every wall clock is wrong for a moment.
//!
//! A group advances its time by the wall clock only when it resumes from an outage, and it keeps that time
//! only if it logs an entry. The groups can therefore disagree about the time after the second outage, which
//! corrects the clocks. If the clocks were behind, that correction is itself a step ahead.

use rand::RngExt;

use super::{Nemesis, Undo};
use crate::cluster::Cluster;
use crate::world::clock::{MS, SECOND};

/// The largest error of the wall clocks, in ms.
const ERROR_MS_MAX: i64 = 86_400_000;
/// The longest time for which a node stays down, in ns.
const DOWNTIME_NS_MAX: u64 = 100 * MS;
/// The shortest and longest time between the two outages, in ns. The shortest allows for an election and a
/// few writes.
const WRONG_NS: (u64, u64) = (400 * MS, 2 * SECOND);

impl Nemesis {
    /// Restarts all machines with wrong wall clocks, and schedules the correction. No other fault starts
    /// until then.
    pub(super) fn restart_with_wrong_clocks(&mut self, cluster: &mut Cluster) {
        let sign = if self.random.random_bool(0.7) { 1 } else { -1 };
        let error_ms = sign * self.random.random_range(1..=ERROR_MS_MAX);
        self.restart_all_with_clock_step(cluster, error_ms);

        let wrong_ns = self.random.random_range(WRONG_NS.0..=WRONG_NS.1);
        self.schedule(cluster, wrong_ns, Undo::CorrectClocks { error_ms });
        self.next_ns += wrong_ns;
    }

    /// Kills all processes, sets every wall clock ahead by `step_ms`, and schedules the restarts.
    pub(crate) fn restart_all_with_clock_step(&mut self, cluster: &mut Cluster, step_ms: i64) {
        cluster.trace.event(format!("all nodes restart, and their wall clocks step by {step_ms} ms"));
        let up = cluster.numbers(|machine| machine.is_up());
        self.crash(cluster, &up, false, DOWNTIME_NS_MAX);

        for machine in cluster.machines.values() {
            machine.clock.jump(step_ms);
        }
    }
}
