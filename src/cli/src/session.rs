//! What all commands that talk to a cluster share: the global flags, a client and an output.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use tokio::time::Instant;

use crate::client::{ApiClient, TlsFlags};
use crate::error::Failure;
use crate::output::{Format, Output, note};
use crate::token;
use quorate_client::{ENDPOINT_DEFAULT, parse_endpoint};
use quorate_common::config::units;

/// How long a data command may take by default.
const DATA_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// How long to wait for a change of the cluster by default.
const CHANGE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Flags of every command.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Of every command")]
pub(crate) struct Global {
    /// HTTP address of a node; give several and the next is tried when one is down [default: http://127.0.0.1:7070]
    #[arg(
        long = "endpoint",
        value_name = "URL",
        global = true,
        env = "QUORATE_ENDPOINT",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = parse_endpoint
    )]
    pub(crate) endpoints: Vec<String>,
    /// File with the access token; QUORATE_TOKEN may hold the token itself
    #[arg(long, value_name = "FILE", global = true, env = "QUORATE_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// How long to wait, such as 500ms or 30s [default: 5s; for changes of the cluster 30s without progress]
    #[arg(long, value_name = "TIME", global = true, value_parser = positive_duration)]
    timeout: Option<Duration>,
    /// How fresh a read must be
    #[arg(long, global = true, value_enum, default_value_t)]
    consistency: ConsistencyArg,
    /// How to print results
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) output: Format,
    #[command(flatten)]
    tls: TlsFlags,
}

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
enum ConsistencyArg {
    /// Sees every write acknowledged before it began
    #[default]
    Linearizable,
    /// The same, but trusts the leader's lease and the nodes' clocks
    Lease,
    /// Whatever the asked node has
    Local,
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    let time = units::duration(text)?;
    if time.is_zero() { Err("it must be above zero".into()) } else { Ok(time) }
}

/// The client, the output and the settings of one command.
#[derive(Debug)]
pub(crate) struct ApiSession {
    /// The client that sends the requests.
    pub(crate) client: ApiClient,
    /// The output on stdout.
    pub(crate) output: Output,
    /// How long to wait for a change of the cluster.
    pub(crate) change_timeout: Duration,
    /// Whether the user has said how long to wait.
    has_timeout: bool,
    consistency: ConsistencyArg,
}

/// The wait for a long change. It shows progress, and ends at the user's timeout or else after a while without any.
#[derive(Debug)]
pub(crate) struct ChangeWait {
    until: Instant,
    after_progress: Option<Duration>,
    shown: String,
}

impl ChangeWait {
    /// Takes how far the change is. Returns whether to wait on.
    pub(crate) fn goes_on(&mut self, progress: &str) -> bool {
        if progress != self.shown {
            note(progress);
            progress.clone_into(&mut self.shown);
            self.until = self.after_progress.map_or(self.until, |more| Instant::now() + more);
        }
        Instant::now() < self.until
    }
}

impl ApiSession {
    /// Creates a session from these flags. It does not connect yet.
    ///
    /// # Errors
    /// Fails if a file for TLS cannot be used, or if the file of the token cannot be read or holds no token.
    pub(crate) fn new(global: Global) -> Result<Self, Failure> {
        let token = token::authorization(global.token_file.as_deref(), std::env::var_os(token::VARIABLE))?;
        let mut endpoints = global.endpoints;
        if endpoints.is_empty() {
            endpoints.push(ENDPOINT_DEFAULT.to_owned());
        }
        let timeout = global.timeout.unwrap_or(DATA_TIMEOUT_DEFAULT);
        let client = ApiClient::new(endpoints, timeout, global.tls.dialer()?);
        Ok(Self {
            client: client.with_token(token),
            output: Output::new(global.output),
            change_timeout: global.timeout.unwrap_or(CHANGE_TIMEOUT_DEFAULT),
            has_timeout: global.timeout.is_some(),
            consistency: global.consistency,
        })
    }

    /// Begins to wait for a change of the cluster.
    pub(crate) fn change_wait(&self) -> ChangeWait {
        let after_progress = (!self.has_timeout).then_some(self.change_timeout);
        ChangeWait { until: Instant::now() + self.change_timeout, after_progress, shown: String::new() }
    }

    /// Returns the query that asks for the user's consistency.
    pub(crate) fn consistency_query(&self) -> &'static str {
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
    async fn progress_prolongs_a_wait_unless_the_user_has_bounded_it() {
        let second = Duration::from_secs(1);
        for (after_progress, expected) in
            [(Some(3 * second), [true, true, true, false]), (None, [true, false, false, false])]
        {
            let mut wait =
                ChangeWait { until: Instant::now() + 3 * second, after_progress, shown: String::new() };
            for (progress, expected) in ["one", "two", "two", "two"].into_iter().zip(expected) {
                tokio::time::advance(2 * second).await;
                assert_eq!(wait.goes_on(progress), expected, "{after_progress:?}");
            }
        }
    }
}
