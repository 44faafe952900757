//! Executes the operations of simulated clients through the different internal APIs of a node, so that the
//! same history checks cover all of them: the general API, the pipelines of the Redis protocol, the reads
//! of scripts and transactions, and a near cache in the application.

use std::time::Duration;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_checker::hash_field;
use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};
use quorate_cluster::ClusterNode;
use quorate_node::{Acknowledge, Order, RequestContext, WriteOk};
use quorate_state::command::{Command, Get, Reply};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use crate::client::near_cache::NodeNearCache;
use crate::client::request::{classify_read, classify_write, command, execute, key, read};
use crate::client::result::{OperationResult, is_read};

/// Which API a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApiPath {
    /// The general API, which returns versions and times.
    Full,
    /// Pipelines, as the Redis protocol submits them.
    Resp,
    /// A near cache for local reads, and the general API for everything else.
    NearCache,
    /// Linearizable reads as a script makes them: from the local replica, and then validated by the leader.
    Script,
    /// Linearizable reads as commands of a transaction.
    Transaction,
}

impl ApiPath {
    /// The API that a given client always uses.
    pub(crate) fn of(client: u64) -> Self {
        match client % 3 {
            0 => [Self::Full, Self::Script, Self::Transaction][client as usize / 3 % 3],
            1 => Self::Resp,
            _ => Self::NearCache,
        }
    }
}

/// Operations, each with the name of its key or hash field.
type Operations = [(String, Input)];

/// Executes operations at one node through the requested API, falling back to the general API if it does not
/// support them.
pub(crate) async fn execute_via(
    node: &ClusterNode,
    operations: Vec<(String, Input)>,
    timeout: Duration,
    (api, near): (ApiPath, NodeNearCache),
) -> Vec<OperationResult> {
    let results = match api {
        ApiPath::Script => read_as_script(node, &operations, timeout).await,
        // The remaining APIs are not used for hash fields.
        _ if operations.iter().any(|(name, _)| hash_field::split(name).is_some()) => None,
        ApiPath::Full => None,
        ApiPath::Transaction => read_in_transaction(node, &operations, timeout).await,
        ApiPath::Resp => Some(execute_pipeline(node, &operations, timeout).await),
        ApiPath::NearCache => near.execute(node, &operations, timeout).await,
    };
    match results {
        Some(results) => results,
        None => execute(node.clone(), operations, timeout).await,
    }
}

/// Executes operations as a pipeline. They must be all reads or all writes.
async fn execute_pipeline(
    node: &ClusterNode,
    operations: &Operations,
    timeout: Duration,
) -> Vec<OperationResult> {
    let deadline = Instant::now() + timeout;
    if operations.iter().all(|(_, input)| is_read(input)) {
        let reads: Vec<_> = operations.iter().map(|(name, input)| read(name, input)).collect();
        let found = node.read_pipeline(&reads, reads.len(), RequestContext::internal(deadline)).await.results;
        return operations.iter().zip(found).map(|((name, _), found)| classify_read(name, found)).collect();
    }
    let writes: Vec<Command> = operations.iter().map(|(name, input)| command(name, input)).collect();
    let written = write_pipeline(node, &writes, Order::PerGroup, deadline).await;
    operations.iter().zip(written).map(|((_, input), written)| classify_write(input, written)).collect()
}

/// Executes writes as a pipeline, and returns a result for each. If the node stops before the end of the
/// pipeline, the remaining writes are reported as not applied, and the history checks verify that.
pub(crate) async fn write_pipeline(
    node: &ClusterNode,
    writes: &[Command],
    order: Order,
    deadline: Instant,
) -> Vec<Result<WriteOk>> {
    let mut results = node
        .write_pipeline(writes, order, Acknowledge::AfterCommit, RequestContext::internal(deadline))
        .await
        .results;
    results.resize(writes.len(), Err(Error::not_applied(ErrorKind::TooLarge, "the pipeline stopped early")));
    results
}

/// Reads the local replica and lets the leader confirm that the key is unchanged. Returns `None` if it has
/// changed, if a step fails, or unless the operation is a single linearizable read.
async fn read_as_script(
    node: &ClusterNode,
    operations: &Operations,
    timeout: Duration,
) -> Option<Vec<OperationResult>> {
    let [(name, Input::Get(Consistency::Linearizable))] = operations else { return None };
    let deadline = Instant::now() + timeout;
    let found = node
        .read(read(name, &Input::Get(Consistency::Local)), RequestContext::internal(deadline))
        .await
        .ok()?;
    node.are_unchanged(&[(key(name), found.unchanged())], RequestContext::internal(deadline))
        .await
        .ok()?
        .then_some(())?;
    Some(vec![OperationResult { time_ms: None, age_ms: None, ..classify_read(name, Ok(found)) }])
}

/// Reads as a command of a transaction does: through the Raft log. Returns `None` unless the operation is a
/// single linearizable read that succeeds.
async fn read_in_transaction(
    node: &ClusterNode,
    operations: &Operations,
    timeout: Duration,
) -> Option<Vec<OperationResult>> {
    let [(name, Input::Get(Consistency::Linearizable))] = operations else { return None };
    let get = Command::Get(Get { key: key(name), part: ValuePart::Full });
    let Reply::Found(found) =
        node.write(get, RequestContext::internal(Instant::now() + timeout)).await.ok()?.reply
    else {
        return None;
    };
    let seen = found.map(|entry| Seen {
        value: String::from_utf8_lossy(&entry.value).into_owned(),
        version: Some(entry.version),
    });
    Some(vec![done(Output::Read(seen))])
}

fn done(output: Output) -> OperationResult {
    OperationResult { outcome: Outcome::Ok, output: Some(output), ..OperationResult::failed(String::new()) }
}
