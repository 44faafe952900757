//! A cluster node, and the API that the protocol adapters (HTTP and RESP) call. A node has three components,
//! each with its own state.
//!
//! | Component | Owns | Uses |
//! |---|---|---|
//! | `storage` | Local replicas, disk and snapshots | |
//! | `requests` | Routing of reads and writes to the group leader | `storage` |
//! | `cluster` | Cluster metadata (nodes, groups, slots, tokens) and changes to it | `storage`, `requests` |
//!
//! Reads and writes are methods of [`Node`]. Cluster management is divided into parts that the node hands
//! out, as in `node.namespaces().list(deadline)`.
//!
//! Guarantees:
//! - Every request completes by its deadline.
//! - A write is retried on another node only if it was certainly not proposed.
//! - Every error states whether the request was certainly not applied or may have been.
//!
//! [`Node::start`] starts a node from its configuration. Use [`Starting`] instead to report progress while
//! the stores are opened. Any node accepts any key: [`Node::read`] and [`Node::write`] route the request to
//! the group that owns the key's slot. [`Node::shutdown`] stops the node.
//!
//! The node parses neither HTTP nor RESP. It leaves consensus within a group to `quorate-group`, and the
//! semantics of commands to `quorate-state`.

#![forbid(unsafe_code)]

mod admin;
mod admin_requests;
mod api;
mod backup;
pub mod backup_repository;
mod blocked_keys;
mod cluster_node;
mod control_plane;
mod deadline;
mod errors;
mod fill_leases;
mod health;
mod idempotency;
mod import;
mod leader_discovery;
pub mod limits;
mod load_stats;
mod locks;
mod membership;
mod memory_shares;
mod meta_group;
mod metadata;
mod metrics;
mod migration;
mod mirror;
mod operations;
mod peer_requests;
mod peer_server;
mod placement;
mod quotas;
mod read_through;
mod rebalance;
mod reconcile;
pub mod recovery;
pub mod request_types;
mod resp_bridge;
mod routing;
mod rpc;
mod sentinel;
mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod slot_ring;
mod start;
mod start_progress;
mod starting;
pub mod storage;
#[cfg(test)]
mod tests;
mod txn;
mod watch;

use std::fmt;
use std::sync::Arc;

pub use admin_requests::GroupChange;
pub use backup::{BackupStream, Backups};
pub use blocked_keys::BlockedKeys;
pub use cluster_node::ClusterNode;
pub use fill_leases::{FillLease, FillLeases, FillOptions, FillToken};
pub use health::key_stats::KeyReports;
pub use health::metrics_history::MetricsHistory;
pub use health::status::{PeerHealth, ServedSlots, Status, Topology};
pub use idempotency::IdempotencyKey;
pub use import::ImportCounts;
pub use locks::{Fence, LOCK_PREFIX, LockAcquisition, LockInfo, LockResult, Locks, is_lock_value, lock_key};
pub use membership::Membership;
pub use membership::bootstrap::Bootstrap;
pub use meta_group::functions::Functions;
pub use meta_group::namespaces::{KnownNames, Namespaces};
pub use meta_group::scripts::Scripts;
use meta_group::store::MetadataStore;
pub use meta_group::tokens::{TokenRequest, Tokens};
pub use metadata::backup_schedule::BackupSchedule;
pub use metrics::process::cpu_seconds;
pub use migration::Migration;
pub use mirror::transfer::{MirroredParts, is_mirrored_part};
pub use mirror::{
    CURSORS as MIRROR_CURSORS, KnownDeletion, MergeCounts, Mirror, MirroredState, StateRank, decode_states,
    encode_states,
};
pub use operations::Operations;
use parking_lot::Mutex;
pub use placement::groups_for;
use quorate_common::client_memory::ClientMemory;
pub use quorate_common::config::read_consistency::Consistency;
use quorate_common::trace::SlowLog;
use quorate_net::auth::Authenticator;
use quorate_net::tls::Security;
pub use quorate_net::transport::PeerState;
use read_through::Loaders;
pub use read_through::{LoadedKey, ReadThrough};
pub use rebalance::Rebalancer;
pub use request_types::{Few, Read, ReadOk, WriteOk};
pub use resp_bridge::{
    ChannelMessage, JsonCommands, KeyEventBatch, KeyEventPosition, RedisCommands, RespBridge,
};
use routing::Requests;
pub use routing::heavy_read::RangeReader;
pub use routing::latch::Latches;
pub use routing::{ConfirmedReads, KeyCount, Scan, ScanPage, Scope};
pub use sentinel::{Sentinel, SentinelNode, SentinelView};
pub use shutdown::StopError;
pub use starting::Starting;
use storage::Storage;
pub use storage::identity::stored_node;
pub use storage::{MemoryCharge, MemoryUsage};
pub use txn::delegation::{DelegatedProposal, Delegation};
pub use txn::expiry_lock::ExpiryLock;
pub use txn::staged_writes::StagedWrites;
pub use watch::{DeliveredChange, GroupChanges, WatchCursor, WatchEvent, WatchSpec, Watcher, Watches};

/// The package version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A handle to a cluster node. Clones are cheap and refer to the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<NodeInner>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.inner.storage.id)
    }
}

/// The state shared by all handles to a node.
struct NodeInner {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    metadata_store: Arc<MetadataStore>,
    namespaces: Namespaces,
    tokens: Arc<Tokens>,
    scripts: Scripts,
    functions: Arc<Functions>,
    watches: Watches,
    blocked_keys: BlockedKeys,
    resp_bridge: Arc<RespBridge>,
    slow_log: SlowLog,
    authenticator: Arc<Authenticator>,
    security: Security,
    /// Read-through loaders, which fetch missing keys from the origin.
    loaders: Loaders,
    client_memory: Arc<ClientMemory>,
    /// Callbacks that render the metrics of the protocol adapters.
    metrics_sources: Mutex<Vec<MetricsText>>,
}

/// A function that returns metrics as Prometheus text.
type MetricsText = Box<dyn Fn() -> String + Send + Sync>;
