//! Cluster management: the cluster metadata (members, groups, slots) and the operations that change it.

mod full_disks;
pub(crate) mod leader_discovery;
mod metrics_history;
pub(crate) mod operations;
mod quotas;
mod reconcile;
mod status;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use metrics_history::History;
#[cfg(test)]
pub(crate) use operations::new_operation;
use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::MemberSpec;
use quorate_common::config::Config;
use quorate_net::auth::Authenticator;
use quorate_net::tls::Security;
use quorate_net::transport::Transport;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
pub use topology::{PeerHealth, ServedSlots, Topology};

pub(crate) use crate::membership::address_discovery::AddressReport;
use crate::membership::address_discovery::DiscoveredAddresses;
#[cfg(test)]
pub(crate) use crate::metadata::Member;
pub(crate) use crate::metadata::store::{MetadataChange, metadata_in};
pub use crate::metadata::tokens::TokenRequest;
pub(crate) use crate::metadata::tokens::authenticator;
pub(crate) use crate::metadata::{BootstrapPlan, ClusterMetadata, META_GROUP};
use crate::placement::Uptime;
use crate::placement::load_stats::GroupLoads;
use crate::routing::Requests;
use crate::storage::{Storage, random_id};

/// The cluster management state of this node.
pub(crate) struct Cluster {
    pub(crate) id: NodeId,
    pub(crate) config: Arc<Config>,
    pub(crate) me: MemberSpec,
    /// Prefix of the ids of operations started by this process. Operations with another prefix are not
    /// running here.
    run_id: String,
    pub(crate) transport: Transport,
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    /// The cluster metadata according to the local meta group replica.
    pub(crate) metadata: watch::Sender<Option<Arc<ClusterMetadata>>>,
    /// The new addresses of members whose address has changed.
    pub(crate) moved: Mutex<DiscoveredAddresses>,
    /// Groups for which this node is running a membership change.
    pub(crate) changing: GroupLocks,
    /// Groups from which this node is migrating slots.
    pub(crate) migrating: GroupLocks,
    /// When each leaderless local replica lost its leader.
    leaderless: Mutex<BTreeMap<GroupId, Instant>>,
    /// The node whose bootstrap this fresh node has promised to join, and when the promise expires.
    pub(crate) promise: Mutex<Option<(NodeId, Instant)>>,
    /// Locked while this node bootstraps or joins a cluster.
    pub(crate) bootstrap_lock: tokio::sync::Mutex<()>,
    /// Since when each node has been up or down, while this node leads the meta group.
    pub(crate) uptimes: Mutex<BTreeMap<NodeId, Uptime>>,
    /// The last refresh of each running operation, and the time at which this node saw it.
    operations_seen: Mutex<BTreeMap<String, (u64, Instant)>>,
    history: History,
    pub(crate) loads: GroupLoads,
    /// Authenticates and authorises client requests.
    pub(crate) authenticator: Arc<Authenticator>,
    /// This node's certificates.
    pub(crate) security: Security,
    pub(crate) reconcile_soon: Notify,
    /// Whether the node is preparing to shut down.
    draining: AtomicBool,
    pub(crate) tasks: Mutex<Vec<AbortHandle>>,
}

/// Length of the operation id prefix that identifies the process that started the operation.
const RUN_ID_CHARS: usize = 16;

/// The dependencies of [`Cluster`] other than storage and request routing.
pub(crate) struct ClusterDeps {
    pub(crate) me: MemberSpec,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) security: Security,
    pub(crate) metadata: watch::Sender<Option<Arc<ClusterMetadata>>>,
}

/// Per-group locks, for tasks that must not run concurrently on one group.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupLocks(Arc<Mutex<BTreeSet<GroupId>>>);

impl GroupLocks {
    /// Locks a group until the guard is dropped. Returns `None` if it is already locked.
    pub(crate) fn try_lock(&self, group: GroupId) -> Option<GroupLockGuard> {
        let first = self.0.lock().insert(group);
        first.then(|| GroupLockGuard { group, all: self.clone() })
    }
}

pub(crate) struct GroupLockGuard {
    group: GroupId,
    all: GroupLocks,
}

impl Drop for GroupLockGuard {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.group);
    }
}

impl Cluster {
    pub(crate) fn new(
        config: Arc<Config>,
        storage: Arc<Storage>,
        requests: Arc<Requests>,
        deps: ClusterDeps,
    ) -> Self {
        let ClusterDeps { me, authenticator, security, metadata } = deps;
        Self {
            id: config.id,
            config,
            me,
            run_id: random_id()[..RUN_ID_CHARS].to_owned(),
            transport: storage.replicas.deps().transport.clone(),
            storage,
            requests,
            metadata,
            moved: Mutex::default(),
            changing: GroupLocks::default(),
            migrating: GroupLocks::default(),
            leaderless: Mutex::default(),
            promise: Mutex::default(),
            bootstrap_lock: tokio::sync::Mutex::default(),
            uptimes: Mutex::default(),
            operations_seen: Mutex::default(),
            history: History::default(),
            loads: GroupLoads::default(),
            authenticator,
            security,
            reconcile_soon: Notify::new(),
            draining: AtomicBool::new(false),
            tasks: Mutex::default(),
        }
    }

    /// Returns the local copy of the cluster metadata, which may be slightly stale.
    pub(crate) fn metadata(&self) -> Option<Arc<ClusterMetadata>> {
        self.metadata.borrow().clone()
    }

    /// Records whether a replica is leaderless and, if so, returns since when.
    pub(crate) fn leaderless_since(&self, group: GroupId, is_leaderless: bool) -> Option<Instant> {
        let mut all = self.leaderless.lock();
        if is_leaderless {
            return Some(*all.entry(group).or_insert_with(Instant::now));
        }
        all.remove(&group);
        None
    }

    /// Makes readiness checks fail from now on, so that load balancers stop routing to this node.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns whether the node is preparing to shut down.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }
}
