//! The CLI's HTTP client: wraps the client library, and converts its errors to failures with a suggested next
//! step.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use quorate_client::{
    ApiRequest, Client, ClientError, HttpPeers, Outcome, ProblemDetails, TlsPolicy, tls_from_files,
};
use quorate_transport::tls::Dialer;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::{Failure, KeyName, Subject, failure_of};
use crate::tolerant;

/// The title of the failure when no endpoint accepted a connection.
pub const UNREACHABLE: &str = "No node could be reached";

/// An HTTP request and its subject, such as a key, which selects the hint shown on failure.
#[derive(Debug, Clone)]
pub struct CliRequest {
    request: ApiRequest,
    is_write: bool,
    about: Subject,
}

impl CliRequest {
    /// Creates a request without a body. `path` is percent-encoded and begins with `/`.
    pub fn new(method: Method, path: impl Into<String>, about: Subject) -> Self {
        let is_write = method != Method::GET && method != Method::HEAD;
        Self { request: ApiRequest::new(method, path), is_write, about }
    }

    /// Creates a request for one key. `query` is empty or begins with `?`. A write gets an idempotency key,
    /// so it can safely be retried at the next endpoint even if its response was lost.
    pub fn for_key(method: Method, name: KeyName, query: &str) -> Self {
        let is_write = method != Method::GET && method != Method::HEAD;
        let mut request = ApiRequest::for_key(method, &name.ns, name.key.as_bytes(), query);
        if is_write {
            request = request.with_idempotency_key();
        }
        Self { request, is_write, about: Subject::Key(name) }
    }

    /// Creates a `GET` request about the cluster as a whole.
    pub fn get(path: &str) -> Self {
        Self::new(Method::GET, path, Subject::Cluster)
    }

    /// Adds a header.
    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.request = self.request.header(name, value);
        self
    }

    /// Makes the request conditional on the key having this version.
    pub fn if_version(mut self, version: u64) -> Self {
        self.request = self.request.if_version(version);
        self
    }

    /// Sets a JSON body.
    pub fn json(mut self, body: &impl fmt::Display) -> Self {
        self.request = self.request.json(body);
        self
    }

    /// Replaces the client's timeout for this request.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.request = self.request.timeout(timeout);
        self
    }
}

/// A successful response.
#[derive(Debug)]
pub struct CliResponse {
    /// The body of the response.
    pub body: Bytes,
    /// The endpoint that has responded.
    pub endpoint: String,
}

impl CliResponse {
    /// Parses the body as JSON. It [tolerates](tolerant) missing fields and unknown enum values.
    ///
    /// # Errors
    /// Fails with exit code 1 if the body is not the JSON of a `T`.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        // The strict reader comes first, because only it keeps the exact text of a stored JSON value.
        let tolerantly = |_| tolerant::from_value(&serde_json::from_slice(&self.body)?);
        serde_json::from_slice(&self.body).or_else(tolerantly).map_err(Failure::invalid_response)
    }

    /// Checks that the body has the fields for which a command must not assume an empty value. A path such
    /// as `groups.voters` names a field of every element of an array.
    ///
    /// # Errors
    /// Fails with exit code 1 if a field is missing.
    pub fn require(&self, paths: &[&str]) -> Result<(), Failure> {
        let body: Value = self.read()?;
        match paths.iter().find(|path| !has_field(&body, path)) {
            Some(path) => Err(Failure::invalid_response(format!("missing field `{path}`"))),
            None => Ok(()),
        }
    }

    /// Returns the JSON array in the response: either the whole body or its field `name`.
    ///
    /// # Errors
    /// Fails with exit code 1 if the body has no such array of `T`.
    pub fn rows<T: DeserializeOwned>(&self, name: &str) -> Result<Vec<T>, Failure> {
        let mut body: Value = self.read()?;
        let rows = if body.is_array() { body } else { body[name].take() };
        tolerant::from_value(&rows).map_err(Failure::invalid_response)
    }
}

fn has_field(json: &Value, path: &str) -> bool {
    match (json, path.split_once('.')) {
        (Value::Array(elements), _) => elements.iter().all(|element| has_field(element, path)),
        (_, Some((field, rest))) => has_field(&json[field], rest),
        (_, None) => json.get(path).is_some(),
    }
}

/// Sends requests to the first endpoint that accepts them.
#[derive(Debug)]
pub struct ApiClient {
    client: Client,
    endpoints: Vec<String>,
    peers: Arc<HttpPeers>,
    timeout: Duration,
    token: Option<HeaderValue>,
    tls: Option<Dialer>,
}

impl ApiClient {
    /// Creates a client for endpoints in the form that `parse_endpoint` returns. Without `tls`, it verifies
    /// `https` endpoints against the system's CAs.
    pub fn new(endpoints: Vec<String>, timeout: Duration, tls: Option<Dialer>) -> Self {
        let peers = HttpPeers::new(tls.as_ref().map(Dialer::config));
        Self::with_peers(endpoints, timeout, tls, peers)
    }

    /// Like [`Self::new`], with the TLS settings of the command line.
    pub(crate) fn from_flags(
        endpoints: Vec<String>,
        timeout: Duration,
        flags: &TlsFlags,
    ) -> Result<Self, Failure> {
        if flags.ca_file.is_some() || flags.cert_and_key().is_none() {
            return Ok(Self::new(endpoints, timeout, flags.dialer()?));
        }

        // A dialer needs a CA file, but a client certificate also works with the system's CAs.
        let config = tls_from_files(None, flags.cert_and_key()).map_err(unusable_tls_files)?;
        Ok(Self::with_peers(endpoints, timeout, None, HttpPeers::new(Some(config))))
    }

    fn with_peers(endpoints: Vec<String>, timeout: Duration, tls: Option<Dialer>, peers: HttpPeers) -> Self {
        let peers = Arc::new(peers);
        let client = Client::from_parts(endpoints.clone(), peers.clone()).timeout(timeout).fail_fast();
        Self { client, endpoints, peers, timeout, token: None, tls }
    }

    /// Sets the token: the value of `Authorization`, marked as sensitive.
    pub(crate) fn with_token(self, token: Option<HeaderValue>) -> Self {
        Self { client: self.client.token(token.clone()), token, ..self }
    }

    /// Returns a client with the same settings that contacts only this endpoint.
    pub fn for_endpoint(&self, endpoint: String) -> Self {
        let peers = self.peers.clone();
        let token = self.token.clone();
        let tls = self.tls.clone();
        let endpoints = vec![endpoint];
        Self { client: self.inner_at(endpoints.clone()), endpoints, peers, timeout: self.timeout, token, tls }
    }

    /// Returns the underlying client, whose errors are not yet converted to failures.
    pub fn inner(&self) -> Client {
        self.client.clone()
    }

    /// Like [`Self::inner`], but each call is retried until its timeout, so that it survives an election.
    pub fn retrying(&self) -> Client {
        let client = Client::from_parts(self.endpoints.clone(), self.peers.clone());
        client.timeout(self.timeout).token(self.token.clone())
    }

    /// Returns the TLS settings, if there are any.
    pub fn tls(&self) -> Option<Dialer> {
        self.tls.clone()
    }

    /// Like [`Self::inner`], for other endpoints.
    pub fn inner_at(&self, endpoints: Vec<String>) -> Client {
        Client::from_parts(endpoints, self.peers.clone())
            .fail_fast()
            .timeout(self.timeout)
            .token(self.token.clone())
    }

    /// Sends a request.
    ///
    /// # Errors
    /// Returns the last endpoint's refusal, or the reason why none could be reached.
    pub async fn call(&self, request: CliRequest) -> Result<CliResponse, Failure> {
        let CliRequest { request, is_write, about } = request;
        let response = self.client.call(&request).await.map_err(|error| failure(error, is_write, &about))?;
        Ok(CliResponse { body: response.body, endpoint: response.endpoint })
    }
}

/// Converts the error of a request that changes nothing.
pub fn read_failed(error: ClientError) -> Failure {
    failure(error, false, &Subject::Cluster)
}

/// Converts the error of a write, whose outcome may be unknown.
pub fn write_failed(error: ClientError) -> Failure {
    failure(error, true, &Subject::Cluster)
}

fn failure(error: ClientError, is_write: bool, about: &Subject) -> Failure {
    let failure = classify(error, is_write, about);
    // If the server returned a problem type, the endpoint is a Quorate node and needs no such hint. The
    // problem's detail may quote any text, so it could match by accident.
    match endpoint_mistake(&failure.message()).filter(|_| failure.code.is_none()) {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// Recognises a wrong scheme or port by the text of hyper's or rustls's error. It only selects a hint.
fn endpoint_mistake(message: &str) -> Option<&'static str> {
    const HINTS: [(&str, &str); 3] = [
        ("InvalidContentType", "this port does not use TLS: use http:// in --endpoint, without --ca-file"),
        ("this port speaks TLS", "this port uses TLS: use https:// in --endpoint, and pass --ca-file"),
        (
            "invalid HTTP version",
            "this is not the node's HTTP port (7070 by default); it may be a Redis port",
        ),
    ];
    HINTS.into_iter().find(|(symptom, _)| message.contains(symptom)).map(|(_, hint)| hint)
}

fn classify(error: ClientError, is_write: bool, about: &Subject) -> Failure {
    let detail = error.to_string();
    match error {
        ClientError::Rejected(problem) => failure_of(*problem, is_write, about),
        ClientError::Invalid(detail) => Failure::usage("Bad request", detail),
        ClientError::NoResponse { is_write: true, .. } => {
            let title = "The response was lost".to_owned();
            let outcome = Some(Outcome::Unknown);
            let mut problem = ProblemDetails::default();
            (problem.status, problem.title, problem.detail, problem.outcome) = (504, title, detail, outcome);
            failure_of(problem, true, about)
        }
        ClientError::NoResponse { .. } => {
            Failure::unavailable("No response", detail).suggest_command("status")
        }
        ClientError::Unreachable { is_untrusted, .. } => {
            let hint = if is_untrusted {
                "--ca-file must name the CA that signed the node's certificate, and that certificate must be valid for the endpoint's host"
            } else {
                "start a node with `quorate serve`, or pass the HTTP address of a running node with --endpoint"
            };
            Failure::unavailable(UNREACHABLE, detail).hint(hint)
        }
        _ => Failure::unavailable("Request failed", detail),
    }
}

/// The TLS flags of every command that connects to a cluster.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TlsFlags {
    /// CA certificates (PEM) that verify the nodes; makes https mandatory [default: the system's]
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_CA_FILE")]
    ca_file: Option<PathBuf>,
    /// Client certificate (PEM), for nodes that require one
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_CERT_FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_KEY_FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
}

impl TlsFlags {
    /// Returns flags that trust the certificate authority in this file.
    pub fn trusting(ca_file: PathBuf) -> Self {
        Self { ca_file: Some(ca_file), ..Self::default() }
    }

    /// Returns the TLS dialer for these flags, or `None` if no CA file is given.
    ///
    /// # Errors
    /// Fails if a file cannot be read or used.
    pub fn dialer(&self) -> Result<Option<Dialer>, Failure> {
        let Some(ca) = &self.ca_file else { return Ok(None) };
        Dialer::from_files(ca, self.cert_and_key()).map(Some).map_err(unusable_tls_files)
    }

    /// Returns the policy for endpoints. A CA file or a client certificate makes TLS mandatory.
    pub(crate) fn policy(&self) -> TlsPolicy {
        if self.ca_file.is_some() || self.cert_file.is_some() {
            TlsPolicy::Required
        } else {
            TlsPolicy::Optional
        }
    }

    fn cert_and_key(&self) -> Option<(&Path, &Path)> {
        self.cert_file.as_deref().zip(self.key_file.as_deref())
    }
}

/// Returns the failure for certificates or keys that cannot be loaded.
pub fn unusable_tls_files(error: impl ToString) -> Failure {
    Failure::usage("The TLS files cannot be used", error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_scheme_port_and_ca_get_their_own_hints() {
        for (message, remedy) in [
            ("received corrupt message of type InvalidContentType", "http://"),
            ("HTTP status 400: this port speaks TLS: use https://", "https://"),
            ("invalid HTTP version parsed", "HTTP port"),
        ] {
            assert!(endpoint_mistake(message).unwrap().contains(remedy), "{message}");
        }
        assert_eq!(endpoint_mistake("Connection refused"), None);
        for (is_untrusted, remedy) in [(true, "--ca-file"), (false, "quorate serve")] {
            let error =
                ClientError::Unreachable { endpoint: String::new(), detail: String::new(), is_untrusted };
            assert!(format!("{:?}", read_failed(error)).contains(remedy), "{remedy}");
        }
    }
}
