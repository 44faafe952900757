//! The control plane of a node: it forms the cluster, changes its members, places replicas, migrates slots,
//! takes backups and reports health. It also starts and stops the data plane, which is in `quorate-node` and
//! does not depend on this crate.
//!
//! [`ClusterNode::start`] starts a node from its configuration. Use [`Starting`] instead to report progress
//! while the stores are opened. The node hands out the components of its control plane, as in
//! `node.membership().add_node(spec)`. [`ClusterNode::shutdown`] stops it.

#![forbid(unsafe_code)]

mod admin;
mod admin_requests;
mod backup;
pub mod backup_repository;
mod changes;
mod cluster_node;
mod cluster_version;
mod configured;
mod control_plane;
mod conversion;
mod followers;
mod health;
mod lease_record;
pub mod limits;
mod load_stats;
mod membership;
mod migration;
mod operations;
mod peer_server;
mod placement;
mod quotas;
mod rebalance;
mod reconcile;
mod reconcile_failures;
#[cfg(test)]
mod recording;
pub mod recovery;
mod sentinel;
mod service_level;
mod settings;
mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulation;
mod start;
mod start_progress;
mod starting;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod wall_clock_steps;

pub use admin_requests::GroupChange;
pub use backup::{BackupStream, Backups};
pub use cluster_node::ClusterNode;
pub use followers::FollowerCount;
pub use health::consistency::ConsistencyChecks;
pub use health::events::Events;
pub use health::key_stats::KeyReports;
pub use health::metrics_history::MetricsHistory;
pub use health::status::{PeerHealth, ServedSlots, Status, Topology};
pub use membership::Membership;
pub use membership::bootstrap::Bootstrap;
pub use migration::Migration;
pub use operations::Operations;
pub use placement::groups_for;
pub use rebalance::Rebalancer;
pub use sentinel::{Sentinel, SentinelNode, SentinelView};
pub use settings::{SettingChanges, Settings, TinyMemory, ValidatedChanges};
pub use shutdown::StopError;
pub use start::check_start;
pub use starting::Starting;
