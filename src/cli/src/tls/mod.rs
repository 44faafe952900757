//! `quorate tls`: a small certificate authority, for development and for clusters that have no other. It also
//! shows certificates.
//!
//! It works only on files of this machine. Guarantees: no key is overwritten, and only its owner can read a
//! key.

mod cert_dir;
mod init;
mod issue;
mod show;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use crate::error::{Exit, Failure};
use crate::output::Output;
use quorate_util::clock::wall_ms;
use quorate_net::tls::ca::Validity;

/// How long certificates of nodes and clients are valid by default, in days.
const DAYS: u32 = 365;
/// How long an authority is valid, in days.
const AUTHORITY_DAYS: u32 = 3650;
/// How long before their creation certificates become valid, in seconds. The clocks of other machines may be
/// behind.
const BACKDATED_S: u64 = 3600;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TlsCommand {
    /// Make an authority, and certificates for nodes and for a client
    Init(InitArgs),
    /// Make one more certificate with the authority in a folder
    Issue(IssueArgs),
    /// Renew certificates in a folder, with the same keys and names; running nodes load them
    Renew(RenewArgs),
    /// Print who certificates are for, who signed them and when they expire
    Show(ShowArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Where to write; created if it is not there
    dir: PathBuf,
    /// Nodes to make certificates for: node-1, node-2, …
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// Name or address nodes are reached at, besides localhost and their own; may be given again
    #[arg(long = "host", value_name = "NAME|IP")]
    hosts: Vec<String>,
    /// How many days certificates are valid
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=AUTHORITY_DAYS as i64))]
    days: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct IssueArgs {
    /// Where the authority is: ca.pem and ca.key
    dir: PathBuf,
    /// Name of the node or client, and of its files
    name: String,
    /// Name or address it is reached at, besides localhost and its own; may be given again
    #[arg(long = "host", value_name = "NAME|IP", conflicts_with = "client")]
    hosts: Vec<String>,
    /// For a client; nodes cannot use it
    #[arg(long)]
    client: bool,
    /// How many days it is valid
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=AUTHORITY_DAYS as i64))]
    days: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RenewArgs {
    /// Where the authority is: ca.pem and ca.key
    dir: PathBuf,
    /// Names of the certificates, such as node-1
    #[arg(required = true)]
    names: Vec<String>,
    /// How many days they are valid from now
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=AUTHORITY_DAYS as i64))]
    days: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    /// Certificates, PEM
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

/// Runs a `quorate tls` command.
pub(crate) fn run(command: &TlsCommand, mut output: Output) -> Result<(), Failure> {
    let text = match command {
        TlsCommand::Init(args) => init::run(args)?,
        TlsCommand::Issue(args) => issue::issue(args)?,
        TlsCommand::Renew(args) => issue::renew(args)?,
        TlsCommand::Show(args) => show::run(args, output.format)?,
    };
    Ok(output.line(&text)?)
}

/// Makes what `demo` needs: an authority, and certificates for its nodes.
pub(crate) fn for_demo(dir: &Path, nodes: usize) -> Result<(), Failure> {
    let nodes = u16::try_from(nodes).unwrap_or(u16::MAX);
    init::run(&InitArgs { dir: dir.to_owned(), nodes, hosts: Vec::new(), days: DAYS }).map(drop)
}

/// Returns a validity that lasts this many days from now.
fn for_days(days: u32) -> Validity {
    let now_s = wall_ms() / 1000;
    let not_after_s = now_s + u64::from(days) * 86_400;
    Validity { not_before_s: now_s.saturating_sub(BACKDATED_S), not_after_s }
}

/// Returns the names that every node has on its own machine, and those that were given.
fn hosts(name: &str, given: &[String]) -> Vec<String> {
    let own = [name, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut all: Vec<String> = own.into_iter().chain(given.iter().cloned()).collect();
    let mut seen = std::collections::BTreeSet::new();
    all.retain(|host| seen.insert(host.clone()));
    all
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Error, "The certificate was not made", error.to_string()).hint("quorate tls --help")
}
