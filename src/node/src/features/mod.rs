//! The features that are built on top of reads and writes, such as locks, watches and read-through. The
//! code for reads and writes depends on none of them, and each feature owns its state.

pub(crate) mod blocked_keys;
pub(crate) mod fill_leases;
pub(crate) mod idempotent_batch;
pub(crate) mod import;
mod leader_wait;
pub(crate) mod lock_queues;
pub(crate) mod locks;
pub(crate) mod mirror;
pub(crate) mod raise_versions;
pub(crate) mod read_through;
pub(crate) mod resp_bridge;
pub mod watch;
