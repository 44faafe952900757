//! The simulator's workloads: the requests that clients send, and the checks of their results.
//!
//! A workload implements [`Workload`] and has a line in [`all`]. Only the [`redis`] clients are driven by
//! the runner instead, because they run and check several complete series of requests before the first
//! fault.

mod cluster_version;
mod defragmentation;
mod eviction;
mod final_read;
mod idempotency;
pub(crate) mod keys;
mod locks;
mod namespaces;
mod read_through;
pub(crate) mod redis;
mod removals;
pub(crate) mod replication_modes;
pub(crate) mod transactions;

use quorate_primitives::key::Key;

use self::keys::operation_generator;
use self::transactions::ListNames;
use crate::client::request::key;
use crate::plan::Plan;
use crate::simulation::Workload;
use crate::world::seed::Seed;

/// The workloads, in the order in which they act in each tick. Those that the plan disables send nothing.
pub(crate) fn all(seed: Seed, plan: &Plan) -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(keys::KeyWorkload::new(seed, plan)),
        Box::new(transactions::TxnClients::new(seed, plan)),
        Box::new(eviction::EvictionWorkload::new(seed, plan)),
        Box::new(replication_modes::LossWorkload::new(seed, plan)),
        Box::new(namespaces::NamespaceWorkload::new(seed, plan)),
        Box::new(read_through::OriginWorkload::new(seed, plan)),
        Box::new(locks::LockWorkload::new(seed, plan)),
        Box::new(idempotency::IdempotencyWorkload::new(seed, plan)),
        Box::new(removals::RemovalWorkload::new(seed, plan)),
        Box::<defragmentation::Passes>::default(),
        Box::<cluster_version::VersionWatch>::default(),
    ]
}

/// The keys whose slots the invariants watch.
pub(crate) fn watched_keys(plan: &Plan) -> Vec<Key> {
    let mut names = operation_generator::all(plan);
    names.extend(operation_generator::for_each_group(plan.groups));
    names.extend(ListNames::new(plan).until(0));
    names.iter().map(|name| key(name)).collect()
}
