//! Runs workloads against a fault-free cluster, to measure their performance and check their results.

use std::fmt;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_checker::history;

use crate::binary;
use crate::cluster::{Cluster, Options, with_cluster};
use crate::report::summary::Summary;
use crate::report::{HISTORY, Report, Run};
use crate::workload::{Mix, Protocol, Workload};

/// Extra time allowed for bootstrap, the final reads and checking.
const OVERHEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The parameters of a fault-free run.
#[derive(Debug, Clone)]
pub struct WorkloadRun {
    /// The workload mix.
    pub mix: Mix,
    /// The client protocol.
    pub protocol: Protocol,
    /// Duration of the run, in seconds.
    pub seconds: u64,
    /// Number of clients.
    pub clients: u64,
    /// Operations (or batches) per second; `None` means as fast as responses arrive.
    pub rate: Option<f64>,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of data groups.
    pub groups: u32,
    /// Number of keys shared by the register workloads, which read and overwrite single keys.
    pub keys: u64,
    /// The random seed.
    pub seed: u64,
    /// Directory for the history and report. By default they go next to the nodes' logs, which are kept only
    /// on failure.
    pub out: Option<PathBuf>,
}

/// Formats the command that reproduces this run.
impl fmt::Display for WorkloadRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mix, protocol, seconds, clients, rate, nodes, groups, keys, seed, .. } = self;
        write!(
            f,
            "cargo run --release -p cluster-tests -- run --workload {mix} --seconds {seconds} --clients {clients} \
             --nodes {nodes} --groups {groups} --keys {keys} --seed {seed} --protocol {protocol}"
        )?;
        rate.map_or(Ok(()), |rate| write!(f, " --rate {rate}"))
    }
}

impl WorkloadRun {
    /// Runs the workloads, checks the history, and prints a table with one row per workload.
    ///
    /// # Errors
    /// The protocol does not support a workload, the cluster fails, or the history has a violation. In the
    /// last two cases, the error includes the command that reproduces the run.
    pub async fn run(&self, to: &mut impl Write) -> anyhow::Result<()> {
        let unsupported: Vec<String> = self
            .mix
            .kinds()
            .filter(|kind| !self.protocol.supports(*kind))
            .map(|kind| kind.to_string())
            .collect();
        ensure!(
            unsupported.is_empty(),
            "workloads {} are not supported over {}",
            unsupported.join(", "),
            self.protocol
        );
        let limit = Duration::from_secs(self.seconds) + OVERHEAD_TIMEOUT;
        let options = Options { groups: Some(self.groups), timeout: Some(limit), ..Options::default() };
        with_cluster(self.nodes, options, async |cluster| self.run_on(cluster, to).await)
            .await
            .with_context(|| format!("to reproduce: {self}"))
    }

    async fn run_on(&self, cluster: &mut Cluster, to: &mut impl Write) -> anyhow::Result<()> {
        let nodes = cluster.endpoints_for(self.protocol);
        let running = self.workload().start(nodes.clone());
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;

        // The final reads cover the keys that were used, and 0 further ones.
        let history = running.finish(&nodes, 0).await?;
        let dir = self.out.clone().unwrap_or_else(|| cluster.dir().to_owned());
        std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        history::write(&dir.join(HISTORY), &history)?;
        let run = self.run_info()?;
        run.write(&dir)?;
        let checking = tokio::task::spawn_blocking(move || {
            let verdict = run.check(&history);
            let report = Report::of(run, &history, &verdict, &[]);
            (Summary::of(&history, &verdict), verdict, report)
        });
        let (summary, verdict, report) = checking.await?;
        report.write(&dir)?;
        write!(to, "{summary}")?;
        ensure!(verdict.is_ok(), "{verdict}{}", dir.display());
        Ok(())
    }

    fn workload(&self) -> Workload {
        Workload {
            clients: self.clients,
            mix: self.mix.clone(),
            protocol: self.protocol,
            rate: self.rate,
            keys: self.keys,
            seed: self.seed,
            ..Workload::default()
        }
    }

    /// Describes the run for its report. `steady` says that no clock was manipulated and no group was
    /// leaderless for long, so expiry times are also checked against real time.
    fn run_info(&self) -> anyhow::Result<Run> {
        let facts = [
            ("workload", self.mix.to_string()),
            ("protocol", self.protocol.to_string()),
            ("nodes", self.nodes.to_string()),
            ("groups", self.groups.to_string()),
            ("clients", self.clients.to_string()),
            ("rate", self.rate.map_or(String::new(), |rate| rate.to_string())),
            ("quorate", binary::version()?),
        ];
        Ok(Run { steady: true, ..Run::here("run", self.seed, self.to_string(), &facts) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reproduce_command_includes_every_option() {
        let drive = WorkloadRun {
            mix: "ttl=2,lease".parse().unwrap(),
            protocol: Protocol::RespCluster,
            seconds: 30,
            clients: 8,
            rate: Some(250.5),
            nodes: 3,
            groups: 2,
            keys: 24,
            seed: 7,
            out: None,
        };
        let command = drive.to_string();
        let expected = "run --workload ttl=2,lease --seconds 30 --clients 8 --nodes 3 --groups 2 --keys 24 --seed 7 --protocol resp-cluster --rate 250.5";
        assert!(command.ends_with(expected), "{command}");
    }
}
