//! Writes with an `Idempotency-Key`: any number of copies take effect at most once, and get the same stored
//! result (`docs/design/retries.md#idempotent-writes`).

mod batches;
mod budget;
mod eviction;
mod flushes;
mod keys;
mod limits;
mod locks;
mod reference;
mod refused_operations;
mod reserve;
mod surplus;
mod transactions;
mod validity;

use serde_json::{Value, json};

use crate::support::{Client, HttpResponse};

const INCREMENT: &str = r#"{"op":"incr","init":0}"#;
const CLUSTER_TIME: &str = "x-quorate-cluster-time-ms";
/// A validity in ms that is short enough for a record to use the free memory beyond the budget.
const SHORT_VALIDITY_MS: u64 = 14_000;

/// A request with an idempotency key, of which a test sends several copies.
#[derive(Debug, Clone)]
struct Keyed {
    method: &'static str,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: String,
}

impl Keyed {
    /// Creates a request whose idempotency key is `name`.
    fn new(name: &str, method: &'static str, path: &str, body: impl ToString) -> Self {
        let headers = vec![("Idempotency-Key", name.to_owned())];
        Self { method, path: path.to_owned(), headers, body: body.to_string() }
    }

    fn increment(name: &str, key: &str) -> Self {
        Self::new(name, "PATCH", &format!("/v1/kv/$ns/{key}"), INCREMENT)
    }

    fn batch(name: &str, operations: &Value) -> Self {
        Self::new(name, "POST", "/v1/batch", json!({ "operations": operations }))
    }

    fn token(self, token: &str) -> Self {
        self.header("Authorization", format!("Bearer {token}"))
    }

    fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    fn valid_until(self, time_ms: impl ToString) -> Self {
        self.header("X-Quorate-Valid-Until-Ms", time_ms)
    }

    async fn send(&self, client: &Client) -> HttpResponse {
        let headers: Vec<_> = self.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        client.send(self.method, &self.path, &headers, self.body.clone()).await
    }

    /// Sends a copy whose response must say that it is stored.
    async fn stored(&self, client: &Client) -> HttpResponse {
        let response = self.send(client).await;
        assert!(is_stored(&response), "{self:?} got {response:?}");
        response
    }

    /// Sends a copy whose response must say that it is not stored.
    async fn unstored(&self, client: &Client) -> HttpResponse {
        let response = self.send(client).await;
        assert!(!is_stored(&response), "{self:?} got {response:?}");
        response
    }

    /// Sends a copy that must get the stored response `first`.
    async fn assert_replays(&self, client: &Client, first: &HttpResponse) {
        assert_eq!(content(&self.stored(client).await), content(first), "{self:?}");
    }
}

/// Returns whether the server has stored this result in an idempotency record, from which it replays it to
/// later copies of the request.
fn is_stored(response: &HttpResponse) -> bool {
    response.header("x-quorate-stored").parse().unwrap()
}

/// Returns all that the copies of a request have in common. Only the request id of a problem may differ.
fn content(response: &HttpResponse) -> String {
    let body = String::from_utf8_lossy(&response.body).replace(response.header("x-request-id"), "");
    let headers = ["etag", "x-quorate-group", "x-quorate-time-ms"].map(|name| response.headers.get(name));
    format!("{} {headers:?} {body}", response.status)
}

/// Returns one field of each result of a batch or a transaction.
fn each(response: &Value, field: &str) -> Value {
    response["results"].as_array().unwrap().iter().map(|result| result[field].clone()).collect()
}

async fn entry(client: &Client, key: &str) -> Value {
    client.get(&format!("/v1/kv/$ns/{key}")).await.json(200)
}

async fn assert_missing(client: &Client, key: &str) {
    client.get(&format!("/v1/kv/$ns/{key}")).await.problem(404, "miss");
}

async fn cluster_time_ms(client: &Client) -> u64 {
    client.get("/readyz").await.header(CLUSTER_TIME).parse().unwrap()
}

/// Returns the number of operations of a batch that have failed.
fn failures(response: &HttpResponse) -> usize {
    let statuses = each(&response.json(200), "status");
    statuses.as_array().unwrap().iter().filter(|status| status.as_u64() >= Some(300)).count()
}

/// Returns the value of a gauge for each data group, from the response of `/metrics`.
fn gauges(metrics: &HttpResponse, name: &str) -> Vec<u64> {
    let text = std::str::from_utf8(&metrics.body).unwrap();
    let series = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(r#"{group=""#));
    let of_data_groups = series.filter(|rest| !rest.starts_with('0'));
    let values: Vec<u64> =
        of_data_groups.map(|rest| rest.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap() as u64).collect();

    assert!(!values.is_empty(), "{name} is not in\n{text}");
    values
}
