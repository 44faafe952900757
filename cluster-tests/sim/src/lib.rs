//! Deterministic simulation of whole clusters in one thread from one seed, as in FoundationDB and
//! TigerBeetle.
//!
//! [`run`] simulates one cluster from a seed and [`Options`], and returns an [`Outcome`] with any
//! [`Violation`]s. [`seed_sweep`] runs many seeds.
//!
//! **Real**: the node, with its groups, openraft, routing, bootstrap, membership, snapshots and expiry; the
//! transport, with its frames, links and queues; the log, the maps and the snapshot store, with their
//! formats and recovery. In the profiles with Redis clients, also the Redis server, from the bytes on a
//! connection.
//!
//! **Simulated**: the byte streams below the transport ([`world::net`]); disks (in memory, with lost and torn
//! writes, I/O errors and disk full); the log's writer thread (a scheduler step with sampled sync latency);
//! each machine's three clocks ([`world::clock`]); all random numbers ([`world::seed`], [`world::entropy`]);
//! blocking work (run inline); processes (one tokio runtime each); and clients. [`plan`] decides what
//! happens.
//!
//! **Not covered**: listeners, TLS and the command line; sled (replaced by an in-memory
//! map); races between threads; CPU time; the node's identity file (a real file, always durable); and the
//! kernel.
//!
//! A simulation is a pure function of its seed and does not depend on the host. The same seed gives the same
//! [`Outcome::trace_hash`] in every process of the same binary, provided that it is the first simulation in
//! that process ([`run_in_subprocess`]).
//!
//! Each module depends only on those in the rows below it:
//!
//! | Modules | Contents |
//! |---|---|
//! | `mutants` | The search for seeded bugs |
//! | `runner` | The phases of a simulation, and runs of many seeds |
//! | `regressions` | Scripts that reproduce former bugs |
//! | `checkers` | Liveness and the history, after the faults |
//! | `workloads` | What the clients do |
//! | `simulation` | The tick, and the trait `Workload` |
//! | `faults`, `invariants` | The nemesis, and what must hold after every tick |
//! | `cluster` | Machines and their processes |
//! | `client`, `outcome` | Calls of a node's APIs; the options and the result |
//! | `profiles` | Plans that concentrate on one area |
//! | `plan` | What a seed decides |
//! | `world` | Clocks, network, randomness and the trace |

mod checkers;
mod client;
mod cluster;
mod faults;
mod invariants;
#[cfg(feature = "mutants")]
pub mod mutants;
mod outcome;
pub mod plan;
pub mod profiles;
mod regressions;
mod runner;
mod simulation;
mod workloads;
pub mod world;

pub use outcome::{Options, Outcome, Violation};
pub use runner::subprocess::{history_path, run_in_subprocess, transactions_path};
pub use runner::{run, seed_sweep};
