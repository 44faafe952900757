//! Batches with an idempotency key, which are sent over HTTP because the handler orders their operations.
//!
//! A batch reads and appends to a few shared *logs*, and each append adds a unique mark. The checks are:
//! - No read, in any copy, sees the mark of a later append of its own batch.
//! - All stored results of an operation are equal.
//! - An append is applied at most once, and only after the batch's earlier appends to its log. It is applied
//!   if a copy has reported its success, and not if every copy was refused.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Request;
use parking_lot::Mutex;
use quorate_client::PeerClient as _;
use quorate_http::NodeInProcess;
use quorate_primitives::key::Key;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::checks::FinalState;
use super::flush::Retention;
use super::generator;
use crate::client::request::key;

/// The number of logs.
const LOGS: u32 = 3;
/// The most operations of a batch.
const OPERATIONS_MAX: usize = 6;

/// What all copies of a batch have in common.
#[derive(Debug)]
pub(super) struct Batch {
    /// The number of the batch, which is also its idempotency key.
    number: usize,
    operations: Vec<Operation>,
    /// How long the batch is valid, in ms, or `None` if it does not state that.
    pub(super) validity_ms: Option<u64>,
    /// The end of the validity that all copies state, in ms of cluster time.
    valid_until_ms: OnceLock<u64>,
}

/// A read of a log, or an append to it.
#[derive(Debug)]
struct Operation {
    log: String,
    /// The text that the operation appends, or `None` for a read.
    mark: Option<String>,
    results: Mutex<Results>,
}

/// The results that the copies of an operation have got.
#[derive(Debug, Default)]
struct Results {
    received: Vec<Value>,
    /// The number of copies that were sent, and are not known to have changed nothing.
    possible_executions: usize,
}

impl Batch {
    /// Returns a random batch.
    pub(super) fn generate(random: &mut StdRng, number: usize) -> Self {
        let mut operations = Vec::new();
        for position in 0..random.random_range(2..=OPERATIONS_MAX) {
            let log = log_name(random.random_range(0..LOGS));
            let mark = random.random_bool(0.65).then(|| format!("<{number}-{position}>"));
            operations.push(Operation { log, mark, results: Mutex::default() });
        }
        Self {
            number,
            operations,
            validity_ms: generator::validity_ms(random),
            valid_until_ms: OnceLock::new(),
        }
    }

    /// Sends a copy to a node, and records its results.
    pub(super) async fn send(&self, http: &NodeInProcess) {
        let Some(request) = self.request(http).await else { return };
        for operation in &self.operations {
            operation.results.lock().possible_executions += 1;
        }

        // A response without results refuses the whole copy, or leaves its outcome unknown.
        let Some(body) = response_body(http, request).await else { return };
        for (position, operation) in self.operations.iter().enumerate() {
            let result = body.get("results").map_or(&body, |results| &results[position]);
            let mut results = operation.results.lock();
            results.possible_executions -= usize::from(result["outcome"] == "not_applied");
            results.received.push(result.clone());
        }
    }

    /// Returns the request of a copy. Returns `None` if the batch needs the cluster time first, and this node
    /// does not know it.
    async fn request(&self, http: &NodeInProcess) -> Option<Request<Bytes>> {
        let mut request =
            Request::post("/v1/batch").header("Idempotency-Key", format!("batch-{}", self.number));
        if let Some(validity_ms) = self.validity_ms {
            let until_ms = match self.valid_until_ms.get() {
                Some(&until_ms) => until_ms,
                None => cluster_time_ms(http).await? + validity_ms,
            };
            request =
                request.header("X-Quorate-Valid-Until-Ms", *self.valid_until_ms.get_or_init(|| until_ms));
        }

        let operations: Value = self.operations.iter().map(Operation::to_json).collect();
        let body = json!({ "operations": operations }).to_string();
        Some(request.body(body.into()).expect("the requests of a simulation are valid"))
    }

    fn check(&self, retention: Retention, state: &FinalState) -> Result<(), String> {
        for (position, operation) in self.operations.iter().enumerate() {
            let stored = operation.stored();
            if stored.iter().any(|result| *result != stored[0]) {
                return Err(format!("two copies got different stored results for operation {position}"));
            }

            let later = self.operations[position + 1..].iter().filter(|later| later.log == operation.log);
            let later_marks: Vec<&str> = later.filter_map(|later| later.mark.as_deref()).collect();
            match &operation.mark {
                Some(mark) => operation.check_append(mark, &later_marks, retention, state)?,
                None => operation.check_read(&later_marks)?,
            }
        }
        Ok(())
    }
}

impl Operation {
    fn to_json(&self) -> Value {
        match &self.mark {
            Some(mark) => json!({"op": "append", "key": self.log, "value": mark}),
            None => json!({"op": "get", "key": self.log}),
        }
    }

    fn stored(&self) -> Vec<Value> {
        self.results.lock().received.iter().filter(|result| result["stored"] == true).cloned().collect()
    }

    fn check_read(&self, later_marks: &[&str]) -> Result<(), String> {
        let results = self.results.lock();
        for log in results.received.iter().filter_map(|result| result["value"].as_str()) {
            if let Some(mark) = later_marks.iter().find(|&mark| log.contains(mark)) {
                return Err(format!("a read saw {mark}, which its own batch appends later"));
            }
        }
        Ok(())
    }

    fn check_append(
        &self,
        mark: &str,
        later_marks: &[&str],
        retention: Retention,
        state: &FinalState,
    ) -> Result<(), String> {
        let results = self.results.lock();
        let successes = || results.received.iter().filter(|result| result["status"].as_u64() < Some(300));
        if successes().any(|result| result["stored"] != true) {
            return Err(format!("the success of {mark} was not stored"));
        }

        let log = String::from_utf8_lossy(state.value(&key(&self.log)));
        let Some((before, after)) = log.split_once(mark) else {
            // A batch skips an append that a full disk has refused, and continues with the later ones.
            let is_skipped =
                results.received.iter().any(|result| matches!(result["status"].as_u64(), Some(409 | 507)));
            let is_overtaken = !is_skipped && later_marks.iter().any(|later| log.contains(later));
            let is_required = successes().next().is_some() || is_overtaken;
            if is_required && retention == Retention::Kept {
                return Err(format!(
                    "{mark} is missing, although it has succeeded or a later append was applied"
                ));
            }
            return Ok(());
        };

        if after.contains(mark) {
            return Err(format!("{mark} was applied more than once"));
        }
        if results.possible_executions == 0 {
            return Err(format!("{mark} was applied, although every copy was refused"));
        }
        match later_marks.iter().find(|&later| before.contains(later)) {
            Some(later) => Err(format!("{later} was applied before {mark}")),
            None => Ok(()),
        }
    }
}

/// Returns the keys that batches write.
pub(super) fn logs() -> impl Iterator<Item = Key> {
    (0..LOGS).map(|number| key(&log_name(number)))
}

/// Checks all batches. A flush may have deleted the effects of the first `flushed` ones. Returns a
/// description of the first violation.
pub(super) fn check(batches: &[Arc<Batch>], flushed: usize, state: &FinalState) -> Result<(), String> {
    let stored = batches.iter().flat_map(|batch| &batch.operations).flat_map(Operation::stored);
    let has_time_leapt = state.has_time_leapt(stored.filter_map(|result| result["time_ms"].as_u64()));

    for batch in batches.iter().filter(|batch| batch.validity_ms.is_some() || !has_time_leapt) {
        let checked = batch.check(Retention::of(batch.number, flushed), state);
        checked.map_err(|problem| format!("{problem}: {batch:?}"))?;
    }
    Ok(())
}

/// Describes what the batches have covered, for the trace.
pub(super) fn summary(batches: &[Arc<Batch>]) -> String {
    let (mut appends, mut reads, mut replays) = (0, 0, 0);
    for operation in batches.iter().flat_map(|batch| &batch.operations) {
        let stored = operation.stored().len();
        appends += usize::from(stored > 0 && operation.mark.is_some());
        reads += usize::from(stored > 0 && operation.mark.is_none());
        replays += stored.saturating_sub(1);
    }

    format!(
        "{} batches have stored {appends} appends and {reads} reads, with {replays} replays",
        batches.len()
    )
}

fn log_name(number: u32) -> String {
    format!("once-batch-log-{number}")
}

async fn cluster_time_ms(http: &NodeInProcess) -> Option<u64> {
    let response = http.send(Request::get("/readyz").body(Bytes::new()).ok()?).await.ok()?;
    response.headers().get("x-quorate-cluster-time-ms")?.to_str().ok()?.parse().ok()
}

async fn response_body(http: &NodeInProcess, request: Request<Bytes>) -> Option<Value> {
    let body = http.send(request).await.ok()?.into_body().collect().await.ok()?;
    Some(serde_json::from_slice(&body.to_bytes()).expect("the response to a batch is JSON"))
}
