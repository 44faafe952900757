//! Routes reads and writes to the leader of their group, which may be this node or another one.

mod admission;
mod flush;
mod forward;
mod read_fast_path;
mod keyspace;
mod leader_cache;
mod stale_read;
mod read;
pub(crate) mod router;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorate_base::key::NamespaceId;
use quorate_base::slot::Slot;
use quorate_base::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::ClusterDoc;
use crate::metrics::{Lookups, OperationMetrics};
use crate::storage::Storage;
use quorate_util::clock;
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::ROUTE_PAUSE;
use quorate_common::rate_limit::Rates;
use quorate_net::transport::Transport;
use admission::FullPeers;
use crate::txn::resolver::EndedTxns;
use forward::Forwarder;
use leader_cache::KnownLeaders;
use stale_read::MonotonicReads;
use crate::txn::consistent_read::KnownVersions;
use crate::watch::ChangeTail;

pub(crate) use crate::migration::copy::HandedOver;
pub use crate::backup::import::ImportCounts;
pub use keyspace::{KeyCount, Scan, ScanPage, Scope};
pub use crate::watch::{DeliveredChange, GroupChanges, WatchCursor, WatchEvent, WatchSpec, Watcher};

/// The cluster's document as this node has it; `None` before it has any.
pub(crate) type DocReceiver = watch::Receiver<Option<Arc<ClusterDoc>>>;

/// The state that is needed to route requests.
pub(crate) struct Requests {
    id: NodeId,
    pub(crate) config: Arc<Config>,
    transport: Transport,
    pub(crate) storage: Arc<Storage>,
    doc: DocReceiver,
    forwarder: Forwarder,
    leaders: KnownLeaders,
    /// The newest states that local reads through this node have returned.
    monotonic: MonotonicReads,
    pub(crate) ended: EndedTxns,
    /// When a copy of slots last saw that nobody else wrote to the log, unless it has seen others since.
    pub(crate) disk_seen_idle: Mutex<Option<Instant>>,
    /// New transactions over several groups wait until then.
    pub(crate) txns_pause: Mutex<Option<Instant>>,
    pub(crate) versions: KnownVersions,
    /// What changes now, for those who watch keys.
    pub(crate) tail: ChangeTail,
    pub(crate) full_peers: FullPeers,
    /// The `memory-max` of the other nodes that were asked.
    pub(crate) memory_max: Mutex<BTreeMap<NodeId, u64>>,
    /// The operations a second that each namespace may have through this node.
    pub(crate) rates: Rates<NamespaceId>,
    /// Whether any namespace has a loader. Otherwise a read costs one look at this.
    pub(crate) has_loaders: AtomicBool,
    pub(crate) lookups: Lookups,
    pub(crate) operations: OperationMetrics,
}

impl Requests {
    pub(crate) fn new(config: Arc<Config>, storage: Arc<Storage>, doc: DocReceiver) -> Self {
        let transport = storage.replicas.deps().transport.clone();
        Self {
            id: config.id,
            config,
            forwarder: Forwarder::new(transport.clone()),
            transport,
            storage,
            doc,
            leaders: KnownLeaders::default(),
            monotonic: MonotonicReads::default(),
            ended: EndedTxns::default(),
            disk_seen_idle: Mutex::default(),
            txns_pause: Mutex::default(),
            versions: KnownVersions::default(),
            tail: ChangeTail::default(),
            full_peers: FullPeers::default(),
            memory_max: Mutex::default(),
            rates: Rates::default(),
            has_loaders: AtomicBool::new(false),
            lookups: Lookups::default(),
            operations: OperationMetrics::default(),
        }
    }

    /// Lets operations through, each given by its namespace.
    ///
    /// # Errors
    /// Fails if one of the namespaces has had as many as it may. Then none counts.
    pub(crate) fn let_through(
        &self,
        operations: impl Iterator<Item = NamespaceId> + Clone,
    ) -> Result<()> {
        if !self.rates.are_there() {
            return Ok(());
        }
        let now_ns = clock::boot_ns();
        if let Some(wait_ms) =
            operations.clone().filter_map(|namespace| self.rates.wait_ms(&namespace, now_ns)).max()
        {
            let detail =
                format!("this namespace had as many operations as it may; try again in {wait_ms} ms");
            return Err(Error::not_applied(ErrorKind::RateLimited, detail).retry_after_ms(wait_ms));
        }
        operations.for_each(|namespace| self.rates.spend(&namespace, 1, now_ns));
        Ok(())
    }

    /// Returns the cluster's document as this node has it. It may be a moment old.
    pub(crate) fn doc(&self) -> Option<Arc<ClusterDoc>> {
        self.doc.borrow().clone()
    }

    /// Waits for a newer slot table, but at most for [`ROUTE_PAUSE`]. For requests that met an outdated one.
    pub(crate) async fn await_table(&self) {
        let mut doc = self.doc.clone();
        doc.mark_unchanged();
        // If it takes longer, the next try may meet the new owner all the same.
        let _ = timeout(ROUTE_PAUSE, doc.changed()).await;
    }

    /// Returns the size from which on values of a namespace are compressed, in bytes.
    pub(crate) fn compress_from(&self, namespace: NamespaceId) -> Option<u64> {
        self.doc()?.settings.get(&namespace)?.compress_min_bytes
    }

    /// Returns the cluster's document as [`Self::doc`] does. Fails with `not-ready` if this node is in no
    /// cluster, or has not received the document of its cluster yet.
    pub(crate) fn member_doc(&self) -> Result<Arc<ClusterDoc>> {
        self.doc().ok_or_else(|| {
            let why = match self.storage.cluster_id() {
                Some(_) => {
                    format!("this node waits for a quorum of its cluster{}", self.storage.name_unreached())
                }
                None => "this node is not part of a cluster yet".to_owned(),
            };
            Error::not_applied(ErrorKind::NotReady, why).retry_after_ms(500)
        })
    }

    /// Returns the group of a slot by this node's slot table.
    pub(crate) fn group_of(&self, slot: Slot) -> Result<GroupId> {
        self.member_doc()?.group_of(slot).ok_or_else(|| {
            Error::not_applied(ErrorKind::NotReady, format!("slot {slot} belongs to no group"))
        })
    }
}
