//! The data plane of a node, and the API that the protocol adapters (HTTP and RESP) call. Each layer uses
//! only those before it:
//!
//! | Layer | Modules | Owns |
//! |---|---|---|
//! | Data | `metadata`, `slot_ring`, `rpc` | Nothing: types and pure functions |
//! | Storage | `storage` | Local replicas, the disk and snapshots |
//! | Routing | `routing` | The slot table and the leaders |
//! | Reads and writes | `reads`, `writes` | The batches and proposals of single groups |
//! | Transactions | `txn` | Cross-group commits and latches |
//! | Requests | `requests` | Nothing: it divides pipelines among the layers above in this table |
//! | Catalog | `catalog` | What the meta group stores: the metadata, namespaces, users and scripts |
//! | Features | `features` | The state of watches, locks, read-through and others |
//!
//! A *latch* is a transaction's claim on keys in a leader's memory, which makes other writes to them wait.
//!
//! Reads and writes are methods of [`Node`]. It hands out the other components, as in
//! `node.namespaces().list(deadline)`.
//!
//! Guarantees:
//! - Each read and write has a [`RequestContext`], which names its clients or states that it has none.
//! - A request times out at its deadline, which progress can extend (see [`deadline::Deadline`]).
//! - A write is sent again only if it is certain that the earlier attempt was not applied and never will be.
//! - Every error of a write states whether it was certainly not applied or may have been.
//!
//! Any node accepts any key: [`Node::read`] and [`Node::write`] route the request to the group that owns the
//! key's slot. The control plane in `quorate-cluster` starts and stops a node.
//!
//! The node parses neither HTTP nor RESP. It leaves consensus within a group to `quorate-group`, and the
//! semantics of commands to `quorate-state`.

#![forbid(unsafe_code)]

mod api;
pub mod catalog;
pub mod deadline;
pub mod errors;
pub mod features;
pub mod limits;
pub mod memory_shares;
pub mod metadata;
mod metrics;
mod peer_requests;
pub mod reads;
pub mod request_types;
pub mod requests;
pub mod routing;
pub mod rpc;
pub mod slot_ring;
pub mod storage;
pub mod txn;
mod txn_api;
mod write_api;
pub mod writes;

use std::fmt;
use std::sync::Arc;

pub use catalog::cluster_clock::ClusterClock;
pub use catalog::functions::Functions;
pub use catalog::name_resolution::NameResolution;
pub use catalog::namespaces::Namespaces;
pub use catalog::scripts::Scripts;
use catalog::store::MetadataStore;
pub use catalog::users::{TokenRequest, UserSettings, Users};
pub use features::blocked_keys::BlockedKeys;
pub use features::fill_leases::{FillAttempt, FillLease, FillLeases, FillOptions, FillToken};
pub use features::idempotent_batch::IdempotentBatch;
pub use features::import::ImportCounts;
pub use features::lock_queues::QueuedRequest;
pub use features::locks::{LockInfo, LockResult, LockWait, LockWaiter, Locks, lock_key, was_released};
pub use features::mirror::transfer::{MirroredParts, PartAssembler, is_mirrored_part};
pub use features::mirror::{
    CURSORS as MIRROR_CURSORS, KnownDeletion, MergeCounts, Mirror, MirroredState, ReadState, StateRank,
    decode_states, encode_states,
};
use features::read_through::Loaders;
pub use features::read_through::{LoadedKey, ReadThrough};
pub use features::resp_bridge::{
    ChannelMessage, JsonCommands, JsonReply, KeyEventBatch, KeyEventPosition, KeyNotification, RedisCommands,
    RespBridge,
};
pub use features::watch::{
    DeliveredChange, GroupChanges, WatchCursor, WatchEvent, WatchSpec, Watcher, Watches,
};
pub use metadata::backup_schedule::BackupSchedule;
pub use metrics::process::{cpu_seconds, system_memory_bytes};
use parking_lot::Mutex;
use quorate_auth::Authenticator;
pub use quorate_config::namespace::MIRROR_STAMPS;
pub use quorate_config::read_consistency::Consistency;
pub use quorate_group::SlotOwnership;
use quorate_runtime::client_memory::ClientMemory;
pub use quorate_state::command::Fence;
use quorate_telemetry::trace::SlowLog;
pub use quorate_transport::peer::PeerState;
use quorate_transport::tls::Security;
pub use reads::heavy_read::RangeReader;
pub use reads::{KeyCount, Scan, ScanPage, Scope};
pub use request_types::{Acknowledge, Completed, Few, Order, Read, ReadOk, Stop, Write, WriteOk};
use requests::Requests;
pub use routing::{RequestContext, Requesters};
use storage::Storage;
pub use storage::identity::{set_aside_removed_node, stored_node};
pub use storage::{MemoryUsage, TransferCharge};
pub use txn::delegation::{DelegatedProposal, Delegation};
pub use txn::expiry_lock::ExpiryLock;
pub use txn::latch::Latches;
pub use txn::optimistic::{Attempted, OptimisticTxn, OptimisticWork};

/// The package version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A handle to the data plane of a node. Clones are cheap and refer to the same node.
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
    cluster_clock: Arc<ClusterClock>,
    namespaces: Namespaces,
    users: Arc<Users>,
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
