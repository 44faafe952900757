//! The phases of one simulation: inject faults while checking safety, check liveness with only a majority
//! healed and then with all faults healed, and check the clients' history.

use quorate_checker::failover::Coverage;

use crate::checkers::{group_liveness, history, liveness, majority_liveness, readiness};
use crate::outcome::Violation;
use crate::regressions;
use crate::simulation::Simulation;
use crate::workloads::redis::{RedisWorkload, run_scenario};
use crate::workloads::{replication_modes, transactions};
use crate::world::clock::SECOND;

/// The time limit for a fault-free bootstrap, in simulated ns.
const BOOTSTRAP_TIMEOUT_NS: u64 = 30 * SECOND;
/// How long clients may wait for their last responses, in simulated ns.
const QUIET_WITHIN_NS: u64 = 10 * SECOND;

/// Runs all phases, or after bootstrap only the plan's scenario, which is a performance measurement.
/// Returns the first violation, or how many writes were covered by the check that a leader change causes no
/// errors.
pub(super) fn run_all(sim: &mut Simulation) -> Result<Coverage, Violation> {
    bootstrap(sim)?;
    if let Some(scenario) = sim.cluster.plan.scenario {
        return run_scenario(sim, scenario).map(|()| Coverage::default());
    }

    transactions::check_entry_count(sim)?;
    replication_modes::configure(sim)?;
    let mut redis = RedisWorkload::start(sim)?;

    let until_ns = sim.cluster.now_ns + sim.cluster.plan.fault_phase_ns;
    while sim.cluster.now_ns < until_ns {
        sim.nemesis.tick(&mut sim.cluster);
        if let Some(redis) = &mut redis {
            redis.tick(&sim.cluster);
        }
        sim.tick()?;
    }

    majority_liveness::check(sim)?;
    sim.nemesis.heal(&mut sim.cluster);
    sim.cluster.trace.event("healed");
    sim.cluster.clients_active = false;
    sim.wait_for("clients got their last responses", QUIET_WITHIN_NS, |sim| sim.is_quiet())?;
    if let Some(redis) = redis {
        redis.finish(sim)?;
    }

    let node = liveness::check(sim)?;
    sim.check_final_states(node)?;
    transactions::check_unlocked(sim)?;
    transactions::check_contention(sim)?;
    transactions::read_large_lists(sim)?;
    liveness::check_expiry_time(sim, node)?;
    group_liveness::check(sim)?;
    readiness::check_partial_partition(sim)?;

    history::check(&sim.cluster.history, &sim.cluster.plan)?;
    sim.check_histories()?;
    // A bug that damages chunks also makes large writes fail. The history checks describe such a bug better,
    // so they run before this check.
    transactions::check_transfers(sim)?;
    sim.cluster.failover.timeline.leader_changes = std::mem::take(&mut sim.observer.leader_changes);
    sim.cluster.failover.check()
}

/// Starts the machines and, unless faults begin immediately, waits for bootstrap.
fn bootstrap(sim: &mut Simulation) -> Result<(), Violation> {
    for machine in sim.cluster.machines.values_mut() {
        machine.start();
    }
    regressions::inject(sim)?;
    if sim.cluster.plan.faults_during_bootstrap {
        return Ok(());
    }
    sim.until("the cluster has bootstrapped", BOOTSTRAP_TIMEOUT_NS, liveness::has_leaders)
}
