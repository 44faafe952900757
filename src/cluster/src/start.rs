//! Node startup: opens the stores, builds the components and spawns the background tasks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::FutureExt as _;
use quorate_api::types::NodeSpec;
use quorate_config::Config;
use quorate_group::{
    AppendTimes, ChangeNotifier, GroupDeps, KeyEventFeed, KnownVersion, SnapshotThrottle, settings,
    watch_leader_progress,
};
use quorate_node::Node;
use quorate_node::UserSettings;
use quorate_node::features::watch::keyspace_events::publish_keyspace_events;
use quorate_node::storage::file_modes;
use quorate_node::storage::{
    DirectoryLock, DiskMonitor, Generation, IdentityFile, NodeIdentity, Storage, free_bytes,
};
use quorate_primitives::{blocking, task};
use quorate_runtime::client_memory::ClientMemory;
use quorate_runtime::clock::boot_ns;
use quorate_runtime::random;
use quorate_snapshots::{SnapshotLimits, SnapshotStore};
use quorate_transport::peer::{Net, Transport, TransportConfig};
use quorate_transport::tls::Security;
use quorate_wal::{SharedLog, WalOptions};
use raft_store::{CopyGate, SnapshotPreloads};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::cluster_node::ClusterNode;
use crate::cluster_version::VersionRise;
use crate::control_plane::ControlPlane;
use crate::limits::FAILED_START_CLOSE_TIMEOUT;
use crate::membership::own_address::{announced, check_certificate, describe_process};
use crate::membership::{copy_check, duplicated_nodes, peer_guard};
use crate::peer_server::PeerHandler;
use crate::recovery::finish::finish_recovery;
use crate::recovery::lost_wal::{boot_id, open_log};
use crate::shutdown::leave_groups;
use crate::start_progress::{StartPhase, StartProgress};
use crate::{configured, conversion, lease_record};

/// Runs those checks of a start that change no file and need no peer: of the data directory's identity, the
/// certificate's host, the root token and the users.
///
/// It accepts a removed node. Only the start itself may refuse that, because its exit code tells a service
/// manager not to try again.
///
/// # Errors
/// The error with which the start would fail.
pub fn check_start(config: &Config, security: &Security) -> anyhow::Result<()> {
    let identity = IdentityFile::read_as(&config.data_dir, config.id)?;

    let peer = announced(config, config.advertise_peer.as_deref(), config.peer);
    check_certificate(config, security, identity.as_ref(), &peer)?;

    UserSettings::load(config).map(drop)
}

/// The resources that a node needs to start, besides its configuration.
pub(crate) struct Opened {
    pub(crate) identity: IdentityFile,
    pub(crate) transport: Transport,
    pub(crate) security: Security,
    pub(crate) log: SharedLog,
    pub(crate) snapshots: SnapshotStore,
    /// The snapshots that are already being loaded, in parallel with reading the log.
    pub(crate) loads: SnapshotPreloads,
    pub(crate) disk: DiskMonitor,
    /// The numbered marker file that reveals a data directory with files from different moments. `None` in
    /// the simulator.
    pub(crate) generation: Option<Generation>,
    pub(crate) client_memory: Arc<ClientMemory>,
}

impl ClusterNode {
    pub(crate) async fn start_reporting(
        config: Config,
        http: SocketAddr,
        security: Security,
        snapshots: Option<SnapshotStore>,
        client_memory: Arc<ClientMemory>,
        progress: Arc<StartProgress>,
    ) -> anyhow::Result<Self> {
        let lock = DirectoryLock::acquire(&config.data_dir)?;
        let generation = Generation::check(&config.data_dir)?;
        let net = security.peers().map_or(Net::Tcp, Net::Tls);
        let mut identity = IdentityFile::open(&config.data_dir, config.id)?;
        if identity.identity.needs_conversion() {
            progress.at(StartPhase::Conversion);
            identity = Box::pin(conversion::convert(&config, net.clone(), identity)).await?;
        }

        anyhow::ensure!(
            identity.identity.recovery.as_ref().is_none_or(|recovery| recovery.is_applied),
            "`quorate repair --recover` was interrupted in {}; run the same command again",
            config.data_dir.display()
        );
        copy_check::refuse_known_copy(&config, &identity.identity)?;

        let in_cluster = identity.identity.cluster.is_some();
        let mut peers = identity.identity.cluster.iter().flat_map(|cluster| cluster.peers.keys());
        anyhow::ensure!(
            config.accepts_peers || peers.all(|&peer| peer == config.id),
            "this node belongs to a cluster with others, but --peer is none; set --peer (QUORATE_PEER)"
        );

        let node = config.id;
        let listen = config.peer;
        let heartbeat_interval = Duration::from_millis(config.heartbeat);
        let transport = Transport::bind(TransportConfig { node, listen, net, heartbeat: heartbeat_interval })
            .await
            .with_context(|| format!("listening for peers on {listen}"))?;
        if !config.accepts_peers {
            transport.refuse_peers();
        }
        peer_guard::close_while_starting(&config, &identity.identity, &transport);
        copy_check::respond_to_copies(&identity.identity, &transport)?;

        let listening = transport.clone();
        let start = async move {
            let Stores { log, snapshots, loads } =
                open_stores(&config, in_cluster, snapshots, progress.clone()).await?;
            file_modes::deny_others(&config);
            generation.advance();
            let generation = Some(generation);
            let disk = DiskMonitor::new(&config, Arc::new(free_bytes));
            let opened = Opened {
                identity,
                transport,
                security,
                log,
                snapshots,
                loads,
                disk,
                generation,
                client_memory,
            };
            Self::start_with(config, http, opened, &progress).await
        };

        let started = start.await;
        match &started {
            Ok(node) => *node.control.directory_lock.lock() = Some(lock),
            Err(_) => listening.shutdown().await,
        }
        started
    }

    /// Starts a node whose stores and network are open.
    pub(crate) async fn start_with(
        config: Config,
        http: SocketAddr,
        opened: Opened,
        progress: &StartProgress,
    ) -> anyhow::Result<Self> {
        let Opened {
            mut identity,
            transport,
            security,
            log,
            snapshots,
            loads,
            disk,
            generation,
            client_memory,
        } = opened;
        client_memory.set_limit(config.client_bytes());
        let plan = config.memory_plan();
        let raft = settings(config.heartbeat, config.election_min, config.election_max);
        let deps = GroupDeps {
            node: config.id,
            transport: transport.clone(),
            log,
            snapshots,
            loads: Arc::new(loads),
            install_permit: Arc::new(Semaphore::new(1)),
            raft: Arc::new(raft.validate().context("Raft settings")?),
            lease_terms: lease_record::begin(&config, &mut identity),
            snapshot_throttle: Arc::new(SnapshotThrottle::new(config.snapshot_rate)),
            plan,
            copy_gate: Arc::new(CopyGate::new(plan.heap_bytes_max, plan.resident_bytes_max)),
            appends: Arc::new(AppendTimes::new(&plan)),
            roles: tokio::sync::watch::Sender::default(),
            key_events: Arc::new(KeyEventFeed::new(&plan)),
            read_rounds: Arc::default(),
            key_stats: Arc::default(),
            changes: Arc::new(ChangeNotifier::new(&plan)),
            cluster_version: KnownVersion::new(identity.identity.cluster_version),
            manual_repairs: Arc::new(identity.identity.repairs.clone()),
        };
        let me = NodeSpec {
            id: config.id,
            http: announced(&config, config.advertise_http.as_deref(), http),
            peer: announced(&config, config.advertise_peer.as_deref(), transport.local_addr()),
            zone: config.zone.clone(),
            resp: config.resp.map(|bound| announced(&config, config.advertise_resp.as_deref(), bound)),
            resp_cluster: config
                .resp_cluster
                .map(|bound| announced(&config, config.advertise_resp_cluster.as_deref(), bound)),
        };
        transport.set_own_address(describe_process(&me.peer, transport.local_addr()));

        // Refuse older builds, and the nodes that are known to have run in two processes at once.
        transport.refuse_builds_before(identity.identity.format_version);
        transport.quarantine(identity.identity.duplicated.clone());

        let checks = async {
            check_certificate(&config, &security, Some(&identity.identity), &me.peer)?;

            // Refuse to start if this data directory is a copy of a node that is running.
            copy_check::check(&config, &mut identity, &transport, &me.peer).await
        };
        if let Err(refusal) = checks.await {
            // Close the log cleanly. After a reboot, a log that was left open would count as having lost
            // its unsynced entries.
            let log = deps.log.clone();
            if let Err(error) = blocking::run(move || log.close()).await? {
                tracing::warn!(%error, "the log was not closed cleanly");
            }
            return Err(refusal);
        }

        // A node with a full disk must still start.
        if let Err(error) = identity.set_commit(config.commit.clone()) {
            tracing::warn!("failed to record this build's commit: {error:#}");
        }

        let user_settings = UserSettings::load(&config)?;
        let stored_identity = identity.identity.clone();
        let storage = Storage::new(Arc::new(config), deps, identity, disk, generation);
        let control = ControlPlane::new(Node::new(storage, security, user_settings, client_memory), me);

        if let Err(error) = control.recover(stored_identity, progress).await {
            // The tasks of an open replica would keep the stores locked for as long as the process runs.
            let _ = timeout(FAILED_START_CLOSE_TIMEOUT, control.storage.replicas.close_all()).await;
            return Err(error);
        }

        // The callback makes the node refer to itself, so it is registered only once the start cannot fail.
        let status = control.status.clone();
        control.node.register_metrics(move || status.metrics());
        control.run();
        Ok(Self { control })
    }
}

impl ControlPlane {
    /// Opens the stored groups, and then serves the peers.
    async fn recover(
        self: &Arc<Self>,
        identity: NodeIdentity,
        progress: &StartProgress,
    ) -> anyhow::Result<()> {
        self.bootstrap.clone().recover(identity, progress).await?;

        if self.storage.own_config.accepts_peers {
            let transport = &self.storage.transport;
            transport.start_liveness().await.context("starting the liveness thread")?;
            self.peer_guard.install();
            transport.serve(Arc::new(PeerHandler(Arc::downgrade(self))));
        }
        Ok(())
    }

    /// Spawns the background tasks.
    fn run(&self) {
        let storage = &self.storage;
        let failing = storage.clone();
        let admin = self.admin.clone();
        self.spawn("disk monitor", async move {
            // This returns only once the log or the snapshot store has failed.
            failing.clone().watch_disk().await;
            leave_groups(&failing, &admin).await;
        });
        self.spawn("snapshots", storage.clone().take_snapshots());
        self.spawn("transfer pacing", storage.clone().pace_transfers());
        self.spawn("replica repair", storage.clone().repair_groups());

        self.spawn("cross-group rounds", self.requests.coordinator.clone().run_rounds());
        self.spawn("transaction recovery", self.requests.resolver.clone().resolve_txns());
        self.spawn("watch notifications", self.node.watches().clone().dispatch_changes());

        let users = self.node.users().clone();
        let learn_users = move |found| users.learn_users(found);
        let settings = self.settings.clone();
        let follow =
            self.metadata.clone().follow(learn_users, move |metadata| settings.apply(&metadata.config));
        self.spawn("cluster metadata", follow);
        self.spawn("replica reconciliation", self.reconciler.clone().run());
        let rise = VersionRise {
            storage: storage.clone(),
            metadata: self.metadata.clone(),
            admin: self.admin.clone(),
        };
        self.spawn("cluster version", rise.run());
        self.spawn("quorum recovery", finish_recovery(self.node.clone(), self.admin.clone()));
        self.spawn("rebalancing", self.rebalancer.clone().run());
        self.spawn("scheduled backups", self.backups.clone().run_backup_schedule());
        let address = self.bootstrap.applicant().spec.peer;
        self.spawn("copy check", copy_check::stop_if_refused(storage.clone(), address));
        self.spawn("duplicated nodes", duplicated_nodes::record(storage.clone()));
        self.spawn("peer guard", self.peer_guard.clone().close_on_new_password());
        self.spawn("lease record", lease_record::lower(storage.clone()));
        self.spawn("peer discovery", self.addresses.clone().run());

        let groups = storage.clone();
        let transport = storage.transport.clone();
        self.spawn("leader progress", watch_leader_progress(transport, move || groups.replicas.all()));
        self.spawn("availability", self.availability.clone().run(self.status.clone()));
        self.spawn("new leaders", crate::health::new_leaders::follow(self.reports.node.clone()));
        self.spawn("node report", self.reports.clone().run());
        self.spawn("node monitor", self.monitor.clone().watch_local());
        self.spawn("memory release", storage.clone().release_memory());
        self.spawn("metrics history", self.history.clone().run());
        self.spawn("events", self.events.clone().run(self.reports.clone()));
        self.spawn(
            "health events",
            self.events.clone().report_verdicts(self.status.clone(), self.reports.clone()),
        );
        self.spawn("first readiness", self.status.clone().await_serving());
        self.spawn("consistency checks", self.consistency.clone().run());

        self.spawn("memory limits", self.quotas.clone().enforce());
        self.spawn("tag invalidation", self.quotas.clone().remove_invalidated());

        self.spawn(
            "keyspace events",
            publish_keyspace_events(self.requests.clone(), self.node.resp_bridge().clone()),
        );
        self.spawn("sentinel master", self.sentinel.clone().run());
        self.spawn(
            "sentinel demotions",
            self.sentinel.clone().follow_demotions(self.node.resp_bridge().clone()),
        );
        self.spawn(
            "sentinel events",
            self.sentinel.clone().publish_switches(self.node.resp_bridge().clone()),
        );

        self.spawn("cluster join", self.bootstrap.clone().bootstrap_or_join());
        let node = self.node.clone();
        self.spawn("user registry", async move {
            // Apply the configured users first, so that an old password never works. No password is accepted
            // until the users are confirmed.
            configured::apply_changes(&node).await;
            node.users().clone().confirm_users().await;
        });
    }

    /// Starts a task that is essential to the node, and is aborted when the node stops.
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.storage.transport.task_monitor().essential(name, task.boxed());
        self.tasks.lock().push(task::spawn(task).abort_handle());
    }
}

pub(crate) fn log_options(config: &Config, boot_id: u64) -> WalOptions {
    let memory = config.memory_plan();
    WalOptions {
        segment_bytes: config.log_segment,
        cache_bytes: memory.log_cache_bytes,
        queue_bytes: memory.log_queue_bytes.min(config.disk_plan().log_bytes_max) as usize,
        salt: random::bits64(),
        clock: boot_ns,
        sync_within: Duration::from_millis(config.sync_within),
        boot_id,
        ..WalOptions::default()
    }
}

pub(crate) fn snapshot_limits(config: &Config) -> SnapshotLimits {
    let memory = config.memory_plan();
    let reserved_bytes = config.disk_plan().snapshot_reserve_bytes;
    SnapshotLimits {
        // sled reuses the disk space of rewritten leaves only after it is reopened. Limit the write cache
        // so that this space fits into the reserved disk space.
        write_cache_bytes: memory.snapshot_write_bytes.min(2 * reserved_bytes) as usize,
        read_cache_bytes: memory.snapshot_read_bytes as usize,
        readers: memory.loading_threads,
        loads: memory.loading_groups,
        reserved_bytes,
        withheld_bytes: config.host.withheld_bytes,
    }
}

/// A node's open log and snapshot store.
struct Stores {
    log: SharedLog,
    snapshots: SnapshotStore,
    loads: SnapshotPreloads,
}

/// Opens the log and the snapshots.
///
/// A node that is `in_cluster` must have a log. If it is gone, for example because its disk is not mounted,
/// the node's votes are gone too. With an empty log in its place, this voter could vote twice. Once it is
/// certain that the log is there, the snapshots are opened and loaded while the log is read.
async fn open_stores(
    config: &Config,
    in_cluster: bool,
    snapshots: Option<SnapshotStore>,
    progress: Arc<StartProgress>,
) -> anyhow::Result<Stores> {
    let options = log_options(config, boot_id());
    let limits = snapshot_limits(config);
    let data_dir = config.data_dir.clone();
    let snapshot_dir = config.data_dir.join("snapshots");

    let (found_tx, found) = oneshot::channel();
    let log = blocking::run(move || {
        progress.at(StartPhase::Log(0, 0));
        let read = |result, all| progress.at(StartPhase::Log(result, all));
        let log = open_log(&data_dir, in_cluster, |dir| {
            // The receiver lives until the log is open, so sending cannot fail.
            let _ = found_tx.send(());
            SharedLog::open_with(dir, options, &read)
        });
        progress.at(StartPhase::Snapshots);
        log
    });

    let snapshots = async {
        found.await.context("the write-ahead log could not be opened")?;
        let snapshots = match snapshots {
            Some(snapshots) => snapshots,
            None => blocking::run(move || SnapshotStore::open_with(snapshot_dir, limits)).await??,
        };
        let loads = SnapshotPreloads::begin(&snapshots);
        anyhow::Ok((snapshots, loads))
    };

    let (log, snapshots) = tokio::join!(log, snapshots);
    let opened = log?.and_then(|log| snapshots.map(|(snapshots, loads)| Stores { log, snapshots, loads }));
    opened.with_context(|| format!("opening {}", config.data_dir.display()))
}
