//! Starts, reaps and stops the processes of a demo.
//!
//! No process outlives the demo. [`Children::stop`] shuts them down gracefully, and dropping [`Children`]
//! kills them. The kernel also kills each child when the demo's main thread, which started it, exits
//! (`--die-with-parent`).

use std::fs::OpenOptions;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use quorate_cli_io::error::Failure;
use quorate_primitives::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use super::plan::{DemoPlan, NodePlan};

/// How long the nodes may take to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const STOP_POLL: Duration = Duration::from_millis(20);

/// The exit of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeExit {
    pub(super) id: NodeId,
    pub(super) status: ExitStatus,
}

impl NodeExit {
    pub(super) fn describe(&self) -> String {
        match (self.status.signal(), self.status.code()) {
            (Some(signal), _) => format!("signal {signal}"),
            (None, code) => format!("exit code {}", code.unwrap_or_default()),
        }
    }
}

/// The running node processes of a demo.
#[derive(Debug)]
pub(super) struct Children {
    running: Vec<(NodeId, Child)>,
}

impl Children {
    /// Starts every node of the plan. It must be called on the main thread.
    pub(super) fn start(plan: &DemoPlan) -> Result<Self, Failure> {
        let mut children = Self { running: Vec::new() };
        for node in &plan.nodes {
            children.running.push((node.id, spawn(plan, node)?));
        }
        Ok(children)
    }

    pub(super) fn pids(&self) -> Vec<(NodeId, u32)> {
        self.running.iter().map(|(id, child)| (*id, child.id())).collect()
    }

    pub(super) fn reap(&mut self) -> Vec<NodeExit> {
        let mut deaths = Vec::new();
        self.running.retain_mut(|(id, child)| match child.try_wait() {
            Ok(Some(status)) => {
                deaths.push(NodeExit { id: *id, status });
                false
            }
            Ok(None) | Err(_) => true,
        });
        deaths
    }

    pub(super) async fn stop(&mut self) {
        for (_, child) in &self.running {
            terminate(child);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !self.running.is_empty() && Instant::now() < deadline {
            sleep(STOP_POLL).await;
            self.reap();
        }
        self.kill();
    }

    /// Kills all node processes. Errors are ignored: they mean that a process has already ended.
    pub(super) fn kill(&mut self) {
        for (_, mut child) in self.running.drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Sends SIGTERM. The child has not been reaped yet, so no other process can have its id.
fn terminate(child: &Child) {
    if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, Signal::TERM);
    }
}

fn spawn(plan: &DemoPlan, node: &NodePlan) -> Result<Child, Failure> {
    std::fs::create_dir_all(&node.dir)?;
    let log = OpenOptions::new().create(true).append(true).open(node.log())?;
    let child = Command::new(&plan.program)
        .args(plan.arguments(node))
        .args(["--die-with-parent".to_owned(), std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // The node gets its own process group, so that Ctrl-C at the terminal reaches only the demo. The demo
        // then stops the nodes.
        .process_group(0)
        .spawn()?;
    Ok(child)
}
