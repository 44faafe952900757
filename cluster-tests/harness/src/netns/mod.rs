//! Network fault injection with one network namespace per node. Each direction of a link can independently be
//! cut, delayed, rate-limited, or made to lose, duplicate and reorder packets, or to drop the large ones.
//!
//! Every namespace has one TUN device. A thread of this process acts as the switch between them, because the
//! kernels on which these tests run have neither `netem` nor `nfnetlink_queue`. Clients have their own
//! endpoint, in this process's namespace, so their links can fail like any other.
//!
//! Requires root, `/dev/net/tun`, `ip` and `nsenter` ([`available`]). Dropping the [`Network`] removes
//! everything. The devices disappear with this process however it exits; the next process removes any other
//! leftovers.

mod cleanup;
pub mod conditions;
pub mod link;
pub mod partition;
mod shell;
mod switch;
mod tcp_reset;
mod user_namespace;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, bail};

use self::conditions::{CLIENTS, End, NetworkFaults};
use self::switch::Switch;
pub use self::user_namespace::acquire_privileges;
use crate::ports::ListenAddresses;

/// Last byte of the clients' address.
const CLIENTS_BYTE: u8 = 254;
/// The length of the network prefix that all endpoints share.
const PREFIX_BITS: u8 = 24;
/// Port of every node's HTTP API.
const HTTP_PORT: u16 = 7070;
/// Port every node's peers connect to.
const PEER_PORT: u16 = 7170;
/// Every node's standalone and cluster Redis ports.
const RESP_PORTS: [u16; 2] = [7270, 7370];
/// The maximum number of concurrent networks per process.
const NETWORKS_MAX: u32 = 100;
/// The prefix of namespace names. The process id follows it.
const NAME_PREFIX: &str = "quorate-";

/// Checks that networks can be created on this machine.
///
/// # Errors
/// The process is not root, cannot open `/dev/net/tun`, or cannot run `ip` or `nsenter`.
pub fn available() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("network namespaces need root");
    }
    if let Err(error) = std::fs::OpenOptions::new().read(true).write(true).open("/dev/net/tun") {
        bail!("/dev/net/tun: {error}");
    }
    for (program, argument) in [("ip", "-V"), ("nsenter", "-V")] {
        shell::run(program, &[argument], "")?;
    }
    Ok(())
}

/// The virtual network of one cluster, which is removed on drop. Drop it after the processes in it have
/// exited.
pub struct Network {
    switch: Switch,
    /// Distinguishes the networks of this process.
    number: u32,
    subnet: [u8; 3],
    nodes: BTreeSet<End>,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Network").field("subnet", &self.subnet).field("nodes", &self.nodes).finish()
    }
}

impl Network {
    /// Creates a network with only the clients' endpoint. `seed` determines all its random choices. Also
    /// removes the leftovers of killed processes.
    pub(crate) fn new(seed: u64) -> anyhow::Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        cleanup::leftovers()?;
        let number = COUNT.fetch_add(1, Ordering::Relaxed) % NETWORKS_MAX;
        let switch = Switch::start(seed, last_byte)?;
        let subnet = subnet(number)?;
        let network = Self { switch, number, subnet, nodes: BTreeSet::new() };
        let device = network.device(CLIENTS);
        network.switch.attach(CLIENTS, &device)?;
        let address = network.address(CLIENTS);
        let up = format!("addr add {address}/{PREFIX_BITS} dev {device}\nlink set {device} up\n");
        shell::run("ip", &["-batch", "-"], &up).context("set up the clients' end")?;
        Ok(network)
    }

    /// Creates a node's namespace.
    pub(crate) fn add(&mut self, node: u64) -> anyhow::Result<()> {
        let name = self.name(node);
        let device = self.device(node);
        shell::run("ip", &["netns", "add", &name], "")?;
        self.nodes.insert(node);
        self.switch.attach(node, &device)?;
        shell::run("ip", &["link", "set", &device, "netns", &name], "")?;
        let address = self.address(node);
        let up =
            format!("link set lo up\naddr add {address}/{PREFIX_BITS} dev {device}\nlink set {device} up\n");
        shell::run("ip", &["-n", &name, "-batch", "-"], &up)
            .with_context(|| format!("set up node {node}'s end"))?;
        Ok(())
    }

    /// Removes a node's namespace.
    pub(crate) fn remove(&mut self, node: u64) -> anyhow::Result<()> {
        self.switch.detach(node);
        self.nodes.remove(&node);
        shell::run("ip", &["netns", "del", &self.name(node)], "")?;
        Ok(())
    }

    /// Returns a node's listen addresses.
    pub(crate) fn listeners(&self, node: u64) -> ListenAddresses {
        let at = |port| SocketAddr::from((self.address(node), port));
        ListenAddresses { http: at(HTTP_PORT), peer: at(PEER_PORT), resp: RESP_PORTS.map(at) }
    }

    /// Returns the command prefix that executes a command in a node's namespace without forking.
    pub fn enter(&self, node: u64) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/run/netns/{}", self.name(node)), "--".to_owned()]
    }

    /// Returns the local port of the connection on which `from` has sent the most bytes to the peer port of
    /// `to`.
    ///
    /// # Errors
    /// `ss` cannot be run, or there is no such connection.
    pub fn busiest_connection(&self, from: u64, to: u64) -> anyhow::Result<u16> {
        let peer = self.listeners(to).peer.to_string();
        let arguments = ["-N", &self.name(from), "-HOtin", "state", "established", "dst", &peer];
        let sockets = shell::run("ss", &arguments, "")?;

        // Each line has the two queue lengths, the local address, the remote address and the statistics.
        let parse = |line: &str| {
            let local: SocketAddr = line.split_whitespace().nth(2)?.parse().ok()?;
            let sent = line.split_whitespace().find_map(|field| field.strip_prefix("bytes_acked:"))?;
            Some((sent.parse::<u64>().ok()?, local.port()))
        };
        let busiest = sockets.lines().filter_map(parse).max().map(|(_, port)| port);
        busiest.with_context(|| format!("node {from} has no connection to node {to}: {sockets}"))
    }

    /// Modifies the active network faults.
    pub fn update_faults<T>(&self, change: impl FnOnce(&mut NetworkFaults) -> T) -> T {
        self.switch.update_faults(change)
    }

    fn name(&self, node: u64) -> String {
        format!("{NAME_PREFIX}{}-{}-{node}", std::process::id(), self.number)
    }

    /// Returns the device name of an endpoint. It fits the limit of 15 characters, because process ids have
    /// at most seven digits.
    fn device(&self, end: End) -> String {
        format!("q{}x{}n{end}", std::process::id(), self.number)
    }

    fn address(&self, end: End) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, last_byte(end))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in std::mem::take(&mut self.nodes) {
            self.switch.detach(node);
            // If this fails, the next network removes the namespace.
            let _ = shell::run("ip", &["netns", "del", &self.name(node)], "");
        }
    }
}

/// The last byte of an endpoint's address: the id of a node, which must be below `CLIENTS_BYTE`, or that
/// byte for the clients.
fn last_byte(end: End) -> u8 {
    u8::try_from(end).ok().filter(|byte| (1..CLIENTS_BYTE).contains(byte)).unwrap_or(CLIENTS_BYTE)
}

/// Finds an unused /24 subnet among the 2^14 in 10.64.0.0/10. Concurrent processes start their search at
/// different ones.
fn subnet(number: u32) -> anyhow::Result<[u8; 3]> {
    let taken = shell::run("ip", &["-o", "-4", "addr"], "")?;
    let start = std::process::id().wrapping_mul(NETWORKS_MAX).wrapping_add(number);
    (0..=u16::MAX)
        .map(|step| (start.wrapping_add(u32::from(step)) % (1 << 14)) as u16 | 1 << 14)
        .map(|number| [10, (number >> 8) as u8, number as u8])
        .find(|[a, b, c]| !taken.contains(&format!(" {a}.{b}.{c}.")))
        .context("every subnet is taken")
}

#[cfg(test)]
mod tests;
