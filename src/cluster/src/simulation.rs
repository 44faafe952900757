//! A node for a simulator: the real node, on a network and stores that the simulator provides.
//!
//! Each simulated node lives in its own tokio runtime, with the clock paused. All nodes share one thread. A
//! node runs only while its *world*, which supplies its simulated clocks and random numbers, is entered
//! ([`quorate_primitives::simulation::enter`]). Every call from outside must enter the node's world and its
//! runtime too, because tokio's clock is the real one elsewhere. This is true even of calls that wait for
//! nothing, such as the readiness check. Dropping the runtime kills the node. Only the small identity file
//! in the data directory is real.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_config::Config;
use quorate_node::storage::{DiskMonitor, IdentityFile};
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, NodeId};
use quorate_snapshots::SnapshotStore;
use quorate_state::map::Lookup;
use quorate_transport::peer::{Net, SimulatedNet, Transport, TransportConfig};
use quorate_transport::tls::Security;
use quorate_wal::{SharedLog, WalOptions};
use raft_store::SnapshotPreloads;
use tokio::time::Instant;

use crate::cluster_node::ClusterNode;
use crate::membership::copy_check;
use crate::start::{Opened, log_options};
use crate::start_progress::StartProgress;

pub use quorate_group::{GroupProbe, MembersProbe, Role, VoteProbe};

/// The environment of a simulated node.
pub struct Parts {
    /// The network to the other nodes. The node listens at the configured peer address.
    pub net: Arc<dyn SimulatedNet>,
    /// The log of the node, opened with [`wal_options`]. A cluster node must restart with its previous log.
    /// An empty log lacks the node's votes, and a real node would refuse to start on it.
    pub log: SharedLog,
    /// The snapshots of the node.
    pub snapshots: SnapshotStore,
    /// Returns the free bytes on the data directory's disk.
    pub free_bytes: Arc<dyn Fn() -> io::Result<u64> + Send + Sync>,
}

/// Returns the options with which a real node opens its log during this boot of its machine.
pub fn wal_options(config: &Config, boot_id: u64) -> WalOptions {
    log_options(config, boot_id)
}

impl ClusterNode {
    /// Starts a node on `parts`, like [`ClusterNode::start`]. Nothing listens on `http`; the address is only
    /// advertised.
    ///
    /// # Errors
    /// If the data directory belongs to another node, the stores are corrupt, or the peer address is in use.
    pub async fn start_simulated(config: Config, http: SocketAddr, parts: Parts) -> anyhow::Result<Self> {
        let identity = IdentityFile::open(&config.data_dir, config.id)?;
        copy_check::refuse_known_copy(&config, &identity.identity)?;

        let Parts { net, log, snapshots, free_bytes } = parts;
        let node = config.id;
        let listen = config.peer;
        let net = Net::Simulated(net);
        let heartbeat_interval = std::time::Duration::from_millis(config.heartbeat);
        let transport =
            Transport::bind(TransportConfig { node, listen, net, heartbeat: heartbeat_interval }).await?;
        copy_check::respond_to_copies(&identity.identity, &transport)?;

        let disk = DiskMonitor::new(&config, Arc::new(move |_| free_bytes()));
        let security = Security::default();
        let loads = SnapshotPreloads::begin(&snapshots);
        let client_memory = Arc::default();
        let opened = Opened {
            identity,
            transport,
            security,
            log,
            snapshots,
            loads,
            disk,
            generation: None,
            client_memory,
        };

        let listening = opened.transport.clone();
        let started = Self::start_with(config, http, opened, &StartProgress::default()).await;
        if started.is_err() {
            listening.shutdown().await;
        }
        started
    }

    /// Returns the groups with an open replica on this node, in order.
    pub fn open_groups(&self) -> Vec<GroupId> {
        self.storage().replicas.all().iter().map(|group| group.id()).collect()
    }

    /// Returns the state of this node's replica of a group, or `None` if no replica is open. With `digest`,
    /// this includes a checksum of the replica's content, which costs a pass over it.
    pub fn probe(&self, group: GroupId, digest: bool) -> Option<GroupProbe> {
        Some(self.storage().replicas.get(group)?.probe(digest))
    }

    /// Returns the number of chunks in the staged values of this node's replicas: large values that are
    /// uploaded in pieces before the command that stores them.
    pub fn staged_chunks(&self) -> u64 {
        self.storage().replicas.all().iter().map(|group| group.map().read().staged_chunks()).sum()
    }

    /// Returns the keys whose slots the local replica of a group serves.
    pub fn served_keys(&self, group: GroupId, keys: &[Key]) -> Vec<Key> {
        let Some(replica) = self.storage().replicas.get(group) else { return Vec::new() };
        let map = replica.map().read();
        keys.iter().filter(|key| map.get(key) != Lookup::NotOwner).cloned().collect()
    }

    /// Transfers the leadership of a group that this node leads, without the RPC that checks the
    /// transferee's disk. A failure is ignored.
    pub async fn transfer_at_once(&self, group: GroupId, to: NodeId, deadline: Instant) {
        if let Some(replica) = self.storage().replicas.get(group) {
            let _ = replica.members().transfer_to(to, deadline).await;
        }
    }

    /// Returns why a group stays closed until a peer has sent a snapshot, or `None` if it does not.
    pub fn repair_of(&self, group: GroupId) -> Option<String> {
        self.storage().replicas.repair_of(group)
    }
}
