//! The control plane, composed of components that own their state. Each uses only components created before
//! it in [`ControlPlane::new`]. The only exception is an admin request, which may address this node.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_api::types::NodeSpec;
use quorate_node::Node;
use quorate_node::catalog::store::MetadataStore;
use quorate_node::deadline::deadline_in;
use quorate_node::requests::Requests;
use quorate_node::storage::{DirectoryLock, Storage};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::admin::{AdminClient, AdminHandler, json_response};
use crate::admin_requests::{AdminRequest, JsonResponse};
use crate::backup::Backups;
use crate::health::availability::Availability;
use crate::health::consistency::ConsistencyChecks;
use crate::health::events::Events;
use crate::health::key_stats::KeyReports;
use crate::health::metrics_history::MetricsHistory;
use crate::health::node_reports::NodeReports;
use crate::health::resource_monitor::NodeMonitor;
use crate::health::status::Status;
use crate::limits::SLOW_LOG_SHARED_MAX;
use crate::load_stats::GroupLoads;
use crate::membership::address_discovery::AddressDiscovery;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::peer_guard::PeerGuard;
use crate::membership::replica_gc::ReplicaGc;
use crate::membership::{Membership, change_error};
use crate::migration::Migration;
use crate::operations::Operations;
use crate::quotas::Quotas;
use crate::rebalance::Rebalancer;
use crate::reconcile::Reconciler;
use crate::recovery::finish::open_state_at_leader;
use crate::sentinel::Sentinel;
use crate::settings::Settings;

/// The components that manage the cluster on this node.
pub(crate) struct ControlPlane {
    pub(crate) node: Node,
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    /// The background tasks, which are aborted when the node stops.
    pub(crate) tasks: Arc<Mutex<Vec<AbortHandle>>>,
    /// The lock of the data directory, until the node has stopped. The simulator has none.
    pub(crate) directory_lock: Mutex<Option<DirectoryLock>>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) admin: Arc<AdminClient>,
    pub(crate) operations: Arc<Operations>,
    pub(crate) peer_guard: Arc<PeerGuard>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) addresses: Arc<AddressDiscovery>,
    /// Deletes the local replicas that are no longer needed.
    pub(crate) replica_gc: Arc<ReplicaGc>,
    pub(crate) migration: Arc<Migration>,
    pub(crate) rebalancer: Arc<Rebalancer>,
    /// Drives the actual state of the cluster towards the cluster metadata.
    pub(crate) reconciler: Arc<Reconciler>,
    /// Monitors this node's memory and disk.
    pub(crate) monitor: Arc<NodeMonitor>,
    pub(crate) history: Arc<MetricsHistory>,
    pub(crate) key_reports: KeyReports,
    /// Enforces memory quotas, idle TTLs and rate limits.
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) reports: Arc<NodeReports>,
    pub(crate) availability: Arc<Availability>,
    pub(crate) status: Arc<Status>,
    /// Chooses the node that Redis Sentinel clients see as the master.
    pub(crate) sentinel: Arc<Sentinel>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) events: Arc<Events>,
    pub(crate) consistency: Arc<ConsistencyChecks>,
}

impl ControlPlane {
    pub(crate) fn new(node: Node, me: NodeSpec) -> Arc<Self> {
        let storage = node.storage().clone();
        let requests = node.requests().clone();
        let metadata = node.metadata_store().clone();
        let tasks = Arc::new(Mutex::default());
        let loads = Arc::new(GroupLoads::default());
        let reconcile_soon = Arc::new(Notify::new());

        Arc::new_cyclic(|this: &Weak<Self>| {
            let admin = Arc::new(AdminClient::new(storage.clone(), requests.clone(), this.clone()));
            let operations = Arc::new(Operations::new(storage.clone(), metadata.clone()));
            let peer_guard = Arc::new(PeerGuard::new(&node));
            let membership =
                Arc::new(Membership::new(&node, admin.clone(), operations.clone(), peer_guard.clone()));
            let bootstrap = Arc::new(Bootstrap::new(
                &node,
                me.clone(),
                peer_guard.clone(),
                reconcile_soon.clone(),
                tasks.clone(),
            ));
            let addresses =
                Arc::new(AddressDiscovery::new(storage.clone(), metadata.clone(), admin.clone(), me.clone()));
            let replica_gc = Arc::new(ReplicaGc::new(storage.clone(), requests.clone(), admin.clone()));

            let reports = Arc::new(NodeReports {
                node: node.clone(),
                loads: loads.clone(),
                service: watch::Sender::default(),
                published: watch::Sender::default(),
            });
            let availability = Arc::new(Availability::new(&node, reports.clone()));

            let migration = Arc::new(Migration::new(
                &node,
                availability.clone(),
                admin.clone(),
                operations.clone(),
                membership.clone(),
            ));
            let rebalancer = Arc::new(Rebalancer::new(
                &node,
                availability.clone(),
                admin.clone(),
                operations.clone(),
                membership.clone(),
                migration.clone(),
                loads.clone(),
            ));
            let reconciler = Arc::new(Reconciler {
                storage: storage.clone(),
                metadata: metadata.clone(),
                admin: admin.clone(),
                operations: operations.clone(),
                membership: membership.clone(),
                bootstrap: bootstrap.clone(),
                addresses: addresses.clone(),
                replica_gc: replica_gc.clone(),
                migration: migration.clone(),
                rebalancer: rebalancer.clone(),
                reconcile_soon: reconcile_soon.clone(),
            });

            let monitor = Arc::new(NodeMonitor::new(&node, admin.clone()));
            let history = Arc::new(MetricsHistory::new(&node, admin.clone(), loads.clone()));
            let key_reports =
                KeyReports { storage: storage.clone(), requests: requests.clone(), admin: admin.clone() };
            let quotas = Arc::new(Quotas {
                node: node.clone(),
                storage: storage.clone(),
                requests: requests.clone(),
                metadata: metadata.clone(),
                admin: admin.clone(),
            });
            let status = Arc::new(Status {
                availability: availability.clone(),
                storage: storage.clone(),
                requests: requests.clone(),
                metadata: metadata.clone(),
                admin: admin.clone(),
                me: me.clone(),
                security: node.security().clone(),
                peer_guard: peer_guard.clone(),
                has_served: AtomicBool::new(false),
                is_new: AtomicBool::new(storage.cluster_id().is_none()),
            });

            let sentinel = Arc::new(Sentinel::new(&node, admin.clone(), status.clone()));
            let backups = Arc::new(Backups::new(&node, admin.clone(), operations.clone()));
            let settings = Arc::new(Settings::new(node.clone(), admin.clone()));
            let events = Arc::new(Events::new(storage.clone(), metadata.clone(), admin.clone()));
            let consistency = Arc::new(ConsistencyChecks {
                node: node.clone(),
                admin: admin.clone(),
                operations: operations.clone(),
            });

            Self {
                node,
                tasks,
                directory_lock: Mutex::default(),
                storage,
                requests,
                metadata,
                admin,
                operations,
                peer_guard,
                membership,
                bootstrap,
                addresses,
                replica_gc,
                migration,
                rebalancer,
                reconciler,
                monitor,
                history,
                key_reports,
                quotas,
                reports,
                availability,
                status,
                sentinel,
                backups,
                settings,
                events,
                consistency,
            }
        })
    }

    /// Executes an admin request that is addressed to this node.
    async fn dispatch(self: Arc<Self>, request: AdminRequest) -> JsonResponse {
        match request {
            AdminRequest::Node => json_response(&self.status.own_view()),
            AdminRequest::Report => json_response(&self.reports.own()),
            AdminRequest::Settings => json_response(&self.settings.own_views()),
            AdminRequest::ForeignSeeds => json_response(&self.settings.own_foreign_seeds().await),
            AdminRequest::Events => json_response(&self.events.own()),
            AdminRequest::AddEvents { events } => {
                self.events.record(events);
                json_response(&())
            }

            AdminRequest::Digests { group, id } => json_response(&self.storage.replica(group)?.digests(id)),
            AdminRequest::OpenState { group } => {
                json_response(&open_state_at_leader(&self.storage, group).await?)
            }
            AdminRequest::Addresses(sender) => json_response(&self.addresses.handle_address_query(&sender)),
            AdminRequest::Reads { group, report } => {
                self.storage.replica(group)?.quotas().record_remote_reads(report);
                json_response(&())
            }
            AdminRequest::Frequencies { group, chunk } => {
                json_response(&self.storage.replica(group)?.quotas().merge_frequencies(&chunk))
            }
            AdminRequest::LastEviction { namespace } => {
                json_response(&self.quotas.ms_since_eviction(namespace))
            }

            AdminRequest::PauseLog { group, id, ms } => {
                json_response(&self.backups.pause_local(group, id, Duration::from_millis(ms)).await?)
            }
            AdminRequest::Checkpoint { group, id, cut, base_versions } => {
                json_response(&self.backups.checkpoint_local(group, id, cut, base_versions).await?)
            }
            AdminRequest::MarkHistory { group, id } => {
                json_response(&self.backups.mark_history_local(group, id).await?)
            }
            AdminRequest::TestBackupLocation { location, file } => {
                json_response(&self.backups.test_location_local(&location, &file).await)
            }

            AdminRequest::Sentinel => json_response(&self.sentinel.own_state()),
            AdminRequest::History { known } => json_response(&self.history.missing_from(&known)),
            AdminRequest::SlowLog => json_response(&self.node.slow_log().last(SLOW_LOG_SHARED_MAX)),
            AdminRequest::HotKeys => json_response(&self.key_reports.own_hot_keys()?),
            AdminRequest::KeyAccesses { position } => json_response(&self.key_reports.own_accesses(position)),
            AdminRequest::BigKeys { group, from, limit, bytes_min } => {
                json_response(&self.key_reports.big_keys_step(group, from, limit, bytes_min)?)
            }

            AdminRequest::Group { group, digest } => {
                json_response(&self.storage.replica(group)?.status().view(digest))
            }
            AdminRequest::GroupAtLeader { group } => {
                json_response(&self.status.group_view(group, false).await?)
            }
            AdminRequest::LedGroup { group, digest } => {
                json_response(&self.status.leader_view(group, digest)?)
            }
            AdminRequest::Followers { group, index, at_least } => json_response(
                &crate::followers::count_at_leader(&self.storage, group, index, at_least).await?,
            ),

            AdminRequest::CheckRemoval { group, node } => {
                json_response(&self.membership.check_removal_local(group, node).await?)
            }
            AdminRequest::Change { group, change, origin } => {
                json_response(&self.membership.change_group_local(group, change, origin).await?)
            }
            AdminRequest::MigrateSlots { group, to, slots } => {
                json_response(&self.migration.migrate_slots_local(group, to, &slots).await?)
            }
            AdminRequest::Rebalance { replication_factor } => {
                json_response(&self.rebalancer.rebalance_view(replication_factor).await?)
            }
            AdminRequest::Transfer { group, to, timeout_ms } => {
                self.monitor.check_transferee(group, to).await?;
                let moved =
                    self.storage.replica(group)?.members().transfer_to(to, deadline_in(timeout_ms)).await;
                json_response(&moved.map_err(|error| change_error(group, error))?)
            }

            AdminRequest::Snapshot { group, timeout_ms } => {
                let replica = self.storage.replica(group)?;
                let started = Instant::now();
                let map_bytes = replica.map().read().bytes();
                let taken = replica.snapshots().take(deadline_in(timeout_ms)).await;
                let last = taken.map_err(|error| change_error(group, error))?;
                self.storage.snapshots.succeeded(group, started.elapsed(), map_bytes);
                json_response(&last)
            }

            AdminRequest::RemoveNode { node } => json_response(&self.membership.remove_node(node).await?),
            AdminRequest::Excludes { group, node } => {
                let excludes = self.storage.replica(group)?.members().excludes(node).await;
                json_response(&excludes.map_err(|error| change_error(group, error))?)
            }
            AdminRequest::RefuseBuildsBefore { version } => {
                json_response(&crate::cluster_version::refuse_builds_before(&self.storage, version)?)
            }
            AdminRequest::Retire { group } => {
                self.replica_gc.retire(group).await;
                json_response(&())
            }
        }
    }
}

impl AdminHandler for ControlPlane {
    fn handle_admin(self: Arc<Self>, request: AdminRequest) -> BoxFuture<'static, JsonResponse> {
        Box::pin(self.dispatch(request))
    }
}
