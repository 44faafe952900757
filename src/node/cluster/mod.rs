//! The cluster's shape: its document, the members and groups in it, and everything that changes them.

mod alone;
mod ask;
mod awaited;
mod bounds;
mod doc;
mod founding;
mod full_disks;
mod groups;
mod history;
mod key_events;
mod leaders;
mod loads;
mod members;
mod meta;
mod moved;
mod namespaces;
mod operations;
mod rebalance;
mod reconcile;
mod retire;
mod scripts;
mod slots;
mod status;
mod tokens;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft_store::{GroupId, NodeId};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::requests::Requests;
use super::storage::{Storage, random_id};
use crate::auth::Gate;
use crate::config::Config;
use crate::placement::Uptime;
use crate::tls::Security;
use crate::transport::Transport;
use crate::views::MemberSpec;
use history::History;
use loads::GroupLoads;
use moved::MovedNodes;

#[cfg(test)]
pub(in crate::node) use doc::Member;
pub(in crate::node) use doc::{ClusterDoc, Founding, META_GROUP};
pub(in crate::node) use meta::{DocChange, metadata_in};
pub(in crate::node) use moved::Whereabouts;
#[cfg(test)]
pub(in crate::node) use operations::new_operation;
pub use tokens::TokenRequest;
pub(in crate::node) use tokens::gate;
pub use topology::{ServedSlots, Sign, Topology};

/// This node's part in the cluster.
pub(in crate::node) struct Cluster {
    pub(in crate::node) id: NodeId,
    pub(in crate::node) config: Arc<Config>,
    pub(in crate::node) me: MemberSpec,
    /// With this begin the ids of the operations of this process. No other operation goes on here.
    run: String,
    pub(in crate::node) transport: Transport,
    pub(in crate::node) storage: Arc<Storage>,
    pub(in crate::node) requests: Arc<Requests>,
    /// The cluster's document as this node's replica of the meta group has it.
    pub(in crate::node) doc: watch::Sender<Option<Arc<ClusterDoc>>>,
    /// The addresses of members that moved.
    moved: Mutex<MovedNodes>,
    /// The groups whose members this node is changing now.
    changing: TakenGroups,
    /// The groups whose slots this node is giving away now.
    giving: TakenGroups,
    /// Since when replicas here have had no leader.
    leaderless: Mutex<BTreeMap<GroupId, Instant>>,
    /// The node with which this fresh node has promised to found a cluster, and until when.
    promise: Mutex<Option<(NodeId, Instant)>>,
    /// Held while this node founds a cluster or enters a founded one.
    founding: tokio::sync::Mutex<()>,
    /// Since when each node has been up or down, while this node leads the meta group.
    uptimes: Mutex<BTreeMap<NodeId, Uptime>>,
    /// The last refresh of each running operation, and the time at which this node saw it.
    operations_seen: Mutex<BTreeMap<String, (u64, Instant)>>,
    history: History,
    loads: GroupLoads,
    /// Decides for the adapters who may do what.
    pub(in crate::node) gate: Arc<Gate>,
    /// This node's certificates.
    pub(in crate::node) security: Security,
    pub(in crate::node) reconcile_soon: Notify,
    /// Whether the node is about to stop.
    draining: AtomicBool,
    pub(in crate::node) tasks: Mutex<Vec<AbortHandle>>,
}

/// How much of an operation's id names the process that began it.
const RUN_CHARS: usize = 16;

/// The resources that [`Cluster`] needs besides the other parts of the node.
pub(in crate::node) struct ClusterDeps {
    pub(in crate::node) me: MemberSpec,
    pub(in crate::node) gate: Arc<Gate>,
    pub(in crate::node) security: Security,
    pub(in crate::node) doc: watch::Sender<Option<Arc<ClusterDoc>>>,
}

/// The groups for which some task does what only one at a time may.
#[derive(Debug, Clone, Default)]
struct TakenGroups(Arc<Mutex<BTreeSet<GroupId>>>);

impl TakenGroups {
    /// Takes a group until the result is dropped; `None` if another task has it.
    fn take(&self, group: GroupId) -> Option<TakenGroup> {
        let first = self.0.lock().insert(group);
        first.then(|| TakenGroup { group, all: self.clone() })
    }
}

struct TakenGroup {
    group: GroupId,
    all: TakenGroups,
}

impl Drop for TakenGroup {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.group);
    }
}

impl Cluster {
    pub(in crate::node) fn new(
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
    pub(in crate::node) fn doc(&self) -> Option<Arc<ClusterDoc>> {
        self.doc.borrow().clone()
    }

    /// Notes whether a replica has no leader, and returns since when.
    fn leaderless_since(&self, group: GroupId, is_leaderless: bool) -> Option<Instant> {
        let mut all = self.leaderless.lock();
        if is_leaderless {
            return Some(*all.entry(group).or_insert_with(Instant::now));
        }
        all.remove(&group);
        None
    }

    /// Tells load balancers from now on that this node is about to stop.
    pub(in crate::node) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns whether the node is about to stop.
    pub(in crate::node) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }
}
