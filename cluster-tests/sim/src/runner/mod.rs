//! Sets up a simulation from a seed and runs its phases, in a thread, in a subprocess or for many seeds.

mod phases;
pub mod seed_sweep;
pub(crate) mod subprocess;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quorate_checker::failover::Coverage;

use crate::cluster::Cluster;
use crate::faults::Nemesis;
use crate::invariants::observer::ReplicaObserver;
use crate::outcome::{Options, Outcome, Violation};
use crate::plan::Plan;
use crate::simulation::Simulation;
use crate::workloads;
use crate::world::entropy::Seeded;
use crate::world::seed::Seed;
use crate::world::trace::Trace;
use crate::world::{clock, panics};

/// The stack size of a simulation thread, in bytes. Futures are large in debug builds.
const STACK_BYTES: usize = 16 << 20;
/// The real time between two samples of a simulation's clock. The simulation counts as stuck if two
/// consecutive samples are equal. The interval must also allow for the final checks, during which that
/// clock stands still.
const STUCK_TIMEOUT: Duration = Duration::from_secs(120);

/// Simulates one seed on a new thread of this process. If it is the first simulation in the process, its
/// trace equals that of [`crate::run_in_subprocess`]. Later simulations may differ, because tokio numbers
/// the runtimes in a process and derives from that number which `select!` branch it polls first. The thread
/// of a stuck simulation runs until the process exits.
///
/// # Panics
/// If a thread or temporary directory cannot be created.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let options = options.clone();
    #[cfg(feature = "mutants")]
    let bug = quorate_primitives::mutants::current();
    let trace = if options.print { Trace::printing(Box::new(std::io::stdout())) } else { Trace::default() };
    let progress = trace.clone();

    // Nothing is sent. The channel closes when the simulation thread ends, even by a panic.
    let (running, finished) = mpsc::sync_channel::<()>(0);
    let simulate = move || {
        let _running = running;
        #[cfg(feature = "mutants")]
        let _buggy = quorate_primitives::mutants::enter(bug);
        simulate(seed, &options, &trace)
    };
    let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_BYTES);
    let thread = thread.spawn(simulate).expect("spawn the simulation thread");

    // Watch the simulation from this thread, and report it as stuck if its time stops advancing.
    let mut last_ns = None;
    while finished.recv_timeout(STUCK_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
        let now_ns = progress.now_ns();
        if last_ns.replace(now_ns) == Some(now_ns) {
            let now_ms = now_ns / clock::MS;
            let detail = format!("simulated time stopped at {now_ms} ms: a task retries without waiting");
            return Outcome::from_violation(seed, Violation::new("stuck", detail));
        }
    }

    thread.join().unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
        Outcome::from_violation(seed, Violation::new("panic", text.unwrap_or_default()))
    })
}

fn simulate(number: u64, options: &Options, trace: &Trace) -> Outcome {
    let dir = tempfile::tempdir_in(temp_root()).expect("create a temporary directory");
    let seed = Seed(number);
    let _seeded = Seeded::begin(seed);
    let _watched = panics::PanicCollector::begin();
    let mut sim = set_up(seed, options, dir.path(), trace.clone());
    let (failover, violation) = match phases::run_all(&mut sim) {
        Ok(coverage) => (coverage, None),
        Err(violation) => (Coverage::default(), Some(violation)),
    };
    let simulated_s = sim.cluster.now_ns as f64 / clock::SECOND as f64;
    let history = std::mem::take(&mut sim.cluster.history);
    let transactions = std::mem::take(&mut sim.cluster.transactions);
    let trace_hash = trace.hash();
    let staged_chunks_max = sim.staged_chunks_max;
    Outcome {
        seed: number,
        violation,
        trace_hash,
        simulated_s,
        failover,
        staged_chunks_max,
        history,
        transactions,
    }
}

fn set_up(seed: Seed, options: &Options, dir: &Path, trace: Trace) -> Simulation {
    let seconds = options.seconds.or(options.profile.seconds());
    let plan = Plan::generate(seed, seconds).with_profile(options.profile, seed);
    trace.event(format!("{plan:?}"));
    let observer = ReplicaObserver::new(&plan, workloads::watched_keys(&plan));
    let workloads = workloads::all(seed, &plan);
    let cluster = Cluster::new(seed, plan, dir, trace);
    Simulation::new(cluster, Nemesis::new(seed, dir), observer, workloads)
}

/// The parent directory for identity files. In memory if possible, since every change is synced.
fn temp_root() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    if memory.is_dir() { memory } else { std::env::temp_dir() }
}
