//! Options for starting a test cluster.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use quorate_primitives::version::PROTOCOL_VERSION;

/// The storage that nodes use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Storage {
    /// An ordinary local directory.
    #[default]
    Plain,
    /// A [`crate::disk::FaultDisk`] per node, for all its data.
    Faulty {
        /// The random seed for the disks.
        seed: u64,
    },
}

/// The network that connects the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NetworkMode {
    /// The loopback device of this machine.
    #[default]
    Loopback,
    /// A [`crate::netns::Network`]: every node in a namespace of its own.
    Namespaces {
        /// The random seed for the network.
        seed: u64,
    },
}

/// The size of a log segment in tests. A starting node fills two segments with zeros. At the server's
/// default size, that delays syncs for seconds on a slow disk.
const LOG_SEGMENT: u64 = 4 << 20;

/// Options for starting a test cluster.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Data groups; `None`: one for each initial node; `Some(0)`: automatic, which is the server's default.
    pub groups: Option<u32>,
    /// Whether rebalancing and the size of log segments keep the server's defaults, rather than those of
    /// tests.
    pub server_defaults: bool,
    /// Whether the cluster stays at the released cluster version, as the server's default is. Otherwise it
    /// has the one in `QUORATE_CLUSTER_VERSION_MAX`, or else the newest.
    pub keeps_released_version: bool,
    /// Worker threads of each node; `None`: `QUORATE_THREADS` if it is set, and otherwise the server's
    /// default.
    pub threads: Option<u64>,
    /// Bytes of log after which a group takes a snapshot.
    pub snapshot_log: Option<u64>,
    /// Bytes of a log segment; `None`: 4 MiB, or the server's default with `server_defaults`.
    pub log_segment: Option<u64>,
    /// Snapshot bytes that a node may send per second.
    pub snapshot_rate: Option<u64>,
    /// Memory limit for a node's maps and log, in bytes. With one, the nodes evict the keys that have a TTL.
    pub memory_max: Option<u64>,
    /// The cgroup memory limit at which the kernel kills a node, in bytes; see [`super::memory_limit`].
    pub memory_limit: Option<u64>,
    /// Milliseconds after which the cluster moves the replicas of a node that is down to other nodes.
    /// Setting it also enables rebalancing. With `None` and without `server_defaults`, replicas and leaders
    /// stay where the test puts them.
    pub replace_after: Option<u64>,
    /// Milliseconds between consistency checks, in which the cluster compares the replicas of each group.
    pub verify_interval: Option<u64>,
    /// The request timeout of the nodes; `None`: the server's default.
    pub request_timeout: Option<Duration>,
    /// The storage that nodes use.
    pub storage: Storage,
    /// The network that connects the nodes.
    pub network: NetworkMode,
    /// Whether the initial nodes use TLS between each other. Clients do not.
    pub peer_tls: bool,
    /// Whether nodes address each other by host name, resolved through a private hosts file. Needs root.
    pub names: bool,
    /// Whether each node sees a boot id of its own, which changes when it loses power. Needs mount
    /// namespaces.
    pub boot_ids: bool,
    /// Whether the nodes' wall clocks can be stepped ([`super::clocks::fake_time`]).
    pub fake_wall: bool,
    /// Whether no other test may run processes at the same time. Set it for a test that fails if a request
    /// times out.
    pub runs_alone: bool,
    /// Timeout for the whole test; `None` means [`super::TEST_TIMEOUT`].
    pub timeout: Option<Duration>,
    /// Where to create the directory of logs and data; `None` means the system's temporary directory.
    pub keep: Option<PathBuf>,
}

impl Options {
    /// These options as flags of `quorate serve`, for a cluster that starts with this many nodes.
    pub(super) fn arguments(&self, initial_nodes: u64) -> impl Iterator<Item = String> {
        let groups = self.groups.map_or(initial_nodes, u64::from);
        let opts_in = !self.keeps_released_version && env::var_os("QUORATE_CLUSTER_VERSION_MAX").is_none();
        let sizes = [
            ("--cluster-version-max", opts_in.then_some(PROTOCOL_VERSION.into())),
            ("--groups", Some(groups)),
            ("--threads", self.threads),
            ("--snapshot-log", self.snapshot_log),
            ("--log-segment", self.log_segment.or((!self.server_defaults).then_some(LOG_SEGMENT))),
            ("--snapshot-rate", self.snapshot_rate),
            ("--memory-max", self.memory_max),
        ];
        let rebalance = if self.server_defaults || self.replace_after.is_some() { "yes" } else { "no" };
        let given = sizes.into_iter().filter_map(|(flag, value)| Some([flag.to_owned(), value?.to_string()]));
        let times = [
            ("--replace-after", self.replace_after),
            ("--verify-interval", self.verify_interval),
            ("--request-timeout", self.request_timeout.map(|timeout| timeout.as_millis() as u64)),
        ];
        let times = times.into_iter().filter_map(|(flag, ms)| Some([flag.to_owned(), format!("{}ms", ms?)]));
        let policy = self.memory_max.map(|_| ["--maxmemory-policy", "volatile-s3-fifo"].map(str::to_owned));
        given.chain(times).chain(policy).chain([["--rebalance".to_owned(), rebalance.to_owned()]]).flatten()
    }
}
