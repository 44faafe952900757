//! Shared test helpers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use hyper::Method;
use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};
use quorate_harness::client::Client;
use quorate_harness::cluster::{self, Cluster, NetworkMode, Options};
use quorate_harness::process::{RunOutput, run};
use quorate_harness::workload::{Mix, Protocol, Workload};
use quorate_harness::{admin, binary, netns, wait};
use quorate_primitives::slot::slot_of;
use quorate_test_resp::{Connection, Value};

/// Maximum time until writes resume after a node dies: an election, on a machine shared with all clients.
pub(crate) const FAILOVER_MAX: Duration = Duration::from_secs(10);
/// Maximum time until every group is fully replicated again.
pub(crate) const HEALED_WITHIN: Duration = Duration::from_secs(60);

/// A request timeout that only a failing test reaches, even on a slow machine.
pub(crate) const GENEROUS_TIMEOUT: Duration = Duration::from_secs(30);

/// The options of a test in which no request may fail. Its clients should wait for [`GENEROUS_TIMEOUT`] too.
pub(crate) fn without_timeouts(options: Options) -> Options {
    Options { request_timeout: Some(GENEROUS_TIMEOUT), ..options }
}

/// Runs a test on a cluster whose data is in memory, if there is enough free space.
pub(crate) async fn with_cluster(
    nodes: u64,
    options: Options,
    test: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    cluster::with_cluster(nodes, Options { keep: Some(quorate_test_dir::root()), ..options }, test).await
}

/// Sets a key and returns its version. Fails unless the write is acknowledged.
pub(crate) async fn set(node: SocketAddr, key: &str, value: &str) -> anyhow::Result<u64> {
    let result = Client::with_timeout(GENEROUS_TIMEOUT).execute(node, key, &set_input(value)).await;
    ensure!(result.outcome == Outcome::Ok, "set {key} at {node}: {:?} {}", result.outcome, result.error);
    result.output.and_then(|output| output.version()).context("an acknowledged write without version")
}

/// Like `set`, but retries until the write is acknowledged. Each attempt is a separate write of the same
/// value.
pub(crate) async fn set_eventually(node: SocketAddr, key: &str, value: &str) -> anyhow::Result<u64> {
    wait::until("a write is acknowledged", FAILOVER_MAX, async || set(node, key, value).await.ok()).await
}

/// Waits until every data group has acknowledged a write through `node`. A count of all writes would hide a
/// group that is stuck.
pub(crate) async fn every_group_takes_writes(node: SocketAddr) -> anyhow::Result<()> {
    let writes = admin::cluster(node).await?.slots.into_iter().map(async |range| {
        let mut keys = (0..u32::MAX).map(|number| format!("probe-{number}"));
        let key = keys.find(|key| (range.first..=range.last).contains(&slot_of(key.as_bytes())));
        let written = set_eventually(node, &key.context("no key has these slots")?, "probe").await;
        written.with_context(|| format!("group {}", range.group))
    });
    try_join_all(writes).await.map(drop)
}

/// Reads a key. Fails if the read does.
pub(crate) async fn get(
    node: SocketAddr,
    key: &str,
    consistency: Consistency,
) -> anyhow::Result<Option<Seen>> {
    let result = Client::with_timeout(GENEROUS_TIMEOUT).execute(node, key, &Input::Get(consistency)).await;
    match result.output {
        Some(Output::Read(seen)) => Ok(seen),
        other => anyhow::bail!("get {key} at {node}: {other:?} {}", result.error),
    }
}

/// Builds a set operation without a TTL.
pub(crate) fn set_input(value: &str) -> Input {
    Input::Set { value: value.to_owned(), ttl_ms: None }
}

/// Operations per second: enough to keep many in flight, while leaving CPU for concurrent tests.
const RATE: f64 = 500.0;

/// A workload of sets, reads and deletes.
pub(crate) fn registers() -> Workload {
    Workload { rate: Some(RATE), ..Workload::default() }
}

/// A workload that mixes all operation types.
pub(crate) fn mixed_workload() -> Workload {
    Workload { mix: Mix::all(), ..registers() }
}

/// Runs `quorate` against one endpoint. Returns the exit code and stdout.
pub(crate) async fn quorate(endpoint: SocketAddr, arguments: &[&str]) -> anyhow::Result<(i32, String)> {
    let endpoint = format!("http://{endpoint}");
    let arguments = [arguments, &["--endpoint", &endpoint, "--timeout", "2s"]].concat();
    let RunOutput { code, stdout, .. } = run(binary::quorate()?, &arguments).await?;
    Ok((code, stdout))
}

/// Follows the runbook after all other nodes are lost. Returns the plan once the survivors are ready.
pub(crate) async fn recover(cluster: &mut Cluster, survivors: &[u64]) -> anyhow::Result<String> {
    cluster.kill_all()?;
    let lost: Vec<String> =
        cluster.ids().iter().filter(|id| !survivors.contains(id)).map(u64::to_string).collect();
    let lost = lost.join(",");
    let repair = async |node: u64, arguments: &[&str]| {
        let dir = cluster.data_dir(node).display().to_string();
        let RunOutput { code, stdout, stderr } =
            run(binary::quorate()?, &[&["repair", "--data-dir", &dir], arguments].concat()).await?;
        ensure!(code == 0, "{code}: {stdout}{stderr}");
        Ok(stdout)
    };
    let reports: Vec<String> =
        survivors.iter().map(|node| format!("{}/{node}.json", cluster.dir().display())).collect();
    let mut arguments = vec!["--yes", "--lost-nodes", &lost, "--recover"];
    for (&node, report) in survivors.iter().zip(&reports) {
        repair(node, &["--report", report]).await?;
        arguments.push(report);
    }
    let mut plan = String::new();
    for &node in survivors {
        plan = repair(node, &arguments).await?;
    }
    for &node in survivors {
        cluster.start(node)?;
    }
    cluster.ready().await.map(|()| plan)
}

/// Returns the address of a node's standalone RESP port.
pub(crate) fn resp_address(cluster: &Cluster, id: u64) -> anyhow::Result<SocketAddr> {
    let mut nodes = cluster.all_endpoints_for(Protocol::Resp).into_iter();
    nodes
        .find(|(node, _)| *node == id)
        .map(|(_, address)| address)
        .with_context(|| format!("there is no node {id}"))
}

/// Sends commands over a new connection, and returns the last reply. Arguments are separated by spaces.
pub(crate) async fn redis(node: SocketAddr, commands: &[&str]) -> anyhow::Result<Value> {
    let mut connection = Connection::connect(node).await?;
    let mut reply = Value::Null;
    for command in commands {
        reply = connection.request(&command.split(' ').collect::<Vec<_>>()).await?;
    }
    Ok(reply)
}

/// Returns whether a node's readiness check passes.
pub(crate) async fn is_ready(node: SocketAddr) -> anyhow::Result<bool> {
    Ok(admin::call(node, Method::GET, "/readyz", serde_json::Value::Null).await?.status.is_success())
}

/// Runs a test with three groups, and with each node in its own network namespace.
pub(crate) async fn with_network(
    nodes: u64,
    options: Options,
    test: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    netns::available()?;
    let network = NetworkMode::Namespaces { seed: rand::random() };
    with_cluster(nodes, Options { groups: Some(3), network, runs_alone: true, ..options }, test).await
}
