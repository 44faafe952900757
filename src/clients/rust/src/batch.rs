//! Batches: independent operations in one request, which is repeated until each has a final result.
//!
//! All attempts have the same idempotency key, so a repeat does not apply a write twice. The results of the
//! responses are merged for each operation.

use std::sync::Arc;

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::call::Expect;
use crate::operation::{OperationBody, ResultStatus, bodies, check_count};
use crate::routing::Endpoint;
use crate::{
    ApiRequest, Client, ClientError, Consistency, Operation, OperationResult, Outcome, ProblemDetails,
    ProblemType, to_json,
};

#[derive(Serialize)]
pub(crate) struct BatchBody<'a> {
    pub(crate) operations: Vec<OperationBody<'a>>,
}

#[derive(Deserialize)]
struct BatchResponse {
    results: Vec<Box<RawValue>>,
}

/// What the responses so far say about one operation.
struct Progress {
    result: Result<OperationResult, ClientError>,
    /// Whether the operation is a write whose result is final: the cluster returns the same to every
    /// attempt.
    is_settled: bool,
}

impl Progress {
    fn has_expired(&self) -> bool {
        self.result.as_ref().is_err_and(|error| error.problem_type() == Some(ProblemType::RequestExpired))
    }

    fn transient_problem(&self) -> Option<&ProblemDetails> {
        match &self.result {
            Err(ClientError::Rejected(problem)) if !self.is_settled && problem.is_transient() => {
                Some(problem)
            }
            _ => None,
        }
    }

    /// Combines the result of a later response with this one. A settled result stays. If an earlier attempt
    /// may have applied the write, a later error that is not settled cannot rule that out.
    fn merge(self, later: Self) -> Self {
        match (self, later) {
            (earlier, _) if earlier.is_settled => earlier,
            (Self { result: Err(earlier), .. }, later)
                if earlier.outcome() == Outcome::Unknown && !later.is_settled =>
            {
                Self { result: later.result.map_err(ClientError::with_unknown_outcome), is_settled: false }
            }
            (_, later) => later,
        }
    }
}

impl Client {
    /// Executes up to 1,000 independent operations in one request, and returns their results in the same
    /// order. Each write is applied at most once. An operation sees the earlier writes of the batch to its
    /// key.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_client::Operation;
    ///
    /// for result in client.batch([Operation::incr("visits", 1), Operation::get("user:42")]).await? {
    ///     println!("{:?}", result?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Self::put`], but only if no response had any results. Otherwise each operation has its own
    /// error and [outcome](ClientError::outcome).
    pub async fn batch(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<Vec<Result<OperationResult, ClientError>>, ClientError> {
        let operations: Vec<_> = operations.into_iter().collect();
        Ok(self.send_batch(&operations, Consistency::Linearizable).await?.0)
    }

    /// Like [`Self::batch`], with the consistency level of its reads. Also returns the endpoint that has sent
    /// the final response, if there was one.
    pub(crate) async fn send_batch(
        &self,
        operations: &[Operation],
        consistency: Consistency,
    ) -> Result<(Vec<Result<OperationResult, ClientError>>, Option<Arc<Endpoint>>), ClientError> {
        let Some(first) = operations.first() else { return Ok((Vec::new(), None)) };
        let body = to_json(&BatchBody { operations: bodies(operations, &self.namespace)? })?;
        let path = format!("/v1/batch{}", consistency.query());
        let mut request = ApiRequest::new(Method::POST, path).json(&body).routing_key(&first.key);
        request.is_write = operations.iter().any(Operation::is_write);
        let request = request.at_most_once();

        let mut call = self.begin(&request, Expect::Body).await?;
        let mut merged: Vec<Progress> = Vec::new();
        let responder = loop {
            let (received, endpoint) = match call.next_json::<BatchResponse>().await {
                Ok((body, response)) => (body.results, response.endpoint),
                Err(error) if merged.is_empty() => return Err(error),
                Err(_) => break None,
            };
            let latest = match parse(operations, &received, &endpoint) {
                Ok(latest) => latest,
                Err(error) => {
                    call.retry_lost(format!("invalid response: {error}"));
                    continue;
                }
            };

            if latest.iter().any(Progress::has_expired) {
                call.replace_cluster_time();
            }
            merged = if merged.is_empty() {
                latest
            } else {
                merged.into_iter().zip(latest).map(|(old, new)| old.merge(new)).collect()
            };

            let transient = merged.iter().filter_map(Progress::transient_problem);
            let Some(problem) = transient.max_by_key(|problem| problem.retry_after_ms) else {
                break Some(call.responder());
            };
            // The problem concerns one operation, so its outcome must not be taken for that of the whole
            // batch.
            call.retry_refused(ProblemDetails { outcome: None, ..problem.clone() });
        };

        let mut results = Vec::new();
        for (operation, Progress { mut result, is_settled }) in operations.iter().zip(merged) {
            if operation.is_write() && !is_settled && call.is_outcome_unknown() {
                result = result.map_err(ClientError::with_unknown_outcome);
            }
            results.push(result.or_else(|error| operation.accept_miss(error)));
        }
        Ok((results, responder))
    }
}

fn parse(
    operations: &[Operation],
    results: &[Box<RawValue>],
    endpoint: &str,
) -> serde_json::Result<Vec<Progress>> {
    check_count(operations, results)?;

    let mut parsed = Vec::new();
    for (operation, json) in operations.iter().zip(results) {
        let result = operation.parse_result(json, endpoint)?;

        // `stored` means that the cluster has recorded this result under the idempotency key, even if it is
        // an error.
        let is_settled = operation.is_write()
            && (result.is_ok() || serde_json::from_str::<ResultStatus>(json.get())?.stored == Some(true));
        parsed.push(Progress { result, is_settled });
    }
    Ok(parsed)
}
