//! Cleans up after test processes that were killed: removes their network namespaces, and the nodes that
//! still run in them.

use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};

use super::{NAME_PREFIX, shell};

/// Removes the namespaces of processes that are gone, and ends what runs in them.
pub(super) fn leftovers() -> anyhow::Result<()> {
    let list = shell::run("ip", &["netns", "list"], "")?;
    for name in
        list.lines().filter_map(|line| line.split_whitespace().next()).filter(|name| is_orphaned(name))
    {
        let Ok(running) = shell::run("ip", &["netns", "pids", name], "") else { continue };
        for pid in running.lines().filter_map(|line| line.trim().parse().ok()).filter_map(Pid::from_raw) {
            // A failure means that the process has already exited.
            let _ = kill_process(pid, Signal::KILL);
        }
        // A failure means that another process removed it concurrently.
        let _ = shell::run("ip", &["netns", "del", name], "");
    }
    Ok(())
}

/// Whether a namespace is one of ours whose process has ended.
fn is_orphaned(name: &str) -> bool {
    let owner = name.strip_prefix(NAME_PREFIX).and_then(|rest| rest.split('-').next());
    let owner = owner.and_then(|pid| pid.parse::<u32>().ok());
    owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaces_of_dead_processes_are_swept() {
        // The first number of a name is a process id. This one is above Linux's maximum, so no process has
        // it.
        assert!(is_orphaned("quorate-4999999-0-1"));
        assert!(!is_orphaned(&format!("quorate-{}-0-1", std::process::id())));
        assert!(!is_orphaned("other-4999999-0-1"));
        assert!(!is_orphaned("quorate-x-1"));
    }
}
