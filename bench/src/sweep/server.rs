//! A server under measurement: its addresses, and its counters of CPU time, log entries and syncs.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use http::Method;
use quorate_harness::admin;
use quorate_harness::cluster::Cluster;
use quorate_harness::process::Process;
use quorate_harness::workload::Protocol;
use serde_json::Value;

use crate::valkey;

/// A cluster of Quorate, or a Valkey. Clients use the first node.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) resp: SocketAddr,
    /// The HTTP address of each node. Valkey has none.
    pub(super) http: Vec<SocketAddr>,
    pub(super) pids: Vec<u32>,
    /// The parent of the directories that replace `{dir}`.
    pub(super) dir: PathBuf,
}

impl Server {
    pub(super) fn of_cluster(cluster: &mut Cluster, groups: u32) -> anyhow::Result<Self> {
        Ok(Self {
            name: format!("quorate --groups {groups}"),
            resp: cluster.endpoints_for(Protocol::Resp).first().context("no node is running")?.1,
            http: cluster.endpoints().into_iter().map(|(_, address)| address).collect(),
            pids: cluster.ids().into_iter().map(|id| cluster.pid(id)).collect::<anyhow::Result<_>>()?,
            dir: cluster.dir().to_owned(),
        })
    }

    /// Starts a Valkey that syncs each write. It runs until the process is dropped.
    pub(super) async fn start_valkey(program: &Path, dir: &Path) -> anyhow::Result<(Self, Process)> {
        // Rewrites of the append-only file are off, because the CPU time of a child would not be counted.
        let settings = "save \"\"\nappendonly yes\nappendfsync always\nauto-aof-rewrite-percentage 0\n";
        let (resp, process) = valkey::start(program, dir, settings).await?;

        let pids = vec![process.id()];
        Ok((Self { name: "valkey".to_owned(), resp, http: Vec::new(), pids, dir: dir.to_owned() }, process))
    }

    pub(super) fn first_http(&self) -> anyhow::Result<SocketAddr> {
        self.http.first().copied().context("the server has no HTTP API")
    }

    /// Reads the CPU time of each thread. The total of a process would only have a resolution of 10 ms.
    pub(super) fn cpu_times(&self) -> anyhow::Result<CpuTimes> {
        let mut times = BTreeMap::new();
        for pid in &self.pids {
            for thread in
                fs::read_dir(format!("/proc/{pid}/task")).with_context(|| format!("process {pid}"))?
            {
                // A thread may exit while the directory is being read.
                let path = thread?.path();
                let Ok(statistics) = fs::read_to_string(path.join("schedstat")) else { continue };
                let ns = statistics.split(' ').next().unwrap_or_default().parse()?;
                times.insert(path, Duration::from_nanos(ns));
            }
        }
        anyhow::ensure!(!times.is_empty(), "this kernel has no /proc/PID/task/TID/schedstat");
        Ok(CpuTimes(times))
    }

    /// Reads the counters of the log from the nodes' metrics. They are zero for Valkey.
    pub(super) async fn log_counters(&self) -> anyhow::Result<LogCounters> {
        let mut scrapes = String::new();
        for &node in &self.http {
            let response = admin::call(node, Method::GET, "/metrics", Value::Null).await?;
            scrapes.push_str(std::str::from_utf8(&response.body)?);
        }
        Ok(LogCounters::of(&scrapes))
    }
}

/// The CPU time that each thread of a server has used.
#[derive(Debug)]
pub(super) struct CpuTimes(BTreeMap<PathBuf, Duration>);

impl CpuTimes {
    /// Returns the total time since `earlier`. It lacks the threads that have exited, but a pool ends only
    /// those that have been idle for seconds.
    pub(super) fn since(&self, earlier: &Self) -> Duration {
        let before = |thread: &PathBuf| earlier.0.get(thread).copied().unwrap_or_default();
        self.0.iter().map(|(thread, time)| time.saturating_sub(before(thread))).sum()
    }
}

/// The work of a cluster's log since its start.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct LogCounters {
    /// The entries of all groups. Each counts once, however many replicas have it.
    pub(super) entries: f64,
    /// The syncs of all nodes.
    pub(super) syncs: f64,
}

impl LogCounters {
    /// Parses the concatenated metrics of all nodes.
    pub(super) fn of(scrapes: &str) -> Self {
        let mut applied = BTreeMap::new();
        let mut syncs = 0.0;
        for (series, value) in scrapes.lines().filter_map(|line| line.rsplit_once(' ')) {
            let Ok(value) = value.parse::<f64>() else { continue };
            if series.starts_with("quorate_group_applied_index{") {
                let highest = applied.entry(series).or_insert(value);
                *highest = value.max(*highest);
            } else if series == "quorate_log_syncs_total" {
                syncs += value;
            }
        }
        Self { entries: applied.values().sum(), syncs }
    }
}
