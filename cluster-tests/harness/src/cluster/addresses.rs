//! Nodes that move: to other ports or, where they have names, to another address behind the same name.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, ensure};

use super::Cluster;
use super::launch::seeing_as;
use crate::ports;

impl Cluster {
    /// Gives a node that does not run other addresses.
    pub fn relocate(&mut self, id: u64) -> anyhow::Result<()> {
        let named = self.options.names;
        let member = self.member_mut(id)?;
        ensure!(member.process.is_none(), "node {id} runs");
        for addr in [&mut member.http, &mut member.peer].into_iter().chain(&mut member.resp) {
            match addr.ip() {
                // Ports are known to others as the name is.
                IpAddr::V4(ip) if named => addr.set_ip(Ipv4Addr::from_bits(ip.to_bits() + 1).into()),
                _ => *addr = ports::free()?,
            }
        }
        if named { self.write_names() } else { Ok(()) }
    }

    /// Where others are told to find what listens at `addr` of a node.
    pub(super) fn told(&self, id: u64, addr: SocketAddr) -> String {
        if self.options.names { format!("{}:{}", name(id), addr.port()) } else { addr.to_string() }
    }

    /// What to start a node through, so that it knows the names.
    pub(super) fn through_names(&self) -> Vec<String> {
        if !self.options.names {
            return Vec::new();
        }
        seeing_as(&self.hosts(), "/etc/hosts")
    }

    /// Writes where the names lead now, into the same file: running nodes see it too.
    pub(super) fn write_names(&self) -> anyhow::Result<()> {
        let mut hosts = String::new();
        for (&id, member) in &self.members {
            writeln!(hosts, "{} {}", member.peer.ip(), name(id))?;
        }
        std::fs::write(self.hosts(), hosts).context("write the names of the nodes")
    }

    fn hosts(&self) -> PathBuf {
        self.folder().join("hosts")
    }
}

fn name(id: u64) -> String {
    format!("node-{id}.test")
}
