//! Reads from the cluster that an import or a restore writes to, or that a mirror copies back to Redis.

use std::collections::BTreeMap;

use bytes::Bytes;
use hyper::Method;
use hyper::header::HeaderName;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::types::{ClusterView, NamespaceView};
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_client::{ApiRequest, Client, ClientError, decode_key, encode};
use quorate_http::limits::SCAN_LIMIT_MAX;
use quorate_state::rdb::load_libraries;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::bulk_writer::call_with_retries;

const NOT_FOUND: u64 = 404;
const TOO_LARGE: u64 = 413;

/// The target cluster of an import.
#[derive(Debug, Clone)]
pub struct ImportTarget {
    /// The client for the cluster.
    pub client: Client,
}

/// A scan over the key names of one namespace.
pub(crate) struct TargetScan {
    target: ImportTarget,
    namespace: String,
    cursor: Option<String>,
    is_finished: bool,
}

impl ImportTarget {
    /// Sends a request that changes nothing. Returns `None` if its namespace does not exist.
    async fn read<T: DeserializeOwned>(&self, request: ApiRequest) -> Result<Option<T>, Failure> {
        let (response, _) = call_with_retries(&self.client, &request.idempotent()).await;
        match response.and_then(|response| response.parse()) {
            Ok(body) => Ok(Some(body)),
            Err(ClientError::Rejected(problem)) if problem.kind() == "unknown-namespace" => Ok(None),
            Err(ClientError::NoResponse { endpoint, detail, .. }) => {
                // The request may be a POST, but it is not a write.
                let error = ClientError::NoResponse { endpoint, detail, is_write: false };
                Err(read_failed(error))
            }
            Err(error) => Err(read_failed(error)),
        }
    }

    /// Returns the cluster's `--value-max`, which the response to an empty import states.
    pub(crate) async fn value_bytes_max(&self, namespace: &str) -> Result<usize, Failure> {
        #[derive(Deserialize)]
        struct Response {
            value_bytes_max: usize,
        }
        // Try the target namespace first, because the token may be limited to it. Fall back to the default
        // namespace, because the target may not exist yet.
        for namespace in [namespace, NAMESPACE_DEFAULT] {
            let path = format!("/v1/import/{}", encode(namespace.as_bytes()));

            // The body is a binary list of keys, which begins with their count.
            let no_keys = vec![0];
            if let Some(Response { value_bytes_max }) =
                self.read(ApiRequest::new(Method::POST, path).bytes(no_keys)).await?
            {
                return Ok(value_bytes_max);
            }
        }
        Err(unexpected("the namespace `default` does not exist"))
    }

    /// Returns the namespaces by name and by database number.
    ///
    /// # Errors
    /// If the cluster stays unavailable, or the caller lacks `admin`.
    pub async fn namespaces(&self) -> Result<BTreeMap<String, NamespaceView>, Failure> {
        #[derive(Default, Deserialize)]
        struct Response {
            namespaces: Vec<NamespaceView>,
        }
        let response: Response =
            self.read(ApiRequest::new(Method::GET, "/v1/namespaces")).await?.unwrap_or_default();
        let mut all = BTreeMap::new();
        for namespace in response.namespaces {
            all.insert(namespace.db.to_string(), namespace.clone());
            all.insert(namespace.name.clone(), namespace);
        }
        Ok(all)
    }

    /// Returns the nodes, the groups and their slots.
    pub(crate) async fn cluster(&self) -> Result<ClusterView, Failure> {
        let view = self.read(ApiRequest::new(Method::GET, "/v1/cluster")).await?;
        view.ok_or_else(|| unexpected("the cluster has no description"))
    }

    /// Returns the code of the function libraries that a namespace uses.
    pub(crate) async fn libraries(&self, namespace: &str) -> Result<Vec<Bytes>, Failure> {
        let namespaces = self.namespaces().await?;
        // A numbered database is not listed until it is used. All of them share the libraries of the first.
        let database = namespaces.get(namespace).map_or(0, |view| view.db);
        self.database_libraries(database).await
    }

    /// Returns the code of the function libraries that a database uses.
    ///
    /// # Errors
    /// If the cluster is unavailable, or refuses `FUNCTION DUMP`.
    pub async fn database_libraries(&self, database: u16) -> Result<Vec<Bytes>, Failure> {
        let commands = json!([["SELECT", database], ["FUNCTION", "DUMP"]]);
        let request = ApiRequest::new(Method::POST, "/v1/redis/pipeline").json(&commands);
        let replies: Vec<Value> = self
            .read(request.header(HeaderName::from_static("upstash-encoding"), "base64"))
            .await?
            .unwrap_or_default();
        if let Some(error) = replies.iter().find_map(|reply| reply["error"].as_str()) {
            let is_refused = ["ERR", "NOPERM", "NOAUTH"].iter().any(|code| error.starts_with(code));
            let exit = if is_refused { Exit::Error } else { Exit::Unavailable };
            return Err(Failure::new(exit, "The function libraries of this cluster cannot be read", error));
        }
        let dump = replies.last().and_then(|reply| BASE64.decode(reply["result"].as_str()?).ok());
        let dump = Bytes::from(dump.ok_or_else(|| unexpected("FUNCTION DUMP returned no payload"))?);
        load_libraries(&dump, usize::MAX, usize::MAX).map_err(|error| unexpected(&error.to_string()))
    }

    /// Starts a scan. A namespace that does not exist has no keys.
    pub(crate) fn scan(&self, namespace: &str) -> TargetScan {
        TargetScan { target: self.clone(), namespace: namespace.to_owned(), cursor: None, is_finished: false }
    }

    /// Reads keys, in the JSON form of the HTTP API. It does not invoke the namespace's
    /// loader. If `values` is false, the entries are returned with empty values.
    pub(crate) async fn entries(
        &self,
        namespace: &str,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Vec<Option<Value>>, Failure> {
        #[derive(Default, Deserialize)]
        struct Response {
            results: Vec<Value>,
        }

        let path = if values { "/v1/batch?load=false" } else { "/v1/batch?values=false" };
        let mut entries = Vec::with_capacity(keys.len());
        while entries.len() < keys.len() {
            let before = entries.len();
            let get = |key: &Bytes| json!({ "op": "get", "ns": namespace, "key_b64": BASE64.encode(key) });
            let body = json!({ "operations": keys[before..].iter().map(get).collect::<Vec<_>>() });
            let response: Option<Response> =
                self.read(ApiRequest::new(Method::POST, path).json(&body)).await?;

            for result in response.unwrap_or_default().results {
                match result["status"].as_u64() {
                    Some(200) => entries.push(Some(result)),
                    Some(NOT_FOUND) => entries.push(None),
                    // The response is full, so the next request starts with this key.
                    Some(TOO_LARGE) => break,
                    _ => {
                        return Err(Failure::unavailable(
                            "A key cannot be read from this cluster",
                            result["detail"].to_string(),
                        ));
                    }
                }
            }

            if entries.len() == before {
                return Err(unexpected("a batch returned no results"));
            }
        }

        Ok(entries)
    }
}

impl TargetScan {
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<Bytes>>, Failure> {
        #[derive(Default, Deserialize)]
        struct Page {
            entries: Vec<Row>,
            cursor: Option<String>,
        }
        #[derive(Deserialize)]
        struct Row {
            key: Option<String>,
            key_b64: Option<String>,
        }
        if self.is_finished {
            return Ok(None);
        }
        let mut path =
            format!("/v1/kv/{}?values=false&limit={SCAN_LIMIT_MAX}", encode(self.namespace.as_bytes()));
        if let Some(cursor) = &self.cursor {
            path += &format!("&cursor={}", encode(cursor.as_bytes()));
        }
        let page: Page = self.target.read(ApiRequest::new(Method::GET, path)).await?.unwrap_or_default();
        self.is_finished = page.cursor.is_none();
        self.cursor = page.cursor;
        let keys: Option<Vec<Bytes>> =
            page.entries.into_iter().map(|row| decode_key(row.key, row.key_b64)).collect();
        keys.map(Some).ok_or_else(|| unexpected("a scan returned an entry without a key"))
    }
}

fn unexpected(detail: &str) -> Failure {
    Failure::error("Unexpected response from the cluster", detail)
}
