//! Deterministic simulation of whole clusters in one thread from one seed, as in FoundationDB and
//! TigerBeetle.
//!
//! [`run`] simulates one cluster from a seed and [`Options`], and returns an [`Outcome`] with any
//! [`Violation`]s. [`seed_sweep`] runs many seeds.
//!
//! **Real**: the node, with its groups, openraft, routing, bootstrap, membership, snapshots and expiry; the
//! transport, with its frames, links and queues; the log, the maps and the snapshot store, with their formats
//! and recovery. In the profile `redis`, also the Redis server, from the bytes on a connection.
//!
//! **Simulated**: the byte streams below the transport ([`net`]); disks (in memory, with lost and torn
//! writes, I/O errors and disk full); the log's writer thread (a scheduler step with sampled sync latency);
//! each machine's three clocks ([`clock`]); all random numbers ([`seed`], [`entropy`]); blocking work (run
//! inline); processes (one tokio runtime each); and clients. [`plan`] decides what happens.
//!
//! **Not covered**: listeners, TLS and the command line; sled (replaced by an in-memory
//! map); races between threads; CPU time; the node's identity file (a real file, always durable); and the
//! kernel.
//!
//! A simulation is a pure function of its seed and does not depend on the host. The same seed gives the same
//! [`Outcome::trace_hash`] in every process of the same binary, provided that it is the first simulation in
//! that process ([`run_in_subprocess`]).

mod api_paths;
mod client;
pub mod clock;
mod cluster;
pub mod entropy;
mod eviction_check;
mod eviction_workload;
mod failover;
mod faults;
mod group_liveness;
mod hash_fields;
pub mod invariants;
mod liveness;
mod machine;
mod majority_liveness;
#[cfg(feature = "mutants")]
pub mod mutants;
mod namespace_workload;
mod near_cache;
pub mod net;
mod observer;
mod operation_generator;
mod outcome;
mod panics;
pub mod plan;
mod process;
pub mod profiles;
mod read_through;
mod redis;
mod regressions;
mod replica_probe;
mod replication_modes;
mod request;
mod run;
pub mod seed;
pub mod seed_sweep;
mod subprocess;
pub mod trace;
mod transactions;

use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

pub use outcome::{Options, Outcome, Violation};
use quorate_checker::failover::Coverage;
pub use subprocess::{history_path, run_in_subprocess, transactions_path};

use self::entropy::Seeded;
use self::run::Run;
use self::seed::Seed;
use self::trace::Trace;

/// The stack size of a simulation thread, in bytes. Futures are large in debug builds.
const STACK_BYTES: usize = 16 << 20;
/// The real time after which a simulation counts as stuck if its time has not advanced. It includes the final
/// checks.
const STUCK_TIMEOUT: Duration = Duration::from_secs(120);

/// Simulates one seed on a new thread of this process. If it is the first simulation in the process, its
/// trace equals that of [`run_in_subprocess`]. The thread of a stuck simulation runs until the process exits.
///
/// # Panics
/// If a thread or temporary directory cannot be created.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let options = options.clone();
    #[cfg(feature = "mutants")]
    let bug = quorate_base::mutants::current();
    let trace = if options.print { Trace::printing(Box::new(std::io::stdout())) } else { Trace::default() };
    let progress = trace.clone();
    let (running, finished) = mpsc::sync_channel::<()>(0);
    let simulate = move || {
        let _running = running;
        #[cfg(feature = "mutants")]
        let _buggy = quorate_base::mutants::enter(bug);
        simulate(seed, &options, &trace)
    };
    let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_BYTES);
    let thread = thread.spawn(simulate).expect("spawn the simulation thread");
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
    let mut run = Run::new(seed, options, dir.path(), trace.clone());
    let (failover, violation) = match run.run_all_phases() {
        Ok(coverage) => (coverage, None),
        Err(violation) => (Coverage::default(), Some(violation)),
    };
    let simulated_s = run.cluster.now_ns as f64 / clock::SECOND as f64;
    let history = std::mem::take(&mut run.cluster.history);
    let transactions = std::mem::take(&mut run.cluster.transactions.history);
    let trace_hash = trace.hash();
    let staged_chunks_max = run.staged_chunks_max;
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

/// The parent directory for identity files. In memory if possible, since every change is synced.
fn temp_root() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    if memory.is_dir() { memory } else { std::env::temp_dir() }
}
