//! Power-loss tests of the log combined with the snapshot store. A *plan* is a list of steps, such as
//! appending entries or installing a snapshot. Each plan is run once for every disk operation that it
//! causes, with a power loss at that operation. The restarted node is then checked against a model of each
//! replica.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use quorate_primitives::power_loss::{Power, TestRng};

use super::history::History;
use super::node::{Machine, Node};
use super::plan::{Step, plan};
use super::replica::ReplicaModel;

/// The number of random plans in a normal test run.
const PLANS: u64 = 8;
const GROUPS_MAX: u64 = 3;
const STEPS_MIN: u64 = 10;
const STEPS_MAX: u64 = 30;
/// The approximate number of disk operations during startup, where a second power loss is injected.
const STARTUP_OPERATIONS: u64 = 8;

/// Groups with their histories, and what is done to them.
struct Case {
    seed: u64,
    histories: Vec<Arc<History>>,
    plan: Vec<(usize, Step)>,
}

impl Case {
    fn generate(seed: u64) -> Self {
        let mut rng = TestRng(seed);
        let groups = 1 + rng.below(GROUPS_MAX);
        let histories = (0..groups).map(|group| History::new(group as u32, &mut rng)).collect();
        let steps = STEPS_MIN + rng.below(STEPS_MAX - STEPS_MIN);
        Self { seed, histories, plan: plan(groups, steps, &mut rng) }
    }

    fn empty_models(&self) -> Vec<ReplicaModel> {
        self.histories.iter().cloned().map(ReplicaModel::empty).collect()
    }

    /// Runs the plan without faults, and returns the number of disk operations.
    async fn operations(&self) -> u64 {
        let machine = Machine::default().with_power(Power::default());
        let outcome = self.run_until_crash(&machine, self.empty_models(), &mut self.plan.as_slice()).await;
        assert!(outcome.end.is_ok(), "seed {}: failed without a fault: {:?}", self.seed, outcome.end);
        let operations = machine.power.operations();
        assert!(operations > 0);
        operations
    }

    /// Runs the plan with a power loss at operation `cut`, and possibly another during the restart.
    async fn crash_at(&self, cut: u64) {
        let mut rng = TestRng(self.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ (cut + 1));
        let mut machine = Machine::default().with_power(Power::cut_at(cut));
        let mut model = self.empty_models();
        let mut steps = self.plan.as_slice();

        // Restart and continue with the remaining steps, until a run ends without a power loss.
        for crashes in 1.. {
            let outcome = self.run_until_crash(&machine, model, &mut steps).await;
            model = outcome.model;
            let ended = !machine.power.is_cut();
            assert!(!ended || outcome.end.is_ok(), "failed without a fault: {:?}", outcome.end);
            let again = crashes == 1 && !ended && rng.below(2) == 0;
            let power = if again { Power::cut_at(rng.below(STARTUP_OPERATIONS)) } else { Power::default() };
            machine = machine.after_crash(power, &mut rng);
            if ended {
                break;
            }
        }
        // Everything was durable, so the node must recover all of it.
        Node::open(&machine, model).await.map_err(|(error, _)| error).expect("there is power");
    }

    /// Opens the node and runs `steps`, removing each completed one, and then finishes the histories.
    async fn run_until_crash(
        &self,
        machine: &Machine,
        model: Vec<ReplicaModel>,
        steps: &mut &[(usize, Step)],
    ) -> RunOutcome {
        let mut node = match Node::open(machine, model).await {
            Ok(node) => node,
            Err((error, model)) => return RunOutcome { model, end: Err(error) },
        };
        let end = async {
            while let Some((&step, rest)) = steps.split_first() {
                node.run_step(step).await?;
                powered(machine)?;
                *steps = rest;
            }
            node.finish().await?;
            powered(machine)
        };
        let end = end.await;
        RunOutcome { model: node.into_models(), end }
    }
}

/// The models after a run, and the error that ended it, if any.
struct RunOutcome {
    model: Vec<ReplicaModel>,
    end: io::Result<()>,
}

/// Fails if the power was cut, since not every call reports that as an error.
fn powered(machine: &Machine) -> io::Result<()> {
    if machine.power.is_cut() { Err(io::Error::other("no power")) } else { Ok(()) }
}

/// Runs `case` once for each of its disk operations, with a power loss there. `QUORATE_CRASH_SEED` reruns a
/// random case.
async fn crash_everywhere(case: &Case) {
    for cut in 0..case.operations().await {
        let result = AssertUnwindSafe(case.crash_at(cut)).catch_unwind().await;
        assert!(result.is_ok(), "seed {}: power lost at operation {cut}", case.seed);
    }
}

/// Reads a number from an environment variable.
fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs `QUORATE_CRASH_PLANS` plans, or only the one for `QUORATE_CRASH_SEED`.
#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn log_and_snapshots_survive_power_loss_at_every_operation() {
    let one = env_number("QUORATE_CRASH_SEED").map(|seed| seed..=seed);
    for seed in one.unwrap_or(1..=env_number("QUORATE_CRASH_PLANS").unwrap_or(repetitions(PLANS))) {
        crash_everywhere(&Case::generate(seed)).await;
    }
}

/// The number of seeds with which each of the plans below is run.
const SEEDS: u64 = 6;

/// Returns `full` if `FULL_TESTS` is set, and otherwise half of it.
fn repetitions(full: u64) -> u64 {
    if std::env::var_os("FULL_TESTS").is_some() { full } else { full.div_ceil(2) }
}

async fn crash_everywhere_in(plan: &[Step]) {
    for seed in 1..=repetitions(SEEDS) {
        let mut rng = TestRng(seed);
        let plan = plan.iter().map(|&step| (0, step)).collect();
        crash_everywhere(&Case { seed, histories: vec![History::new(1, &mut rng)], plan }).await;
    }
}

/// The log ends with uncommitted entries from a newer leader than that of the installed snapshot's last
/// entry.
#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn install_removes_a_short_tail_of_a_newer_leader() {
    use Step::{Append, Apply, Diverge, Flush, Install};
    crash_everywhere_in(&[Append(4), Flush, Apply(3), Diverge(2), Flush, Install(5), Flush, Append(3)]).await;
}

/// Purged entries are always covered by a durable snapshot.
#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn a_purge_follows_a_durable_snapshot() {
    use Step::{Append, Apply, Build, Flush, Freeze, Idle, Purge};
    let first = [Append(6), Flush, Apply(5), Freeze, Append(3), Apply(2), Build, Purge(0), Flush];
    let second = [Freeze, Append(4), Flush, Build, Purge(1), Flush, Idle];
    crash_everywhere_in(&[first.as_slice(), &second].concat()).await;
}

/// The tail extends beyond the snapshot, and a snapshot build that began before the install finishes after
/// it.
#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn long_conflicting_tail_is_truncated_before_install() {
    use Step::{Append, Apply, Build, Diverge, Flush, Freeze, Install};
    let first = [Append(4), Apply(2), Diverge(8), Flush, Install(3), Append(4), Flush];
    let second = [Apply(3), Freeze, Diverge(5), Install(4), Build, Flush];
    crash_everywhere_in(&[first.as_slice(), &second].concat()).await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn cleared_replica_restarts_with_its_vote() {
    use Step::{Append, Apply, Build, Flush, Freeze, Purge, Retire, Vote};
    let first = [Append(5), Flush, Apply(4), Freeze, Build, Purge(0), Flush, Vote, Append(2), Retire];
    let second = [Append(4), Apply(3), Flush, Retire, Append(2), Flush];
    crash_everywhere_in(&[first.as_slice(), &second].concat()).await;
}
