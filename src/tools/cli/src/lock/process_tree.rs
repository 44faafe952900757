//! The processes of a job: the command of `quorate lock` and all its descendants.
//!
//! The process that owns a [`ProcessTree`] is a *subreaper*: it becomes the parent of every orphan below it.
//! No descendant can therefore leave the tree, whatever process group or session it moves to. Ids are used
//! straight after they are read, so that they do not come to mean other processes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

use rustix::process::{
    Pid, RawPid, Signal, WaitOptions, getpid, kill_process, kill_process_group, set_child_subreaper,
    test_kill_process, wait,
};

use super::process_table::{self, Process};
use crate::limits::LOCK_CHECK_INTERVAL;

/// A part of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// All but the *daemons*: the processes that are in another session, and no longer below the command.
    WithoutDaemons,
}

/// The descendants that this process gets from now on.
pub(super) struct ProcessTree {
    /// The processes from before the job, which include any children that this process has inherited
    /// through `exec`. They and their groups get no signals.
    bystanders: Vec<Process>,
    /// The group in which the command starts. It gets the signals even if `/proc` hides its members.
    group: Option<Pid>,
    /// The command's process, until it is reaped.
    command: Option<Pid>,
    status: Option<ExitStatus>,
}

impl ProcessTree {
    pub(super) fn new() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Self { bystanders: process_table::read(), group: None, command: None, status: None })
    }

    /// Starts the command in an existing process group.
    pub(super) fn spawn(&mut self, command: &mut Command, group: Pid) -> io::Result<()> {
        let child = command.process_group(group.as_raw_pid()).spawn()?;
        self.command = Some(Pid::from_child(&child));
        self.group = Some(group);
        Ok(())
    }

    /// Reaps the children that have ended, and returns the command's status if it is among them, or was.
    pub(super) fn command_status(&mut self) -> Option<ExitStatus> {
        self.reap();
        self.status
    }

    pub(super) fn has_processes(&mut self, scope: Scope) -> bool {
        !self.members(scope).is_empty() || self.command.is_some()
    }

    /// Sends a signal once to each process, and resumes it, because a stopped one would not handle it.
    pub(super) fn signal(&mut self, scope: Scope, signal: Signal) {
        let members = self.members(scope);
        self.send(&members, signal);
        self.send(&members, Signal::CONT);
    }

    /// Kills the processes, and returns when all that may be signalled have ended.
    pub(super) fn kill(&mut self, scope: Scope) {
        // These two need no list of processes, which takes a while to read.
        self.send(&[], Signal::KILL);
        if let Some(command) = self.command {
            let _ = kill_process(command, Signal::KILL);
        }

        // A process may start another group before its signal arrives, so repeat until none is left.
        loop {
            let members = self.members(scope);
            self.send(&members, Signal::KILL);

            let mut ids = members.iter().filter_map(|member| Pid::from_raw(member.id));
            if !ids.any(|id| test_kill_process(id).is_ok()) {
                return;
            }
            std::thread::sleep(LOCK_CHECK_INTERVAL);
        }
    }

    /// Signals whole groups where it can, because no member escapes such a signal by forking.
    fn send(&self, members: &[Process], signal: Signal) {
        let mut groups: BTreeSet<RawPid> = self.group.iter().map(|group| group.as_raw_pid()).collect();

        // `kill(2)` takes the groups 0 and 1 for the caller's group and for all processes.
        let shared: BTreeSet<RawPid> =
            self.bystanders.iter().map(|other| other.group).chain([0, 1]).collect();
        for member in members {
            if groups.contains(&member.group) || !shared.contains(&member.group) {
                groups.insert(member.group);
            } else if let Some(id) = Pid::from_raw(member.id) {
                let _ = kill_process(id, signal);
            }
        }

        for group in groups.into_iter().filter_map(Pid::from_raw) {
            let _ = kill_process_group(group, signal);
        }
    }

    /// Lists the processes. A child that has just ended counts too, because the list may have missed a
    /// process that it had started. The result is therefore empty only if the job has really ended.
    fn members(&mut self, scope: Scope) -> Vec<Process> {
        if !self.reap() {
            return Vec::new();
        }

        let table = process_table::read();
        let own_id = getpid().as_raw_pid();
        let Some(own) = table.iter().find(|process| process.id == own_id) else { return Vec::new() };

        let mut children = BTreeMap::<RawPid, Vec<Process>>::new();
        for process in &table {
            children.entry(process.parent).or_default().push(*process);
        }

        let mut members = Vec::new();
        for child in children.remove(&own_id).unwrap_or_default() {
            if self.is_bystander(&child) {
                continue;
            }

            let takes_all = scope == Scope::All || self.command == Pid::from_raw(child.id);
            let mut unvisited = vec![child];
            while let Some(process) = unvisited.pop() {
                unvisited.extend(children.remove(&process.id).unwrap_or_default());
                let counts = !process.is_zombie || process.parent == own_id;
                if counts && (takes_all || process.session == own.session) {
                    members.push(process);
                }
            }
        }
        members
    }

    fn is_bystander(&self, process: &Process) -> bool {
        self.bystanders
            .iter()
            .any(|other| (other.id, other.started_ticks) == (process.id, process.started_ticks))
    }

    /// Reaps the children that have ended. Returns whether any are left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if Some(id) == self.command => {
                    self.command = None;
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }
}
