//! Undoes each kind of fault that the nemesis, the test under random faults, injects. A node is `reserved`
//! while a fault controls its process, and is released here for other faults.

use std::os::unix::process::ExitStatusExt as _;

use anyhow::ensure;

use super::scheduler::{Injector, Undo};
use crate::disk::PowerLoss;
use crate::process::LAUNCHED;

/// The log fragments of a failing (EIO) or read-only (EROFS) disk.
const DISK_ERRORS: [&str; 2] = ["os error 5)", "os error 30)"];

const SIGTERM: i32 = 15;

impl Injector<'_> {
    /// Undoes a fault and returns human-readable details.
    pub(super) async fn undo(&mut self, undo: Undo) -> anyhow::Result<String> {
        match undo {
            Undo::Start(ids) => ids.iter().try_for_each(|&id| self.start(id))?,
            Undo::Restart(id) => return self.restart(id),
            Undo::Resume(ids) => {
                for id in ids {
                    self.cluster.resume(id)?;
                    self.reserved.remove(&id);
                }
            }
            Undo::HealNetwork(layer) => {
                self.cluster.network()?.update_faults(|weather| weather.remove(layer))
            }
            Undo::Disk(ids) => {
                for disk in ids.iter().filter_map(|&id| self.cluster.disk(id).ok()) {
                    disk.fault(|faults| (faults.sync_extra, faults.capacity) = Default::default());
                }
            }
            Undo::FailedDisk(id) => return self.repair_disk(id),
            Undo::Wall(ids) => {
                let existing = self.cluster.ids();
                ids.iter()
                    .filter(|id| existing.contains(id))
                    .try_for_each(|&id| self.cluster.step_wall(id, 0))?;
            }
            Undo::Replace(id, after) => return self.replace(id, after).await,
            Undo::Nothing => {}
        }

        Ok(String::new())
    }

    fn start(&mut self, id: u64) -> anyhow::Result<()> {
        self.reserved.remove(&id);
        self.cluster.start(id)
    }

    /// Restarts a node that was sent SIGTERM, killing it first if it has not exited yet.
    fn restart(&mut self, id: u64) -> anyhow::Result<String> {
        let ended = self.cluster.try_exited(id)?;
        match ended {
            // A process that got SIGTERM very early had not installed its handler yet.
            Some(status) if status.signal() == Some(SIGTERM) && !self.has_started(id)? => {}
            Some(status) => ensure!(status.success(), "node {id} after SIGTERM: {status}"),
            None => self.cluster.kill(id)?,
        }
        self.start(id)?;
        Ok(if ended.is_some() { "ended cleanly" } else { "had not ended yet: killed" }.to_owned())
    }

    /// Whether the most recently launched process has logged that it is starting.
    fn has_started(&self, id: u64) -> anyhow::Result<bool> {
        let log = self.cluster.log_text(id)?;
        Ok(log.rsplit(LAUNCHED).next().is_some_and(|last| last.contains("starting")))
    }

    /// Clears a disk failure and restarts the node. If the node exited, it must have logged the disk error;
    /// if it still runs, it never hit the error.
    fn repair_disk(&mut self, id: u64) -> anyhow::Result<String> {
        let ended = self.cluster.try_exited(id)?;
        match ended {
            Some(status) => {
                ensure!(!status.success(), "node {id} exited with {status} after its disk failed");
                let log = self.cluster.log_text(id)?;
                ensure!(
                    DISK_ERRORS.iter().any(|error| log.contains(error)),
                    "node {id} did not log its disk failure"
                );
            }
            None => self.cluster.kill(id)?,
        }
        self.cluster.disk(id)?.fault(|faults| (faults.failing, faults.read_only) = Default::default());
        self.cluster.lose_power(id, PowerLoss::Dropped)?;
        self.start(id)?;
        Ok(if ended.is_some() { "stopped on its own" } else { "had not stopped: killed" }.to_owned())
    }
}
