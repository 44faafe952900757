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

mod api;
pub mod backup;
mod broadcast;
mod cluster;
mod idempotency;
pub mod limits;
mod locks;
mod membership;
mod metadata;
mod metrics;
mod migration;
mod mirror;
mod placement;
mod read_through;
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
pub mod storage;
#[cfg(test)]
mod tests;
mod txn;
mod watch;

use std::fmt;
use std::sync::Arc;

pub use backup::import::ImportCounts;
pub use backup::{BackupStream, Backups};
use cluster::Cluster;
pub use cluster::key_stats::KeyReports;
pub use cluster::metrics_history::MetricsHistory;
pub use cluster::operation_tracker::Operations;
pub use cluster::status::{PeerHealth, ServedSlots, Status, Topology};
pub use idempotency::IdempotencyKey;
pub use locks::{Fence, LOCK_PREFIX, LockAcquisition, LockInfo, LockResult, is_lock_value, lock_key};
pub use membership::Membership;
pub use membership::bootstrap::Bootstrap;
pub use metadata::functions::Functions;
pub use metadata::namespaces::{KnownNames, Namespaces};
pub use metadata::scripts::Scripts;
pub use metadata::tokens::{TokenRequest, Tokens};
pub use metrics::process::cpu_seconds;
pub use migration::Migration;
pub use mirror::transfer::{MirroredParts, is_mirrored_part};
pub use mirror::{
    CURSORS as MIRROR_CURSORS, KnownDeletion, MergeCounts, MirroredState, StateRank, decode_states,
    encode_states,
};
use parking_lot::Mutex;
pub use placement::groups_for;
pub use placement::rebalance::Rebalancer;
use quorate_common::client_memory::ClientMemory;
pub use quorate_common::config::read_consistency::Consistency;
use quorate_net::auth::Authenticator;
use quorate_net::tls::Security;
pub use quorate_net::transport::PeerState;
pub use read_through::LoadedKey;
use read_through::Loaders;
pub use read_through::lease::{FillLease, FillOptions, FillToken};
pub use request_types::{Few, GroupChange, Read, ReadOk, WriteOk};
pub use resp_bridge::{ChannelMessage, JsonCommands, KeyEventBatch, KeyEventPosition, RedisCommands};
use routing::Requests;
pub use routing::heavy_read::RangeReader;
pub use routing::latch::Latches;
pub use routing::{ConfirmedReads, KeyCount, Scan, ScanPage, Scope};
pub use sentinel::{Sentinel, SentinelNode, SentinelView};
pub use shutdown::StopError;
pub use start_progress::Starting;
use storage::Storage;
pub use storage::identity::stored_node;
pub use storage::{MemoryCharge, MemoryUsage};
use tokio::task::AbortHandle;
pub use txn::delegation::{DelegatedProposal, Delegation};
pub use txn::expiry_lock::ExpiryLock;
pub use txn::staged_writes::StagedWrites;
pub use watch::{DeliveredChange, GroupChanges, WatchCursor, WatchEvent, WatchSpec, Watcher};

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
    cluster: Arc<Cluster>,
    authenticator: Arc<Authenticator>,
    security: Security,
    /// The background tasks, which are aborted when the node stops.
    tasks: Arc<Mutex<Vec<AbortHandle>>>,
    /// Read-through loaders, which fetch missing keys from the origin.
    loaders: Loaders,
    client_memory: Arc<ClientMemory>,
    /// Callbacks that render the metrics of the protocol adapters.
    metrics_sources: Mutex<Vec<MetricsText>>,
    /// Executes Redis commands that did not arrive over RESP.
    redis: Arc<Mutex<Option<Arc<dyn RedisCommands>>>>,
}

/// A function that returns metrics as Prometheus text.
type MetricsText = Box<dyn Fn() -> String + Send + Sync>;
