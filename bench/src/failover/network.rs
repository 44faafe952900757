//! An isolated network for partition tests. Each node runs in its own network namespace on one bridge, so
//! that it can be cut off from the other nodes and the clients. Requires root and `ip` (iproute2).

use std::process::Command;

use anyhow::{Context, ensure};
use rustix::process::{geteuid, getpid};

use super::nodes::NODES;

/// The first two address octets. The third is derived from the process id, so that several networks can
/// coexist.
const ADDRESSES: &str = "10.213";
/// The clients' own address on it.
const OWN: u64 = 254;

/// The network; taken down when dropped.
pub(super) struct Network {
    /// The prefix of all device and namespace names.
    name: String,
    third: i32,
}

impl Network {
    /// Sets it up.
    pub(super) fn new() -> anyhow::Result<Self> {
        ensure!(geteuid().is_root(), "the cut fault requires root, to create network namespaces");
        let pid = getpid().as_raw_nonzero().get();
        let network = Self { name: format!("qb{pid}"), third: pid % 256 };
        network.up().context("set up a network for the nodes")?;
        Ok(network)
    }

    fn up(&self) -> anyhow::Result<()> {
        let bridge = &self.name;
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {}/24 dev {bridge}", self.address(OWN)))?;
        ip(&format!("link set {bridge} up"))?;
        for node in 0..NODES as usize {
            let (space, device) = (self.space(node), self.device(node));
            ip(&format!("netns add {space}"))?;
            ip(&format!("link add {device} type veth peer name eth0 netns {space}"))?;
            ip(&format!("link set {device} master {bridge} up"))?;
            ip(&format!("-n {space} addr add {}/24 dev eth0", self.host(node)))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!("-n {space} link set lo up"))?;
        }
        Ok(())
    }

    /// Address of a node.
    pub(super) fn host(&self, node: usize) -> String {
        self.address(node as u64 + 1)
    }

    /// Returns a command that runs a binary in a node's network namespace.
    pub(super) fn command(&self, node: usize) -> Command {
        let mut command = Command::new("ip");
        // `ip` execs the binary, so the spawned process is the node itself.
        command.args(["netns", "exec", &self.space(node)]);
        command
    }

    /// Takes a node's link down, or brings it up again.
    pub(super) fn cut(&self, node: usize, cut: bool) -> anyhow::Result<()> {
        ip(&format!("link set {} {}", self.device(node), if cut { "down" } else { "up" }))
    }

    fn address(&self, last: u64) -> String {
        format!("{ADDRESSES}.{}.{last}", self.third)
    }

    fn space(&self, node: usize) -> String {
        format!("{}-{node}", self.name)
    }

    fn device(&self, node: usize) -> String {
        format!("{}v{node}", self.name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Errors are ignored, since setup may have been partial. A device is deleted with its namespace.
        for node in 0..NODES as usize {
            let _ = ip(&format!("netns del {}", self.space(node)));
        }
        let _ = ip(&format!("link del {}", self.name));
    }
}

fn ip(line: &str) -> anyhow::Result<()> {
    let output = Command::new("ip").args(line.split(' ')).output().context("run ip (iproute2)")?;
    ensure!(output.status.success(), "ip {line}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
