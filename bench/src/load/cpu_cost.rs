//! Measures how much CPU the servers on this machine use for a load (`--server-pid`), by reading `/proc`.
//! Unlike throughput, this cost does not depend on how many cores the servers share.

use std::fs;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Instant;

use anyhow::Context;
use serde::Serialize;

use super::window::Window;

/// The total resource usage of all server processes.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub(crate) struct Cost {
    /// CPU time, user and system.
    pub(crate) cpu_us: f64,
    /// Context switches of the threads that still live.
    pub(crate) switches: f64,
}

impl Cost {
    /// Spawns a thread that measures the usage of the processes `pids` from the start to the end of
    /// `window`.
    pub(super) fn during(window: Window, pids: Vec<u32>) -> JoinHandle<anyhow::Result<Self>> {
        spawn(move || {
            let at = |moment: Instant| {
                sleep(moment.saturating_duration_since(Instant::now()));
                Self::so_far(&pids)
            };
            let before = at(window.start)?;
            let after = at(window.end)?;
            Ok(Self { cpu_us: after.cpu_us - before.cpu_us, switches: after.switches - before.switches })
        })
    }

    /// Returns the cost per operation, or `None` if there were no operations.
    pub(crate) fn per_operation(self, operations: u64) -> Option<Self> {
        let count = operations as f64;
        (operations > 0).then(|| Self { cpu_us: self.cpu_us / count, switches: self.switches / count })
    }

    fn so_far(pids: &[u32]) -> anyhow::Result<Self> {
        let mut cost = Self::default();
        for pid in pids {
            let stat =
                fs::read_to_string(format!("/proc/{pid}/stat")).with_context(|| format!("process {pid}"))?;
            cost.cpu_us += ticks(&stat) * 1e6 / rustix::param::clock_ticks_per_second() as f64;
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                // A thread may exit while its statistics are being read.
                cost.switches +=
                    switches(&fs::read_to_string(thread?.path().join("status")).unwrap_or_default());
            }
        }
        Ok(cost)
    }
}

/// Returns the sum of `utime` and `stime` from proc_pid_stat(5). The command name before them may contain any
/// characters.
fn ticks(stat: &str) -> f64 {
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum()
}

fn switches(status: &str) -> f64 {
    status.lines().filter_map(|line| line.split_once("ctxt_switches:")?.1.trim().parse::<f64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        // The command name is `a) b`. The user time is 30 ticks, and the system time is 12.
        assert_eq!(ticks("7 (a) b) S 1 7 7 0 -1 4194560 90 0 0 0 30 12 500 600 20"), 42.0);
        assert_eq!(
            switches("Threads:\t9\nvoluntary_ctxt_switches:\t5\nnonvoluntary_ctxt_switches:\t2\n"),
            7.0
        );
    }
}
