//! A node of the cluster, and the interface that the adapters (HTTP and the Redis protocol) call. It has
//! three parts, each of which owns its state.
//!
//! | Part | Owns | Uses |
//! |---|---|---|
//! | `storage` | This node's replicas, its disk and its snapshots | |
//! | `requests` | The routing of reads and writes to the leader of their group | `storage` |
//! | `cluster` | The cluster's document (members, groups, slots, tokens) and its changes | `storage`, `requests` |
//!
//! Relies on [`quorate_group`] for each group and on [`quorate_net::transport`] for other nodes. Guarantees:
//! - A request ends by its deadline.
//! - A write is sent to another node only while it is certain that it was not proposed.
//! - Every error says whether the request was certainly not applied, or may have been.

mod metadata;
mod membership;
mod migration;
mod txn;
mod watch;
pub mod recovery;
pub mod placement;
pub mod ring;
pub mod version;
mod api;
pub mod backup;
mod cluster;
mod read_through;
mod locks;
mod metrics;
mod mirror;
mod idempotency;
mod rpc;
mod redis;
mod routing;
#[cfg(feature = "simulation")]
pub mod simulation;
mod start;
mod start_progress;
mod stop;
pub mod storage;
#[cfg(test)]
mod tests;
pub mod types;

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use quorate_common::client_memory::ClientMemory;
use quorate_common::trace::SlowLog;
use cluster::Cluster;
use read_through::Loaders;
use routing::Requests;
use storage::Storage;

pub use quorate_net::transport::PeerState;
pub use api::Served;
pub use backup::BackupStream;
pub use cluster::{ServedSlots, Sign, TokenRequest, Topology};
pub use read_through::lease::{FillToken, FillTurn, WantedFill};
pub use read_through::LoadedKey;
pub use locks::{Fence, HeldLock, LockAnswer, WantedLock, lock_key};
pub use mirror::{CURSORS as MIRROR_CURSORS, KnownDeletion, MergeCounts, MirroredState, StateRank, decode_states, encode_states};
pub use idempotency::RequestName;
pub use redis::{ChannelMessage, JsonCommands, KeyEventMessage, RedisCommands};
pub use routing::{DeliveredChange, GroupChanges, ImportCounts, KeyCount, Scan, ScanPage, Scope, WatchCursor, WatchEvent, WatchSpec, Watcher};
pub use start_progress::Starting;
pub use stop::StopError;

pub use quorate_common::config::consistency::Consistency;
pub use types::{Few, GroupChange, Read, ReadOk, WriteOk};

/// A node of the cluster. Clones are cheap and share it.
#[derive(Clone)]
pub struct Node {
    parts: Arc<NodeParts>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.parts.storage.id)
    }
}

/// The parts of a node, its slow log, and the metrics of the adapters.
struct NodeParts {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    cluster: Arc<Cluster>,
    /// Fetches missing keys.
    loaders: Loaders,
    /// The memory of the clients of both protocols.
    client_memory: Arc<ClientMemory>,
    /// The log of slow requests.
    slow: SlowLog,
    /// The functions that return the metrics of the adapters.
    exposed: Mutex<Vec<MetricsText>>,
    /// What carries out commands of the Redis protocol that came another way.
    redis: Arc<Mutex<Option<Arc<dyn RedisCommands>>>>,
}

/// A function that returns metrics as Prometheus text.
type MetricsText = Box<dyn Fn() -> String + Send + Sync>;
