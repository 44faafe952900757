//! Node address changes: new ports or, for nodes with host names, a new IP address behind the same name.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, ensure};

use super::Cluster;
use super::launch::bind_mount_wrapper;
use crate::ports;

impl Cluster {
    /// Assigns new addresses to a stopped node.
    ///
    /// # Errors
    /// The node is unknown or still running, no port is free, or the hosts file cannot be written.
    pub fn relocate(&mut self, id: u64) -> anyhow::Result<()> {
        let named = self.options.names;
        let node = self.node_mut(id)?;
        ensure!(node.process.is_none(), "node {id} is still running");
        for addr in [&mut node.http, &mut node.peer].into_iter().chain(&mut node.resp) {
            match addr.ip() {
                // The other nodes have stored this node's host name and port, so only the IP address may
                // change.
                IpAddr::V4(ip) if named => addr.set_ip(Ipv4Addr::from_bits(ip.to_bits() + 1).into()),
                _ => *addr = ports::free()?,
            }
        }
        if named { self.write_hosts() } else { Ok(()) }
    }

    /// The address that a node advertises for its listener at `addr`.
    pub(super) fn advertised(&self, id: u64, addr: SocketAddr) -> String {
        if self.options.names { format!("{}:{}", name(id), addr.port()) } else { addr.to_string() }
    }

    /// The wrapper command that gives a node the cluster's hosts file.
    pub(super) fn hosts_wrapper(&self) -> Vec<String> {
        if !self.options.names {
            return Vec::new();
        }
        bind_mount_wrapper(&self.hosts(), "/etc/hosts")
    }

    /// Rewrites the hosts file in place, so that running nodes see the change.
    pub(super) fn write_hosts(&self) -> anyhow::Result<()> {
        let mut hosts = String::new();
        for (&id, node) in &self.nodes {
            writeln!(hosts, "{} {}", node.peer.ip(), name(id))?;
        }
        std::fs::write(self.hosts(), hosts).context("write the hosts file")
    }

    fn hosts(&self) -> PathBuf {
        self.dir().join("hosts")
    }
}

fn name(id: u64) -> String {
    format!("node-{id}.test")
}
