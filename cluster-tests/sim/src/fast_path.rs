//! Executes simulated operations through the Redis protocol's own paths: in-place reads, unconditional `SET`s, and the
//! reads of scripts and transactions.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_checker::hash_field;
use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};
use quorate_cluster::ClusterNode;
use quorate_common::trace::Protocol;
use quorate_state::command::{Command, Get, Reply, SimpleSet};
use quorate_state::map::{KeyRef, ValuePart};
use tokio::time::Instant;

use crate::client::ApiPath;
use crate::near_cache::NodeNearCache;
use crate::request::{OperationResult, classify_read, classify_write, execute, is_read, key, read};

type Operations = [(String, Input)];

/// Executes operations at one node through the requested API, falling back to the general API if it does not
/// support them.
pub(crate) async fn execute_via(
    node: &ClusterNode,
    operations: Vec<(String, Input)>,
    timeout: Duration,
    (api, near): (ApiPath, NodeNearCache),
) -> Vec<OperationResult> {
    let fast_results = match api {
        ApiPath::Script => read_as_script(node, &operations, timeout).await,
        _ if operations.iter().any(|(name, _)| hash_field::split(name).is_some()) => None,
        ApiPath::Full => None,
        ApiPath::Transaction => read_in_transaction(node, &operations, timeout).await,
        ApiPath::Resp => execute_fast_path(node, &operations, timeout).await,
        ApiPath::NearCache => near.execute(node, &operations, timeout).await,
    };
    match fast_results {
        Some(results) => results,
        None => execute(node.clone(), operations, timeout).await,
    }
}

/// Executes operations through the fast paths. Returns `None` if they do not cover all of them.
async fn execute_fast_path(
    node: &ClusterNode,
    operations: &Operations,
    timeout: Duration,
) -> Option<Vec<OperationResult>> {
    let reads = operations.iter().all(|(_, input)| is_read(input));
    if reads { get(node, operations).await } else { set(node, operations, timeout).await }
}

/// Reads, all of one consistency.
async fn get(node: &ClusterNode, operations: &Operations) -> Option<Vec<OperationResult>> {
    let (name, input) = operations.first()?;
    let reads = node.confirm_reads(keys(operations), read(name, input).consistency).await?;
    let mut seen = Vec::new();
    node.read_in_place(&reads, Protocol::Resp, |value| {
        let value = value.map(|value| String::from_utf8_lossy(value).into_owned());
        seen.push(done(Output::Read(value.map(|value| Seen { value, version: None }))));
        true
    });
    (seen.len() == operations.len()).then_some(seen)
}

/// Reads the local replica and validates the result. Returns `None` if a key has changed.
async fn read_as_script(
    node: &ClusterNode,
    operations: &Operations,
    timeout: Duration,
) -> Option<Vec<OperationResult>> {
    let [(name, Input::Get(Consistency::Linearizable))] = operations else { return None };
    let deadline = Instant::now() + timeout;
    let found = node.read(read(name, &Input::Get(Consistency::Local)), deadline).await.ok()?;
    node.are_unchanged(&[(key(name), found.unchanged())], deadline).await.ok()?.then_some(())?;
    Some(vec![OperationResult { time_ms: None, age_ms: None, ..classify_read(name, Ok(found)) }])
}

/// Reads through the log.
async fn read_in_transaction(
    node: &ClusterNode,
    operations: &Operations,
    timeout: Duration,
) -> Option<Vec<OperationResult>> {
    let [(name, Input::Get(Consistency::Linearizable))] = operations else { return None };
    let get = Command::Get(Get { key: key(name), part: ValuePart::Full });
    let Reply::Found(found) = node.write(get, Instant::now() + timeout).await.ok()?.reply else {
        return None;
    };
    let seen = found.map(|entry| Seen {
        value: String::from_utf8_lossy(&entry.value).into_owned(),
        version: Some(entry.version),
    });
    Some(vec![done(Output::Read(seen))])
}

/// Sets values that never expire.
async fn set(node: &ClusterNode, operations: &Operations, timeout: Duration) -> Option<Vec<OperationResult>> {
    let value = |(_, input): &(String, Input)| match input {
        Input::Set { value, ttl_ms: None } => Some(Bytes::copy_from_slice(value.as_bytes())),
        _ => None,
    };
    let values: Vec<Bytes> = operations.iter().map(value).collect::<Option<_>>()?;
    let sets: Vec<_> = keys(operations).zip(&values).map(|(key, value)| SimpleSet { key, value }).collect();
    let written = node.write_many(&sets, Instant::now() + timeout).await;
    Some(operations.iter().zip(written).map(|((_, input), written)| classify_write(input, written)).collect())
}

fn keys(operations: &Operations) -> impl Iterator<Item = KeyRef<'_>> + Clone {
    operations.iter().map(|(name, _)| {
        KeyRef::new(DEFAULT_NAMESPACE, name.as_bytes()).expect("keys of a simulation are short")
    })
}

fn done(output: Output) -> OperationResult {
    OperationResult { outcome: Outcome::Ok, output: Some(output), ..OperationResult::failed(String::new()) }
}
