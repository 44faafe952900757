//! The HTTP client of the command line: `quorate_client`, with failures that suggest what to type next.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use serde::de::DeserializeOwned;

use crate::error::{About, Exit, Failure, failure_of};
use quorate_client::{ApiRequest, ChangeStream, ChangesOf, Client, ClientError, HttpPeers, ReceivedProblem};
use quorate_util::outcome::Outcome;
use quorate_net::tls::Dialer;

/// The title of a failure when no endpoint took the connection.
pub(crate) const UNREACHED: &str = "No node could be reached";

/// One request, and what it is about.
#[derive(Debug, Clone)]
pub(crate) struct CliRequest {
    request: ApiRequest,
    is_write: bool,
    about: About,
}

impl CliRequest {
    /// Creates a request without a body. `path` is percent-encoded and begins with `/`.
    pub(crate) fn new(method: Method, path: impl Into<String>, about: About) -> Self {
        let is_write = method != Method::GET && method != Method::HEAD;
        Self { request: ApiRequest::new(method, path), is_write, about }
    }

    /// Adds a header.
    pub(crate) fn header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.request = self.request.header(name, value);
        self
    }

    /// Changes only this version of the key.
    pub(crate) fn if_version(mut self, version: u64) -> Self {
        self.request = self.request.if_version(version);
        self
    }

    /// Sets the body, which is written as JSON.
    pub(crate) fn json(mut self, body: &impl fmt::Display) -> Self {
        self.request = self.request.json(body);
        self
    }

    /// Sets a timeout that replaces the client's.
    pub(crate) fn timeout(mut self, timeout: Duration) -> Self {
        self.request = self.request.timeout(timeout);
        self
    }
}

/// A successful answer.
#[derive(Debug)]
pub(crate) struct CliAnswer {
    /// The body as it was received.
    pub(crate) body: Bytes,
}

impl CliAnswer {
    /// Parses the body as JSON.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_slice(&self.body)
            .map_err(|error| Failure::new(Exit::Error, "The answer makes no sense", error.to_string()))
    }

    /// Returns the list in the body. It is the whole body or its field `name`.
    pub(crate) fn rows<T: DeserializeOwned>(&self, name: &str) -> Result<Vec<T>, Failure> {
        let mut body: serde_json::Value = self.read()?;
        let rows = if body.is_array() { body } else { body[name].take() };
        serde_json::from_value(rows)
            .map_err(|error| Failure::new(Exit::Error, "The answer makes no sense", error.to_string()))
    }
}

/// Sends requests to the first endpoint that takes them.
#[derive(Debug)]
pub(crate) struct ApiClient {
    client: Client,
    peers: Arc<HttpPeers>,
    timeout: Duration,
    token: Option<HeaderValue>,
    tls: Option<Dialer>,
}

impl ApiClient {
    /// Creates a client for these endpoints: `http://HOST:PORT`, or `https://HOST:PORT`, which needs `tls`.
    pub(crate) fn new(endpoints: Vec<String>, timeout: Duration, tls: Option<Dialer>) -> Self {
        let peers = Arc::new(HttpPeers::new(tls.as_ref().map(Dialer::config)));
        let client = Client::with(Arc::new(endpoints), peers.clone()).timeout(timeout);
        Self { client, peers, timeout, token: None, tls }
    }

    /// Sets the token: the value of `Authorization`, marked as sensitive.
    pub(crate) fn with_token(self, token: Option<HeaderValue>) -> Self {
        Self { client: self.client.token(token.clone()), token, ..self }
    }

    /// Returns a copy of this client that uses only this endpoint.
    pub(crate) fn elsewhere(&self, endpoint: String) -> Self {
        let (peers, token, tls) = (self.peers.clone(), self.token.clone(), self.tls.clone());
        Self { client: self.at(vec![endpoint]), peers, timeout: self.timeout, token, tls }
    }

    /// Returns the client below this one.
    pub(crate) fn plain(&self) -> Client {
        self.client.clone()
    }

    /// Returns what connects to others over TLS, if any authority is trusted.
    pub(crate) fn tls(&self) -> Option<Dialer> {
        self.tls.clone()
    }

    /// Returns the client below this one, for these endpoints.
    pub(crate) fn at(&self, endpoints: Vec<String>) -> Client {
        Client::with(Arc::new(endpoints), self.peers.clone()).timeout(self.timeout).token(self.token.clone())
    }

    /// Sends a request.
    ///
    /// # Errors
    /// Returns the last endpoint's refusal, or the reason why none could be reached.
    pub(crate) async fn call(&self, request: CliRequest) -> Result<CliAnswer, Failure> {
        let CliRequest { request, is_write, about } = request;
        let answer = self.client.call(&request).await.map_err(|error| failure(error, is_write, &about))?;
        Ok(CliAnswer { body: answer.body })
    }

    /// Follows the changes in a namespace.
    pub(crate) fn changes(&self, namespace: &str, of: ChangesOf) -> ChangeStream {
        self.client.namespace(namespace).changes(of)
    }
}

/// Returns the failure of a command whose request failed so.
pub(crate) fn failure(error: ClientError, is_write: bool, about: &About) -> Failure {
    let detail = error.to_string();
    match error {
        ClientError::Refused(problem) => failure_of(*problem, is_write, about),
        ClientError::Invalid(detail) => Failure::usage("Bad request", detail),
        ClientError::Unanswered { is_write: true, .. } => {
            let (title, outcome) = ("The answer was lost".to_owned(), Some(Outcome::Unknown));
            failure_of(
                ReceivedProblem { status: 504, title, detail, outcome, ..ReceivedProblem::default() },
                true,
                about,
            )
        }
        ClientError::Unanswered { .. } => Failure::new(Exit::Unavailable, "No answer", detail).ask("status"),
        ClientError::Unreached { .. } => {
            let hint = match detail.contains("certificate") {
                true => {
                    "quorate tls show FILE   (what is in a certificate; --ca-file must name who signed the node's)"
                }
                false => "quorate status --endpoint HOST:PORT   (or start a cluster: quorate demo)",
            };
            Failure::new(Exit::Unavailable, UNREACHED, detail).hint(hint)
        }
    }
}

/// The flags of TLS, of every command that speaks to a cluster.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Of every command")]
pub(crate) struct TlsFlags {
    /// Authorities, PEM, that must have signed the certificates of https:// endpoints
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_CA_FILE")]
    ca_file: Option<PathBuf>,
    /// Certificate, PEM, for nodes that ask clients for one
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_CERT_FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_KEY_FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
}

impl TlsFlags {
    /// Returns flags that trust this file of authorities.
    pub(crate) fn trusting(ca_file: PathBuf) -> Self {
        Self { ca_file: Some(ca_file), ..Self::default() }
    }

    /// Returns the TLS dialer for these flags. Returns `None` if no authority is trusted, because then there
    /// is no TLS.
    ///
    /// # Errors
    /// Fails if a file cannot be read or used.
    pub(crate) fn dialer(&self) -> Result<Option<Dialer>, Failure> {
        let Some(ca) = &self.ca_file else { return Ok(None) };
        let own = self.cert_file.as_deref().zip(self.key_file.as_deref());
        let unusable = |error: quorate_net::tls::TlsError| {
            Failure::usage("The files of TLS cannot be used", error.to_string())
                .hint("quorate tls show FILE   (what is in a certificate)")
        };
        Dialer::from_files(ca, own).map(Some).map_err(unusable)
    }
}
