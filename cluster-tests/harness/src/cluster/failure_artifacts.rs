//! Failure artifacts: prints the logs and keeps the data of a cluster whose test failed.

use std::io::Write;

use super::Cluster;
use crate::process::tail;

impl Cluster {
    /// Prints the tail of every log and keeps the directory, including the contents of fault-injecting disks.
    pub(super) fn save_failure_artifacts(&mut self) {
        let Some(dir) = self.dir.take() else { return };
        let dir = dir.keep();
        let mut err = std::io::stderr().lock();
        for (id, node) in &mut self.nodes {
            node.process = None;
            if let Some(disk) = node.disk.take()
                && let Err(error) = disk.export(&dir.join(format!("node-{id}")))
            {
                let _ = writeln!(err, "=== failed to export the disk of node {id}: {error}");
            }
            let log = dir.join(format!("node-{id}.log"));
            // Nothing can be done about a broken stderr.
            let _ = writeln!(err, "=== end of {}\n{}", log.display(), tail(&log));
        }
        let _ = writeln!(err, "=== logs, data and history are kept in {}", dir.display());
    }
}
