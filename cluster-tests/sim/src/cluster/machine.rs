//! A simulated machine: its clocks, its disks, and its process, if any.
//!
//! The process is real code on its own tokio runtime with a paused clock, which jumps from timer to timer as
//! far as [`Machine::tick`] allows. Computation takes no time. A crash drops the runtime. The disks keep
//! their contents or, after a power loss, the synced data and a random part of the rest.
//!
//! *True time* is the simulator's own time, from which the machine's clocks may drift. `simulation::enter`
//! makes the node's code read this machine's clocks and random numbers until its guard is dropped.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use quorate_cluster::ClusterNode;
use quorate_config::Config;
use quorate_http::NodeInProcess;
use quorate_primitives::key::Key;
use quorate_primitives::simulation;
use quorate_primitives::simulation::TestRng;
use quorate_primitives::version::ClusterVersion;
use quorate_snapshots::fault_injection::{FaultySnapshots, FlushFault};
use quorate_state::command::Victim;
use quorate_state::map::SlotSet;
use quorate_wal::Disk;
use quorate_wal::testing::FaultyDisk;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::client::near_cache::NodeNearCache;
use crate::cluster::process::Process;
use crate::cluster::redis_server::Server;
use crate::cluster::replica::{LogId, Replica};
use crate::world::clock::{Clock, SECOND};
use crate::world::net::{NodeNet, SimNetwork};
use crate::world::trace::Trace;

/// How long the log's writer idles before marking its last batch as synced, and between retries on a full
/// disk, in ns.
const IDLE_NS: u64 = SECOND;

/// Maximum number of snapshot store writes before an injected failure.
const WRITES_TILL_FAULT: u32 = 10;

/// The state of a machine's process.
enum ProcessState {
    Off,
    Running(Process),
    /// Paused by SIGSTOP. The machine's clocks keep running.
    Stopped(Process),
}

/// One machine.
pub(crate) struct Machine {
    /// The id of the machine's node.
    pub(crate) number: u64,
    /// The number of processes started on this machine.
    pub(crate) starts: u64,
    /// A number that changes whenever the machine loses power.
    pub(crate) boot_id: u64,
    /// Whether the machine may have lost acknowledged entries when its last process ended: it lost power,
    /// or some replica had not yet recovered from an earlier power loss.
    ended_in_doubt: bool,
    pub(crate) clock: Rc<Clock>,
    /// The disk under the write-ahead log.
    pub(crate) disk: FaultyDisk,
    /// The disk under the snapshot store.
    pub(crate) snapshots: FaultySnapshots,
    /// The minimum and maximum sync latency, in ns.
    pub(crate) sync_ns: (u64, u64),
    pub(crate) config: Config,
    /// Two alternative settings of the heartbeat interval and the two election timeouts, in ms. Each new
    /// process gets one of them at random.
    pub(crate) timings_ms: Option<[[u64; 3]; 2]>,
    /// Whether each new process chooses at random if it holds the cluster version back. The first process
    /// of node 1 does.
    pub(crate) varies_version_max: bool,
    is_disk_full: bool,
    process_state: ProcessState,
    /// When the log's sync in progress completes, in ns of true time.
    synced_ns: Option<u64>,
    /// When the log last completed a sync or its idle work, in ns of true time.
    idle_since_ns: u64,
    random: StdRng,
    network: SimNetwork,
    trace: Trace,
}

impl Machine {
    /// A machine that is off, with empty disks. Its identity file is in `config.data_dir`.
    pub(crate) fn new(
        config: Config,
        clock: Clock,
        random: StdRng,
        network: SimNetwork,
        trace: Trace,
    ) -> Self {
        Self {
            number: config.id,
            starts: 0,
            boot_id: 1,
            ended_in_doubt: false,
            clock: Rc::new(clock),
            disk: FaultyDisk::default(),
            snapshots: FaultySnapshots::default(),
            sync_ns: (0, 0),
            config,
            timings_ms: None,
            varies_version_max: false,
            is_disk_full: false,
            process_state: ProcessState::Off,
            synced_ns: None,
            idle_since_ns: 0,
            random,
            network,
            trace,
        }
    }

    /// Starts the process, unless there is one.
    pub(crate) fn start(&mut self) {
        if !matches!(self.process_state, ProcessState::Off) {
            return;
        }
        self.network.power_on(self.number);
        self.starts += 1;

        if let Some(timings_ms) = self.timings_ms {
            let config = &mut self.config;
            [config.heartbeat, config.election_min, config.election_max] =
                timings_ms[self.random.random_range(0..timings_ms.len())];
            self.trace.event(format!("node {} has a lease of {} ms", self.number, config.election_max));
        }

        if self.varies_version_max {
            let holds = self.starts == 1 && self.number == 1 || self.random.random_bool(0.15);
            let version_max = if holds { ClusterVersion::PREVIOUS } else { ClusterVersion::NEWEST };
            self.config.cluster_version_max = version_max;
            self.trace.event(format!("node {} allows cluster version {version_max}", self.number));
        }

        let _world = simulation::enter(self.clock.clone());
        self.process_state = match Process::start(self) {
            Ok(process) => ProcessState::Running(process),
            Err(error) => {
                self.trace.event(format!("node {} cannot start: {error:#}", self.number));
                ProcessState::Off
            }
        };
        self.synced_ns = None;
    }

    /// Kills the process. With `power_lost`, the whole machine loses power.
    pub(crate) fn crash(&mut self, power_lost: bool) {
        self.ended_in_doubt =
            power_lost || (1..=self.config.groups).any(|group| self.may_have_forgotten(group));
        self.network.crash(self.number, power_lost);
        // Replace the disks first, so that the process cannot write to them while it is dropped.
        let mut rng = TestRng(self.random.random());
        self.disk = if power_lost { self.disk.crash(&mut rng) } else { self.disk.after_kill() };
        self.snapshots = self.snapshots.crashed();
        let _world = simulation::enter(self.clock.clone());
        self.clock.stop();
        self.process_state = ProcessState::Off;
        if power_lost {
            self.clock.power_loss();

            // The log adds its number of failures to the boot id, so a step of one could repeat an earlier
            // sum.
            self.boot_id += 1 << 32;
        }
    }

    /// Whether this machine may have lost acknowledged entries of a group.
    pub(crate) fn may_have_forgotten(&self, group: u32) -> bool {
        self.process().map_or(self.ended_in_doubt, |process| process.log().may_have_lost_entries(group))
    }

    /// Pauses the process, as SIGSTOP does.
    pub(crate) fn pause(&mut self) {
        self.process_state = match std::mem::replace(&mut self.process_state, ProcessState::Off) {
            ProcessState::Running(process) => ProcessState::Stopped(process),
            other => other,
        };
    }

    /// Resumes a paused process, as SIGCONT does.
    pub(crate) fn resume(&mut self) {
        self.process_state = match std::mem::replace(&mut self.process_state, ProcessState::Off) {
            ProcessState::Stopped(process) => ProcessState::Running(process),
            other => other,
        };
    }

    /// Whether there is a process, stopped or not.
    pub(crate) fn is_up(&self) -> bool {
        !matches!(self.process_state, ProcessState::Off)
    }

    /// Whether there is a process and it is not stopped.
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.process_state, ProcessState::Running(_))
    }

    /// The node, once the process has started it; also while it is stopped.
    pub(crate) fn node(&self) -> Option<&ClusterNode> {
        self.process()?.node()
    }

    /// The node's Redis server, if it has one.
    pub(crate) fn redis(&self) -> Option<&Server> {
        self.process()?.redis.as_ref()
    }

    /// Advances by `true_ns` of true time to `now_ns`. Returns the reason if the process exited.
    pub(crate) fn tick(&mut self, now_ns: u64, true_ns: u64) -> Option<String> {
        let until = self.clock.advance(true_ns)?;
        let _world = simulation::enter(self.clock.clone());
        let ProcessState::Running(process) = &mut self.process_state else { return None };
        if self.synced_ns.take_if(|at| *at <= now_ns).is_some() {
            self.trace.add(self.number);
            process.step();
            self.idle_since_ns = now_ns;
        }
        process.run_until(until);
        if self.synced_ns.is_none() && !process.is_idle() {
            self.synced_ns = Some(now_ns + self.random.random_range(self.sync_ns.0..=self.sync_ns.1));
        } else if now_ns >= self.idle_since_ns + IDLE_NS && process.is_idle() {
            process.run_idle_work();
            self.idle_since_ns = now_ns;
        }
        process.exit_reason()
    }

    /// Spawns a task on the node, if there is one.
    pub(crate) fn spawn<F>(&self, work: impl FnOnce(ClusterNode) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let Some(process) = self.process()
            && let Some(node) = process.node()
        {
            process.spawn(work(node.clone()));
        }
    }

    /// The HTTP API of the node, once it has started.
    pub(crate) fn http(&self) -> Option<Arc<NodeInProcess>> {
        let node = self.node()?;
        Some(self.process()?.http.get_or_init(|| Arc::new(NodeInProcess::new(node.clone()))).clone())
    }

    /// The near cache (a cache inside a client's process) of the application next to the node.
    pub(crate) fn near_cache(&self) -> NodeNearCache {
        self.process().map(|process| process.near.clone()).unwrap_or_default()
    }

    /// The node's failing readiness checks, or `None` if it has not started.
    pub(crate) fn failing_checks(&self) -> Option<Vec<String>> {
        let _world = simulation::enter(self.clock.clone());
        let failed = self.process()?.ready()?.checks.into_iter().filter(|check| !check.ok);
        Some(failed.map(|check| format!("{}: {}", check.name, check.detail)).collect())
    }

    /// A replica's current state, without the fields `new_entries`, `slots` and `digest`. `None` if it is
    /// not open here.
    pub(crate) fn probe(&self, group: u32) -> Option<Replica> {
        self.process()?.probe(self, group)
    }

    /// A checksum of a replica's whole state.
    pub(crate) fn digest(&self, group: u32) -> Option<u64> {
        self.process()?.digest(group)
    }

    /// The slots of `keys` that a replica believes its group owns.
    pub(crate) fn slots(&self, group: u32, keys: &[Key]) -> SlotSet {
        self.process().map_or_else(SlotSet::none, |process| process.slots(group, keys))
    }

    /// The ids of the entries in `first..end` that a group's log contains.
    pub(crate) fn log_ids(&self, group: u32, first: u64, end: u64) -> Vec<LogId> {
        self.process().map(|process| process.log_ids(group, first, end)).unwrap_or_default()
    }

    /// The key versions evicted by the entries in `first..end` of a group's log.
    pub(crate) fn evicted(&self, group: u32, first: u64, end: u64) -> Vec<Victim> {
        self.process().map(|process| process.evicted(group, first, end)).unwrap_or_default()
    }

    /// A human-readable process state.
    pub(crate) fn state(&self) -> &'static str {
        match &self.process_state {
            ProcessState::Off => "off",
            ProcessState::Running(process) if process.node().is_none() => "starting",
            ProcessState::Running(_) => "running",
            ProcessState::Stopped(_) => "stopped",
        }
    }

    fn process(&self) -> Option<&Process> {
        match &self.process_state {
            ProcessState::Off => None,
            ProcessState::Running(process) | ProcessState::Stopped(process) => Some(process),
        }
    }

    /// The disk under the log.
    pub(crate) fn log_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    /// This machine's network interface.
    pub(crate) fn net(&self) -> Arc<NodeNet> {
        Arc::new(NodeNet::new(self.network.clone(), self.number))
    }

    /// Returns a function that reports the free space on the log's disk.
    pub(crate) fn free_bytes(&self) -> Arc<dyn Fn() -> io::Result<u64> + Send + Sync> {
        let disk = self.disk.clone();
        Arc::new(move || disk.free_bytes())
    }

    /// Limits the free space for the log and for snapshots to `bytes`. `None` removes the limit.
    pub(crate) fn set_free_space(&mut self, bytes: Option<usize>) {
        self.is_disk_full = bytes.is_some();
        self.disk.set_capacity(bytes.map(|bytes| self.disk.used() + bytes));
        self.snapshots.set_capacity(bytes.map(|bytes| self.snapshots.used() + bytes as u64), true);
    }

    /// Whether the disk is full, or syncs more slowly than `usual_sync_ns`.
    pub(crate) fn has_disk_fault(&self, usual_sync_ns: (u64, u64)) -> bool {
        self.is_disk_full || self.sync_ns != usual_sync_ns
    }

    /// Makes one of the next writes or flushes of the snapshot store fail.
    pub(crate) fn fail_snapshot(&self, random: &mut StdRng) {
        let nth = random.random_range(0..=WRITES_TILL_FAULT);
        let kind = io::ErrorKind::Other;
        match random.random_range(0..3) {
            0 => self.snapshots.fail_write(nth, kind),
            1 => self.snapshots.fail_flush(nth % 2, FlushFault::Before(kind)),
            _ => self.snapshots.fail_flush(nth % 2, FlushFault::After(kind)),
        }
    }
}
