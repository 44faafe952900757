//! The options with which a client is created.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::HOST_DEFAULT;
use crate::endpoint::redact;

/// The options of a client. Start with [`Self::default`], and assign the fields that differ. The debug output
/// omits the token.
#[derive(Clone)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The nodes or load balancers, in order of preference. `node-1` means port 7070, while `http://node-1`
    /// and `https://node-1` mean ports 80 and 443. A URL may have a path prefix. With `ca_file` or `tls`,
    /// `node-1` means `https`, and `http://` is refused.
    pub endpoints: Vec<String>,
    /// The access token, if the cluster requires authentication.
    pub token: Option<String>,
    /// A PEM file with the CAs that `https` endpoints are verified against. The default is the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// A complete TLS configuration instead of `ca_file`, for example with a client certificate. See
    /// [`tls_from_files`](crate::tls_from_files).
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The time for a call, with all its attempts (HTTP requests). The default is 5 s.
    pub timeout: Duration,
    /// The time for adding or removing a voter. The default is 60 s.
    pub membership_timeout: Duration,
    /// The silence after which a call *hedges*: it sends another attempt without waiting for the earlier
    /// ones to fail. With `None`, it is 300 ms, and 80 ms for a call's first hedge while the recent calls
    /// were quick. A delay that is set here stays fixed. Raise it if the round trip to the cluster is longer
    /// than 100 ms.
    pub hedge_delay: Option<Duration>,
    /// The most connections to one endpoint, which is one address of a node. Further attempts queue. Watches,
    /// waits for locks and keys, renewals, releases and probes neither count nor queue. The default is 64.
    pub max_connections: usize,
    /// Whether to learn the other nodes from the cluster, and to send each call to a replica of its key. By
    /// default, only `endpoints` are used.
    pub discovery: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            endpoints: vec![HOST_DEFAULT.to_owned()],
            token: None,
            ca_file: None,
            tls: None,
            timeout: Duration::from_secs(5),
            membership_timeout: Duration::from_secs(60),
            hedge_delay: None,
            max_connections: 64,
            discovery: false,
        }
    }
}

impl fmt::Debug for ClientOptions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ClientOptions")
            .field("endpoints", &self.endpoints.iter().map(|text| redact(text)).collect::<Vec<_>>())
            .field("has_token", &self.token.is_some())
            .field("ca_file", &self.ca_file)
            .field("has_tls", &self.tls.is_some())
            .field("timeout", &self.timeout)
            .field("membership_timeout", &self.membership_timeout)
            .field("hedge_delay", &self.hedge_delay)
            .field("max_connections", &self.max_connections)
            .field("discovery", &self.discovery)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    #[test]
    fn debug_strings_have_no_credentials() {
        let options = ClientOptions { token: Some("s3cret".into()), ..ClientOptions::default() };
        let client = Client::new(options.clone()).unwrap();
        let replaced = client.clone().token(Some("Bearer s3cret".parse().unwrap()));
        let wrong = ClientOptions { endpoints: vec!["http://u:s3cret@a".into()], ..options.clone() };
        let error = Client::new(wrong.clone()).unwrap_err();

        let printed = format!("{options:?} {client:#?} {replaced:?} {wrong:?} {error:?} {error}");
        assert!(!printed.contains("s3cret"), "{printed}");
    }
}
