//! Node storage and power-loss injection for a test cluster.

use std::path::PathBuf;

use anyhow::{Context, ensure};

use super::{Cluster, Storage};
use crate::disk::{FaultDisk, PowerLoss};

impl Cluster {
    /// The faulty disk under a node.
    pub(crate) fn disk(&self, id: u64) -> anyhow::Result<&FaultDisk> {
        self.node(id)?.disk.as_ref().with_context(|| format!("node {id} has no fault-injecting disk"))
    }

    fn disks(&self, ids: &[u64]) -> anyhow::Result<Vec<&FaultDisk>> {
        ids.iter().map(|&id| self.disk(id)).collect()
    }

    /// Kills running nodes simultaneously: all are paused before any gets SIGKILL. With `power`, their
    /// disks lose power at the same moment, and the power is restored before this function returns. Fails
    /// if a node had already exited.
    pub(crate) fn crash(&mut self, ids: &[u64], power: Option<PowerLoss>) -> anyhow::Result<()> {
        for &id in ids {
            let ended = self.process(id)?.try_exited()?;
            ensure!(ended.is_none(), "node {id} exited unexpectedly: {ended:?}");
            self.pause(id)?;
        }
        if power.is_some() {
            for disk in self.disks(ids)? {
                disk.power_off();
            }
        }
        ids.iter().try_for_each(|&id| self.kill(id))?;
        if let Some(how) = power {
            for disk in self.disks(ids)? {
                disk.power_on(how);
            }
            ids.iter().try_for_each(|&id| self.boot(id))?;
        }
        Ok(())
    }

    /// Cuts the power to the disk of a stopped node.
    pub(crate) fn lose_power(&mut self, id: u64, how: PowerLoss) -> anyhow::Result<()> {
        ensure!(self.node(id)?.process.is_none(), "node {id} is still running");
        let disk = self.disk(id)?;
        disk.power_off();
        disk.power_on(how);
        self.boot(id)
    }

    /// Gives a node's machine a new boot id, by which the node detects that it has lost power. With
    /// `Options::boot_ids`, the node sees this file in place of the kernel's boot id.
    fn boot(&self, id: u64) -> anyhow::Result<()> {
        std::fs::write(self.boot_id_file(id), format!("{:032x}", rand::random::<u128>()))
            .context("write a boot id")
    }

    pub(super) fn boot_id_file(&self, id: u64) -> PathBuf {
        self.dir().join(format!("boot-{id}"))
    }

    /// Everything a node has logged so far.
    ///
    /// # Errors
    /// The log file cannot be read, for example because the node has never started.
    pub fn log_text(&self, id: u64) -> anyhow::Result<String> {
        Ok(std::fs::read_to_string(self.log(id))?)
    }

    /// A node's data directory.
    pub fn data_dir(&self, id: u64) -> PathBuf {
        match self.node(id).ok().and_then(|node| node.disk.as_ref()) {
            Some(disk) => disk.dir().join("data"),
            None => self.dir().join(format!("node-{id}")),
        }
    }

    /// Mounts a new node's fault-injecting disk, if the options require one.
    pub(super) fn make_disk(&self, id: u64) -> anyhow::Result<Option<FaultDisk>> {
        let Storage::Faulty { seed } = self.options.storage else { return Ok(None) };
        self.boot(id)?;
        let dir = self.dir().join(format!("disk-{id}"));
        std::fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        Ok(Some(FaultDisk::mount(&dir, seed.wrapping_add(id))?))
    }
}
