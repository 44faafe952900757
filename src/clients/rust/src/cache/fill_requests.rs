//! The requests that act on fill leases: batches to `/v1/fills`, and for a single lease its key's route.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::BATCH_REQUESTS_MAX;
use crate::call::Expect;
use crate::entry::PutBody;
use crate::many::BATCH_BYTES_MAX;
use crate::operation::KeyFields;
use crate::request::Delivery;
use crate::routing::Endpoint;
use crate::{ApiRequest, Client, ClientError, ProblemDetails, Put, headers, millis, to_json};

/// How long the node may take to respond to a request for leases, in addition to the wait that the request
/// allows.
const FILL_SILENCE_MAX: Duration = Duration::from_secs(2);

/// An operation with a fill token. The cluster rejects it once the lease has ended, so it may be sent to
/// several nodes without an idempotency key.
pub(super) struct FillOperation {
    pub(super) key: String,
    pub(super) token: u64,
    pub(super) action: FillAction,
}

pub(super) enum FillAction {
    Set(Box<Put>),
    Absent { ttl: Duration, tags: Vec<String> },
    Renew(Duration),
    Release,
}

/// The result of a request for one lease in a batch.
#[derive(Default, Deserialize)]
pub(super) struct Acquired {
    /// It is `granted`, `busy`, `fresh` or `absent`, or empty after a failure.
    #[serde(default)]
    pub(super) lease: String,
    /// The fill token, if the lease was granted.
    pub(super) fill: Option<u64>,
}

#[derive(Serialize)]
struct OperationBody<'a> {
    op: &'static str,
    #[serde(flatten)]
    key: KeyFields<'a>,
    fill: u64,
    #[serde(flatten)]
    put: Option<PutBody<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    tags: &'a [String],
}

#[derive(Deserialize)]
struct Results<T> {
    results: Vec<T>,
}

/// Returns the delivery of a request for leases: a single attempt, at a node that has just responded. Half of
/// the timeout leaves time to start again at another node.
pub(super) fn pinned(client: &Client, endpoint: Arc<Endpoint>, wait: Duration) -> Delivery {
    Delivery::Pinned { endpoint, node_timeout: client.timeout / 2, response_timeout: wait + FILL_SILENCE_MAX }
}

/// Requests the leases of several keys without waiting, and returns a result for each key.
pub(super) async fn acquire(
    client: &Client,
    endpoint: Arc<Endpoint>,
    keys: &[String],
    ttl: Duration,
    refresh: Duration,
) -> Vec<Acquired> {
    let (ns, ttl_ms, refresh_ms) = (&*client.namespace, millis(ttl), millis(refresh));
    let operation =
        |key| json!({ "op": "acquire", "ns": ns, "key": key, "ttl_ms": ttl_ms, "refresh_ms": refresh_ms });
    let body = json!({ "operations": keys.iter().map(operation).collect::<Vec<_>>() });

    let mut request = ApiRequest::new(Method::POST, "/v1/fills").json(&body);
    (request.is_write, request.delivery) = (false, pinned(client, endpoint, Duration::ZERO));
    match client.call_json::<Results<Acquired>>(&request).await {
        Ok(Results { results }) if results.len() == keys.len() => results,
        _ => keys.iter().map(|_| Acquired::default()).collect(),
    }
}

/// Executes operations in batches within the size limit, and returns their results in order.
pub(super) async fn send(client: &Client, operations: &[FillOperation]) -> Vec<Result<(), ClientError>> {
    if let [single] = operations {
        return vec![single.send_alone(client).await];
    }

    let bodies = operations.iter().map(|operation| operation.body(&client.namespace));
    let bodies: Vec<_> = match bodies.collect() {
        Ok(bodies) => bodies,
        Err(error) => return vec![Err(error); operations.len()],
    };

    let mut batches = Vec::new();
    let (mut start, mut bytes) = (0, 0);
    for (position, body) in bodies.iter().enumerate() {
        bytes += body.len();
        if bodies.get(position + 1).is_none_or(|next| bytes + next.len() > BATCH_BYTES_MAX) {
            batches.push(send_batch(client, &operations[start..=position], &bodies[start..=position]));
            (start, bytes) = (position + 1, 0);
        }
    }
    stream::iter(batches).buffered(BATCH_REQUESTS_MAX).concat().await
}

async fn send_batch(
    client: &Client,
    operations: &[FillOperation],
    bodies: &[String],
) -> Vec<Result<(), ClientError>> {
    if operations.len() > 1 {
        let body = format!(r#"{{"operations":[{}]}}"#, bodies.join(","));
        let request = ApiRequest::new(Method::POST, "/v1/fills").routing_key(operations[0].key.as_bytes());
        match call_batch(client, &operations[0].prepare(request.json(&body)), operations.len()).await {
            Ok(results) => return results,
            // A final refusal may concern only the batch, such as its size, or its path at a proxy.
            Err(ClientError::Rejected(problem)) if !problem.is_transient() => {}
            Err(error) => return vec![Err(error); operations.len()],
        }
    }

    let requests: Vec<_> = operations.iter().map(|operation| operation.send_alone(client)).collect();
    stream::iter(requests).buffered(BATCH_REQUESTS_MAX).collect().await
}

/// Repeats a batch while an operation has a transient refusal. It fails only if no response had results.
async fn call_batch(
    client: &Client,
    request: &ApiRequest,
    count: usize,
) -> Result<Vec<Result<(), ClientError>>, ClientError> {
    let mut call = client.begin(request, Expect::Body).await?;
    let mut merged: Vec<ProblemDetails> = Vec::new();
    loop {
        // A success has only a status, so it is parsed like a problem.
        let (mut latest, endpoint) = match call.next_json::<Results<ProblemDetails>>().await {
            Ok((Results { results }, response)) => (results, response.endpoint),
            Err(error) if merged.is_empty() => return Err(error),
            Err(_) => break,
        };
        if latest.len() != count {
            call.retry_lost(format!("invalid response: {} results for {count} operations", latest.len()));
            continue;
        }

        // A final result stays, because the repetition of a fill finds that its lease has ended.
        for result in &mut latest {
            result.endpoint.clone_from(&endpoint);
        }
        for (later, earlier) in latest.iter_mut().zip(merged).filter(|(_, earlier)| !earlier.is_transient()) {
            *later = earlier;
        }
        merged = latest;

        let transient = merged.iter().filter(|result| result.is_transient());
        let Some(problem) = transient.max_by_key(|problem| problem.retry_after_ms) else { break };
        call.retry_refused(problem.clone());
    }

    let to_result = |result: ProblemDetails| match result.status {
        200 => Ok(()),
        _ => Err(ClientError::Rejected(Box::new(result))),
    };
    Ok(merged.into_iter().map(to_result).collect())
}

impl FillOperation {
    fn body(&self, namespace: &str) -> Result<String, ClientError> {
        let key = KeyFields::new(namespace, self.key.as_bytes());
        let release =
            OperationBody { op: "release", key, fill: self.token, put: None, ttl_ms: None, tags: &[] };
        to_json(&match &self.action {
            FillAction::Set(put) => OperationBody { op: "set", put: Some(put.fields()), ..release },
            FillAction::Absent { ttl, tags } => {
                OperationBody { op: "absent", ttl_ms: Some(millis(*ttl)), tags, ..release }
            }
            FillAction::Renew(ttl) => OperationBody { op: "renew", ttl_ms: Some(millis(*ttl)), ..release },
            FillAction::Release => release,
        })
    }

    async fn send_alone(&self, client: &Client) -> Result<(), ClientError> {
        let to_key = |method| ApiRequest::for_key(method, &client.namespace, self.key.as_bytes(), "");
        let request = match &self.action {
            FillAction::Set(put) => to_key(Method::PUT).json(&put.body()?),
            FillAction::Absent { ttl, tags } => {
                to_key(Method::PUT).json(&json!({ "absent": true, "ttl_ms": millis(*ttl), "tags": tags }))
            }
            FillAction::Renew(ttl) => {
                to_key(Method::PATCH).json(&json!({ "op": "touch", "ttl_ms": millis(*ttl) }))
            }
            FillAction::Release => to_key(Method::DELETE),
        };

        let request = self.prepare(request.header(headers::FILL, self.token.to_string()));
        client.call(&request).await.map(drop)
    }

    /// Hedges a request that starts with this operation. A renewal or a release must not wait in a queue.
    fn prepare(&self, request: ApiRequest) -> ApiRequest {
        let is_urgent = matches!(self.action, FillAction::Renew(_) | FillAction::Release);
        if is_urgent { request.hedged().unqueued() } else { request.hedged() }
    }
}
