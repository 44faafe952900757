//! The cluster's shape: its document, the members and groups in it, and everything that changes them.

mod quotas;
mod full_disks;
mod metrics_history;
pub(crate) mod leader_discovery;
pub(crate) mod operations;
mod reconcile;
mod status;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::routing::Requests;
use crate::storage::{Storage, random_id};
use quorate_net::auth::Gate;
use quorate_common::config::Config;
use crate::placement::Uptime;
use quorate_net::tls::Security;
use quorate_net::transport::Transport;
use quorate_common::api_types::MemberSpec;
use metrics_history::History;
use crate::placement::load_stats::GroupLoads;
use crate::membership::address_discovery::MovedNodes;

#[cfg(test)]
pub(crate) use crate::metadata::Member;
pub(crate) use crate::metadata::{ClusterDoc, Founding, META_GROUP};
pub(crate) use crate::metadata::store::{DocChange, metadata_in};
pub(crate) use crate::membership::address_discovery::Whereabouts;
#[cfg(test)]
pub(crate) use operations::new_operation;
pub use crate::metadata::tokens::TokenRequest;
pub(crate) use crate::metadata::tokens::gate;
pub use topology::{ServedSlots, Sign, Topology};

/// This node's part in the cluster.
pub(crate) struct Cluster {
    pub(crate) id: NodeId,
    pub(crate) config: Arc<Config>,
    pub(crate) me: MemberSpec,
    /// With this begin the ids of the operations of this process. No other operation goes on here.
    run: String,
    pub(crate) transport: Transport,
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    /// The cluster's document as this node's replica of the meta group has it.
    pub(crate) doc: watch::Sender<Option<Arc<ClusterDoc>>>,
    /// The addresses of members that moved.
    pub(crate) moved: Mutex<MovedNodes>,
    /// The groups whose members this node is changing now.
    pub(crate) changing: TakenGroups,
    /// The groups whose slots this node is giving away now.
    pub(crate) giving: TakenGroups,
    /// Since when replicas here have had no leader.
    leaderless: Mutex<BTreeMap<GroupId, Instant>>,
    /// The node with which this fresh node has promised to found a cluster, and until when.
    pub(crate) promise: Mutex<Option<(NodeId, Instant)>>,
    /// Held while this node founds a cluster or enters a founded one.
    pub(crate) founding: tokio::sync::Mutex<()>,
    /// Since when each node has been up or down, while this node leads the meta group.
    pub(crate) uptimes: Mutex<BTreeMap<NodeId, Uptime>>,
    /// The last refresh of each running operation, and the time at which this node saw it.
    operations_seen: Mutex<BTreeMap<String, (u64, Instant)>>,
    history: History,
    pub(crate) loads: GroupLoads,
    /// Decides for the adapters who may do what.
    pub(crate) gate: Arc<Gate>,
    /// This node's certificates.
    pub(crate) security: Security,
    pub(crate) reconcile_soon: Notify,
    /// Whether the node is about to stop.
    draining: AtomicBool,
    pub(crate) tasks: Mutex<Vec<AbortHandle>>,
}

/// How much of an operation's id names the process that began it.
const RUN_CHARS: usize = 16;

/// The resources that [`Cluster`] needs besides the other parts of the node.
pub(crate) struct ClusterDeps {
    pub(crate) me: MemberSpec,
    pub(crate) gate: Arc<Gate>,
    pub(crate) security: Security,
    pub(crate) doc: watch::Sender<Option<Arc<ClusterDoc>>>,
}

/// The groups for which some task does what only one at a time may.
#[derive(Debug, Clone, Default)]
pub(crate) struct TakenGroups(Arc<Mutex<BTreeSet<GroupId>>>);

impl TakenGroups {
    /// Takes a group until the result is dropped; `None` if another task has it.
    pub(crate) fn take(&self, group: GroupId) -> Option<TakenGroup> {
        let first = self.0.lock().insert(group);
        first.then(|| TakenGroup { group, all: self.clone() })
    }
}

pub(crate) struct TakenGroup {
    group: GroupId,
    all: TakenGroups,
}

impl Drop for TakenGroup {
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
        let ClusterDeps { me, gate, security, doc } = deps;
        Self {
            id: config.id,
            config,
            me,
            run: random_id()[..RUN_CHARS].to_owned(),
            transport: storage.replicas.deps().transport.clone(),
            storage,
            requests,
            doc,
            moved: Mutex::default(),
            changing: TakenGroups::default(),
            giving: TakenGroups::default(),
            leaderless: Mutex::default(),
            promise: Mutex::default(),
            founding: tokio::sync::Mutex::default(),
            uptimes: Mutex::default(),
            operations_seen: Mutex::default(),
            history: History::default(),
            loads: GroupLoads::default(),
            gate,
            security,
            reconcile_soon: Notify::new(),
            draining: AtomicBool::new(false),
            tasks: Mutex::default(),
        }
    }

    /// Returns the cluster's document as this node has it. It may be a moment old.
    pub(crate) fn doc(&self) -> Option<Arc<ClusterDoc>> {
        self.doc.borrow().clone()
    }

    /// Notes whether a replica has no leader, and returns since when.
    pub(crate) fn leaderless_since(&self, group: GroupId, is_leaderless: bool) -> Option<Instant> {
        let mut all = self.leaderless.lock();
        if is_leaderless {
            return Some(*all.entry(group).or_insert_with(Instant::now));
        }
        all.remove(&group);
        None
    }

    /// Tells load balancers from now on that this node is about to stop.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns whether the node is about to stop.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }
}
