//! State shared by all commands that connect to a cluster: the global flags, the client and the output.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_client::{EndpointError, HOST_DEFAULT, TlsPolicy, parse_endpoint, parse_endpoint_with};
use quorate_config::{ConfigError, units};
use tokio::time::Instant;

use crate::access_token;
use crate::api_client::{ApiClient, TlsFlags};
use crate::error::Failure;
use crate::output::{Format, Output};

/// The timeout of an ordinary request, without `--timeout`.
const DATA_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// How long a change to the cluster may make no progress, without `--timeout`.
const CHANGE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Flags that every command accepts.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// URL of a node, or its host for port 7070; repeat it to fail over [default: http://127.0.0.1:7070]
    #[arg(
        long = "endpoint",
        value_name = "URL",
        global = true,
        env = "QUORATE_ENDPOINT",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = check_endpoint
    )]
    pub endpoints: Vec<String>,
    /// File with the access token; QUORATE_TOKEN may hold the token itself
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// Timeout, such as 500ms or 30s [default: 5s; for cluster changes, 30s without progress]
    #[arg(long, value_name = "TIME", global = true, value_parser = positive_duration)]
    timeout: Option<Duration>,
    /// Read consistency level
    #[arg(long, global = true, value_enum, default_value_t)]
    consistency: ConsistencyArg,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", global = true, value_enum, default_value_t)]
    pub output: Format,
    #[command(flatten)]
    tls: TlsFlags,
}

impl GlobalArgs {
    /// Returns the URLs of the endpoints that the user has given.
    ///
    /// # Errors
    /// Fails if an endpoint has `http://` although there is a CA file or a client certificate.
    pub fn endpoint_urls(&self) -> Result<Vec<String>, Failure> {
        self.endpoints.iter().map(|text| self.endpoint_url(text)).collect()
    }

    fn endpoint_url(&self, text: &str) -> Result<String, Failure> {
        parse_endpoint_with(text, self.tls.policy())
            .map_err(|error| Failure::usage("Invalid --endpoint", error.to_string()))
    }
}

/// Validates an endpoint and returns it as it was written, because the scheme of a bare host depends on the
/// TLS flags.
///
/// # Errors
/// Fails if the text is not an endpoint.
pub fn check_endpoint(text: &str) -> Result<String, EndpointError> {
    parse_endpoint(text).map(|_| text.to_owned())
}

/// The read consistency level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
enum ConsistencyArg {
    /// Sees every write acknowledged before it began
    #[default]
    Linearizable,
    /// Like linearizable, but relies on the leader's lease and the nodes' clocks
    Lease,
    /// Reads the contacted node's replica, which may be stale
    Local,
}

fn positive_duration(text: &str) -> Result<Duration, ConfigError> {
    let time = units::duration(text)?;
    if time.is_zero() { Err(ConfigError::new("the duration must be greater than zero")) } else { Ok(time) }
}

/// The client, the output and the settings of one command.
#[derive(Debug)]
pub struct ApiSession {
    /// The client for the cluster's HTTP API.
    pub client: ApiClient,
    /// The standard output.
    pub output: Output,
    /// The timeout for changes to the cluster.
    pub change_timeout: Duration,
    /// The policy for further endpoints that a command's own arguments name.
    pub tls_policy: TlsPolicy,
    /// Whether the user gave `--timeout`, which then limits the whole wait for a change.
    has_timeout: bool,
    consistency: ConsistencyArg,
}

/// Tracks the wait for a long-running change. The wait ends at the user's timeout or,
/// without one, after a period without progress.
#[derive(Debug)]
pub struct ChangeWait {
    until: Instant,
    /// How far each sign of progress postpones `until`. `None` if the user has set a timeout.
    idle_timeout: Option<Duration>,
    last_progress: String,
}

impl ChangeWait {
    /// Returns whether to keep waiting. A change of `progress` restarts the idle timeout.
    pub fn keep_waiting(&mut self, progress: &str) -> bool {
        if progress != self.last_progress {
            progress.clone_into(&mut self.last_progress);
            self.until = self.idle_timeout.map_or(self.until, |more| Instant::now() + more);
        }
        Instant::now() < self.until
    }
}

impl ApiSession {
    /// Creates a session from these flags, without connecting.
    ///
    /// # Errors
    /// Fails if an endpoint is refused, a TLS file cannot be used, or the token file cannot be read or
    /// contains no token.
    pub fn new(global: GlobalArgs) -> Result<Self, Failure> {
        let token = access_token::authorization(
            global.token_file.as_deref(),
            std::env::var_os(access_token::TOKEN_ENV),
        )?;
        let mut endpoints = global.endpoint_urls()?;
        if endpoints.is_empty() {
            endpoints.push(global.endpoint_url(HOST_DEFAULT)?);
        }
        let timeout = global.timeout.unwrap_or(DATA_TIMEOUT_DEFAULT);
        let client = ApiClient::from_flags(endpoints, timeout, &global.tls)?;
        Ok(Self {
            client: client.with_token(token),
            output: Output::new(global.output),
            change_timeout: global.timeout.unwrap_or(CHANGE_TIMEOUT_DEFAULT),
            tls_policy: global.tls.policy(),
            has_timeout: global.timeout.is_some(),
            consistency: global.consistency,
        })
    }

    /// Begins the wait for a long-running change.
    pub fn change_wait(&self) -> ChangeWait {
        let idle_timeout = (!self.has_timeout).then_some(self.change_timeout);
        ChangeWait { until: Instant::now() + self.change_timeout, idle_timeout, last_progress: String::new() }
    }

    /// Returns the query parameter that selects the read consistency.
    pub fn consistency_query(&self) -> &'static str {
        match self.consistency {
            ConsistencyArg::Linearizable => "consistency=linearizable",
            ConsistencyArg::Lease => "consistency=lease",
            ConsistencyArg::Local => "consistency=local",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_extends_wait_unless_timeout_is_explicit() {
        let second = Duration::from_secs(1);

        // `idle_timeout` is `None` if the user has given `--timeout`. Otherwise each new progress text
        // restarts the wait.
        for (idle_timeout, expected) in
            [(Some(3 * second), [true, true, true, false]), (None, [true, false, false, false])]
        {
            let mut wait =
                ChangeWait { until: Instant::now() + 3 * second, idle_timeout, last_progress: String::new() };
            for (progress, expected) in ["one", "two", "two", "two"].into_iter().zip(expected) {
                tokio::time::advance(2 * second).await;
                assert_eq!(wait.keep_waiting(progress), expected, "{idle_timeout:?}");
            }
        }
    }
}
