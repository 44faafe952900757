//! Builds the command line and environment of a node's process.

use std::path::Path;

use anyhow::{Context, ensure};

use super::Cluster;
use super::clocks::{self, Clocks};
use super::memory_limit::MemoryLimit;
use crate::binary;
use crate::process::{Launch, RunOutput, run};

/// A wrapper command that bind-mounts `file` at `path` in a private mount namespace.
pub(super) fn bind_mount_wrapper(file: &Path, path: &str) -> Vec<String> {
    let script = format!("mount --bind \"$0\" {path} && exec \"$@\"");
    ["unshare", "--mount", "--", "sh", "-c", &script, &file.display().to_string()].map(str::to_owned).to_vec()
}

impl Cluster {
    /// Sets how far the boot clock (`CLOCK_BOOTTIME`) of a node's next process is ahead, in seconds.
    pub(crate) fn set_boot_clock(&mut self, id: u64, ahead_s: u32) -> anyhow::Result<()> {
        self.node_mut(id)?.clocks.boot_ahead_s = Some(ahead_s);
        Ok(())
    }

    /// Sets a node's wall clock offset, in seconds. Requires [`super::Options::fake_wall`].
    ///
    /// # Errors
    /// The node is unknown or has no fake clock, or the offset cannot be written.
    pub fn step_wall(&self, id: u64, offset_s: i64) -> anyhow::Result<()> {
        let file = self.node(id)?.clocks.wall.as_ref();
        clocks::step_wall(file.context("the cluster was started without fake wall clocks")?, offset_s)
    }

    pub(super) fn make_clocks(&self, id: u64) -> anyhow::Result<Clocks> {
        if !self.options.fake_wall {
            return Ok(Clocks::default());
        }
        let file = self.dir().join(format!("wall-{id}"));
        clocks::step_wall(&file, 0)?;
        Ok(Clocks { boot_ahead_s: None, wall: Some(file) })
    }

    /// Creates a CA, and a certificate for each node, in the cluster's directory.
    pub(super) async fn issue_certificates(&self) -> anyhow::Result<()> {
        let dir = self.dir().display().to_string();
        let mut arguments = vec![format!("--nodes={}", self.nodes.len()), dir];
        arguments.extend(self.nodes.values().map(|node| format!("--host={}", node.peer.ip())));

        let arguments: Vec<&str> =
            ["tls", "init"].into_iter().chain(arguments.iter().map(String::as_str)).collect();
        let RunOutput { code, stderr, .. } = run(binary::quorate()?, &arguments).await?;
        ensure!(code == 0, "quorate tls init: {stderr}");
        Ok(())
    }

    /// Describes how to start a node. Wrappers are commands that each set up one thing, such as a
    /// namespace, and then execute the rest of the command line.
    pub(super) fn launch(&self, id: u64) -> anyhow::Result<Launch> {
        let node = self.node(id)?;
        let clocks = &node.clocks;
        let mut wrapper = self.network.as_ref().map(|network| network.enter(id)).unwrap_or_default();
        wrapper.extend(clocks.wrapper());
        wrapper.extend(self.hosts_wrapper());

        // A node detects a power loss by a change of its machine's boot id, so each gets an id of its own.
        if self.options.boot_ids {
            wrapper.extend(bind_mount_wrapper(&self.boot_id_file(id), "/proc/sys/kernel/random/boot_id"));
        }
        wrapper.extend(node.limit.iter().flat_map(MemoryLimit::wrapper));
        Ok(Launch {
            wrapper,
            program: binary::quorate()?,
            arguments: self.arguments(id)?,
            environment: clocks.environment(),
            leftovers: clocks.leftover_prefixes(),
        })
    }

    fn arguments(&self, id: u64) -> anyhow::Result<Vec<String>> {
        let node = self.node(id)?;
        let seeds: Vec<String> =
            self.nodes.iter().map(|(&id, node)| self.advertised(id, node.peer)).collect();
        let pairs = [
            ("--id", id.to_string()),
            ("--data-dir", self.data_dir(id).display().to_string()),
            ("--http", node.http.to_string()),
            ("--peer", node.peer.to_string()),
            ("--advertise-peer", self.advertised(id, node.peer)),
            ("--seeds", seeds.join(",")),
            ("--resp", node.resp[0].to_string()),
            ("--resp-cluster", node.resp[1].to_string()),
            ("--shutdown-delay", "0".to_owned()),
        ];

        let mut arguments = vec!["serve".to_owned()];
        arguments.extend(pairs.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));

        if id <= self.bootstrap_nodes {
            arguments.extend(["--bootstrap-expect".to_owned(), self.bootstrap_nodes.to_string()]);
        }
        if self.options.peer_tls {
            let dir = self.dir().display();
            arguments.extend([
                format!("--peer-tls-cert={dir}/node-{id}.pem"),
                format!("--peer-tls-key={dir}/node-{id}.key"),
                format!("--peer-tls-ca={dir}/ca.pem"),
            ]);
        }
        if self.network.is_some() {
            // The addresses are not loopback addresses, but only this test can reach them.
            arguments.push("--allow-insecure=yes".to_owned());
        }

        arguments.extend(self.options.arguments(self.bootstrap_nodes));
        Ok(arguments)
    }
}
