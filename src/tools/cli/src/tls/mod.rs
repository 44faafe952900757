//! `quorate tls`: a minimal certificate authority (CA) for development and for clusters without their own
//! PKI. It also displays certificates.
//!
//! It only works on local files. It never overwrites a key, and keys are readable only by their owner.

mod cert_dir;
mod issue;
mod show;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use quorate_cli_io::error::Failure;
use quorate_cli_io::output::Output;
use quorate_runtime::clock::wall_ms;
use quorate_transport::tls::ca::Validity;

/// The default validity of a node's or a client's certificate.
const DAYS: u32 = 365;
/// The validity of a new CA, which is also the longest that `--days` accepts.
const CA_DAYS: u32 = 3650;
/// How far the start of a certificate's validity is backdated, in seconds, to tolerate clock skew.
const BACKDATED_S: u64 = 3600;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TlsCommand {
    /// Create a CA, and certificates for the nodes and for one client
    Init(InitArgs),
    /// Issue another certificate from the CA in a directory
    Issue(IssueArgs),
    /// Renew certificates in a directory, keeping their keys and names; running nodes reload them
    Renew(RenewArgs),
    /// Print the subject, issuer and expiry of certificates
    Show(ShowArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Output directory; created if missing
    dir: PathBuf,
    /// Number of node certificates: node-1, node-2, …
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// Host name or IP address of the nodes, besides localhost and the node's name; repeatable
    #[arg(long = "host", value_name = "NAME|IP")]
    hosts: Vec<String>,
    /// Validity of the certificates, in days
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=CA_DAYS as i64))]
    days: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct IssueArgs {
    /// Directory of the CA (ca.pem and ca.key)
    dir: PathBuf,
    /// Name of the node or client, and of its files
    name: String,
    /// Host name or IP address of the node, besides localhost and its name; repeatable
    #[arg(long = "host", value_name = "NAME|IP", conflicts_with = "client")]
    hosts: Vec<String>,
    /// Issue a client certificate, which nodes cannot use
    #[arg(long)]
    client: bool,
    /// Validity of the certificate, in days
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=CA_DAYS as i64))]
    days: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RenewArgs {
    /// Directory of the CA (ca.pem and ca.key)
    dir: PathBuf,
    /// Names of the certificates, such as node-1
    #[arg(required = true)]
    names: Vec<String>,
    /// New validity from now, in days
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=CA_DAYS as i64))]
    days: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    /// Certificate files (PEM)
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

pub(crate) fn run(command: &TlsCommand, mut output: Output) -> Result<(), Failure> {
    let report = match command {
        TlsCommand::Init(args) => issue::init(args)?,
        TlsCommand::Issue(args) => issue::issue(args)?,
        TlsCommand::Renew(args) => issue::renew(args)?,
        TlsCommand::Show(args) => return Ok(output.line(&show::run(args, output.format)?)?),
    };
    Ok(output.result(&report.text, &report.json)?)
}

/// Creates the CA and the certificates for the local cluster of `quorate demo`.
pub(crate) fn for_demo(dir: &Path, nodes: usize) -> Result<(), Failure> {
    let nodes = u16::try_from(nodes).unwrap_or(u16::MAX);
    issue::init(&InitArgs { dir: dir.to_owned(), nodes, hosts: Vec::new(), days: DAYS }).map(drop)
}

fn for_days(days: u32) -> Validity {
    let now_s = wall_ms().as_ms() / 1000;
    let not_after_s = now_s + u64::from(days) * 86_400;
    Validity { not_before_s: now_s.saturating_sub(BACKDATED_S), not_after_s }
}

/// Returns the host names and addresses for which the certificate of the node `name` is valid.
fn hosts(name: &str, given: &[String]) -> Vec<String> {
    let own = [name, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut all: Vec<String> = own.into_iter().chain(given.iter().cloned()).collect();
    let mut seen = std::collections::BTreeSet::new();
    all.retain(|host| seen.insert(host.clone()));
    all
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::error("The certificate could not be created", error.to_string())
}
