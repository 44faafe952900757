//! A cluster node, and the API that the protocol adapters (HTTP and RESP) call. A node has three components,
//! each with its own state.
//!
//! | Component | Owns | Uses |
//! |---|---|---|
//! | `storage` | Local replicas, disk and snapshots | |
//! | `requests` | Routing of reads and writes to the group leader | `storage` |
//! | `cluster` | Cluster metadata (members, groups, slots, tokens) and changes to it | `storage`, `requests` |
//!
//! Guarantees:
//! - Every request completes by its deadline.
//! - A write is retried on another node only if it was certainly not proposed.
//! - Every error states whether the request was certainly not applied or may have been.

#![forbid(unsafe_code)]

mod api;
pub mod backup;
mod cluster;
mod idempotency;
pub mod limits;
mod locks;
mod membership;
mod metadata;
mod metrics;
mod migration;
mod mirror;
pub mod placement;
mod read_through;
pub mod recovery;
mod redis;
pub mod ring;
mod routing;
mod rpc;
#[cfg(feature = "simulation")]
pub mod simulation;
mod start;
mod start_progress;
mod stop;
pub mod storage;
#[cfg(test)]
mod tests;
mod txn;
pub mod types;
pub mod version;
mod watch;

use std::fmt;
use std::sync::Arc;

pub use api::CompletedRequest;
pub use backup::BackupStream;
use cluster::Cluster;
pub use cluster::{PeerHealth, ServedSlots, TokenRequest, Topology};
pub use idempotency::IdempotencyKey;
pub use locks::{Fence, LockAcquisition, LockInfo, LockResult, lock_key};
pub use mirror::{
    CURSORS as MIRROR_CURSORS, KnownDeletion, MergeCounts, MirroredState, StateRank, decode_states,
    encode_states,
};
use parking_lot::Mutex;
use quorate_common::client_memory::ClientMemory;
pub use quorate_common::config::consistency::Consistency;
use quorate_common::trace::SlowLog;
pub use quorate_net::transport::PeerState;
pub use read_through::LoadedKey;
use read_through::Loaders;
pub use read_through::lease::{FillLease, FillOptions, FillToken};
pub use redis::{ChannelMessage, JsonCommands, KeyEventMessage, RedisCommands};
use routing::Requests;
pub use routing::{
    DeliveredChange, GroupChanges, ImportCounts, KeyCount, Scan, ScanPage, Scope, WatchCursor, WatchEvent,
    WatchSpec, Watcher,
};
pub use start_progress::Starting;
pub use stop::StopError;
use storage::Storage;
pub use types::{Few, GroupChange, Read, ReadOk, WriteOk};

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
    /// Read-through loaders, which fetch missing keys from the origin.
    loaders: Loaders,
    /// Tracks the buffer memory of HTTP and RESP clients.
    client_memory: Arc<ClientMemory>,
    /// The log of slow requests.
    slow_log: SlowLog,
    /// Callbacks that render the metrics of the protocol adapters.
    metrics_sources: Mutex<Vec<MetricsText>>,
    /// Executes Redis commands that did not arrive over RESP.
    redis: Arc<Mutex<Option<Arc<dyn RedisCommands>>>>,
}

/// A function that returns metrics as Prometheus text.
type MetricsText = Box<dyn Fn() -> String + Send + Sync>;
